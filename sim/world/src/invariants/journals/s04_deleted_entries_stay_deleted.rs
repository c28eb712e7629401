//! S4. An entry that a node saw deleted or overwritten never returns at an old version.

use std::collections::BTreeMap;

use ordu_core::MemberId;
use ordu_core::crdt::Journal;
use ordu_core::internal::NodeInternals;
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant};
use crate::state::WorldState;

/// Keeps the content of each journal copy from the last audit.
#[derive(Default)]
pub(crate) struct DeletedEntriesStayDeleted {
    copies: BTreeMap<(Host, u64, MemberId), Snapshot>,
}

struct Snapshot {
    head: u64,
    fingerprint: u64,
    /// The versions of the live entries, in ascending order.
    live: Vec<u64>,
}

impl Snapshot {
    fn of(journal: &Journal) -> Self {
        let live = journal.iter().map(|(_, version, _)| version).collect();
        Self { head: journal.head(), fingerprint: journal.fingerprint(), live }
    }

    /// Returns the first resurrected entry: a version that is live in `journal`, although the
    /// snapshot covers that version and does not contain it.
    fn first_returned(&self, journal: &Journal) -> Option<u64> {
        // The node forgot the copy, and is fetching it again.
        if journal.head() < self.head {
            return None;
        }
        let versions = journal.iter().map(|(_, version, _)| version);
        let mut old = versions.take_while(|version| *version <= self.head);
        old.find(|version| self.live.binary_search(version).is_err())
    }
}

impl Invariant for DeletedEntriesStayDeleted {
    fn audit(&mut self, world: &WorldState) -> CheckResult {
        let mut before = std::mem::take(&mut self.copies);
        for (host, incarnation, node) in world.nodes() {
            for (member_id, journal) in node.journals() {
                let key = (host, incarnation, member_id.clone());
                let mut snapshot = before.remove(&key).unwrap_or_else(|| Snapshot::of(journal));
                if (snapshot.head, snapshot.fingerprint) != (journal.head(), journal.fingerprint())
                {
                    world.timeline.count(Precondition::ChangedCopy);
                    if let Some(version) = snapshot.first_returned(journal) {
                        let had = format!("which had all up to {} without it", snapshot.head);
                        return Err(format!(
                            "write {version} of {member_id:?} is on {host}, {had}"
                        ));
                    }
                    snapshot = Snapshot::of(journal);
                }
                self.copies.insert(key, snapshot);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ordu_core::Blob;

    #[test]
    fn returned_entry_is_detected() {
        let a = Blob::from("a");
        let b = Blob::from("b");
        let mut journal = Journal::new();
        let _ = journal.put(a.clone(), Blob::from("1"));
        let _ = journal.put(b.clone(), Blob::from("2"));
        let older = journal.clone();
        let _ = journal.delete(&a, 0);
        let _ = journal.put(b, Blob::from("3"));
        let snapshot = Snapshot::of(&journal);
        assert_eq!(snapshot.first_returned(&journal), None);
        assert_eq!(snapshot.first_returned(&older), None, "the copy is being fetched again");

        // This copy has the head of the snapshot, but lacks the deletion of `a`.
        let mut resurrected = older;
        let _ = resurrected.put(Blob::from("c"), Blob::from("4"));
        let _ = resurrected.put(Blob::from("d"), Blob::from("5"));
        assert_eq!(snapshot.first_returned(&resurrected), Some(1));
    }
}
