//! Limits the rate at which a node takes over the children of silent members.
//!
//! A silent member may just be slow, and still be running its children. Every takeover then creates
//! a duplicate, which costs a start now and a merge later. The limit therefore starts low and
//! doubles at each heartbeat, like TCP slow start (Jacobson, "Congestion Avoidance and Control",
//! SIGCOMM '88). If the member recovers quickly, only a few duplicates exist.

use core::mem;

#[derive(Clone, Debug, Default)]
pub(super) struct FailoverPace {
    doublings: u32,
    /// The number of children taken over since the last heartbeat.
    taken: usize,
    /// Whether the limit has deferred a takeover to the next heartbeat.
    is_awaited: bool,
}

impl FailoverPace {
    /// Returns whether this node may take over another child before the next heartbeat. `first` is
    /// the number of children in the first interval.
    pub(super) fn admits(&mut self, first: usize) -> bool {
        let admits = self.taken < first.saturating_mul(2_usize.saturating_pow(self.doublings));
        self.is_awaited |= !admits;
        admits
    }

    pub(super) fn count(&mut self) {
        self.taken = self.taken.saturating_add(1);
    }

    /// Begins the next interval, and returns whether any takeover was deferred to it. A starved
    /// node stays at the initial limit.
    pub(super) fn handle_heartbeat(&mut self, is_starved: bool) -> bool {
        let Self { doublings, is_awaited, .. } = mem::take(self);
        if is_awaited && !is_starved {
            self.doublings = doublings.saturating_add(1);
        }
        is_awaited
    }
}
