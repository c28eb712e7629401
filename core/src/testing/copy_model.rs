//! A model of a journal and its copy, for property tests and for the fuzzer.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::crdt::{Applied, Delta, DeltaLimits, Journal, JournalCopy, Version, Written};
use crate::types::{Blob, MemberId};

/// A step of a scenario in which a journal is written and replicated to a copy.
#[derive(Clone, Debug)]
pub enum JournalStep {
    Put(Blob, Blob),
    /// The owner deletes a key, if it has a value.
    Delete(Blob),
    /// The owner deletes tombstones up to this share of its head, in 255ths. The copy may not have
    /// seen them yet.
    Collect(u8),
    /// The owner sends a delta that starts at this share of its head, in 255ths. It may never
    /// arrive.
    Send(u8, DeltaLimits),
    /// The owner sends the delta that the copy needs next.
    Answer(DeltaLimits),
    /// A delta arrives, perhaps again. The number counts back from the last one sent, which is 0.
    Deliver(usize),
    DropStaged,
    /// The copy distrusts its content and needs a replacement.
    Refetch,
}

/// The visible content of a journal: the version and value of each key.
pub type VisibleEntries = BTreeMap<Blob, (Version, Blob)>;

pub fn visible_entries(journal: &Journal) -> VisibleEntries {
    journal.iter().map(|(key, version, value)| (key.clone(), (version, value.clone()))).collect()
}

/// A journal with its history, a copy, and the deltas sent to it.
///
/// Checks that the copy follows the journal although deltas of any size are lost, reordered and
/// repeated. The copy always shows a state that the owner had. The changes that it reports lead
/// from each such state to the next. After a [repair](Self::repair), it equals the owner's journal.
#[derive(Clone, Debug)]
pub struct CopyModel {
    member_id: MemberId,
    owner: Journal,
    history: BTreeMap<Version, VisibleEntries>,
    copy: JournalCopy,
    seen: BTreeMap<Blob, Blob>,
    /// All deltas that were sent, in order.
    pub sent: Vec<Delta>,
}

impl CopyModel {
    /// Creates an empty journal of `member_id` and an empty copy.
    pub fn new(member_id: MemberId) -> Self {
        let history = BTreeMap::from([(0, VisibleEntries::new())]);
        let owner = Journal::new();
        let copy = JournalCopy::new();
        let seen = BTreeMap::new();
        Self { member_id, owner, history, copy, seen, sent: Vec::new() }
    }

    pub const fn owner(&self) -> &Journal {
        &self.owner
    }

    pub const fn copy(&self) -> &JournalCopy {
        &self.copy
    }

    /// Returns one of the deltas sent so far, the latest for 0.
    pub fn pick(&self, back: usize) -> Option<Delta> {
        self.sent.iter().rev().nth(back % self.sent.len().max(1)).cloned()
    }

    /// Executes one step, and checks that the copy shows a state that the owner had.
    pub fn turn(&mut self, turn: &JournalStep) {
        let share = |share: u8| u64::from(share).saturating_mul(self.owner.head()) / 255;
        match turn {
            JournalStep::Put(key, value) => drop(self.owner.put(key.clone(), value.clone())),
            JournalStep::Delete(key) => drop(self.owner.delete(key, key[key.len() - 1])),
            JournalStep::Collect(up_to) => self.owner.collect_tombstones(share(*up_to)),
            JournalStep::Send(from, budget) => self.send(share(*from), *budget),
            JournalStep::Answer(budget) => self.send(self.copy.need(self.owner.floor()), *budget),
            JournalStep::Deliver(back) => {
                if let Some(delta) = self.pick(*back) {
                    self.deliver(delta);
                }
            }
            JournalStep::DropStaged => self.copy.drop_staged(),
            JournalStep::Refetch => self.copy.refetch(self.copy.head()),
        }
        self.history.insert(self.owner.head(), visible_entries(&self.owner));
        self.owner.check_deeply();
    }

    /// Sends all missing deltas without loss, until the copy is complete.
    pub fn repair(&mut self, budget: DeltaLimits) {
        let steps_max = self.owner.head().saturating_mul(2).saturating_add(2);
        for _ in 0..steps_max {
            let need = self.copy.need(self.owner.floor());
            let Some(delta) = self.owner.delta(&self.member_id, need, budget) else { break };
            self.deliver(delta);
        }
        self.copy.collect_tombstones(self.owner.floor());
        assert_eq!(self.copy.journal(), &self.owner, "the repaired copy differs from its owner");
        assert_eq!(self.copy.staged_until(), None, "entries are still staged after the repair");
    }

    fn send(&mut self, from: Version, budget: DeltaLimits) {
        self.sent.extend(self.owner.delta(&self.member_id, from, budget));
    }

    /// Applies `delta`, which the owner sent or could have sent, and checks that the copy shows a
    /// state that the owner had.
    pub fn deliver(&mut self, delta: Delta) {
        let head = self.copy.head();
        let fingerprint = self.copy.journal().fingerprint();
        match self.copy.apply(delta).expect("deltas of a journal are valid") {
            Applied::Known | Applied::Staged(_) | Applied::Missing(_) => {
                let now = (self.copy.head(), self.copy.journal().fingerprint());
                assert_eq!(now, (head, fingerprint), "an incomplete delta changed the journal");
            }
            Applied::Closed(changes) => {
                for change in changes {
                    let before = match change.after {
                        Written::Value(after) => self.seen.insert(change.key, after),
                        Written::Deleted(_) => self.seen.remove(&change.key),
                    };
                    assert_eq!(before, change.before, "a change reports a wrong previous value");
                }
            }
        }
        let copy = self.copy.journal();
        copy.check_deeply();
        assert!(head <= copy.head(), "the copy went back to an earlier version");
        let then = self.history.get(&copy.head()).expect("the owner had every head of its copy");
        assert_eq!(visible_entries(copy), *then, "the copy differs from its owner at this head");
        let shown = then.iter().map(|(key, (_, value))| (key, value));
        assert!(self.seen.iter().eq(shown), "the changes do not lead to the visible state");
    }
}
