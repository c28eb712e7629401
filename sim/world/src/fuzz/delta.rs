//! Sends deltas of a journal to copies: valid and forged ones, in any order.

use ordu_core::crdt::{
    Applied, Change, Delta, DeltaEntry, DeltaLimits, Journal, JournalCopy, Written,
};
use ordu_core::internal::copy_model::{CopyModel, JournalStep};
use ordu_core::wire::encode;
use ordu_core::{Blob, Incarnation, MemberId, NodeId};

use crate::fuzz::bytes::Bytes;

/// The outcome of one run; equal for equal bytes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct DeltaRun {
    /// The fingerprint of the owner's journal at the end.
    pub fingerprint: u64,
    /// The number of valid deltas that copies received.
    pub delivered: u32,
    /// The number of deltas that were refused.
    pub refused: u32,
    /// The number of forged deltas that a copy accepted, because no check can detect them.
    pub accepted_forgeries: u32,
}

/// Writes a journal and sends its deltas to copies, as `bytes` specify.
///
/// Deltas start at any version, have any budget, and are lost, repeated, reordered and truncated.
/// The copy that gets them shows only states that the owner had, each later than the last, so
/// deleted entries stay deleted. A new copy that gets all deltas in any order equals the owner's
/// journal.
///
/// Some deltas are forged. If [`Delta::check`] refuses one, a copy refuses it with the same error
/// and does not change. No check can detect the others: a second copy accepts them, never goes back
/// to an earlier version, and is correct again after it has fetched the journal anew.
///
/// # Panics
///
/// Panics if any of that does not hold.
pub fn delta(bytes: &[u8]) -> DeltaRun {
    let mut scenario = DeltaScenario::new();
    let mut bytes = Bytes::new(bytes);
    bytes.for_each_step(STEPS_MAX, |step, bytes| scenario.step(step, bytes));
    scenario.end(&mut bytes)
}

const STEPS_MAX: usize = 32;
/// Most parts of a journal for a copy that gets them in any order.
const PARTS_MAX: usize = 8;

struct DeltaScenario {
    member_id: MemberId,
    /// The owner, and the copy that gets only valid deltas, complete or truncated.
    copy_model: CopyModel,
    /// The copy that also gets forged deltas.
    untrusted_copy: JournalCopy,
    run: DeltaRun,
}

impl DeltaScenario {
    fn new() -> Self {
        let node = NodeId::new("a").expect("a letter is a valid id");
        let member_id = MemberId::new(node, Incarnation { counter: 1, nonce: 7 });
        let copy_model = CopyModel::new(member_id.clone());
        Self { member_id, copy_model, untrusted_copy: JournalCopy::new(), run: DeltaRun::default() }
    }

    fn step(&mut self, step: u8, bytes: &mut Bytes<'_>) {
        match step % 16 {
            0..=3 => self.copy_model.turn(&JournalStep::Put(key(bytes.byte()), value(bytes))),
            4 => self.copy_model.turn(&JournalStep::Delete(key(bytes.byte()))),
            5 => self.copy_model.turn(&JournalStep::Collect(bytes.byte())),
            6 => self.copy_model.turn(&JournalStep::Send(bytes.byte(), budget(bytes))),
            7 | 8 => self.copy_model.turn(&JournalStep::Answer(budget(bytes))),
            9 | 10 => {
                self.run.delivered += u32::from(!self.copy_model.sent.is_empty());
                self.copy_model.turn(&JournalStep::Deliver(usize::from(bytes.byte())));
            }
            11 => self.deliver_truncated_delta(bytes),
            12 => self.copy_model.turn(&JournalStep::DropStaged),
            13 => self.copy_model.turn(&JournalStep::Refetch),
            _ => self.deliver_forged_delta(bytes),
        }
    }

    /// Truncates a delta after some of its entries, as a smaller budget does.
    fn deliver_truncated_delta(&mut self, bytes: &mut Bytes<'_>) {
        let Some(mut delta) = self.copy_model.pick(bytes.byte().into()) else { return };
        if delta.entries.len() > 1 {
            delta.entries.truncate(1 + bytes.below(delta.entries.len() - 1));
            delta.to = delta.from + delta.entries.iter().map(|entry| entry.step).sum::<u64>();
        }
        self.run.delivered += 1;
        self.copy_model.deliver(delta);
    }

    fn deliver_forged_delta(&mut self, bytes: &mut Bytes<'_>) {
        let sent = self.copy_model.pick(bytes.byte().into());
        let mut delta = sent.unwrap_or_else(|| self.random_delta(bytes));
        for _ in 0..=bytes.byte() % 3 {
            change(&mut delta, bytes);
        }
        let verdict = delta.check();
        if let Err(error) = verdict {
            self.run.refused += 1;
            let mut honest = self.copy_model.copy().clone();
            assert_eq!(honest.apply(delta.clone()), Err(error), "the check has another error");
            assert_eq!(encode(&honest), encode(self.copy_model.copy()), "the copy has changed");
        }
        let copy = &mut self.untrusted_copy;
        let head = copy.head();
        let shown = copy.journal().clone();
        let is_refetching = copy.refetching().is_some();
        let applied = copy.apply(delta);
        self.run.accepted_forgeries += u32::from(applied.is_ok());
        match applied {
            Err(error) => assert_eq!(verdict, Err(error), "a copy refused a valid delta"),
            Ok(Applied::Known) => {}
            Ok(Applied::Staged(_) | Applied::Missing(_)) => {
                assert_eq!(*copy.journal(), shown, "an incomplete delta changed the journal");
            }
            Ok(Applied::Closed(changes)) => check_changes(&shown, &changes, copy.journal()),
        }
        assert!(head <= copy.head() || is_refetching, "the copy went back to an earlier version");
        copy.journal().check_deeply();
    }

    fn random_delta(&self, bytes: &mut Bytes<'_>) -> Delta {
        let [from, to, until, floor] = std::array::from_fn(|_| bytes.boundary_number());
        let member_id = self.member_id.clone();
        let silence_ms = bytes.boundary_number();
        let entries = (0..bytes.byte() % 4).map(|_| entry(bytes)).collect();
        Delta { member_id, from, to, until, floor, silence_ms, entries }
    }

    fn end(mut self, bytes: &mut Bytes<'_>) -> DeltaRun {
        self.copy_model.repair(budget(bytes));
        let owner = self.copy_model.owner();
        check_any_order(owner, &self.member_id, bytes);

        // The copy fetches the journal anew, which replaces forged entries.
        let copy = &mut self.untrusted_copy;
        copy.refetch(owner.head());
        complete_copy(copy, owner, &self.member_id, budget(bytes));
        if owner.head() > 0 {
            assert_eq!(copy.journal(), owner, "the copy differs after it was fetched anew");
        }
        self.run.fingerprint = owner.fingerprint();
        self.run
    }
}

/// Sends all parts of `owner` to a new copy, in an order read from `bytes`, until the copy equals
/// the journal. Each round applies at least the next part.
fn check_any_order(owner: &Journal, member_id: &MemberId, bytes: &mut Bytes<'_>) {
    let limit = DeltaLimits { entries: 1 + owner.len() / PARTS_MAX, bytes: usize::MAX };
    let mut parts = Vec::new();
    let mut from = 0;
    while let Some(part) = owner.delta(member_id, from, limit) {
        from = part.to;
        parts.push(part);
    }
    let mut copy = JournalCopy::new();
    for place in 1..parts.len() {
        parts.swap(place, bytes.below(place + 1));
    }
    for _ in 0..parts.len() {
        if copy.head() == owner.head() {
            break;
        }
        for part in &parts {
            let applied = copy.apply(part.clone());
            assert!(applied.is_ok(), "a copy refused a valid delta: {applied:?}");
        }
    }
    copy.collect_tombstones(owner.floor());
    assert_eq!(copy.journal(), owner, "a copy with all deltas differs from the owner");
}

/// Checks that `changes` are exactly the changes that readers see between `before` and `after`.
fn check_changes(before: &Journal, changes: &[Change], after: &Journal) {
    for change @ Change { key, .. } in changes {
        assert_eq!(before.get(key), change.before.as_ref(), "wrong value before {change:?}");
        assert_eq!(after.get(key), change.after.value(), "wrong value after {change:?}");
    }
    for (key, ..) in before.iter().chain(after.iter()) {
        let is_reported = changes.iter().any(|change| change.key == *key);
        assert!(is_reported || before.get(key) == after.get(key), "no change reports {key}");
    }
}

/// Sends the deltas that `copy` needs from `owner` until none is left.
fn complete_copy(copy: &mut JournalCopy, owner: &Journal, of: &MemberId, budget: DeltaLimits) {
    for _ in 0..2 * owner.head() + 2 {
        let need = copy.need(owner.floor());
        let Some(delta) = owner.delta(of, need, budget) else { break };
        let applied = copy.apply(delta);
        assert!(applied.is_ok(), "a copy refused a valid delta: {applied:?}");
    }
    copy.collect_tombstones(owner.floor());
}

fn change(delta: &mut Delta, bytes: &mut Bytes<'_>) {
    let length = delta.entries.len();
    match bytes.byte() % 12 {
        0 => delta.from = bytes.boundary_number(),
        1 => delta.to = bytes.boundary_number(),
        2 => delta.until = bytes.boundary_number(),
        3 => delta.floor = bytes.boundary_number(),
        4 => delta.from = delta.from.wrapping_add(1),
        5 => delta.to = delta.to.wrapping_sub(1),
        6 => delta.until = delta.until.wrapping_add(u64::from(bytes.byte())),
        7 => std::mem::swap(&mut delta.from, &mut delta.to),
        8 => drop(delta.entries.pop()),
        9 => delta.entries.push(entry(bytes)),
        10 if length > 0 => delta.entries[bytes.below(length)].step = bytes.boundary_number(),
        11 if length > 0 => {
            delta.entries[bytes.below(length)].written = Written::Deleted(bytes.byte())
        }
        _ => delta.silence_ms = bytes.boundary_number(),
    }
}

fn entry(bytes: &mut Bytes<'_>) -> DeltaEntry {
    let step = bytes.boundary_number();
    let key = key(bytes.byte());
    let written = match bytes.byte() % 3 {
        0 => Written::Deleted(bytes.byte()),
        _ => Written::Value(value(bytes)),
    };
    DeltaEntry { step, key, written }
}

/// Returns one of six keys, so that writes often collide.
fn key(byte: u8) -> Blob {
    Blob::from([b'a' + byte % 6].as_slice())
}

fn value(bytes: &mut Bytes<'_>) -> Blob {
    let length = usize::from(bytes.byte() % 4);
    Blob::from(bytes.take(length))
}

fn budget(bytes: &mut Bytes<'_>) -> DeltaLimits {
    match bytes.byte() {
        tight @ 0..=223 => {
            DeltaLimits { entries: 1 + usize::from(tight % 5), bytes: 1 + usize::from(tight) / 2 }
        }
        224..=255 => DeltaLimits::default(),
    }
}
