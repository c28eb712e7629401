//! Which turns begin while a shard is being released.
//!
//! The next owner can begin only when all turns here have ended. If none of them is slow, the shard
//! begins no more, and is gone at once. Otherwise the other entities must not wait for that turn:
//!
//! 1. For an eighth of the grace, the shard serves as usual, and hopes for a moment without turns.
//! 2. Then it **closes**. It runs the stop hooks, and begins only turns that are much shorter than
//!    the slow one. So even a shard that always has slow turns comes to an end.

use core::time::Duration;

use crate::types::Time;

/// Callers wait for shorter turns, and then for the next owner.
const SLOW_TURN: Duration = Duration::from_millis(100);

/// How often the shard looks again at the entities that wait, because a turn may have become slow.
const CHECK_PERIOD: Duration = Duration::from_millis(50);

pub(super) struct Release {
    /// `None` once the shard has closed.
    closes_at: Option<Time>,
    deadline: Time,
}

impl Release {
    pub(super) fn new(now: Time, grace: Duration) -> Self {
        Self { closes_at: Some(now + grace / 8), deadline: now + grace }
    }

    /// Keeps the earlier of each two times.
    pub(super) fn shorten(&mut self, other: &Self) {
        self.closes_at = self.closes_at.min(other.closes_at);
        self.deadline = self.deadline.min(other.deadline);
    }

    /// Returns whether work that typically takes `work` may begin beside a `running` turn.
    pub(super) fn admits(&self, now: Time, work: Duration, running: Duration) -> bool {
        let with_margin = work.saturating_mul(2);
        let delays_the_end = self.is_closed() && running <= with_margin;
        SLOW_TURN <= running && !delays_the_end && now + with_margin < self.deadline
    }

    /// Returns `true` once, when the shard closes.
    pub(super) fn poll_close(&mut self, now: Time, has_turns: bool) -> bool {
        self.closes_at.take_if(|closes_at| !has_turns || *closes_at <= now).is_some()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closes_at.is_none()
    }

    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.deadline <= now
    }

    pub(super) fn next_check(&self, now: Time) -> Time {
        self.deadline.min(now + CHECK_PERIOD)
    }
}
