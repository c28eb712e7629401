//! Watches a *rival*: a higher incarnation of this node that may still be running.
//!
//! If the rival is alive, this node stops. If the rival has stopped, this node takes an even higher
//! incarnation. Each new incarnation restarts this node's processes, and a faulty peer can report
//! false rivals. Exponential backoff limits such restarts: each time, this node keeps its new
//! incarnation for longer before it takes another.

use core::time::Duration;

use crate::membership::MembershipSettings;
use crate::types::{Backoff, Incarnation, MemberId, MemberKey, Random, Time, quotient};
use crate::wire::message::HeartbeatRow;

/// A higher incarnation of this node (a rival) can count as alive only after its heartbeat counter
/// has risen this many times. One rise is not enough, because the heartbeats of a stopped rival can
/// arrive late. Late heartbeats are usually out of order, so only a few of them raise the counter.
const RIVAL_HEARTBEATS_MIN: u32 = 5;

#[derive(Clone, Debug, Default)]
pub(super) struct Rivals {
    rival: Option<Rival>,
    /// The minimum time for which this node keeps its incarnation, even if a peer reports a higher
    /// incarnation of this node (a `Rival`). The time starts at zero. When a rival makes this node
    /// take a new incarnation, the time becomes one to two failure timeouts. It doubles with each
    /// repeat, up to `forget_after`.
    rival_pause: Duration,
    /// How often a rival has made this node take a new incarnation.
    replacements: u32,
}

#[derive(Clone, Debug)]
struct Rival {
    member_id: MemberId,
    since: Time,
    /// The deadline after which this node considers the incarnation `member_id` stopped. New
    /// heartbeats of that incarnation postpone this time.
    until: Time,
    /// The counters of the first and the latest heartbeat that the incarnation `member_id` sent
    /// after `since`.
    heartbeats: Option<(u64, u64)>,
    /// How many times this node has learned of a new heartbeat of `member_id`.
    heard: u32,
}

impl Rivals {
    /// Returns the time at which the rival counts as stopped, or `None` if there is no rival.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.rival.as_ref().map(|rival| rival.until)
    }

    pub(super) fn key(&self) -> Option<MemberKey> {
        self.rival.as_ref().map(|rival| rival.member_id.key())
    }

    pub(super) fn take_stopped(
        &mut self,
        now: Time,
        settings: &MembershipSettings,
        random: &mut Random,
    ) -> Option<Incarnation> {
        let rival = self.rival.take_if(|rival| rival.until <= now)?;
        self.replacements = self.replacements.saturating_add(1);
        let min = settings.failure_timeout.saturating_mul(2);
        let backoff = Backoff { min, max: settings.forget_after };
        self.rival_pause = backoff.delay(self.replacements, random);
        Some(rival.member_id.incarnation())
    }

    /// Watches `member_id`, unless a higher rival is known. The rival counts as stopped if it sends
    /// no heartbeat within `left`. The backoff, which runs from the start of this node's
    /// incarnation (`began`), can extend that deadline.
    pub(super) fn watch(&mut self, now: Time, member_id: &MemberId, left: Duration, began: Time) {
        let theirs = member_id.incarnation();
        if self.rival.as_ref().is_none_or(|rival| rival.member_id.incarnation() < theirs) {
            let until = now + left.max(Duration::from_micros(1));
            let until = until.max(began + self.rival_pause);
            let member_id = member_id.clone();
            let since = now;
            self.rival = Some(Rival { member_id, since, until, heartbeats: None, heard: 0 });
        }
    }

    /// Keeps the rival from counting as stopped before `until`.
    pub(super) fn postpone(&mut self, until: Time) {
        if let Some(rival) = &mut self.rival {
            rival.until = rival.until.max(until);
        }
    }

    /// Handles a row of a heartbeat. Returns the rival if the row shows that it has kept sending
    /// heartbeats for a whole failure timeout.
    ///
    /// A few heartbeats do not prove that the rival is alive, because the last heartbeats of a
    /// stopped node can arrive late.
    pub(super) fn handle_row(
        &mut self,
        now: Time,
        row: &HeartbeatRow,
        settings: &MembershipSettings,
    ) -> Option<Incarnation> {
        let rival = self.rival.as_mut().filter(|rival| rival.member_id.key() == row.member_id)?;
        let counter = row.counter;
        let age = Duration::from_millis(row.age_ms);
        let timeout = settings.failure_timeout;
        let watched = now.since(rival.since);
        let (first, highest) = rival.heartbeats.unwrap_or((counter, 0));
        if watched <= age || counter <= highest {
            return None;
        }
        rival.until = rival.until.max(now + timeout);
        rival.heartbeats = Some((first, counter));
        rival.heard = rival.heard.saturating_add(1);
        // To count as alive, the rival must still send heartbeats one failure timeout after this
        // node learned of it.
        let lasts = timeout <= watched.saturating_sub(age);
        let heartbeats = quotient(timeout, settings.heartbeat_interval);
        let is_steady = RIVAL_HEARTBEATS_MIN <= rival.heard
            && heartbeats <= u128::from(counter.saturating_sub(first)).saturating_add(1);
        self.rival.take_if(|_| lasts && is_steady).map(|rival| rival.member_id.incarnation())
    }
}
