//! What a node concludes from its peers' messages, and what it tells them about its own copies.
//! Cleanup, leases and confirmed writes all rely on these statements being true.

use super::*;

const ONE_ENTRY: DeltaLimits = DeltaLimits { entries: 1, bytes: 1_000 };

fn journal_of(keys: &[&str]) -> Journal {
    let mut journal = Journal::new();
    for key in keys {
        journal.put((*key).into(), "1".into());
    }
    journal
}

/// Returns the entry after version `from` of a journal of n0 with three entries.
fn part(from: Version) -> Message {
    Message::Delta(journal_of(&["a", "b", "c"]).delta(&member_id(0), from, ONE_ENTRY).unwrap())
}

fn digest(rows: &[DigestRow]) -> Message {
    Message::Digest(Digest { rows: rows.to_vec(), answer: false })
}

fn ack(head: Version) -> Message {
    Message::Ack(Ack { heads: vec![(member_id(0).key(), head)], answer: false })
}

/// Returns four nodes that have the first write of n0, which is now unreachable.
fn without_owner() -> World {
    let mut world = World::of(4);
    world.write("a", "1");
    world.isolate(0);
    assert!(world[1].is_complete(&member_id(0)));
    world
}

#[test]
fn staged_entries_are_neither_acknowledged_nor_announced() {
    let mut world = without_owner();
    world.inject(2, 1, part(1));
    world.inject(2, 1, part(1));
    world.assert_staged(1, 3);
    world.flush(1);
    world.with(1, |replica, _| replica.send_digest(&node(3), false));
    world.run_until_idle();
    for observer in 1..4 {
        assert_eq!(world[observer].acked(&member_id(0), &member_id(1)), 1, "on n{observer}");
    }
    assert!(!world[1].is_complete(&member_id(0)));
}

#[test]
fn copy_is_incomplete_while_any_member_holds_more() {
    let mut world = without_owner();
    assert!(!world[1].is_complete(&member_id(9)));
    world.inject(2, 1, ack(2));
    world.inject(2, 1, ack(1));
    world.inject(3, 1, ack(1));
    assert!(!world[1].is_complete(&member_id(0)), "late and lower reports change nothing");
    world.inject(2, 1, digest(&[row(3, 0)]));
    assert!(!world[1].is_complete(&member_id(0)), "this digest is not a full list");
    world.disconnect(1, 2);
    assert!(!world[1].is_complete(&member_id(0)), "n2 may come back");
}

#[test]
fn member_that_has_sent_no_digest_counts_as_a_holder() {
    let mut world = without_owner();
    let now = world.now;
    world[1].handle_peer(now, &member_id(9));
    world[1].handle_head(now, &member_id(9), &member_id(0), 2);
    assert!(!world[1].is_complete(&member_id(0)));
}

#[test]
fn suspect_copy_is_incomplete_and_is_not_replaced_by_an_older_one() {
    let mut world = World::of(3);
    world.write("a", "1");
    world.write("b", "1");
    world.inject(0, 1, digest(&[row(0, 2)]));
    assert!(!world[1].is_complete(&member_id(0)));
    let older = journal_of(&["a"]).delta(&member_id(0), 0, ONE_ENTRY).unwrap();
    world.inject(2, 1, Message::Delta(older));
    assert_eq!(world.value(1, "b"), Some("1"));
}

#[test]
fn peer_cannot_contradict_a_connected_owner() {
    let mut world = World::of(3);
    world.write("a", "1");
    let fingerprint = world.copy(0).fingerprint();
    world.inject(0, 1, digest(&[DigestRow { fingerprint, ..row(0, 1) }]));
    world.inject(2, 1, digest(&[row(0, 1)]));
    assert!(world[1].is_complete(&member_id(0)), "the owner has confirmed the fingerprint");

    world.inject(2, 1, ack(3));
    world.inject(2, 1, part(1));
    world.inject(2, 1, part(2));
    assert_eq!(world[1].received(&member_id(0)), 1);

    world.inject(0, 1, digest(&[row(0, 1)]));
    let copy = world[1].copies.get(&member_id(0)).unwrap().copy();
    assert_eq!(copy.refetching(), Some(1), "the owner itself is always believed");
}

#[test]
fn copy_ahead_of_its_owner_is_distrusted_only_after_the_timeout() {
    let mut world = without_owner();
    world.inject(2, 1, part(1));
    world.inject(2, 1, part(2));
    world.connect(0, 1);
    for second in 0..=10 {
        world.with(1, |replica, now| replica.handle_head(now, &member_id(0), &member_id(0), 1));
        assert_eq!(world[1].is_complete(&member_id(0)), second < 10, "after {second} s");
        world.advance(SECOND);
    }
}

#[test]
fn acks_end_with_the_journal_and_with_their_sender() {
    let mut world = without_owner();
    world.inject(2, 1, ack(1));
    world.inject(3, 1, ack(1));
    world[1].forget(&member_id(2));
    world.inject(2, 1, ack(1));
    assert_eq!([2, 3].map(|by| world[1].acked(&member_id(0), &member_id(by))), [0, 1]);
    world[1].remove(&member_id(0));
    assert_eq!(world[1].acked(&member_id(0), &member_id(3)), 0);
}

#[test]
fn new_incarnation_starts_empty_and_keeps_the_old_journal_as_a_copy() {
    let mut world = World::of(2);
    world.write("a", "1");
    let now = world.now;
    let next = MemberId::new(node(0), Incarnation { counter: 2, nonce: 1 });
    world[0].begin_again(now, next.clone());
    assert_eq!(world.value(0, "a"), Some("1"));
    assert_eq!(world[0].put("b".into(), "1".into()), 1);
    assert_eq!(world[0].acked(&next, &member_id(1)), 0);
}

#[test]
fn tombstone_waits_for_down_members_and_for_the_member_list() {
    let mut world = without_owner();
    world.delete(0, "a");
    world[0].set_live(vec![node(0)]);
    world.advance(2 * SECOND);
    assert_eq!(world.copy(0).tombstone_count(), 1);
    world[0].set_members(&[]);
    world.advance(2 * SECOND);
    assert_eq!(world.copy(0).tombstone_count(), 1);
}

#[test]
fn relayed_delta_does_not_revive_a_long_silent_member() {
    let mut world = without_owner();
    world.with(1, |replica, _| replica.remove(&member_id(0)));
    world[2].set_silence(&member_id(0), 30 * SECOND);
    world.inject(1, 2, Message::Need(Need { member_id: member_id(0), from: 0 }));
    assert_eq!(world.in_flight.len(), 1);
    world.run_until_idle();
    assert_eq!(world[1].journal(&member_id(0)), None);
}

/// n2 waits for entries of n0, which acknowledgements alone would not tell it about.
#[test]
fn peer_that_asks_for_acknowledgements_gets_them_until_the_copy_has_caught_up() {
    let mut world = without_owner();
    let request = Ack { heads: vec![(member_id(0).key(), 2)], answer: true };
    world.inject(2, 1, Message::Ack(request));
    for (keys, acked) in [(&["a", "b"][..], 2), (&["a", "b", "c"], 2)] {
        let from = world[1].closed_head(&member_id(0));
        let delta = journal_of(keys).delta(&member_id(0), from, ONE_ENTRY).unwrap();
        world.inject(3, 1, Message::Delta(delta));
        world.flush(1);
        world.run_until_idle();
        assert_eq!(world[1].closed_head(&member_id(0)), from + 1);
        assert_eq!(world[2].acked(&member_id(0), &member_id(1)), acked);
    }
}
