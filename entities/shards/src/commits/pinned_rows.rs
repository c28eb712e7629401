//! The single rows that waiting work depends on, such as a job or an idempotency key.
//!
//! Between the start of a read and the use of its answer, other work can change the row. So the
//! work **pins** the row first, and each staged write updates the pinned copy. That copy is always
//! the latest content (rule 1), and the reads for many pieces of work can overlap.

use ordu_core::Blob;
use ordu_core::internal::Map;

use crate::store::Key;

#[derive(Default)]
pub(crate) struct PinnedRows {
    rows: Map<(Key, Blob), PinnedRow>,
}

#[derive(Default)]
struct PinnedRow {
    content: Content,
    pins: usize,
    /// Whether to keep the row in memory while it is unpinned, because it will be needed again.
    is_cached: bool,
}

#[derive(Default)]
enum Content {
    #[default]
    Unread,
    /// Only the read with this sequence number counts, because an earlier one can lack a write.
    Reading(u64),
    Known(Option<Blob>),
}

impl PinnedRows {
    pub(crate) fn pin(&mut self, key: &Key, row: &Blob) {
        self.rows.get_or_default((key.clone(), row.clone())).pins += 1;
    }

    pub(crate) fn unpin(&mut self, key: &Key, row: &Blob) {
        self.change(key, row, |pinned| pinned.pins -= 1);
    }

    pub(crate) fn cache(&mut self, key: &Key, row: &Blob) {
        self.rows.get_or_default((key.clone(), row.clone())).is_cached = true;
    }

    pub(crate) fn uncache(&mut self, key: &Key, row: &Blob) {
        self.change(key, row, |pinned| pinned.is_cached = false);
    }

    pub(crate) fn is_unread(&self, key: &Key, row: &Blob) -> bool {
        matches!(self.content(key, row), Some(Content::Unread))
    }

    pub(crate) fn begin_read(&mut self, key: &Key, row: &Blob, sequence_number: u64) {
        self.change(key, row, |pinned| pinned.content = Content::Reading(sequence_number));
    }

    pub(crate) fn awaits(&self, key: &Key, row: &Blob, sequence_number: u64) -> bool {
        matches!(self.content(key, row), Some(Content::Reading(own)) if *own == sequence_number)
    }

    /// Updates the in-memory copy of a row, if there is one.
    pub(crate) fn set(&mut self, key: &Key, row: &Blob, bytes: Option<&Blob>) {
        self.change(key, row, |pinned| pinned.content = Content::Known(bytes.cloned()));
    }

    /// Frees the memory of a row. The work that has pinned it reads it again.
    pub(crate) fn forget(&mut self, key: &Key, row: &Blob) {
        self.change(key, row, |pinned| pinned.content = Content::Unread);
    }

    pub(crate) fn is_known(&self, key: &Key, row: &Blob) -> bool {
        matches!(self.content(key, row), Some(Content::Known(_)))
    }

    /// Returns the bytes of a known row; `None` if it does not exist.
    pub(crate) fn get(&self, key: &Key, row: &Blob) -> Option<&Blob> {
        let Some(Content::Known(bytes)) = self.content(key, row) else {
            panic!("rule 1: work waits for the rows that it needs");
        };
        bytes.as_ref()
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    fn content(&self, key: &Key, row: &Blob) -> Option<&Content> {
        Some(&self.rows.get(&(key.clone(), row.clone()))?.content)
    }

    fn change(&mut self, key: &Key, row: &Blob, change: impl FnOnce(&mut PinnedRow)) {
        if self.rows.is_empty() {
            return;
        }
        let id = (key.clone(), row.clone());
        let Some(pinned) = self.rows.get_mut(&id) else { return };
        change(pinned);
        if pinned.pins == 0 && !pinned.is_cached {
            self.rows.remove(&id);
        }
    }
}
