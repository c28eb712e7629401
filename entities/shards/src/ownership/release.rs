//! Which turns begin while a shard is being released.
//!
//! The next owner can begin only when all turns here have ended. If none of them is slow, the shard
//! begins no more, and is gone at once. Otherwise the other entities must not wait for that turn:
//!
//! 1. For an eighth of the grace, the shard serves as usual, and hopes for a moment without turns.
//! 2. Then it **closes**. It runs the stop hooks, and begins only turns that are much shorter than
//!    the slow one, and only until the turns from before the close have ended. So even a shard that
//!    always has slow turns comes to an end.

use core::time::Duration;

use ordu_core::Time;

/// Callers wait for shorter turns, and then for the next owner.
const SLOW_TURN: Duration = Duration::from_millis(100);

/// How often the shard looks again at the entities that wait, because a turn may have become slow.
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

    /// Keeps the earlier of each two times.
    pub(crate) fn shorten(&mut self, other: &Self) {
        self.close = self.close.min(other.close);
        self.deadline = self.deadline.min(other.deadline);
    }

    /// Returns whether turns may begin that typically take the time `work` together.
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
