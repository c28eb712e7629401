//! How the machine uses the due times of rows. The store keeps one sorted index of them for each
//! shard, and each kind of work has its own band of that index.
//!
//! | band | rows | their due time |
//! |---|---|---|
//! | timers | records | the next chore of the record |
//! | jobs | one for each entity with a job that waits | the start of the band, plus its time |
//! | attempts | one for each entity and each node that runs jobs of it | the start of the band |
//! | messages | each message | the start of the band |

use core::time::Duration;

use ordu_core::limits::NAME_BYTES_MAX;
use ordu_core::{Blob, WallTime};

use crate::store::{DueQuery, DueRow, Key, Shard};

/// The width of each band. It ends in the year 4199.
const WIDTH_MS: u64 = 1 << 46;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Band {
    Timers,
    Jobs,
    Attempts,
    Messages,
}

impl Band {
    pub(crate) fn start(self) -> WallTime {
        WallTime::from_millis((self as u64).saturating_mul(WIDTH_MS))
    }

    /// Returns the due time of a row in this band that stands for `time`.
    pub(crate) fn due(self, time: WallTime) -> WallTime {
        self.start().saturating_add(Duration::from_millis(time.as_millis().min(WIDTH_MS - 1)))
    }

    /// Reverses [`due`](Self::due).
    pub(crate) fn time(self, due: WallTime) -> WallTime {
        WallTime::from_millis(due.as_millis().saturating_sub(self.start().as_millis()))
    }

    /// Asks for a page of the rows that stand for a time before `until`.
    pub(crate) fn query(
        self,
        shard: &Shard,
        after: Option<DueRow>,
        until: WallTime,
        limit: usize,
    ) -> DueQuery {
        let start = || DueRow { due: self.start(), key: lowest_key(), row: Blob::default() };
        let after = after.or_else(|| (self != Self::Timers).then(start));
        DueQuery { shard: shard.clone(), after, until: self.due(until), limit }
    }

    /// Asks for a page of a band in which all rows have the same time.
    pub(crate) fn query_all(self, shard: &Shard, after: Option<DueRow>, limit: usize) -> DueQuery {
        self.query(shard, after, WallTime::from_millis(1), limit)
    }
}

/// Stored calls that a store finds without the owner of their shard.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Pending {
    /// Each message has a row.
    Messages,
    /// Each entity with a job has a row or several. Those with a job that waits come first.
    Jobs,
}

impl Pending {
    /// Asks for the first of these rows in `shard`.
    #[doc(hidden)]
    pub fn query(self, shard: &Shard, limit: usize) -> DueQuery {
        match self {
            Self::Messages => Band::Messages.query_all(shard, None, limit),
            Self::Jobs => {
                let until = Band::Messages.start();
                DueQuery { until, ..Band::Jobs.query_all(shard, None, limit) }
            }
        }
    }
}

/// No entity has a key as low as this one.
pub(crate) fn lowest_key() -> Key {
    Key::from_parts(0, Blob::default())
}

/// The epoch of a shard does not cover a key that a faulty store or a faulty peer names.
pub(crate) fn is_entity_of(shard: &Shard, key: &Key) -> bool {
    shard.hashes().contains(&key.hash()) && (1..=NAME_BYTES_MAX).contains(&key.bytes().len())
}
