//! Step-by-step scenarios of replication. Most of them follow the journal of n0.

use super::*;
use crate::replication::TOMBSTONES_MIN;
use crate::replication::copies::CopyState;

const SMALL: DeltaLimits = DeltaLimits { entries: 2, bytes: 1_000 };

#[test]
fn write_reaches_all_peers_after_one_flush() {
    let mut world = World::of(3);
    world.put(0, "cart", "1");
    assert_eq!(world.value(0, "cart"), Some("1"), "a node reads its own writes");
    assert_eq!(world.in_flight.len(), 0, "nothing is sent before the flush");

    world.flush(0);
    assert_eq!(world.in_flight.len(), 2, "one delta to each peer");
    world.deliver_next(2);
    assert_eq!([1, 2].map(|index| world.value(index, "cart")), [Some("1"); 2]);
    world.assert_converges();
}

#[test]
fn flushes_do_not_wait_for_acks_until_the_window_is_full() {
    for bytes in [1, 60_000] {
        let mut world = World::of(2);
        for number in 0..100 {
            world.put(0, &format!("key-{number}"), vec![7; bytes]);
            world.flush(0);
        }
        assert_eq!(world.in_flight.len() == 100, bytes == 1);
        assert!(world.bytes_in_flight(1) < 1 << 20);
        world.assert_converges();
    }
}

#[test]
fn joiner_never_sees_partial_journal() {
    let mut world = World::connected(3, 3, SMALL);
    world.isolate(2);
    world.put_many("key", 1_500, "1");
    world.put_many("key", 500, "1");
    world.run_until_idle();

    world.connect(2, 0);
    while !world.in_flight.is_empty() {
        world.deliver(0);
        let seen = world[2].entries(&member_id(0)).count();
        assert!([0, 1_500].contains(&seen), "the owner never had {seen} keys");
    }
    assert_eq!(world.copy(2).len(), 1_500);
    assert!(world.deltas_sent() < 2 * 1_500, "too many deltas were sent twice");
    world.check();
}

/// Another peer sends only the missing entries. The owner may also resend one send window, because
/// the joiner acknowledges no entries until the transfer is complete.
#[test]
fn bootstrap_resumes_after_broken_session() {
    for (source, window) in [(1, 0), (0, 256)] {
        let mut world = World::connected(4, 3, SMALL);
        world.isolate(2);
        world.put_many("key", 2_000, "1");
        world.run_until_idle();

        // The journal is larger than the send window. The session ends during the transfer.
        world.connect(2, 0);
        for _ in 0..600 {
            world.deliver(0);
            world.flush(2);
        }
        let missing = world.assert_staged(2, 2_000);
        assert!((401..=1_600).contains(&missing), "{missing} of 2,000 entries are missing");
        world.isolate(2);

        let sent = world.deltas_sent();
        world.connect(2, source);
        world.run(5 * SECOND);
        assert_eq!(world.copy(2).head(), 2_000);
        let again = world.deltas_sent() - sent;
        assert!(again <= missing / SMALL.entries + window + 10, "{again} deltas for {missing}");
        world.check();
    }
}

#[test]
fn full_journal_transfer_resumes_after_lost_session() {
    let mut world = World::connected(1, 2, SMALL);
    let value = Blob::from(vec![7; 60_000]);
    world.write("gone", value.clone());
    world.isolate(1);
    world[0].set_members(&[]);
    world.put_many("key", 100, value);
    world.delete(0, "gone");
    world.run(2 * SECOND);
    assert_eq!(world.copy(0).floor(), 0, "n1 may still need the tombstone");
    world[0].forget(&member_id(1));
    world.run(2 * SECOND);
    assert_eq!(world.copy(0).floor(), 102);

    // The journal is larger than the send window. The session ends during the transfer.
    world.connect(0, 1);
    for _ in 0..80 {
        world.deliver(0);
        world.flush_all();
    }
    let missing = world.assert_staged(1, 102);
    assert!(missing < 90, "some entries have arrived");
    world.isolate(1);

    let sent = world.deltas_sent();
    world.connect(0, 1);
    world.run(2 * SECOND);
    assert_eq!(world.copy(1), world.copy(0));
    let again = world.deltas_sent() - sent;
    assert!(again <= missing + 15, "{again} deltas for {missing} entries and one window");
}

#[test]
fn heartbeat_or_next_push_repairs_lost_push() {
    for pushes_again in [false, true] {
        let mut world = World::of(2);
        world.put(0, "cart", "1");
        world.flush(0);
        world.in_flight.clear();
        if pushes_again {
            world.put(0, "cask", "1");
        } else {
            world.advance(Duration::from_millis(300));
            world.in_flight.clear();
            world.heartbeat(0);
        }
        world.assert_converges();
    }
}

#[test]
fn writes_take_detour_around_broken_link() {
    let mut world = World::of(3);
    world.disconnect(0, 2);
    world.write("cart", "1");
    assert_eq!(world.value(2, "cart"), None);

    // n2 learns from the heartbeat of n1 that it lacks entries, and requests them from n1.
    world.advance(HEARTBEAT_INTERVAL);
    world.heartbeat(1);
    world.run_until_idle();
    assert_eq!(world.value(2, "cart"), Some("1"));
    assert_eq!(world[1].acked(&member_id(0), &member_id(2)), 1, "n1 receives the ack");
}

#[test]
fn joiner_gets_journal_of_stopped_node() {
    let mut world = World::connected(1, 4, SMALL);
    world.isolate(3);
    world.put_many("key", 20, "1");
    world.run_until_idle();
    world.isolate(0);

    world.connect(3, 1);
    world.run_until_idle();
    assert_eq!(world.copy(3).len(), 20);
    world.check();
}

/// n0 stops while n2 receives its journal, and n1 has only the first `copied` writes.
fn interrupted_transfer(copied: usize) -> World {
    let mut world = World::connected(1, 3, SMALL);
    world.isolate(2);
    world.put_many("key", copied, "1");
    world.run_until_idle();
    world.disconnect(0, 1);
    world.put_many("more", 20, "1");
    world.connect(0, 2);
    world.deliver_next(6);
    world.assert_staged(2, copied as Version + 20);
    world.isolate(0);
    world.connect(1, 2);
    world.run(5 * SECOND);
    world
}

#[test]
fn incomplete_transfer_does_not_block_older_head() {
    let world = interrupted_transfer(20);
    assert_eq!(world.copy(2).head(), 20);
    world.check();
}

#[test]
fn incomplete_transfer_without_source_is_dropped() {
    let mut world = interrupted_transfer(0);
    assert_eq!(world[2].pending().0, 1, "the rest can still arrive");
    world.run(15 * SECOND);
    assert_eq!(world[2].pending(), (0, 0));
    world.check();
}

#[test]
fn tombstone_is_removed_once_all_members_have_it() {
    let mut world = World::of(3);
    world.write("cart", "1");
    world.isolate(2);
    world.delete(0, "cart");
    world.run(3 * SECOND);
    assert_eq!(world.copy(0).tombstone_count(), 1, "n2 lacks it");

    world.connect_all();
    world.run(6 * SECOND);
    let journals = [0, 1, 2].map(|index| (world.copy(index).len(), world.copy(index).floor()));
    assert_eq!(journals, [(0, 2); 3], "the tombstone is removed");
    world.assert_converges();
}

#[test]
fn tombstones_kept_for_silent_member_are_bounded() {
    let churn = |world: &mut World, numbers: Range<usize>| {
        for key in numbers.map(|number| format!("cart/{number}")) {
            world.put(0, &key, "1");
            world.delete(0, &key);
        }
    };
    let mut world = World::of(3);
    world.write("stays", "1");
    world.isolate(2);
    (0..2).for_each(|index| world[index].set_live([node(0), node(1)].into()));
    for _ in 0..3 {
        churn(&mut world, 0..600);
        world.run(3 * SECOND);
        assert!(world.copy(0).tombstone_count() <= TOMBSTONES_MIN);
        world.put(0, "stays", "2");
        churn(&mut world, 600..1_200);
    }

    world.connect_all();
    world.run(6 * SECOND);
    assert_eq!(world.value(2, "stays"), Some("2"));
    world.assert_converges();
}

#[test]
fn returning_non_member_gets_full_journal() {
    let mut world = World::connected(1, 3, SMALL);
    world.put_many("key", 5, "1");
    world.run_until_idle();
    world.isolate(2);
    (0..2).for_each(|index| world[index].set_members(&[member_id(0), member_id(1)]));
    world.delete(0, "key-0");
    world.delete(0, "key-1");
    world.run(3 * SECOND);
    assert_eq!(world.copy(0).floor(), 7);
    world.put(0, "more", "1");

    world.connect(2, 0);
    world.run(SECOND);
    assert_eq!(world.value(2, "key-0"), None, "deleted entries do not reappear");
    world.connect(2, 1);
    world.run(SECOND);
    world.assert_converges();
}

/// Returns a cluster in which the copy on n1 has the right version, but one wrong key.
fn with_corrupt_copy(seed: u64) -> World {
    let mut world = World::connected(seed, 3, SMALL);
    let mut wrong = Journal::with_secret(world[1].own.secret());
    for (key, copied) in [("a", "x"), ("b", "b"), ("c", "c"), ("d", "d"), ("e", "e")] {
        world.put(0, key, "1");
        wrong.put(copied.into(), "1".into());
    }
    world.run(8 * SECOND);

    let seen = wrong.iter().map(|(key, _, value)| (key.clone(), value.clone()));
    world[1].seen.insert(member_id(0), seen.collect());
    let wrong = CopyState::new(world.now, Duration::ZERO, wrong);
    world[1].copies.insert(member_id(0), wrong);
    world
}

#[test]
fn different_journals_have_different_fingerprints() {
    let fingerprint = |number: u32| {
        let mut journal = Journal::new();
        journal.put(format!("{number}").into(), "1".into());
        journal.fingerprint()
    };
    assert_eq!(BTreeSet::from_iter((0..1_000).map(fingerprint)).len(), 1_000);
}

#[test]
fn corrupt_copy_is_fetched_again_from_owner() {
    let mut world = with_corrupt_copy(1);
    world.run(6 * SECOND);
    world.assert_converges();
    let deltas_sent = world.deltas_sent();
    world.run(6 * SECOND);
    assert_eq!(world.deltas_sent(), deltas_sent, "the copy is fetched only once");
}

#[test]
fn confirmed_copy_replaces_corrupt_copy() {
    for seed in 0..20 {
        let mut world = with_corrupt_copy(seed);
        world.isolate(0);
        world.run(20 * SECOND);
        assert_eq!([1, 2].map(|index| world.value(index, "a")), [Some("1"); 2], "seed {seed}");
    }
}

fn delta(of: usize, from: Version, to: Version, entries: Vec<DeltaEntry>) -> Message {
    let member_id = member_id(of);
    Message::Delta(Delta { member_id, from, to, until: to, floor: 0, silence_ms: 0, entries })
}

#[test]
fn forged_writes_are_removed_when_owner_returns() {
    let mut world = World::of(3);
    world.write("a", "1");
    world.isolate(0);
    let lie = DeltaEntry { step: 1_000, key: "b".into(), written: Written::Value("lie".into()) };
    world.inject(2, 1, delta(0, 1, 1_001, vec![lie]));
    world.run(3 * SECOND);
    assert_eq!([1, 2].map(|index| world.value(index, "b")), [Some("lie"); 2]);

    // n0 reports a lower version than that of the forged write, so the others fetch its journal.
    world.connect_all();
    world.run(15 * SECOND);
    assert!(!world.log.is_empty(), "n0 receives writes that it did not make");
    assert_eq!([1, 2].map(|index| world.copy(index)), [world.copy(0); 2]);
    world.write("c", "1");
    assert_eq!(world.value(1, "c"), Some("1"), "new writes are accepted again");
}

#[test]
fn late_heartbeat_does_not_invalidate_newer_copy() {
    let mut world = World::of(3);
    for round in ["1", "2", "3", "4"] {
        world.write("a", round);
    }
    // n2 misses the last write.
    world.isolate(2);
    world.write("a", "last");
    world.connect(1, 2);
    for _ in 0..8 {
        world.with(1, |replica, now| replica.handle_head(now, &member_id(0), &member_id(0), 3));
        world.advance(5 * SECOND);
    }
    assert_eq!((world.copy(1).head(), world.value(1, "a")), (5, Some("last")));
    assert!(!world.in_flight.iter().any(|(_, from, to, message)| {
        matches!(message, Message::Need(need) if (*from, *to, need.from) == (1, 0, 0))
    }));
    world.connect(0, 2);
    world.run(3 * SECOND);
    world.assert_converges();
}

#[test]
fn removed_copy_is_fetched_again() {
    let mut world = World::of(2);
    world.write("a", "1");
    world.with(1, |replica, _| replica.remove(&member_id(0)));
    assert_eq!(world[1].seen.remove(&member_id(0)), Some(BTreeMap::new()));
    world.run(3 * SECOND);
    assert_eq!(world.value(1, "a"), Some("1"));
}

#[test]
fn forgotten_journal_is_not_copied_back() {
    let mut world = World::of(3);
    world.write("a", "1");
    world.isolate(0);
    world.with(1, |replica, _| replica.forget(&member_id(0)));
    assert_eq!(world[1].seen[&member_id(0)], BTreeMap::new(), "readers see it disappear");
    world.run(5 * SECOND);
    assert_eq!([1, 2].map(|index| world[index].journal(&member_id(0)).is_some()), [false, true]);
}

#[test]
fn journal_of_long_silent_node_is_ignored() {
    let mut world = World::start(1, 3, DeltaLimits::default());
    world.connect(0, 1);
    world.write("a", "1");
    world.isolate(0);
    world[1].set_silence(&member_id(0), 30 * SECOND);
    world.connect(1, 2);
    world.run(3 * SECOND);
    assert!(world[2].journal(&member_id(0)).is_none(), "30 s is half of the 60 s limit");

    world[1].set_silence(&member_id(0), Duration::from_millis(29_999));
    world.run(3 * SECOND);
    assert_eq!(world.value(2, "a"), Some("1"));
}

#[test]
fn acks_of_previous_incarnation_are_ignored() {
    let mut world = World::of(2);
    world.write("a", "1");
    let now = world.now;
    let here = &mut world[0];
    assert_eq!(here.acked(&member_id(0), &member_id(1)), 1);

    let restarted = MemberId::new(node(1), Incarnation { counter: 2, nonce: 1 });
    here.handle_peer(now, &restarted);
    for (by, acked) in [(member_id(1), 0), (restarted, 1)] {
        here.handle_ack(now, &by, &Ack { heads: vec![(member_id(0).key(), 1)], answer: false });
        assert_eq!(here.acked(&member_id(0), &by), acked);
    }
}

#[test]
fn invalid_messages_are_refused_without_effect() {
    let mut world = World::of(2);
    world.write("a", "1");
    let before = format!("{:?}", *world[0]);
    let digest = |rows| Message::Digest(Digest { rows, answer: false });
    let need = Message::Need(Need { member_id: member_id(0), from: 2 });
    let ack = Message::Ack(Ack { heads: vec![(member_id(0).key(), u64::MAX)], answer: false });
    let invalid = "it sent an invalid delta: the versions of the delta are not those of a journal";
    for (message, reason) in [
        (delta(0, 1, 2, vec![]), "it sent a delta of this node's own journal"),
        (delta(1, 2, 1, vec![]), invalid),
        (digest(vec![row(0, 9)]), "it has version 9 of a journal that ends at 1"),
        (digest(vec![DigestRow { floor: 2, ..row(1, 1) }]), "it sent a malformed digest"),
        (digest((0..5_000).map(|index| row(index, 1)).collect()), "it sent a malformed digest"),
        (need, "it has version 2 of a journal that ends at 1"),
        (ack, "it has version 18446744073709551615 of a journal that ends at 1"),
    ] {
        world.inject(1, 0, message);
        assert_eq!(world.log.pop(), Some((world.now, 0, (member_id(1), reason.into()))));
        assert_eq!(format!("{:?}", *world[0]), before, "{reason}");
    }
    assert_eq!(world.in_flight, []);
}
