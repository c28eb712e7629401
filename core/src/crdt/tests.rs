//! The laws of this module, and a copy that follows several senders at different versions.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::testing::network::member;
use crate::types::{Blob, MemberKey, Random, Stamp};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn shared_entries_are_lawful(
        writes in strategies::writes(),
        writer in strategies::incarnations(),
    ) {
        laws::check_merge(&writes)?;
        laws::check_write(&writes, &writer)?;
    }
}

/// Otherwise one faulty write would make each later write of its key too large for a frame.
#[test]
fn write_does_not_inherit_an_endless_version_vector() {
    let mut entry = SharedEntry::default();
    let mut faulty = entry.prepare(&member(0, 1), Stamp::from_u64(1), Some("old".into()));
    faulty.write.seen.extend((0..20_000).map(|writer| (MemberKey(writer), Stamp::from_u64(1))));
    entry.merge(faulty);

    let next = entry.prepare(&member(1, 1), Stamp::from_u64(2), None);
    assert_eq!(next.write.seen, [(member(0, 1).key(), Stamp::from_u64(1))]);
}

/// Returns a journal at each of its versions, with all tombstones.
fn history(random: &mut Random) -> Vec<Journal> {
    let mut journal = Journal::new();
    let mut history = vec![journal.clone()];
    for _ in 0..16 {
        let key = Blob::from(format!("{}", random.below(5)));
        if random.below(2) == 0 || journal.delete(&key, 1).is_none() {
            journal.put(key, format!("{}", random.below(2)).into());
        }
        history.push(journal.clone());
    }
    history
}

/// Each delta comes from a sender with its own head and floor. The copy must only ever show a state
/// of the original, report exactly the changes that led to it, and be a correct source for others.
#[test]
fn copy_follows_senders_with_any_heads_and_floors() {
    for seed in 0..300 {
        let mut random = Random::new(seed);
        let history = history(&mut random);
        let mut copy = JournalCopy::new();
        let mut reported = BTreeMap::new();
        for step in 0..32 {
            let head = copy.head();
            match random.below(24) {
                0 => copy.drop_staged(),
                1 => copy.refetch(head),
                _ => (),
            }
            let version = (4 + step / 2_u64).saturating_sub(random.below(6)).min(16);
            let mut sender = history[version as usize].clone();
            sender.collect_tombstones(random.below(version + 1) * random.below(3));
            let starts = [copy.need(sender.floor()), copy.received(), random.below(version + 1)];
            let from = starts[random.below(3) as usize];
            let limits = DeltaLimits { entries: 1 + random.below(2) as usize, bytes: 1_000 };
            let Some(delta) = sender.delta(&member(0, 1), from, limits) else { continue };
            match copy.apply(delta).unwrap() {
                Applied::Closed(changes) => {
                    for Change { key, before, after, version } in changes {
                        let replaced = match after {
                            Written::Value(value) => reported.insert(key, (version, value)),
                            Written::Deleted(_) => reported.remove(&key),
                        };
                        assert_eq!(replaced.map(|(_, value)| value), before, "seed {seed}");
                    }
                }
                Applied::Missing(_) => assert_ne!(from, starts[0], "seed {seed}"),
                Applied::Known | Applied::Staged(_) => assert_eq!(copy.head(), head),
            }
            assert!(head <= copy.head(), "seed {seed}");
            let mut original = history[copy.head() as usize].clone();
            original.collect_tombstones(copy.journal().floor());
            assert_eq!(copy.journal(), &original, "seed {seed}");
            let live = original.iter().map(|(key, at, value)| (key.clone(), (at, value.clone())));
            assert_eq!(reported, live.collect(), "seed {seed}");
        }
    }
}

#[test]
fn delta_that_no_journal_can_produce_is_malformed() {
    let tombstone = |step| vec![DeltaEntry { step, key: "a".into(), written: Written::Deleted(0) }];
    let member_id = member(0, 1);
    let valid = Delta {
        member_id,
        from: 2,
        to: 4,
        until: 4,
        floor: 1,
        silence_ms: 0,
        entries: tombstone(2),
    };
    assert_eq!(valid.check(), Ok(()));
    for delta in [
        Delta { to: 2, entries: vec![], ..valid.clone() },
        Delta { until: 3, ..valid.clone() },
        Delta { floor: 5, entries: vec![], ..valid.clone() },
        Delta { floor: 4, ..valid.clone() },
        Delta { entries: tombstone(0), ..valid.clone() },
        Delta { entries: tombstone(3), ..valid.clone() },
    ] {
        assert_eq!(delta.check(), Err(DeltaError::Malformed), "{delta:?}");
    }
}

#[test]
fn fingerprint_covers_key_version_and_value() {
    let fingerprint = |key: &str, version, value: &str| {
        let mut journal = Journal::new();
        journal.write(version, key.into(), Written::Value(value.into()));
        journal.fingerprint()
    };
    let others = [fingerprint("b", 1, "x"), fingerprint("a", 2, "x"), fingerprint("a", 1, "y")];
    assert!(!others.contains(&fingerprint("a", 1, "x")));
}

#[test]
fn deleted_key_has_no_version() {
    let mut journal = Journal::new();
    journal.put("a".into(), "1".into());
    assert_eq!(journal.version(b"a"), Some(1));
    journal.delete(b"a", 0);
    assert_eq!(journal.version(b"a"), None);
}

#[test]
fn replacement_from_outdated_senders_does_not_take_a_copy_back() {
    let mut journal = Journal::new();
    let history = ["a", "b", "c", "d", "e", "f"].map(|key| {
        journal.put(key.into(), "1".into());
        journal.clone()
    });
    let mut copy = JournalCopy::from(history[4].clone());
    // The second sender is so far behind that the third one has to restart the replacement.
    for (head, from, entries) in [(6, 0, 1), (2, 1, 1), (3, 0, 3)] {
        let mut sender = history[head - 1].clone();
        sender.collect_tombstones(Version::MAX);
        let delta = sender.delta(&member(0, 1), from, DeltaLimits { entries, bytes: 1_000 });
        assert_matches!(copy.apply(delta.unwrap()), Ok(Applied::Staged(_)));
    }
    assert_eq!(copy.head(), 5);
}

#[test]
fn write_also_supersedes_what_its_predecessor_had_superseded() {
    let replica_with = |write: &HeldWrite| {
        let mut replica = SharedEntry::default();
        replica.merge(write.clone());
        replica
    };
    let stamp = Stamp::from_u64(1);
    let first = SharedEntry::default().prepare(&member(0, 1), stamp, Some("old".into()));
    let second = replica_with(&first).prepare(&member(1, 1), stamp, Some("new".into()));
    let delete = replica_with(&second).prepare(&member(2, 1), stamp, None);
    let mut replica = replica_with(&first);
    replica.merge(delete);
    assert_eq!(replica.value(), None);
}
