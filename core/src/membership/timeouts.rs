//! The timeouts of failure detection. An overloaded node extends them, so that it does not mistake
//! its own delays for failures of its peers.

use core::time::Duration;

use crate::api::Config;
use crate::types::{PeerClock, PeerTimeout, Time, quotient};

/// If no member can reach an incarnation, this node waits at least this long before it marks the
/// incarnation as down. A live node behind NAT also refuses connections, and needs this time to
/// dial again after a reset. A shorter wait would speed up failovers, but run its children twice.
const UNREACHABLE_TIMEOUT_MIN: Duration = Duration::from_millis(50);

/// Caps the lag that can extend the timeouts, as a multiple of the failure timeout. Without a cap,
/// a node that stays overloaded might never detect a dead member.
const LAG_TIMEOUTS_MAX: u32 = 10;

#[derive(Clone, Debug)]
pub(super) struct Timeouts {
    heartbeat_interval: Duration,
    failure_timeout: Duration,
    clock: PeerClock,
    lag_max: Duration,
    next_check: Time,
    /// This node marks no member as down before this time.
    grace_until: Time,
    /// The earliest time at which this node takes over children of failed members.
    takeover_after: Time,
}

impl Timeouts {
    pub(super) fn new(config: &Config, now: Time) -> Self {
        // Also cap the lag so that this node marks a member as down before other nodes forget it.
        let room = config.forget_after.saturating_sub(config.failure_timeout.saturating_mul(4));
        Self {
            heartbeat_interval: config.heartbeat_interval,
            failure_timeout: config.failure_timeout,
            clock: PeerClock::default(),
            lag_max: config.failure_timeout.saturating_mul(LAG_TIMEOUTS_MAX).min(room),
            next_check: now + config.failure_timeout,
            grace_until: now,
            takeover_after: now,
        }
    }

    /// Returns whether this node is overloaded: it has recently sent a heartbeat late, or it lags
    /// by a heartbeat interval.
    pub(super) fn is_starved(&self) -> bool {
        self.clock.is_late() || self.clock.lags_by(self.heartbeat_interval)
    }

    pub(super) fn clock(&self) -> PeerClock {
        self.clock
    }

    pub(super) fn set_lag(&mut self, now: Time, wait: Duration) {
        let before = self.down_after();
        self.clock.set_lag(wait.min(self.lag_max));
        if self.down_after() < before {
            self.check_at(now);
        }
    }

    /// Returns how long an incarnation must be silent to become suspect.
    pub(super) fn suspect_after(&self) -> Duration {
        self.clock.length(PeerTimeout::Heartbeat(self.failure_timeout / 2))
    }

    /// Returns how long this node waits before it marks a silent incarnation as down.
    pub(super) fn down_after(&self) -> Duration {
        self.clock.length(PeerTimeout::Heartbeat(self.failure_timeout))
    }

    /// Like [`down_after`](Self::down_after), for an incarnation whose latest heartbeat came only
    /// through another member, for example just after a partition has healed.
    pub(super) fn down_after_second_hand(&self) -> Duration {
        self.clock.second_hand(self.lag_max).length(PeerTimeout::Heartbeat(self.failure_timeout))
    }

    /// Returns how long an incarnation must be unreachable for all members before this node marks
    /// it as down. The normal failure timeout may mark it as down sooner.
    pub(super) fn unreachable_after(&self, slowest_round_trip: Duration) -> Duration {
        let base = slowest_round_trip.saturating_mul(2).max(UNREACHABLE_TIMEOUT_MIN);
        self.clock.length(PeerTimeout::Reconnect(base))
    }

    pub(super) fn poll_timeout(&self, now: Time) -> Time {
        let takeover = (now < self.takeover_after).then_some(self.takeover_after);
        takeover.map_or(self.next_check, |at| at.min(self.next_check))
    }

    /// Returns whether the check for silent members is due. If it is, schedules the next one.
    pub(super) fn begin_check(&mut self, now: Time) -> bool {
        let is_due = self.next_check <= now;
        if is_due {
            self.next_check = now + self.failure_timeout;
        }
        is_due
    }

    pub(super) fn check_at(&mut self, at: Time) {
        self.next_check = self.next_check.min(at);
    }

    pub(super) fn grace_until(&self) -> Time {
        self.grace_until
    }

    pub(super) fn may_take_over(&self, now: Time) -> bool {
        self.takeover_after <= now
    }

    pub(super) fn delay_takeovers(&mut self, until: Time) {
        self.takeover_after = self.takeover_after.max(until);
    }

    /// Updates the lateness score, which scales the timeouts, when this node sends the heartbeat
    /// that was scheduled for `due`. `hears` tells whether a frame has recently arrived from a
    /// peer.
    ///
    /// The score rises by one for each half interval that the heartbeat is late. A punctual
    /// heartbeat lowers the score only if a peer was heard recently, like a successful probe in
    /// Lifeguard. Being punctual is not enough, because whatever starved this node may now be
    /// starving its peers.
    pub(super) fn update_lateness(&mut self, now: Time, due: Time, hears: impl Fn() -> bool) {
        let interval = self.heartbeat_interval;
        let halves = quotient(now.since(due).saturating_mul(2), interval);
        if 0 < halves {
            self.clock.raise_lateness(u32::try_from(halves).unwrap_or(u32::MAX));
        } else if self.clock.is_late() && hears() {
            self.clock.lower_lateness();
            // The timeouts are shorter now, so a member may have timed out.
            self.next_check = now;
        }
    }

    /// Handles a pause of this node that lasted for `gap`. No member is marked as down during the
    /// next heartbeat interval, because the messages that arrived during the pause are still
    /// unread.
    pub(super) fn resume(&mut self, now: Time, gap: Duration) {
        self.grace_until = now + self.heartbeat_interval;
        // If takeovers were delayed when the pause began, the rest of that delay still applies.
        let rest = self.takeover_after.since(now.saturating_sub(gap));
        self.takeover_after = self.grace_until.max(now + rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Address, NodeId};

    #[test]
    fn late_heartbeats_extend_timeouts_until_a_peer_is_heard() {
        let config = Config::new(NodeId::new("a").unwrap(), Address::new("a").unwrap());
        let mut timeouts = Timeouts::new(&config, Time::ZERO);
        let now = Time::from_millis(60_000);
        timeouts.update_lateness(now, Time::ZERO, || true);
        timeouts.update_lateness(now, now, || false);
        assert_eq!(timeouts.down_after(), 3 * config.failure_timeout);
        (0..8).for_each(|_| timeouts.update_lateness(now, now, || true));
        assert_eq!(timeouts.down_after(), config.failure_timeout);
    }
}
