//! The queues of the store's due index. Each sort of work waits for a different resource, so a
//! backlog in one queue never delays another.

use ordu_core::limits::NAME_BYTES_MAX;
use ordu_core::{Blob, WallTime};

use crate::store::{Due, DueQuery, DueRow, Key, Shard};

/// A queue of the due index. The numbers are a part of the stored format.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Queue {
    /// Work that runs no user code, by its due time: the cleanup of an entity, the expiry of old
    /// ids, and the deadlines of jobs.
    Maintenance = 0,
    /// Timers, by the time of their next attempt.
    Timers = 1,
    /// Jobs that wait, by the time of their next attempt.
    Jobs = 2,
    /// All messages. Their due time is always 0, so an entity's messages are adjacent in the index.
    Messages = 3,
    /// Running jobs, and paused timers, jobs and asks. They also have the time 0. An owner reads
    /// them when it opens the shard and when a member is lost.
    Watched = 4,
}

impl Queue {
    /// Asks for the first `limit` rows of `shard` in this queue, whenever they are due.
    pub fn query(self, shard: &Shard, limit: usize) -> DueQuery {
        DueQuery { shard: shard.clone(), after: None, until: self.at(WallTime::MAX), limit }
    }

    /// Returns the position in this queue for the due time `time`.
    pub fn at(self, time: WallTime) -> Due {
        Due { queue: self as u8, at: time.min(WallTime::from_millis(i64::MAX as u64)) }
    }

    pub(crate) fn has_times(self) -> bool {
        !matches!(self, Self::Messages | Self::Watched)
    }

    /// Returns a position before all rows that are due at `time`.
    pub fn before(self, time: WallTime) -> DueRow {
        DueRow {
            due: self.at(time),
            key: Key::from_parts(0, Blob::default()),
            row: Blob::default(),
        }
    }
}

/// Returns whether `key` is a valid entity key in `shard`. A faulty store or peer could supply
/// another key, which the shard's epoch would not protect.
pub(crate) fn is_entity_of(shard: &Shard, key: &Key) -> bool {
    shard.hashes().contains(&key.hash()) && (1..=NAME_BYTES_MAX).contains(&key.bytes().len())
}
