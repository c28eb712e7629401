//! What a node asks of its store, also on bad days.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use ordu_core::internal::Random;
use ordu_core::{Blob, Time};

use crate::commits::request_queue::{Batched, RequestQueue};
use crate::rollback::RollbackCause;
use crate::store::{Failure, Key, Operation, Row, Shard};
use crate::tests::model::{Do, code, push, read};
use crate::tests::turns::commits;
use crate::tests::world::{Fate, World, config, reply};
use crate::{EntityId, EventKind, Input, Response};

/// Returns the time and the number of requests of each operation.
fn batches(world: &World) -> Vec<(u64, usize)> {
    let length = |operation: &Operation| match operation {
        Operation::Open(shards, _) => shards.len(),
        Operation::Read(reads) => reads.len(),
        Operation::Commit(commits) => commits.len(),
        Operation::Due(queries) => queries.len(),
    };
    world.operations.iter().map(|(at, operation)| (*at, length(operation))).collect()
}

/// Returns a world with an awake entity in each of 64 shards, and their keys.
fn spread() -> (World, Vec<u64>) {
    let mut world = World::new(&config(1), 1, 64);
    let key_in = |number| (0..).find(|key| world.entity(*key).shard.number() == number).unwrap();
    let keys = Vec::from_iter((0..64).map(key_in));
    for key in &keys {
        world.call(*key, &read());
    }
    world.operations.clear();
    (world, keys)
}

#[test]
fn idle_node_makes_as_many_operations_for_thirty_kinds_as_for_one() {
    for kinds in [1, 30] {
        let mut world = World::new(&config(kinds), 1, 4);
        world.pass(31_000);
        // One open, the own records, ten checks of the epochs, and a poll in each second. Two
        // polls have the pages of the three queues with times, and the first one the watched rows.
        assert_eq!(world.operations.len(), 12 + 32);
        let requests: usize = batches(&world).iter().map(|(_, length)| length).sum();
        assert_eq!(requests, (12 + 32 + 7) * 4 * kinds);
        assert_eq!(world.report().shards, 4 * kinds);
    }
}

#[test]
fn operations_have_a_bounded_size_and_two_are_on_their_way() {
    let (mut world, keys) = spread();
    world.set_fate(Fate::Answer(10, 0));
    for key in 1_000..1_300 {
        world.begin(key, &read());
    }
    world.pass(100);
    for key in &keys[..3] {
        world.begin(*key, &code([Do::Pad(1 << 20)]));
    }
    world.pass(100);
    assert_eq!(batches(&world), [(0, 128), (0, 128), (10, 44), (100, 2), (100, 1)]);
}

#[test]
fn locked_rows_stop_only_their_own_shards() {
    let (mut world, keys) = spread();
    let is_locked = |shard: &Shard| [3, 40].contains(&shard.number());
    world.fate = Box::new(move |operation| {
        let Operation::Commit(commits) = operation else { return Fate::Answer(1, 1) };
        let waits = commits.iter().any(|commit| is_locked(&commit.shard));
        if waits { Fate::Refuse(500) } else { Fate::Answer(1, 1) }
    });
    for limit in [2_000, 2] {
        let began = world.millis();
        let calls = Vec::from_iter(keys.iter().map(|key| world.begin(*key, &push(1))));
        world.pass(8_000);
        for call in calls.into_iter().map(|call| &world.calls[call]) {
            if is_locked(&call.entity.shard) {
                assert_eq!(call.response, Some(Response::StoreUnavailable("refused".into())));
            } else {
                assert_matches!(call.response, Some(Response::Reply(_)));
                assert!(call.answered_at - began <= limit, "{}", call.answered_at);
            }
        }
    }
}

#[test]
fn split_batches_join_again_after_an_outage() {
    let (mut world, keys) = spread();
    world.set_fate(Fate::Refuse(0));
    let calls = Vec::from_iter(keys.iter().map(|key| world.begin(*key, &push(1))));
    world.pass(4_000);
    assert!(commits(&world) < 30);
    world.operations.clear();
    world.set_fate(Fate::Answer(10, 10));
    calls.into_iter().for_each(|call| assert_eq!(world.wait(call), reply(&[1])));
    assert_eq!(commits(&world), 3);
}

#[test]
fn pauses_and_timeouts_double_up_to_their_limits() {
    let pauses = [0, 5, 10, 20, 40, 80, 160, 320, 500, 500];
    for (fate, timeouts) in [
        (Fate::Refuse(0), &[0; 10][..]),
        (Fate::Answer(99_000, 0), &[3_000, 6_000, 12_000, 24_000, 24_000]),
    ] {
        let mut world = World::simple();
        world.operations.clear();
        world.set_fate(fate);
        world.own(0, &world.shard());
        world.pass(timeouts.iter().chain(&pauses).sum());
        let gaps = world.operations.windows(2).map(|pair| pair[1].0 - pair[0].0);
        let gaps = Vec::from_iter(gaps);
        for (index, (timeout, pause)) in timeouts.iter().zip(pauses).enumerate() {
            assert!((timeout + pause / 2..=timeout + pause).contains(&gaps[index]), "{gaps:?}");
        }
        world.input(0, Input::Stop);
    }
}

#[test]
fn slow_store_still_answers() {
    let mut world = World::simple();
    world.call(0, &read());
    world.timeout = 60_000;
    world.set_fate(Fate::Answer(2_500, 2_500));
    assert_eq!(world.call(0, &push(1)), reply(&[1]));
    assert_eq!(world.millis(), 8_000);
    assert_eq!(world.call(0, &push(2)), reply(&[1, 2]));
    assert_eq!(world.millis(), 13_000);
}

#[test]
fn callers_learn_in_time_what_is_wrong_with_the_store() {
    let mut world = World::simple();
    world.call(0, &read());
    world.set_fate(Fate::Answer(99_000, 0));
    world.timeout = 2_200;
    let written = world.begin(0, &push(1));
    world.timeout = 2_300;
    let next = world.begin(0, &push(2));
    let loading = world.begin(1, &read());
    world.pass(999);
    assert_eq!(world.machine().store_error(Time::from_millis(999)), None);
    for (call, at, reason) in [
        (written, 1_000, "it has not answered for 1 s"),
        (next, 2_000, "it has not answered for 2 s"),
        (loading, 2_013, "it has not answered for 2 s"),
    ] {
        assert_eq!(world.wait(call), Response::StoreUnavailable(reason.into()));
        assert_eq!(world.millis(), at);
        assert_eq!(world.machine().store_error(Time::from_millis(at)).as_deref(), Some(reason));
    }
}

#[test]
fn outage_piles_up_no_loads_and_loses_none_that_is_awaited() {
    for has_own_record in [true, false] {
        let mut world = World::simple();
        if !has_own_record {
            world.fate = Box::new(|operation| match operation {
                Operation::Read(_) => Fate::Refuse(0),
                Operation::Open(..) | Operation::Commit(_) | Operation::Due(_) => {
                    Fate::Answer(0, 0)
                }
            });
            world.own(0, &world.shard());
            world.pass(0);
        }
        world.set_fate(Fate::Refuse(0));
        let awaited = world.begin(0, &read());
        world.timeout = 100;
        for key in 1..50 {
            world.begin(key, &read());
        }
        assert_eq!(world.wait(awaited + 1), Response::StoreUnavailable("refused".into()));
        world.pass(1_500);
        assert_eq!(world.report().awake, 1);
        world.operations.clear();
        world.set_fate(Fate::Answer(0, 0));
        assert_eq!(world.wait(awaited), reply(&[]));
        world.operations.retain(|(_, operation)| !matches!(operation, Operation::Due(_)));
        let loads: usize = batches(&world).iter().map(|(_, length)| length).sum();
        assert_eq!(loads, if has_own_record { 1 } else { 2 });
    }
}

/// The first read returns after its caller has gone, and another activation has come and gone.
#[test]
fn late_read_does_not_replace_a_later_write() {
    let mut world = World::simple();
    world.call(1, &read());
    world.set_fate(Fate::Answer(0, 500));
    world.timeout = 80;
    assert_eq!(world.call(0, &read()), Response::TooLate);
    world.timeout = 8_000;
    world.set_fate(Fate::Answer(0, 0));
    world.call(0, &code([Do::Push(1), Do::Sleep]));
    world.set_fate(Fate::Answer(0, 900));
    assert_eq!(world.call(0, &read()), reply(&[1]));
}

#[test]
fn damaged_record_fails_the_calls_that_need_it_and_stays() {
    for is_own in [false, true] {
        let mut world = World::simple();
        let shard = world.shard();
        let key = if is_own { shard.own_key() } else { world.entity(0).key };
        let damaged = EntityId { key, shard };
        let record = Row { bytes: "noise".into(), due: None, is_listed: true };
        world.store.records.insert(damaged.clone(), record.clone());
        world.own(0, &world.shard());
        let response = world.call(0, &push(1));
        assert_matches!(response, Response::RolledBack(RollbackCause::Undecodable { .. }));
        // The shard reports its own record, and so does each entity that needs it.
        let reports = world.times(|kind| matches!(kind, EventKind::RecordDamaged(_)));
        assert_eq!(reports.len(), 1 + usize::from(is_own));
        assert_eq!(world.call(1, &push(1)), if is_own { response } else { reply(&[1]) });
        assert_eq!(world.store.records.remove(&damaged), Some(record));
        world.pass(1_000);
        assert_eq!(world.call(0, &push(1)), reply(&[1]));
    }
}

impl Batched for char {
    const BATCH_WEIGHT: usize = 9;
}

#[test]
fn answer_with_a_wrong_number_of_results_is_a_failure() {
    let mut queue = RequestQueue::new(&config(1), &mut Random::new(0));
    queue.push('a');
    assert!(queue.send(Time::ZERO, 1, || None).is_some());
    assert_eq!(*queue.handle_answer(Time::ZERO, 1, vec![true, true]), []);
    assert!(queue.send(Time::ZERO, 2, || None).is_some());
    assert_eq!(*queue.handle_answer(Time::ZERO, 2, vec![true]), [('a', true)]);
    assert_eq!(*queue.handle_answer(Time::ZERO, 1, vec![true]), []);
}

#[test]
fn shards_divide_the_hashes_without_a_gap() {
    let mut next = 0;
    for number in 0..7 {
        let (first, last) = Shard::new("k", number, 7).hashes().into_inner();
        assert_eq!(u64::from(first), next);
        for hash in [first, last] {
            let key = Key::from_parts(hash, Blob::default());
            assert_eq!(key.shard(7), number);
            assert_eq!(key.hash(), hash);
        }
        next = u64::from(last) + 1;
    }
    assert_eq!(next, 1 << 32);
}

#[test]
fn quick_batches_do_not_shorten_the_timeout_of_a_slow_one() {
    let mut queue = RequestQueue::new(&config(1), &mut Random::new(0));
    for (id, request) in [(1, 's'), (2, 'q')] {
        queue.push(request);
        assert!(queue.send(Time::ZERO, id, || None).is_some());
    }
    queue.handle_failure(Time::ZERO, 1, &Failure::TimedOut);
    queue.handle_answer(Time::ZERO, 2, vec![()]);
    assert_eq!(queue.send(Time::ZERO, 3, || None).unwrap().deadline, Time::from_millis(6_000));
}

#[test]
fn operation_has_at_most_4096_shards() {
    let mut world = World::new(&config(1), 1, 4_097);
    world.pass(3_000);
    let lengths = Vec::from_iter(batches(&world).into_iter().map(|(_, length)| length));
    // The first queries of a shard, for five queues, share operations.
    let first_queries = vec![4_096, 4_096, 4_096, 4_096, 4_096, 5];
    assert_eq!(lengths, [[4_096, 1].repeat(2), first_queries, [4_096, 1].repeat(4)].concat());
}

#[test]
fn read_does_not_wait_for_the_slow_commits_of_other_shards() {
    let (mut world, keys) = spread();
    world.fate = Box::new(|operation| {
        let Operation::Commit(commits) = operation else { return Fate::Answer(0, 0) };
        Fate::Answer(if commits.iter().all(|commit| commit.writes.is_empty()) { 1 } else { 500 }, 0)
    });
    for key in &keys[..3] {
        world.begin(*key, &push(1));
        world.pass(1);
    }
    assert_eq!((world.call(keys[3], &read()), world.millis()), (reply(&[]), 4));
}

#[test]
fn full_store_refuses_only_what_adds_data() {
    let mut world = World::simple();
    let fill = Do::Fill { id: 0, rows: 3, bytes: 100 };
    world.call(0, &code([Do::Push(1), fill.clone(), Do::Pad(100)]));
    let has_grown = |world: &World| {
        world.operations.iter().any(|(_, operation)| {
            let Operation::Commit(commits) = operation else { return false };
            commits.iter().any(|commit| commit.grows)
        })
    };
    assert!(has_grown(&world));
    world.operations.clear();
    world.input(0, Input::StoreFull(true));

    let refusal = Response::RolledBack(RollbackCause::StoreFull);
    let tell = Do::Tell { kind: 0, key: 1, code: read(), on_reply: None };
    for step in [Do::Pad(200), fill, Do::Arm(0, 10, read()), tell] {
        assert_eq!(world.call(0, &code([step])), refusal);
    }
    assert_eq!(world.call(1, &push(1)), refusal);
    let send = world.sending(&read(), None);
    assert_eq!(world.ask(0, send), refusal);

    for allowed in [read(), code([Do::Pad(50)]), code([Do::Drop { id: 0 }]), code([Do::Delete])] {
        assert!(matches!(world.call(0, &allowed), Response::Reply(_)), "{allowed:?}");
    }
    world.pass(5_000);
    assert!(!has_grown(&world));
    world.input(0, Input::StoreFull(false));
    assert_eq!(world.call(1, &push(1)), reply(&[1]));
}

#[test]
fn full_store_wakes_an_entity_unless_its_start_hook_adds_rows() {
    let mut world = World::simple();
    world.call(0, &code([Do::Push(1), Do::Sleep]));
    world.input(0, Input::StoreFull(true));

    world.start_hook = code([Do::Fill { id: 0, rows: 3, bytes: 100 }]);
    assert_matches!(world.call(0, &read()), Response::RolledBack(_));
    world.start_hook = code([Do::Pad(100), Do::Arm(0, 1_000, read())]);
    assert_eq!(world.call(0, &read()), reply(&[1]));
}
