//! Tests of the limits on the work and the traffic that a peer can cause.

use super::*;
use crate::types::limits::{DELTA_BYTES_MAX, INCARNATIONS_MAX};

/// Lets `pause` pass, sends 1,000 requests to n0, and returns the number of its answers.
fn flood(world: &mut World, pause: Duration, request: impl Fn(Version) -> Message) -> usize {
    world.now = world.now + pause;
    world.in_flight.clear();
    (0..1_000).for_each(|round| world.inject(1, 0, request(round)));
    world.in_flight.len()
}

#[test]
fn repeated_digest_requests_are_rate_limited() {
    let mut world = World::of(2);
    for pause in [60 * SECOND, SECOND] {
        let request = |_| Message::Digest(Digest { rows: vec![], answer: true });
        assert_eq!(flood(&mut world, pause, request), 8, "the maximum burst");
    }
    assert_eq!(world.log, [], "a stalled link can deliver many requests at once");
}

#[test]
fn repeated_journal_requests_are_rate_limited() {
    let mut world = World::connected(1, 2, DeltaLimits { entries: 1, ..DeltaLimits::default() });
    world.put_many("key", 10, "1");
    world.run_until_idle();
    let need = |from| Message::Need(Need { member_id: member_id(0), from });
    let deltas = flood(&mut world, 60 * SECOND, |round| need(round % 2));
    assert!(deltas <= 32 * 10, "{deltas} deltas of ten entries");
    assert_eq!(flood(&mut world, SECOND, |_| need(0)), 10, "one full answer after a pause");
}

/// Returns a world in which n1 has just connected to n0, which has copies of the journals of ten
/// disconnected nodes, one megabyte each.
fn joining() -> World {
    let mut world = World::start(1, 12, DeltaLimits::default());
    let value = Blob::from(vec![7; 60_000]);
    for index in 2..12 {
        world.connect(0, index);
        (0..17).for_each(|number| world.put(index, &format!("key-{number}"), value.clone()));
        world.run_until_idle();
        world.isolate(index);
    }
    world.connect(0, 1);
    world
}

fn has_all_journals(world: &World) -> bool {
    (2..12).all(|index| world[1].value(&member_id(index), b"key-16").is_some())
}

#[test]
fn joiner_copies_all_journals_with_bounded_bytes_in_flight() {
    let mut world = joining();
    world[1].settings.max_journal_bytes = 1 << 20;
    while !world.in_flight.is_empty() {
        world.deliver(0);
        world.flush_all();
        assert!(world.bytes_in_flight(1) < 6 * DELTA_BYTES_MAX);
    }
    assert!(has_all_journals(&world) && world.log.is_empty(), "{:?}", world.log);
}

#[test]
fn own_writes_do_not_wait_for_bootstrap() {
    let mut world = joining();
    world.deliver_next(4);
    assert!(world.bytes_in_flight(1) > 3 * DELTA_BYTES_MAX, "the window is full");
    let under_way = world.in_flight.len();
    world.put(0, "cart", "1");
    world.flush(0);
    assert_eq!(world.in_flight.len(), under_way + 1, "the write is sent at once");
    world.run_until_idle();
    assert_eq!(world.value(1, "cart"), Some("1"));
}

#[test]
fn lost_messages_do_not_block_other_journals() {
    let mut world = joining();
    world.deliver_next(4);
    world.in_flight.clear();
    world.run(8 * SECOND);
    assert!(has_all_journals(&world));
}

#[test]
fn number_of_invented_journals_is_bounded() {
    let mut world = World::of(2);
    for page in 0..3 {
        let rows = (0..4_000).map(|index| row(10 + page * 4_000 + index, 1)).collect();
        world.inject(1, 0, Message::Digest(Digest { rows, answer: false }));
    }
    let now = world.now;
    let node = &mut world[0];
    assert_eq!(node.writers().count(), INCARNATIONS_MAX);

    // Each restart adds a journal for the new incarnation, and drops another one.
    for of in 100_000..100_003 {
        node.begin_again(now, member_id(of));
        assert_eq!(node.writers().count(), INCARNATIONS_MAX);
    }
}

#[test]
fn invented_journals_do_not_keep_a_member_out() {
    let mut world = World::start(1, 3, DeltaLimits::default());
    world.connect(0, 1);
    world.run_until_idle();
    let now = world.now;
    let node = &mut world[0];
    let real = member_id(2);
    assert!((10..).any(|number| !node.admit(now, &member_id(number), Duration::ZERO)));

    node.handle_peer(now, &real);
    node.handle_digest(now, &real, &Digest { rows: vec![], answer: false });
    assert_eq!(node.journal(&real), None);
    node.handle_head(now, &real, &real, 0);
    assert!(node.journal(&real).is_some() && node.journal(&member_id(1)).is_some());
    assert_eq!(node.writers().count(), INCARNATIONS_MAX);
}

#[test]
fn full_journal_keeps_no_tombstones_for_down_members() {
    let mut world = World::of(3);
    world.isolate(2);
    world[0].set_live([node(0), node(1)].into());
    world.put(0, "cart", "1");
    world.delete(0, "cart");
    for (room, tombstones) in [(1, 1), (0, 0)] {
        world[0].settings.max_journal_bytes = world[0].own_size() + room;
        world.run(3 * SECOND);
        assert_eq!(world.copy(0).tombstone_count(), tombstones);
    }
}
