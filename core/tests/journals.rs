//! Laws of journals, their copies and their joins.

use std::collections::BTreeMap;

use ordu_core::crdt::{
    Applied, Change, Delta, DeltaEntry, DeltaLimits, Journal, JournalCopy, Written,
};
use ordu_core::strategies::incarnations;
use ordu_core::{Blob, Incarnation, MemberId, NodeId, wire};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use crate::follower::{Follower, JournalStep, visible_entries};

#[path = "../../sim/src/fuzz/follower.rs"]
mod follower;

fn member_id() -> MemberId {
    let node = NodeId::new("a").expect("valid node id");
    MemberId::new(node, Incarnation { counter: 1, nonce: 1 })
}

fn blob(text: &str) -> Blob {
    Blob::from(text)
}

fn put(key: &str, value: &str) -> JournalStep {
    JournalStep::Put(blob(key), blob(value))
}

/// The journals of several members, as one node holds them.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Journals(BTreeMap<MemberId, Journal>);

impl Journals {
    /// Returns the later state of each journal: the state with the higher version. For equal
    /// versions, the state that has dropped tombstones up to a higher version is later.
    fn joined(&self, other: &Self) -> Self {
        let mut joined = self.clone();
        for (member_id, journal) in &other.0 {
            let own = joined.0.entry(member_id.clone()).or_default();
            if (own.head(), own.floor()) < (journal.head(), journal.floor()) {
                own.clone_from(journal);
            }
        }
        joined
    }
}

const ONE_ENTRY: DeltaLimits = DeltaLimits { entries: 1, bytes: 0 };

/// Returns one of five keys.
fn keys() -> impl Strategy<Value = Blob> {
    (0..5u8).prop_map(|key| Blob::from([key]))
}

/// Returns values of up to seven bytes.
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

/// Returns journals after up to 39 writes.
fn journals() -> impl Strategy<Value = Journal> {
    vec(writes(), 0..40).prop_map(|writes| write(Journal::new(), &writes))
}

/// Returns three states of the journal of each of up to four incarnations. All states in one test
/// must come from one call, because two calls could give different contents to the same version of
/// a journal.
fn states() -> impl Strategy<Value = BTreeMap<MemberId, [Journal; 3]>> {
    let states =
        (vec(writes(), 0..20), any::<[prop::sample::Index; 3]>()).prop_map(|(writes, picks)| {
            picks.map(|pick| write(Journal::new(), &writes[..pick.index(writes.len() + 1)]))
        });
    btree_map(incarnations(), states, 1..5)
}

/// Returns arbitrary deltas. Most of them could not come from a journal.
fn arbitrary_deltas() -> impl Strategy<Value = Delta> {
    let number = || prop_oneof![4 => 0..20u64, 1 => Just(u64::MAX), 1 => any::<u64>()];
    let step = prop_oneof![8 => 1..4u64, 1 => Just(0), 1 => Just(u64::MAX)];
    let deleted = any::<u8>().prop_map(Written::Deleted);
    let written = prop_oneof![3 => values().prop_map(Written::Value), 1 => deleted];
    let entry = (step, keys(), written);
    let entry = entry.prop_map(|(step, key, written)| DeltaEntry { step, key, written });
    (incarnations(), [number(), number(), number(), number()], number(), vec(entry, 0..8)).prop_map(
        |(member_id, [from, to, until, floor], silence_ms, entries)| Delta {
            member_id,
            from,
            to,
            until,
            floor,
            silence_ms,
            entries,
        },
    )
}

/// Returns `journal` after `writes`. Steps that do not write have no effect.
fn write(mut journal: Journal, writes: &[JournalStep]) -> Journal {
    for turn in writes {
        match turn {
            JournalStep::Put(key, value) => drop(journal.put(key.clone(), value.clone())),
            JournalStep::Delete(key) => drop(journal.delete(key, key[key.len() - 1])),
            JournalStep::Collect(share) => {
                journal.collect_tombstones(u64::from(*share).saturating_mul(journal.head()) / 255);
            }
            JournalStep::Send(..)
            | JournalStep::Answer(_)
            | JournalStep::Deliver(_)
            | JournalStep::DropStaged
            | JournalStep::Refetch => (),
        }
    }
    journal
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    /// B105. The join of two states contains both.
    #[test]
    fn joins_satisfy_the_lattice_laws(histories in states()) {
        let [a, b, c] = [0, 1, 2].map(|at| {
            let journals = histories.iter().map(|(owner, all)| (owner.clone(), all[at].clone()));
            Journals(journals.collect())
        });
        let both = a.joined(&b);
        prop_assert_eq!(&both, &b.joined(&a));
        prop_assert_eq!(both.joined(&c), a.joined(&b.joined(&c)));
        prop_assert_eq!(&a.joined(&a), &a);
        prop_assert_eq!(&both.joined(&a), &both, "the join contains the left side");
        prop_assert_eq!(&both.joined(&b), &both, "the join contains the right side");
    }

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
        if let Some(delta) = written.delta(&member_id(), journal.head(), DeltaLimits::default()) {
            let mut copy = JournalCopy::from(journal.clone());
            for _ in 0..2 {
                let _ = copy.apply(delta.clone()).unwrap();
                prop_assert_eq!(copy.journal(), &written);
            }
        }
    }

    /// B110, B111, B129. Copies converge to the owner's journal under any size limit for deltas,
    /// and although deltas are lost, reordered and repeated.
    #[test]
    fn copies_converge_under_any_delta_order(
        turns in vec(turns(), 0..120),
    ) {
        let mut follower = Follower::new(member_id());
        turns.iter().for_each(|turn| follower.turn(turn));
        follower.repair(DeltaLimits::default());
    }

    /// A copy can receive deltas from another copy as well as from the owner.
    #[test]
    fn copies_can_follow_other_copies(
        turns in vec(turns(), 0..80),
        budget in budgets(),
    ) {
        let mut first = Follower::new(member_id());
        let mut second = JournalCopy::new();
        let mut history = BTreeMap::new();
        for (number, turn) in turns.iter().enumerate() {
            first.turn(turn);
            history.insert(first.owner().head(), visible_entries(first.owner()));
            // The owner and the first copy both send deltas to the second copy.
            let holder = if number % 3 == 0 { first.owner() } else { first.copy().journal() };
            let need = second.need(holder.floor());
            if let Some(delta) = holder.delta(&member_id(), need, budget) {
                let _ = second.apply(delta).unwrap();
            }
            let copied = visible_entries(second.journal());
            prop_assert!(history.get(&second.head()).is_none_or(|then| *then == copied));
        }
        second.drop_staged();
        while let Some(delta) =
            first.owner().delta(&member_id(), second.need(first.owner().floor()), budget)
        {
            let _ = second.apply(delta).unwrap();
        }
        let copied = visible_entries(second.journal());
        prop_assert_eq!(copied, visible_entries(first.owner()));
        prop_assert_eq!(second.journal().fingerprint(), first.owner().fingerprint());
    }

    /// B104, B106 to B109, B120. Puts and deletes have the same results as in a plain map.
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

/// A delta omits entries that were overwritten before it was sent. So one part of a journal may
/// lack a key that the owner always had.
#[test]
fn partial_journal_is_never_visible() {
    let mut follower = Follower::new(member_id());
    for turn in [
        put("x", "1"),
        put("y", "1"),
        JournalStep::Answer(DeltaLimits::default()),
        JournalStep::Deliver(0),
    ] {
        follower.turn(&turn);
    }
    assert_eq!(follower.copy().head(), 2);

    // The second write moves x to the end. After the first half, a new copy would have only y.
    follower.turn(&put("x", "2"));
    let mut fresh = JournalCopy::new();
    let half = follower.owner().delta(&member_id(), 0, ONE_ENTRY).unwrap();
    assert_eq!((half.to, half.until), (2, 3));
    assert_eq!(fresh.apply(half), Ok(Applied::Staged(2)));
    assert_eq!((fresh.head(), fresh.journal().len()), (0, 0));

    let rest = follower.owner().delta(&member_id(), 2, ONE_ENTRY).unwrap();
    assert!(matches!(fresh.apply(rest), Ok(Applied::Closed(changes)) if changes.len() == 2));
    assert_eq!(fresh.journal(), follower.owner());
}

/// A copy that has missed a dropped tombstone would keep the deleted key, so the whole copy is
/// replaced.
#[test]
fn outdated_copy_is_replaced_as_a_whole() {
    let mut follower = Follower::new(member_id());
    for turn in [
        put("x", "1"),
        put("y", "1"),
        JournalStep::Answer(DeltaLimits::default()),
        JournalStep::Deliver(0),
    ] {
        follower.turn(&turn);
    }
    follower.turn(&JournalStep::Delete(blob("x")));
    follower.turn(&JournalStep::Collect(255));
    follower.turn(&put("z", "1"));

    // The delta from version 2 does not contain the deletion of x, so the copy does not apply it.
    let mut copy = follower.copy().clone();
    let rest = follower.owner().delta(&member_id(), 2, ONE_ENTRY).unwrap();
    assert_eq!(copy.apply(rest), Ok(Applied::Missing(0)));

    // Deltas from version 0 replace the whole content in one step. They also set the version up to
    // which tombstones are dropped.
    let whole = |from| follower.owner().delta(&member_id(), from, ONE_ENTRY).unwrap();
    assert_eq!(copy.apply(whole(0)), Ok(Applied::Staged(2)));
    assert_eq!(copy.journal().get(b"x"), Some(&blob("1")), "the old content stays visible");
    let Ok(Applied::Closed(changes)) = copy.apply(whole(2)) else {
        panic!("the delta does not complete the copy")
    };
    assert_eq!(copy.journal(), follower.owner());
    assert_eq!(copy.journal().floor(), 3);
    assert_eq!(changes.len(), 2, "x was removed, z was added, y is unchanged");
}

/// Late deltas can look like a complete replacement that is older than the copy.
#[test]
fn late_deltas_do_not_take_a_copy_back() {
    let mut owner = Journal::new();
    owner.put(blob("a"), blob("1"));
    owner.put(blob("b"), blob("1"));
    let late_part = owner.delta(&member_id(), 1, ONE_ENTRY).unwrap();
    owner.put(blob("c"), blob("1"));
    owner.collect_tombstones(3);
    let late_whole = owner.delta(&member_id(), 0, DeltaLimits::default()).unwrap();
    owner.put(blob("d"), blob("1"));
    let mut copy = JournalCopy::from(owner.clone());

    owner.put(blob("e"), blob("1"));
    owner.collect_tombstones(5);
    let part = owner.delta(&member_id(), 0, ONE_ENTRY).unwrap();
    for delta in [part, late_part, late_whole] {
        assert!(matches!(copy.apply(delta), Ok(Applied::Staged(_))));
        assert_eq!(copy.head(), 4);
    }
    let whole = owner.delta(&member_id(), 0, DeltaLimits::default()).unwrap();
    assert!(matches!(copy.apply(whole), Ok(Applied::Closed(_))));
    assert_eq!(copy.journal(), &owner);
}

/// If the sender drops a tombstone between two parts of a journal, the copy does not apply the
/// second part.
#[test]
fn tombstone_dropped_between_parts_forces_refetch() {
    let mut owner = Journal::new();
    owner.put(blob("a"), blob("1"));
    owner.put(blob("b"), blob("1"));
    let mut copy = JournalCopy::new();
    let _ = copy.apply(owner.delta(&member_id(), 0, DeltaLimits::default()).unwrap()).unwrap();

    // The first part ends before the deletion of `a`. The second part no longer contains the
    // tombstone.
    owner.put(blob("c"), blob("1"));
    owner.delete(b"a", 7);
    owner.put(blob("d"), blob("1"));
    let part = owner.delta(&member_id(), 2, ONE_ENTRY).unwrap();
    assert_eq!(copy.apply(part), Ok(Applied::Staged(3)));
    owner.collect_tombstones(4);
    let rest = owner.delta(&member_id(), 3, DeltaLimits::default()).unwrap();
    assert_eq!(copy.apply(rest), Ok(Applied::Missing(0)));

    let whole = owner.delta(&member_id(), 0, DeltaLimits::default()).unwrap();
    assert!(matches!(copy.apply(whole), Ok(Applied::Closed(_))));
    assert_eq!(copy.journal(), &owner);
}

/// The same applies to the parts of a replacement: the sender must keep all tombstones that it
/// wrote after it sent the first part.
#[test]
fn tombstone_dropped_during_replacement_forces_refetch() {
    let mut owner = Journal::new();
    for key in ["a", "b", "c", "d", "e"] {
        owner.put(blob(key), blob("1"));
    }
    owner.delete(b"e", 7);
    owner.collect_tombstones(6);
    let mut copy = JournalCopy::new();
    let part = |owner: &Journal, from| owner.delta(&member_id(), from, ONE_ENTRY).unwrap();
    assert_eq!(copy.apply(part(&owner, 0)), Ok(Applied::Staged(1)));

    // The owner deletes `a`, which was in the first part. The owner sends the second part before it
    // drops the tombstone.
    owner.delete(b"a", 7);
    owner.put(blob("f"), blob("1"));
    assert_eq!(copy.apply(part(&owner, 1)), Ok(Applied::Staged(2)));
    owner.collect_tombstones(7);
    assert_eq!(copy.apply(part(&owner, 2)), Ok(Applied::Missing(0)));

    let whole = owner.delta(&member_id(), 0, DeltaLimits::default()).unwrap();
    assert!(matches!(copy.apply(whole), Ok(Applied::Closed(_))));
    assert_eq!(copy.journal(), &owner);
}

/// If a key is written twice before the copy is complete, readers see one change.
#[test]
fn intermediate_values_are_not_reported() {
    let mut owner = Journal::new();
    let mut copy = JournalCopy::new();
    owner.put(blob("x"), blob("1"));
    owner.put(blob("y"), blob("1"));
    let first = owner.delta(&member_id(), 0, ONE_ENTRY).unwrap();
    assert_eq!(copy.apply(first), Ok(Applied::Staged(1)));

    owner.put(blob("x"), blob("2"));
    let rest = owner.delta(&member_id(), 1, DeltaLimits::default()).unwrap();
    let Ok(Applied::Closed(changes)) = copy.apply(rest) else {
        panic!("the delta does not complete the copy")
    };
    let after = |change: &Change| (change.version, change.key.clone(), change.after.clone());
    let told: Vec<_> = changes.iter().map(after).collect();
    let wanted = [(2, "y", "1"), (3, "x", "2")];
    assert_eq!(told, wanted.map(|(at, key, value)| (at, blob(key), Written::Value(blob(value)))));
    assert!(changes.iter().all(|change| change.before.is_none()));
}

/// A delta from an older version of the journal does not complete a copy that has received a part
/// of a later version.
#[test]
fn older_delta_does_not_close_a_newer_copy() {
    let mut owner = Journal::new();
    owner.put(blob("x"), blob("1"));
    owner.put(blob("y"), blob("1"));
    let old = owner.delta(&member_id(), 0, DeltaLimits::default()).unwrap();
    owner.put(blob("x"), blob("2"));
    owner.put(blob("z"), blob("1"));
    let new = owner.delta(&member_id(), 0, ONE_ENTRY).unwrap();
    assert_eq!((new.from, new.to, new.until), (0, 2, 4));

    let mut copy = JournalCopy::new();
    assert_eq!(copy.apply(new), Ok(Applied::Staged(2)));
    assert_eq!(copy.apply(old), Ok(Applied::Known), "the copy already has this delta");
    assert_eq!(copy.head(), 0, "an incomplete journal is not visible");
}

/// After `refetch`, the old content stays visible until its replacement is complete. Until then,
/// deltas that build on the old content are not applied.
#[test]
fn refetch_replaces_content_in_one_step() {
    let mut owner = Journal::new();
    owner.put(blob("x"), blob("1"));
    let mut copy = JournalCopy::new();
    let _ = copy.apply(owner.delta(&member_id(), 0, ONE_ENTRY).unwrap()).unwrap();
    copy.refetch(copy.head());

    owner.put(blob("y"), blob("1"));
    let push = owner.delta(&member_id(), 1, ONE_ENTRY).unwrap();
    assert_eq!(copy.apply(push.clone()), Ok(Applied::Missing(0)));
    let whole: Delta = owner.delta(&member_id(), 0, ONE_ENTRY).unwrap();
    assert_eq!(copy.apply(whole), Ok(Applied::Staged(1)));
    assert_eq!(copy.journal().len(), 1);
    let Ok(Applied::Closed(changes)) = copy.apply(push) else {
        panic!("the delta does not complete the copy")
    };
    assert_eq!(changes.len(), 1, "x is unchanged");
    assert_eq!(copy.journal(), &owner);
    assert_eq!(copy.refetching(), None);
}
