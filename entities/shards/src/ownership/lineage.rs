//! How an owner notices that the store has lost commits of its shard (rules 11 to 13).

use alloc::vec::Vec;

use ordu_core::internal::Map;
use serde::{Deserialize, Serialize};

use crate::bounds::{Bounds, EPOCHS_MAX};
use crate::store::CommitId;

/// Opening a shard raises its epoch by a random step of at most this size, which allows 2⁴⁰ opens.
const STEP_MAX: u64 = 1 << 24;

/// The step after lost writes. It is large enough to skip the epochs of at least 256 lost opens.
const EPOCH_JUMP: u64 = 1 << 32;

/// Returns the amount by which opening a shard raises its epoch.
pub(crate) fn step(random: u64, jumps: bool) -> u64 {
    (random % STEP_MAX).saturating_add(if jumps { EPOCH_JUMP } else { 1 })
}

/// What the record of a shard says about its commits.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    /// The oldest is first.
    handovers: Vec<Handover>,
    /// Whether commits are lost, and no operator has accepted that.
    is_halted: bool,
}

/// The lineage has no commit between `from` and the start of the epoch `to`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
struct Handover {
    from: CommitId,
    to: u64,
}

impl Lineage {
    /// Records that `epoch` continues from the commit `last`.
    pub(crate) fn begin(&mut self, last: CommitId, epoch: u64, bounds: &Bounds) {
        // Rows that were copied without their fence refer to another store's epochs. Drop those.
        self.handovers.retain(|handover| handover.to <= last.epoch);
        if bounds.epoch_lineage <= self.handovers.len() {
            self.handovers.remove(0);
        }
        self.handovers.push(Handover { from: last, to: epoch });
    }

    /// Returns whether `commit` is certainly no part of the lineage that ends with `end`.
    pub(crate) fn lacks(&self, commit: CommitId, end: CommitId) -> bool {
        let skips = |handover: &Handover| handover.from < commit && commit.epoch < handover.to;
        end < commit || self.handovers.iter().any(skips)
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.is_halted
    }

    pub(crate) fn halt(&mut self) {
        self.is_halted = true;
    }

    /// Returns the lineage for another store, which has its own epochs.
    pub(crate) fn merge(&self, other: &Self) -> Self {
        Self { handovers: Vec::new(), is_halted: self.is_halted || other.is_halted }
    }
}

/// Commits that the store has confirmed to some node. They pass from one epoch to the next.
#[derive(Default)]
pub(crate) struct ObservedCommits {
    /// The highest sequence in each of the highest epochs.
    sequences: Map<u64, u64>,
    /// Whether an earlier epoch found one of these commits missing. The next open then raises the
    /// epoch by at least `EPOCH_JUMP`.
    jumps: bool,
}

/// The result of checking the [`ObservedCommits`] against the shard's stored lineage.
pub(crate) enum LineageCheck {
    Complete,
    /// A commit is missing, but it may belong to a later owner. The shard must reopen to find out.
    Doubtful,
    Lost,
}

impl ObservedCommits {
    pub(crate) fn add(&mut self, commit: CommitId) {
        let sequence = self.sequences.get_or_default(commit.epoch);
        *sequence = commit.sequence.max(*sequence);
        if EPOCHS_MAX < self.sequences.len() {
            let lowest = *self.sequences.keys().next().expect("the map is not empty");
            self.sequences.remove(&lowest);
        }
    }

    pub(crate) fn jumps(&self) -> bool {
        self.jumps
    }

    /// Compares the commits with the lineage that ends with `end`. Keeps only the missing ones.
    pub(crate) fn judge(&mut self, lineage: &Lineage, end: CommitId) -> LineageCheck {
        let id = |epoch, sequence| CommitId { epoch, sequence };
        self.sequences.retain(|epoch, sequence| lineage.lacks(id(*epoch, *sequence), end));
        let has_passed_all = self.jumps && self.sequences.keys().all(|epoch| *epoch < end.epoch);
        self.jumps = false;
        if self.sequences.is_empty() {
            LineageCheck::Complete
        } else if has_passed_all || lineage.is_halted {
            LineageCheck::Lost
        } else {
            self.jumps = true;
            LineageCheck::Doubtful
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a commit of the new store would look as if a handover had skipped it.
    #[test]
    fn lineage_forgets_the_epochs_of_the_store_from_which_it_was_copied() {
        let commit = |epoch, sequence| CommitId { epoch, sequence };
        let mut lineage = Lineage::default();
        lineage.begin(commit(1, 5), 900, &Bounds::default());
        assert!(lineage.lacks(commit(7, 1), commit(900, 0)));

        lineage.begin(commit(0, 0), 7, &Bounds::default());
        assert!(!lineage.lacks(commit(7, 1), commit(7, 1)));
    }
}
