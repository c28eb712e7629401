//! The entity record: the one row that every stored entity has.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use ordu_core::internal::counted_bytes;
use ordu_core::{Blob, WallTime};
use serde::{Deserialize, Serialize};

use crate::calls::dedup::DedupTable;
use crate::records::cleanup::RowCleanup;
use crate::records::history::HistoryBounds;
use crate::rows::{ASKS, EntityGeneration, EntityLife, RowChanges, TIMERS, decode_row, encode_row};
use crate::store::{Due, Row};
use crate::stored_calls::queue::Queue;

/// The content of a record: the state of an entity, and its recent calls. Only the work in the
/// entity's mailbox and inbox writes it, one piece at a time.
///
/// After a deletion, the record stays without a state for as long as it has calls to deduplicate or
/// rows to clean up. Then it is removed too, and the [`ShardRecord`](crate::ShardRecord) takes over
/// its low watermark and generation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EntityRecord {
    state: Option<Blob>,
    calls: DedupTable,
    generation: EntityGeneration,
    used: UsedRows,
    cleanup: RowCleanup,
    changed_at: WallTime,
    revision: u32,
    history: HistoryBounds,
    is_redacted: bool,
}

/// The types of rows that this generation has ever written. Unused types need no reads or cleanup.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct UsedRows {
    pub(crate) entries: bool,
    pub(crate) timers: bool,
    pub(crate) jobs: bool,
    pub(crate) asks: bool,
}

impl EntityRecord {
    /// Returns a record without a state, which refuses all calls below `low_watermark`.
    pub fn empty(low_watermark: u64, generation: EntityGeneration) -> Self {
        Self {
            state: None,
            calls: DedupTable::new(low_watermark),
            generation,
            used: UsedRows::default(),
            cleanup: RowCleanup::default(),
            changed_at: WallTime::default(),
            revision: 0,
            history: HistoryBounds::default(),
            is_redacted: false,
        }
    }

    /// Reads [`Row::bytes`].
    ///
    /// # Errors
    ///
    /// Returns the reason if the bytes are damaged, or have the format of a later version.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_row(bytes)
    }

    /// Returns the record as the store keeps it.
    pub fn encode(&self) -> Row {
        Row { bytes: encode_row(self), due: self.due(), is_listed: self.exists() }
    }

    /// Returns the encoded state; `None` if the entity is deleted, or has never existed.
    pub fn state(&self) -> Option<&Blob> {
        self.state.as_ref()
    }

    /// Returns when a turn last changed the state or wrote to a collection; `None` if the entity
    /// does not exist. Reads, rollbacks, cleanup and changes to stored calls do not count.
    pub fn changed_at(&self) -> Option<WallTime> {
        self.exists().then_some(self.changed_at)
    }

    /// Returns a wrapping counter that advances with every change to the state or a collection.
    ///
    /// A reader compares two revisions to learn whether the entity has changed in between. Times
    /// cannot tell that, because [`changed_at`](Self::changed_at) stays the same within one
    /// millisecond, and while a new owner's clock is behind.
    pub fn revision(&self) -> u32 {
        self.revision
    }

    /// Returns the current generation, under which the entity's collections are stored.
    pub fn generation(&self) -> EntityGeneration {
        self.generation
    }

    /// Returns the numbers of the entries in its [history](crate::HISTORY_COLLECTION).
    pub fn history(&self) -> Range<u64> {
        self.history.numbers()
    }

    /// Returns whether a release that [redacts](crate::KindConfig::redacts) has written the state.
    /// Another release must then take each field that it does not know for a secret.
    pub fn is_redacted(&self) -> bool {
        self.is_redacted
    }

    pub(crate) fn mark_as_redacted(&mut self) {
        self.is_redacted = self.exists();
    }

    /// Appends to the history, unless the entity does not exist. Returns the rows to write.
    pub(crate) fn append_history(
        &mut self,
        wall: WallTime,
        entries: Vec<Blob>,
        limit: u64,
    ) -> RowChanges {
        if entries.is_empty() || !self.exists() {
            return RowChanges::default();
        }
        let mut rows = self.history.append(self.generation, entries, limit);
        self.used.entries = true;
        for range in rows.garbage.drain(..) {
            self.cleanup.add_garbage(wall, range);
        }
        rows
    }

    pub(crate) fn exists(&self) -> bool {
        self.state.is_some()
    }

    pub(crate) fn used(&self) -> UsedRows {
        self.used
    }

    pub(crate) fn set_used(&mut self, used: UsedRows) {
        self.used = used;
    }

    pub(crate) fn set_state(&mut self, wall: WallTime, state: Blob) {
        self.state = Some(state);
        self.note_change(wall);
    }

    /// The time never goes back, so an owner with a slow clock cannot hide an earlier change.
    fn note_change(&mut self, wall: WallTime) {
        self.changed_at = self.changed_at.max(wall);
        self.revision = self.revision.wrapping_add(1);
    }

    pub(crate) fn calls(&self) -> &DedupTable {
        &self.calls
    }

    pub(crate) fn calls_mut(&mut self) -> &mut DedupTable {
        &mut self.calls
    }

    pub(crate) fn cleanup(&self) -> &RowCleanup {
        &self.cleanup
    }

    pub(crate) fn cleanup_mut(&mut self) -> &mut RowCleanup {
        &mut self.cleanup
    }

    pub(crate) fn life(&self) -> EntityLife {
        EntityLife { generation: self.generation(), exists: self.exists() }
    }

    /// Returns what counts against [`STORED_BYTES_MAX`](crate::STORED_BYTES_MAX).
    pub(crate) fn size(&self) -> usize {
        self.state.as_ref().map_or(0, |state| counted_bytes(state))
    }

    /// Returns when the next step of the cleanup is due, or else the removal of the record.
    pub(crate) fn due(&self) -> Option<Due> {
        let removal = || self.calls.expiry().filter(|_| !self.exists());
        self.cleanup.due().or_else(removal).map(|time| Queue::Maintenance.at(time))
    }

    /// Returns whether it has no state, no call and no row to remove.
    pub(crate) fn is_needless(&self) -> bool {
        !self.exists() && self.due().is_none()
    }

    /// Deletes the entity, and returns whether it existed. Its rows are removed later, and its jobs
    /// keep running.
    pub(crate) fn delete(&mut self, wall: WallTime) -> bool {
        let used = core::mem::take(&mut self.used);
        if used.timers {
            self.cleanup.add_garbage(wall, self.generation.rows_with(TIMERS));
        }
        if used.asks {
            self.cleanup.add_garbage(wall, self.generation.rows_with(ASKS));
        }
        if used.entries {
            self.cleanup.add_garbage(wall, self.generation.rows());
        }
        self.generation = self.generation.next();
        self.history = HistoryBounds::default();
        self.is_redacted = false;
        self.state.take().is_some()
    }

    /// Schedules the removal of a deleted entity's replies, including the reply to the call that
    /// deleted it.
    pub(crate) fn plan_reply_removal(&mut self, wall: WallTime) {
        if self.calls.expiry().is_some() || self.cleanup.has_keys() {
            self.cleanup.add_deletion(wall, self.generation);
        }
    }

    /// Records what a turn has done to its collections.
    pub(crate) fn apply_rows(&mut self, wall: WallTime, rows: &RowChanges) {
        self.used.entries |= !rows.writes.is_empty();
        if !rows.is_empty() {
            self.note_change(wall);
        }
        for range in &rows.garbage {
            self.cleanup.add_garbage(wall, range.clone());
        }
    }
}
