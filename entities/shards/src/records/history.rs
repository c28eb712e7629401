//! The history of an entity: a log whose bounds are in the record instead of the state.
//!
//! The entries are rows of an ordinary collection, so they commit with their turn, and a deletion
//! removes them with all other collections. Only the shell reads their bytes.

use alloc::vec::Vec;
use core::ops::Range;

use ordu_core::Blob;
use serde::{Deserialize, Serialize};

use crate::rows::{EntityGeneration, RowChanges};
use crate::store::RowRange;

/// The [collection](EntityGeneration::collection) that has the history. The key of an entry is its
/// number in eight bytes, big-endian. The shell must give this id to no other collection.
pub const HISTORY_COLLECTION: u64 = 0;

/// The history has the entries above `truncated`, up to `last`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HistoryBounds {
    truncated: u64,
    last: u64,
}

impl HistoryBounds {
    pub(crate) fn numbers(self) -> Range<u64> {
        self.truncated.saturating_add(1)..self.last.saturating_add(1)
    }

    /// Appends `entries`, and then keeps the last `limit`. With 0, it removes nothing, so that a
    /// release without a history does not destroy that of another.
    pub(crate) fn append(
        &mut self,
        generation: EntityGeneration,
        entries: Vec<Blob>,
        limit: u64,
    ) -> RowChanges {
        let collection = generation.collection(HISTORY_COLLECTION);
        let row = |number: u64| collection.row(&number.to_be_bytes());
        let stored = self.numbers();
        self.last = self.last.saturating_add(entries.len() as u64);
        if 0 < limit {
            self.truncated = self.truncated.max(self.last.saturating_sub(limit));
        }
        let kept = self.numbers();
        let added = (stored.end..kept.end).zip(entries).filter(|(number, _)| kept.contains(number));
        let mut changes = RowChanges {
            writes: added.map(|(number, entry)| (row(number), Some(entry))).collect(),
            garbage: Vec::new(),
        };
        let dropped = stored.start..kept.start.min(stored.end);
        match dropped.end.saturating_sub(dropped.start) {
            0 => (),
            1 => changes.writes.push((row(dropped.start), None)),
            // A release has lowered the limit.
            _ => {
                changes.garbage.push(RowRange { start: row(dropped.start), end: row(dropped.end) })
            }
        }
        changes
    }
}
