//! The clock for waits on peers, which runs behind while this node is overloaded.
//!
//! A node that is behind misses heartbeats and answers that have long arrived. Each accusation and
//! each repeated request would add to its work, and to that of its peers. Such an overload outlasts
//! its cause; see Bronson et al., "Metastable Failures in Distributed Systems", HotOS '21.
//!
//! A wait on a peer is therefore a [`PeerTimeout`], which says what the node is waiting for. It
//! cannot be added to a time or compared with one: only the [`PeerClock`] can tell when it is over.
//! For example, with a lag of 4 s, a request with a timeout of 0.2 s is repeated after 8.2 s.
//!
//! These are heuristics against needless work. No safety promise may depend on them.

use core::time::Duration;

use crate::types::Time;

const LATENESS_MAX: u32 = 8;

/// The lateness at which failure detection takes twice as long. At `LATENESS_MAX` it takes three
/// times as long.
const LATENESS_STEP: u32 = 4;

/// How long a node that keeps up with its work waits for a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PeerTimeout {
    /// For a message that the peer sends by itself, and that may be in this node's queue.
    Message(Duration),
    /// For an answer. The request may be queued too, and the best guess at the lag of the peer is
    /// that of this node, so the lag counts twice.
    Answer(Duration),
    /// For a heartbeat, before the peer is accused. A mistake is expensive, so the lateness counts
    /// in addition to the lag.
    Heartbeat(Duration),
    /// For a peer whose port refuses connections. A queue cannot explain that, so only the lateness
    /// counts.
    Reconnect(Duration),
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeerClock {
    /// The last [`Input::Lag`](crate::Input::Lag).
    lag: Duration,
    /// A score for how late this node has sent its recent heartbeats.
    lateness: u32,
}

impl PeerClock {
    /// Returns whether a wait that began at `since` is over.
    pub(crate) fn has_expired(self, now: Time, since: Time, timeout: PeerTimeout) -> bool {
        self.length(timeout) <= now.since(since)
    }

    /// Returns how long `timeout` lasts at the current load.
    pub(crate) fn length(self, timeout: PeerTimeout) -> Duration {
        let stretched = |base: Duration| {
            base.saturating_mul(LATENESS_STEP.saturating_add(self.lateness)) / LATENESS_STEP
        };
        match timeout {
            PeerTimeout::Message(base) => base.saturating_add(self.lag),
            PeerTimeout::Answer(base) => base.saturating_add(self.lag.saturating_mul(2)),
            PeerTimeout::Heartbeat(base) => stretched(base).saturating_add(self.lag),
            PeerTimeout::Reconnect(base) => stretched(base),
        }
    }

    /// Returns the clock for news that another member passes on. It waits in that member's queue
    /// too, so the lag counts twice, up to `lag_max`.
    pub(crate) fn second_hand(self, lag_max: Duration) -> Self {
        Self { lag: self.lag.saturating_mul(2).min(lag_max), ..self }
    }

    /// Returns whether this node has recently sent a heartbeat late.
    pub(crate) fn is_late(self) -> bool {
        0 < self.lateness
    }

    pub(crate) fn lags_by(self, duration: Duration) -> bool {
        duration <= self.lag
    }

    pub(crate) fn set_lag(&mut self, lag: Duration) {
        self.lag = lag;
    }

    pub(crate) fn raise_lateness(&mut self, steps: u32) {
        self.lateness = self.lateness.saturating_add(steps).min(LATENESS_MAX);
    }

    pub(crate) fn lower_lateness(&mut self) {
        self.lateness = self.lateness.saturating_sub(1);
    }
}
