//! The pace at which a node takes over the children of silent members.
//!
//! A silent member may only be slow, and still run its children. Each child that is taken over is
//! then a duplicate, which costs a start now and a merge later. So the pace begins low and doubles
//! at each heartbeat, like the slow start of TCP (Jacobson, "Congestion Avoidance and Control",
//! SIGCOMM '88). A member that returns soon finds few duplicates.

use core::mem;

#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "flight", derive(serde::Serialize, serde::Deserialize))]
pub(super) struct FailoverPace {
    doublings: u32,
    /// The children that were taken over since the last heartbeat.
    taken: usize,
    /// Whether a child waits for the next heartbeat.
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

    /// Begins the next interval, and returns whether a child waits for it. A starved node stays at
    /// the lowest pace.
    pub(super) fn handle_heartbeat(&mut self, is_starved: bool) -> bool {
        let Self { doublings, is_awaited, .. } = mem::take(self);
        if is_awaited && !is_starved {
            self.doublings = doublings.saturating_add(1);
        }
        is_awaited
    }
}
