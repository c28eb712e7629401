//! Many messages: which one runs next, and what a shard reads and keeps in memory.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

use crate::Routine;
use crate::store::{Operation, RowRange, Selection};
use crate::stored_calls::message::inbox_rows;
use crate::tests::messages::{apart, breaking, deliveries};
use crate::tests::model::{Code, carry, code, push, read, tell};
use crate::tests::turns::runs_of;
use crate::tests::world::{Fate, World, config, ms};

/// Sends this many messages to the entity 0, which each take this time.
fn backlog(count: usize, takes_ms: u64) -> Code {
    code(vec![tell(0, read().taking(takes_ms)); count])
}

fn to_each(keys: impl IntoIterator<Item = u64>, message: &Code) -> Code {
    code(Vec::from_iter(keys.into_iter().map(|key| tell(key, message.clone()))))
}

fn inbox_reads(world: &World) -> Vec<&RowRange> {
    let mut ranges = Vec::new();
    for (_, operation) in &world.operations {
        let Operation::Read(reads) = operation else { continue };
        for read in reads {
            if let Selection::Range { range, .. } = &read.rows {
                ranges.extend(range.overlaps(&inbox_rows()).then_some(range));
            }
        }
    }
    ranges
}

/// Keeps the mailbox of the entity 0 filled for this time, with calls that take `takes_ms`.
fn keep_calling(world: &mut World, takes_ms: u64, millis: u64) {
    let end = world.millis() + millis;
    while world.millis() < end {
        while world.queued() < 2 {
            world.begin(0, &read().taking(takes_ms));
        }
        world.pass(takes_ms);
    }
}

#[test]
fn senders_take_turns() {
    let mut world = World::simple();
    for sender in 1..=3 {
        world.call(sender, &backlog(500, 10));
    }
    world.pass(2_000);
    for sender in 4..10 {
        world.call(sender, &code([tell(0, push(sender))]));
        world.pass(700);
        assert_eq!(world.tokens(0).last(), Some(&sender));
    }
    for sender_queue in *b"123" {
        // The key of a row ends with the key of its sender, and a stamp.
        let ids = world.deliveries.iter().map(|(_, _, delivery)| &delivery.id);
        let count = ids.filter(|id| id[id.len() - 17] == sender_queue).count();
        assert!((170..250).contains(&count), "{count}");
    }
    world.settle();
}

#[test]
fn calls_and_messages_share_the_time_of_their_entity() {
    // A page has up to 0.2 s of work, and a call runs while the next page is on its way.
    for (call_ms, message_ms, percent) in
        [(5, 5, 45..60), (2, 50, 45..60), (20, 4, 40..60), (300, 4, 20..60)]
    {
        let mut world = World::simple();
        world.set_fate(Fate::Answer(1, 1));
        world.call(1, &backlog(1_000, message_ms));
        keep_calling(&mut world, call_ms, 6_000);
        let share = world.deliveries.len() as u64 * message_ms / 60;
        assert!(percent.contains(&share), "{share} % beside calls of {call_ms} ms");
    }
}

#[test]
fn messages_save_up_no_time_that_they_have_not_used() {
    let mut world = World::simple();
    world.set_fate(Fate::Answer(1, 1));
    world.timeout = 60_000;
    world.call(1, &backlog(2_000, 0));
    world.call(1, &backlog(100, 1_000));
    keep_calling(&mut world, 1_000, 30_000);
    let calls = runs_of(&world, Routine::Method(1_000));
    assert!(
        14 < calls.len() && calls.windows(2).all(|pair| pair[1] - pair[0] < 3_100),
        "{calls:?}"
    );
}

#[test]
fn long_sender_queue_is_read_from_its_cursor() {
    let mut world = World::simple();
    world.call(1, &backlog(2_000, 10));
    world.settle();
    let reads = inbox_reads(&world);
    let first = &world.deliveries[0].2.id;
    assert!(100 < reads.len());
    assert_eq!(reads.iter().filter(|range| range.contains(first)).count(), 1);
}

#[test]
fn sender_queue_that_has_ended_costs_no_further_reads() {
    let mut world = World::simple();
    world.call(1, &backlog(1_000, 10));
    for sender in 2..10 {
        world.call(sender, &backlog(50, 10));
    }
    world.pass(10_000);
    world.operations.clear();
    world.pass(1_600);
    // Each of ten pages needs a read before its sender queue, one within it, and one behind it.
    let reads = inbox_reads(&world).len();
    assert!((10..=33).contains(&reads), "{reads}");
    world.settle();
}

#[test]
fn more_long_sender_queues_than_cursors_keep_their_order() {
    let mut world = World::simple();
    world.begin(0, &read().taking(10));
    for sender in 1..=300 {
        world.begin(sender, &backlog(5, 150));
    }
    world.pass(100_000);
    world.settle();
    assert_eq!(world.deliveries.len(), 1_500);
}

#[test]
fn receivers_beyond_the_open_inboxes_wait_for_no_period_of_the_poll() {
    let mut world = World::simple();
    world.set_fate(Fate::Answer(1, 1));
    world.call(0, &to_each(1..=1_500, &read()));
    world.pass(900);
    assert_eq!(world.deliveries.len(), 1_500);
    world.settle();
}

#[test]
fn one_round_of_the_poll_finds_a_crowd_whose_hints_are_lost() {
    let (mut world, near, far) = apart();
    world.hint_delays = Box::new(Vec::new);
    let shard = world.entity(far).shard;
    let crowd = Vec::from_iter((0..).filter(|key| world.entity(*key).shard == shard).take(400));
    world.call(near, &to_each(crowd.into_iter().chain([far; 300]), &read()));
    world.pass(1_000);
    assert_eq!(world.deliveries.len(), 700);
}

#[test]
fn slow_receivers_make_room_for_others() {
    for (slow, delay) in [(31, 0), (32, 1_000)] {
        let mut world = World::simple();
        world.call(0, &to_each(1..=slow, &read().taking(30_000)));
        world.call(0, &code([tell(100, read())]));
        world.settle();
        assert_eq!(deliveries(&world, 100), [delay]);
    }
}

#[test]
fn shard_has_a_bounded_number_of_slow_receivers() {
    let mut world = World::simple();
    world.call(0, &to_each(1..=1_100, &read().taking(50_000)));
    world.pass(49_000);
    assert_eq!(world.deliveries.len(), 768 + 256);
    assert_eq!(world.report().message_delay, ms(49_000));
    world.settle();
}

#[test]
fn crowd_of_failed_messages_is_read_rarely_and_holds_back_no_other() {
    for count in [140, 200, 300, 1_100] {
        let mut world = World::simple();
        world.is_broken = true;
        world.set_fate(Fate::Answer(2, 2));
        world.call(0, &to_each(1..=count, &breaking(1)));
        world.pass(5_000);
        assert_eq!(world.report().stuck.len(), 64);
        // These hints overflow, so the shard wants a round of the poll at once.
        (2_000..2_800).for_each(|key| world.hint(key));
        world.pass(1_000);
        world.operations.clear();
        world.pass(3_000);
        let reads = inbox_reads(&world).len() as u64;
        // Each round of the poll reads each inbox once, and so does each further failure.
        assert!(reads <= 5 * count, "{reads} reads for {count} messages");
        world.call(0, &code([tell(5_000, push(2))]));
        world.pass(500);
        assert_eq!(world.tokens(5_000), [2]);
        world.is_broken = false;
        world.settle();
    }
}

#[test]
fn inbox_without_memory_waits_and_does_not_spin() {
    let mut world = World::with(|config| config.max_inbox_bytes = 10_000);
    let large = code([carry(6_000)]);
    world.call(0, &code([tell(1, large.clone().taking(4_500))]));
    world.operations.clear();
    world.call(0, &code([tell(2, large), tell(2, push(1))]));
    world.call(0, &code(vec![tell(3, read()); 20]));
    world.settle();
    assert_eq!(deliveries(&world, 2), [5_000; 2]);
    assert_eq!(deliveries(&world, 3), [0; 20]);
    assert!(inbox_reads(&world).len() < 40);
}

#[test]
fn stuck_receiver_takes_at_most_half_of_the_free_memory() {
    let mut world = World::with(|config| config.max_inbox_bytes = 20_000);
    world.call(0, &code(vec![tell(1, code([carry(1_000)]).taking(9_000)); 30]));
    world.call(0, &code([tell(2, code([carry(9_000)]))]));
    assert_eq!(deliveries(&world, 2), [0]);
}

#[test]
fn release_waits_for_no_backlog_and_gives_its_memory_back() {
    for takes_ms in [10, 700] {
        let mut config = config(1);
        config.max_inbox_bytes = 3_000;
        let mut world = World::new(&config, 2, 1);
        world.set_fate(Fate::Answer(1, 1));
        world.call(1, &backlog(100, takes_ms));
        for node in [1, 0].repeat(8) {
            world.pass(25);
            let began = world.millis();
            world.move_to(node, &world.shard());
            assert!(world.millis() - began <= takes_ms + 5, "{}", world.millis() - began);
        }
        world.settle();
        assert_eq!(world.deliveries.len(), 100, "a turn has run in vain");
    }
}
