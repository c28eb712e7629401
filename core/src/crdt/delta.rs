//! Deltas, and the changes that they cause. A delta is a part of a journal, sent to update a copy
//! of that journal.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::types::limits::{
    CONTROL_BYTES_MAX, DELTA_BYTES_MAX, DELTA_ENTRIES_MAX, ENTRY_OVERHEAD_BYTES,
    JOURNAL_ENTRY_BYTES_MAX,
};
use crate::types::{Blob, MemberId};

/// The number of a write in a journal. The first write has version 1. An empty journal has version
/// 0.
pub type Version = u64;

/// A part of a journal: the entries with versions in `(from, to]`, except overwritten ones.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Delta {
    /// The incarnation that writes the journal.
    pub member_id: MemberId,
    /// The delta contains only entries with a version above this one.
    pub from: Version,
    /// The delta contains the entries up to and including this version.
    pub to: Version,
    /// The latest version of the journal that the sender has. The delta omits entries that were
    /// overwritten at version `until` or earlier. The overwriting entries may arrive only in a
    /// later delta. The receiver therefore hides this delta from readers until its copy of the
    /// journal has reached version `until`.
    pub until: Version,
    /// The sender has dropped its tombstones up to and including this version.
    pub floor: Version,
    /// The time since the sender last received a heartbeat of the journal's owner, in milliseconds.
    /// A heartbeat also counts if another node relayed it.
    pub silence_ms: u64,
    /// The entries, in ascending order of version.
    pub entries: Vec<DeltaEntry>,
}

/// The last write of one key, in a [`Delta`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct DeltaEntry {
    /// The version of this entry minus the version of the previous entry. For the first entry of a
    /// delta, the step is the entry's version minus [`Delta::from`].
    pub step: Version,
    /// The key that was written.
    pub key: Blob,
    /// The value or the tombstone.
    pub written: Written,
}

/// What a write stores under its key.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Written {
    /// A tombstone. The byte encodes why the writer deleted the entry.
    Deleted(u8),
    /// Opaque bytes, which replace the previous value.
    Value(Blob),
}

impl Written {
    /// Returns the value, or `None` for a tombstone.
    pub const fn value(&self) -> Option<&Blob> {
        if let Self::Value(value) = self { Some(value) } else { None }
    }

    /// Returns how many bytes this write of `key` adds to the size of a journal.
    pub(crate) fn size(&self, key: &Blob) -> usize {
        ENTRY_OVERHEAD_BYTES + key.len() + self.value().map_or(0, |value| value.len())
    }
}

impl Delta {
    /// Checks that a valid journal could have produced this delta.
    ///
    /// Takes O(e) time for e entries and allocates nothing.
    ///
    /// # Errors
    ///
    /// Returns an error for the first check that fails.
    pub fn check(&self) -> Result<(), DeltaError> {
        if self.entries.len() > DELTA_ENTRIES_MAX || self.bytes() > CONTROL_BYTES_MAX {
            return Err(DeltaError::TooLarge);
        }
        let Self { from, to, until, floor, .. } = *self;
        if to <= from || until < to || until < floor {
            return Err(DeltaError::Malformed);
        }
        let mut before = from;
        for entry in &self.entries {
            // The size limit leaves spare room in the frame, because the header may grow when
            // another node forwards the entry.
            if JOURNAL_ENTRY_BYTES_MAX < DeltaEntry::cost(&entry.key, entry.written.value()) {
                return Err(DeltaError::TooLarge);
            }
            let version = before.checked_add(entry.step).filter(|version| *version <= to);
            let version = version.ok_or(DeltaError::Malformed)?;
            let is_dropped = entry.written.value().is_none() && version <= floor;
            if version == before || is_dropped {
                return Err(DeltaError::Malformed);
            }
            before = version;
        }
        Ok(())
    }

    /// Returns the size of the entries in bytes. [`DeltaLimits::bytes`] limits this size.
    pub fn bytes(&self) -> usize {
        let costs = self.entries.iter().map(|e| DeltaEntry::cost(&e.key, e.written.value()));
        costs.fold(0, usize::saturating_add)
    }
}

impl DeltaEntry {
    /// The estimated size of an encoded entry without its key and value.
    const OVERHEAD_BYTES: usize = 8;

    pub(crate) fn cost(key: &Blob, value: Option<&Blob>) -> usize {
        let bytes = key.len().saturating_add(value.map_or(0, |value| value.len()));
        bytes.saturating_add(Self::OVERHEAD_BYTES)
    }
}

/// Limits the size of one delta. The copies of a journal converge to the same state under any
/// limits.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct DeltaLimits {
    /// The maximum number of entries. Even with a limit of 0, a delta can contain one entry.
    pub entries: usize,
    /// The maximum total size of the entries, as measured by [`Delta::bytes`]. An entry that
    /// exceeds this limit is sent alone in a delta.
    pub bytes: usize,
}

impl Default for DeltaLimits {
    /// Returns the limits that nodes use.
    fn default() -> Self {
        Self { entries: DELTA_ENTRIES_MAX, bytes: DELTA_BYTES_MAX }
    }
}

/// A change to the visible value of one journal key.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// The version of the write. A key can also vanish without a write, when a copy of the journal
    /// is removed or replaced. In that case, this field holds the latest version of the journal.
    pub version: Version,
    /// The key that has changed.
    pub key: Blob,
    /// The previous value, or `None` if the key did not exist.
    pub before: Option<Blob>,
    /// The new value or tombstone. A key that vanishes without a tombstone is reported as
    /// `Written::Deleted(0)`.
    pub after: Written,
}

impl Change {
    /// Returns a change that reports `key` as deleted. A key can vanish in this way when a node
    /// removes or replaces its copy of a journal.
    pub(crate) fn vanished(version: Version, key: &Blob, value: &Blob) -> Self {
        let key = key.clone();
        let before = Some(value.clone());
        Self { version, key, before, after: Written::Deleted(0) }
    }
}

/// Why a delta could not be applied to a copy of a journal. The visible entries of the copy stay
/// unchanged.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum DeltaError {
    /// The versions are not in ascending order, or the delta contains a tombstone that the sender
    /// should have dropped. The sender must drop all tombstones with a version up to
    /// `Delta::floor`.
    #[error("the versions of the delta are not those of a journal")]
    Malformed,
    /// The delta has more entries or bytes than a node accepts, or an entry is too large to relay.
    #[error(
        "the delta has more than {DELTA_ENTRIES_MAX} entries or {CONTROL_BYTES_MAX} bytes, or \
         an entry of more than {JOURNAL_ENTRY_BYTES_MAX} bytes"
    )]
    TooLarge,
    /// The copy would exceed its size limit.
    #[error(
        "the journal exceeds its size limit; raise max_journal_bytes or max_all_journals_bytes"
    )]
    JournalFull,
}
