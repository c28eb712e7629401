//! Laws of journals and their copies.

use std::assert_matches;
use std::collections::BTreeMap;

use ordu_core::crdt::strategies::incarnations;
use ordu_core::crdt::{
    Applied, Change, Delta, DeltaEntry, DeltaLimits, Journal, JournalCopy, Written,
};
use ordu_core::internal::copy_model::{CopyModel, JournalStep, visible_entries};
use ordu_core::internal::network::member;
use ordu_core::{Blob, wire};
use proptest::collection::vec;
use proptest::prelude::*;

fn keys() -> impl Strategy<Value = Blob> {
    (0..5u8).prop_map(|key| Blob::from([key]))
}

fn values() -> impl Strategy<Value = Blob> {
    vec(any::<u8>(), 0..8).prop_map(Blob::from)
}

/// Returns size limits for deltas, most of them small.
fn budgets() -> impl Strategy<Value = DeltaLimits> {
    let tight = (1..6usize, 1..100usize);
    let tight = tight.prop_map(|(entries, bytes)| DeltaLimits { entries, bytes });
    prop_oneof![4 => tight, 1 => Just(DeltaLimits::default())]
}

/// Returns steps in which the owner of a journal writes.
fn writes() -> impl Strategy<Value = JournalStep> {
    prop_oneof![
        5 => (keys(), values()).prop_map(|(key, value)| JournalStep::Put(key, value)),
        3 => keys().prop_map(JournalStep::Delete),
        1 => any::<u8>().prop_map(JournalStep::Collect),
    ]
}

/// Returns steps in which the owner of a journal writes, or exchanges deltas with a copy.
fn turns() -> impl Strategy<Value = JournalStep> {
    prop_oneof![
        10 => writes(),
        4 => (any::<u8>(), budgets()).prop_map(|(from, budget)| JournalStep::Send(from, budget)),
        6 => budgets().prop_map(JournalStep::Answer),
        8 => (0..2usize).prop_map(JournalStep::Deliver),
        4 => (0..1_000usize).prop_map(JournalStep::Deliver),
        1 => Just(JournalStep::DropStaged),
        1 => Just(JournalStep::Refetch),
    ]
}

fn journals() -> impl Strategy<Value = Journal> {
    vec(writes(), 0..40).prop_map(|writes| {
        let mut copy_model = CopyModel::new(member(0, 1));
        writes.iter().for_each(|write| copy_model.turn(write));
        copy_model.owner().clone()
    })
}

/// Returns arbitrary deltas. Most of them could not come from a journal.
fn arbitrary_deltas() -> impl Strategy<Value = Delta> {
    let number = || prop_oneof![4 => 0..20u64, 1 => Just(u64::MAX), 1 => any::<u64>()];
    let step = prop_oneof![8 => 1..4u64, 1 => Just(0), 1 => Just(u64::MAX)];
    let deleted = any::<u8>().prop_map(Written::Deleted);
    let written = prop_oneof![3 => values().prop_map(Written::Value), 1 => deleted];
    let entry = (step, keys(), written);
    let entry = entry.prop_map(|(step, key, written)| DeltaEntry { step, key, written });
    let numbers = [number(), number(), number(), number(), number()];
    (incarnations(), numbers, vec(entry, 0..8)).prop_map(|(member_id, numbers, entries)| {
        let [from, to, until, floor, silence_ms] = numbers;
        Delta { member_id, from, to, until, floor, silence_ms, entries }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ordu_fixtures::cases(512)))]

    #[test]
    fn delta_has_the_effect_of_its_write(
        journal in journals(),
        key in keys(),
        value in proptest::option::of(values()),
    ) {
        let mut written = journal.clone();
        match value {
            Some(value) => drop(written.put(key, value)),
            None => drop(written.delete(&key, 7)),
        }
        if let Some(delta) = written.delta(&member(0, 1), journal.head(), DeltaLimits::default()) {
            let mut copy = JournalCopy::from(journal.clone());
            for _ in 0..2 {
                let _ = copy.apply(delta.clone()).unwrap();
                prop_assert_eq!(copy.journal(), &written);
            }
        }
    }

    /// Copies converge to the owner's journal under any size limit for deltas, and although deltas
    /// are lost, reordered and repeated.
    ///
    /// Covers B110, B111, B129 in `tests/BEHAVIOURS.md`.
    #[test]
    fn copies_converge_under_any_delta_order(turns in vec(turns(), 0..120)) {
        let mut copy_model = CopyModel::new(member(0, 1));
        turns.iter().for_each(|turn| copy_model.turn(turn));
        copy_model.repair(DeltaLimits::default());
    }

    /// A copy can receive deltas from another copy as well as from the owner.
    #[test]
    fn copies_can_follow_other_copies(turns in vec(turns(), 0..80), budget in budgets()) {
        let mut first = CopyModel::new(member(0, 1));
        let mut second = JournalCopy::new();
        let mut history = BTreeMap::new();
        for (number, turn) in turns.iter().enumerate() {
            first.turn(turn);
            history.insert(first.owner().head(), visible_entries(first.owner()));
            // The owner and the first copy both send deltas to the second copy.
            let holder = if number % 3 == 0 { first.owner() } else { first.copy().journal() };
            let need = second.need(holder.floor());
            if let Some(delta) = holder.delta(&member(0, 1), need, budget) {
                let _ = second.apply(delta).unwrap();
            }
            let copied = visible_entries(second.journal());
            prop_assert!(history.get(&second.head()).is_none_or(|then| *then == copied));
        }
        second.drop_staged();
        while let Some(delta) =
            first.owner().delta(&member(0, 1), second.need(first.owner().floor()), budget)
        {
            let _ = second.apply(delta).unwrap();
        }
        let copied = visible_entries(second.journal());
        prop_assert_eq!(copied, visible_entries(first.owner()));
        prop_assert_eq!(second.journal().fingerprint(), first.owner().fingerprint());
    }

    /// Puts and deletes have the same results as in a plain map.
    ///
    /// Covers B104, B106 to B109, B120 in `tests/BEHAVIOURS.md`.
    #[test]
    fn journal_behaves_like_a_map(writes in vec(writes(), 0..100)) {
        let mut journal = Journal::new();
        let mut map = BTreeMap::new();
        for turn in &writes {
            match turn {
                JournalStep::Put(key, value) => {
                    let before = map.insert(key.clone(), value.clone());
                    prop_assert_eq!(journal.put(key.clone(), value.clone()).before, before);
                }
                JournalStep::Delete(key) => {
                    let change = journal.delete(key, 7);
                    prop_assert_eq!(change.and_then(|change| change.before), map.remove(key));
                }
                JournalStep::Collect(up_to) => journal.collect_tombstones(u64::from(*up_to) % 50),
                JournalStep::Send(..)
                | JournalStep::Answer(_)
                | JournalStep::Deliver(_)
                | JournalStep::DropStaged
                | JournalStep::Refetch => unreachable!("expected only writes"),
            }
            journal.check_deeply();
            let seen: BTreeMap<_, _> =
                journal.iter().map(|(key, _, value)| (key.clone(), value.clone())).collect();
            prop_assert_eq!(&seen, &map);
            prop_assert_eq!(journal.live_count(), map.len());
        }
    }

    #[test]
    fn journals_survive_serialization(journal in journals()) {
        let again: Journal = wire::decode(&wire::encode(&journal)).unwrap();
        again.check_deeply();
        prop_assert_eq!(&again, &journal);
        let copy = JournalCopy::from(journal.clone());
        let again: JournalCopy = wire::decode(&wire::encode(&copy)).unwrap();
        prop_assert_eq!(again.journal(), &journal);
    }

    /// A rejected delta does not change the copy. An accepted one leaves it consistent.
    #[test]
    fn invalid_deltas_do_not_change_a_copy(deltas in vec(arbitrary_deltas(), 0..20)) {
        let mut copy = JournalCopy::new();
        for delta in deltas {
            let before = copy.clone();
            let lawful = delta.check();
            let applied = copy.apply(delta);
            copy.journal().check_deeply();
            prop_assert_eq!(applied.as_ref().err(), lawful.as_ref().err());
            if !matches!(applied, Ok(Applied::Closed(_))) {
                prop_assert_eq!(before.head(), copy.head());
                prop_assert_eq!(before.journal().fingerprint(), copy.journal().fingerprint());
            }
        }
    }
}

/// Returns a journal in which each of the space-separated `keys` has the value 1.
fn journal_of(keys: &str) -> Journal {
    let mut journal = Journal::new();
    keys.split(' ').for_each(|key| put(&mut journal, key, "1"));
    journal
}

fn put(journal: &mut Journal, key: &str, value: &str) {
    journal.put(key.into(), value.into());
}

/// Returns a delta with only the first entry after the version `from`.
fn part(journal: &Journal, from: u64) -> Delta {
    journal.delta(&member(0, 1), from, DeltaLimits { entries: 1, bytes: 0 }).unwrap()
}

/// Returns a delta with all entries after the version `from`.
fn rest(journal: &Journal, from: u64) -> Delta {
    journal.delta(&member(0, 1), from, DeltaLimits::default()).unwrap()
}

/// Checks that `delta` makes `copy` equal to `owner`, and returns the changes.
#[track_caller]
fn complete(copy: &mut JournalCopy, delta: Delta, owner: &Journal) -> Vec<Change> {
    let applied = copy.apply(delta);
    let Ok(Applied::Closed(changes)) = applied else { panic!("{applied:?}") };
    assert_eq!(copy.journal(), owner);
    changes
}

/// A delta omits entries that were overwritten before it was sent. So one part of a journal may
/// lack a key that the owner always had.
#[test]
fn partial_journal_is_never_visible() {
    let mut owner = journal_of("x y");
    let mut copy = JournalCopy::new();
    let old = rest(&owner, 0);
    put(&mut owner, "x", "2");
    assert_eq!(copy.apply(part(&owner, 0)), Ok(Applied::Staged(2)));
    assert_eq!(copy.apply(old), Ok(Applied::Known), "an older delta does not close the copy");
    assert_eq!((copy.head(), copy.journal().len()), (0, 0));
    assert_eq!(complete(&mut copy, part(&owner, 2), &owner).len(), 2);
}

/// A copy that has missed a dropped tombstone would keep the deleted key.
#[test]
fn outdated_copy_is_replaced_as_a_whole() {
    let mut owner = journal_of("x y");
    let mut copy = JournalCopy::from(owner.clone());
    owner.delete(b"x", 7);
    owner.collect_tombstones(3);
    put(&mut owner, "z", "1");
    assert_eq!(copy.apply(part(&owner, 2)), Ok(Applied::Missing(0)));

    assert_eq!(copy.apply(part(&owner, 0)), Ok(Applied::Staged(2)));
    assert_eq!(copy.journal(), &journal_of("x y"), "the old content stays visible");
    let changes = complete(&mut copy, part(&owner, 2), &owner);
    assert_eq!(changes.len(), 2, "x was removed, z was added, y is unchanged");
}

/// Late deltas can look like a complete replacement that is older than the copy.
#[test]
fn late_deltas_do_not_take_a_copy_back() {
    let mut owner = journal_of("a b");
    let late_part = part(&owner, 1);
    put(&mut owner, "c", "1");
    owner.collect_tombstones(3);
    let late_whole = rest(&owner, 0);
    put(&mut owner, "d", "1");
    let mut copy = JournalCopy::from(owner.clone());

    put(&mut owner, "e", "1");
    owner.collect_tombstones(5);
    for delta in [part(&owner, 0), late_part, late_whole] {
        assert_matches!(copy.apply(delta), Ok(Applied::Staged(_)));
        assert_eq!(copy.head(), 4);
    }
    complete(&mut copy, rest(&owner, 0), &owner);
}

#[test]
fn tombstone_dropped_between_parts_forces_refetch() {
    let mut owner = journal_of("a b");
    let mut copy = JournalCopy::from(owner.clone());

    // The first part ends before the deletion of `a`. The second part lacks the tombstone.
    put(&mut owner, "c", "1");
    owner.delete(b"a", 7);
    put(&mut owner, "d", "1");
    assert_eq!(copy.apply(part(&owner, 2)), Ok(Applied::Staged(3)));
    owner.collect_tombstones(4);
    assert_eq!(copy.apply(rest(&owner, 3)), Ok(Applied::Missing(0)));
    complete(&mut copy, rest(&owner, 0), &owner);
}

/// The sender must keep all tombstones that it wrote after it sent the first part.
#[test]
fn tombstone_dropped_during_replacement_forces_refetch() {
    let mut owner = journal_of("a b c d e");
    let mut copy = JournalCopy::new();
    owner.delete(b"e", 7);
    owner.collect_tombstones(6);
    assert_eq!(copy.apply(part(&owner, 0)), Ok(Applied::Staged(1)));

    // The owner deletes `a`, which was in the first part, and drops the tombstone after the second.
    owner.delete(b"a", 7);
    put(&mut owner, "f", "1");
    assert_eq!(copy.apply(part(&owner, 1)), Ok(Applied::Staged(2)));
    owner.collect_tombstones(7);
    assert_eq!(copy.apply(part(&owner, 2)), Ok(Applied::Missing(0)));
    complete(&mut copy, rest(&owner, 0), &owner);
}

/// If a key is written twice before the copy is complete, readers see one change.
#[test]
fn intermediate_values_are_not_reported() {
    let mut owner = journal_of("x y");
    let mut copy = JournalCopy::new();
    assert_eq!(copy.apply(part(&owner, 0)), Ok(Applied::Staged(1)));
    put(&mut owner, "x", "2");
    let expected = [(2, "y", "1"), (3, "x", "2")].map(|(version, key, value)| {
        let key = key.into();
        let after = Written::Value(value.into());
        Change { version, key, before: None, after }
    });
    assert_eq!(complete(&mut copy, rest(&owner, 1), &owner), expected);
}

/// After `refetch`, the old content stays visible until its replacement is complete. Until then,
/// deltas that build on the old content are not applied.
#[test]
fn refetch_replaces_content_in_one_step() {
    let owner = journal_of("x y");
    let mut copy = JournalCopy::from(journal_of("x"));
    copy.refetch(copy.head());
    assert_eq!(copy.apply(part(&owner, 1)), Ok(Applied::Missing(0)));
    assert_eq!(copy.apply(part(&owner, 0)), Ok(Applied::Staged(1)));
    assert_eq!(copy.journal().len(), 1);
    assert_eq!(complete(&mut copy, part(&owner, 1), &owner).len(), 1, "x is unchanged");
    assert_eq!(copy.refetching(), None);
}
