//! Decides which turns may still start while a shard is being handed to another node.
//!
//! The next owner can only start once all turns here have ended. If they are all fast, the shard
//! simply stops starting new ones. But if one entity is in a 30 s turn, that would block the
//! shard's other entities for 30 s. In that case, the release has two phases:
//!
//! 1. For an eighth of the grace period, the shard serves as usual, hoping for a moment in which no
//!    turn runs.
//! 2. Then it **closes**. It runs the stop hooks, and starts only turns that are much shorter than
//!    the slow one, until the turns from the first phase have ended. This way, even a shard that
//!    always has a slow turn running is eventually released.

use core::time::Duration;

use ordu_core::Time;

/// Turns that take this long count as slow. For shorter ones, callers simply wait for the next
/// owner.
const SLOW_TURN: Duration = Duration::from_millis(100);

/// How often the shard rechecks its waiting entities, because a running turn may have become slow.
const CHECK_PERIOD: Duration = Duration::from_millis(50);

pub(crate) struct Release {
    /// When the shard closes at the latest, or when it has closed.
    close: Time,
    is_closed: bool,
    deadline: Time,
}

/// The running turn that has begun first.
pub(crate) struct OldestTurn {
    pub(crate) began: Time,
    /// How long its routine has taken lately.
    pub(crate) typical: Duration,
}

impl Release {
    pub(crate) fn new(now: Time, grace: Duration) -> Self {
        Self { close: now + grace / 8, is_closed: false, deadline: now + grace }
    }

    /// Merges in another release request, keeping the earlier closing time and the earlier
    /// deadline.
    pub(crate) fn shorten(&mut self, other: &Self) {
        self.close = self.close.min(other.close);
        self.deadline = self.deadline.min(other.deadline);
    }

    /// Returns whether new turns may start, given that they typically take `work` in total.
    pub(crate) fn admits(&self, now: Time, work: Duration, oldest: Option<OldestTurn>) -> bool {
        // Without a running turn, the next owner is only a commit away.
        let Some(oldest) = oldest else { return false };
        let length = now.since(oldest.began).max(oldest.typical);
        let with_margin = work.saturating_mul(2);
        let delays_the_end = self.close < oldest.began || length <= with_margin;
        if self.is_closed && delays_the_end {
            return false;
        }
        SLOW_TURN <= length && now + with_margin < self.deadline
    }

    /// Returns `true` once, when the shard closes.
    pub(crate) fn poll_close(&mut self, now: Time, has_turns: bool) -> bool {
        let closes = !self.is_closed && (!has_turns || self.close <= now);
        if closes {
            self.close = now;
            self.is_closed = true;
        }
        closes
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.deadline <= now
    }

    pub(crate) fn next_check(&self, now: Time) -> Time {
        self.deadline.min(now + CHECK_PERIOD)
    }
}
