//! What a turn has written outside its state, and what it has done to entries with unknown fields.

use std::mem;

use crate::encoding::unknown::Unknown;
use crate::encoding::unknown::footprint::Footprint;

#[derive(Default)]
pub(crate) struct RowFootprints {
    changes: Footprint,
    /// The removal of each entry with unknown fields that the turn has read.
    reads: Footprint,
    /// Whether the turn has removed entries without a look at them. They can be those it has read.
    has_dropped_unseen: bool,
    only_reads: bool,
}

impl RowFootprints {
    /// Spares a turn that cannot write the search for unknown fields.
    pub(crate) fn set_only_reads(&mut self, only_reads: bool) {
        self.only_reads = only_reads;
    }

    pub(super) fn only_reads(&self) -> bool {
        self.only_reads
    }

    pub(super) fn add_read(&mut self, unknown: &Unknown) {
        self.changes.join(unknown.copying());
        self.reads.join(unknown.removal().into_outermost());
    }

    pub(super) fn add_write(&mut self, footprint: Footprint) {
        self.changes.join(footprint.into_outermost());
    }

    pub(super) fn add_unseen_removal(&mut self) {
        self.has_dropped_unseen = true;
    }

    /// Ends the turn. `has_garbage` tells whether it has given up a whole range of rows.
    pub(crate) fn finish(&mut self, has_garbage: bool) -> Footprint {
        let Self { mut changes, reads, has_dropped_unseen, .. } = mem::take(self);
        if has_dropped_unseen || has_garbage {
            changes.join(reads);
        }
        changes
    }
}
