//! More calls than an entity, a node or the store can handle.

use ordu_core::Time;

use crate::rollback::RollbackCause;
use crate::tests::model::{Do, code, push, read};
use crate::tests::turns::commits;
use crate::tests::world::{Fate, World, config, ms, reply};
use crate::{Action, Response};

#[test]
fn overloaded_entity_answers_at_its_capacity_and_runs_no_call_in_vain() {
    for (takes_ms, store_ms, factor) in [(100, 1, 2), (100, 1, 10), (900, 1, 2), (20, 200, 2)] {
        let mut world = World::simple();
        world.timeout = 2_000;
        world.set_fate(Fate::Answer(store_ms, store_ms));
        let pause = takes_ms / factor;
        for _ in 0..300 * factor.min(3) {
            world.begin(0, &code([Do::Pad(0)]).taking(takes_ms));
            world.pass(pause);
        }
        let capacity = world.millis() / takes_ms;
        world.pass(3_000);
        let mut answered = 0;
        for (call, number) in world.calls.iter().zip(0..) {
            assert!(call.answered_at < number * pause + 2_000, "{takes_ms}: call {number} is late");
            let expected = if call.runs == 0 { Response::TooLate } else { reply(&[]) };
            assert_eq!(call.response, Some(expected));
            answered += call.runs as u64;
        }
        assert!(capacity * 95 / 100 <= answered, "{takes_ms}: {answered} of {capacity}");
    }
}

#[test]
fn call_that_nothing_delays_runs_however_slow_its_method_was() {
    let mut world = World::simple();
    let slow = read().taking(7_500);
    for _ in 0..3 {
        assert_eq!(world.call(0, &slow), reply(&[]));
    }
    // Another method has its own time, and so has another entity.
    for (key, code, response) in
        [(0, &slow, Response::TooLate), (0, &read(), reply(&[])), (1, &slow, reply(&[]))]
    {
        world.begin(key, &read().taking(1));
        assert_eq!(world.call(key, code), response);
    }
    // An entity that is never idle tries the method again after a while.
    world.pass(30_000);
    world.begin(0, &read().taking(1));
    assert_eq!(world.call(0, &slow), reply(&[]));
}

#[test]
fn stuck_entities_refuse_their_calls_in_time_and_block_no_neighbour() {
    let mut world = World::with(|config| config.mailbox_capacity = 20);
    for key in 1..=20 {
        world.begin(key, &read().taking(50_000));
        world.pass(1);
        for _ in 0..key {
            world.begin(key, &read());
        }
    }
    let last = world.calls.len() - 1;
    assert_eq!(world.call(20, &read()), Response::MailboxFull);
    assert_eq!(world.call(0, &push(1)), reply(&[1]));

    assert_eq!(world.queued(), 210);
    let view =
        world.machine().mailboxes(Time::from_millis(20)).find(|view| view.length == 19).unwrap();
    assert_eq!(*view.key, *b"19");
    assert_eq!(view.waited, ms(1));
    assert_eq!(world.wait(last), Response::TooLate);
    assert_eq!(world.millis(), 7_020);
    assert_eq!(world.queued(), 0);
}

#[test]
fn each_stuck_entity_takes_at_most_half_of_the_memory_that_is_left() {
    let mut world = World::with(|config| config.max_queued_bytes = 31 * 2_048);
    let large = Action::Call { message: [0; 1_024].into(), idempotency_key: None };
    for key in 0..3 {
        world.begin(key, &read().taking(50_000));
    }
    world.pass(1);
    // The requests of the first round expire, and return their memory.
    for _ in 0..2 {
        for (key, queued) in [(0, 16), (1, 24), (2, 28)] {
            for _ in 0..20 {
                let call = world.prepare(key, large.clone(), 0);
                world.attempt(0, call);
            }
            assert_eq!(world.queued(), queued);
        }
        assert_eq!(world.call(9, &read()), reply(&[]));
        world.pass(8_000);
    }
}

#[test]
fn busy_mailbox_gets_the_memory_of_its_handled_requests_back() {
    let mut world = World::with(|config| config.max_queued_bytes = 8_000);
    let work = read().taking(10);
    for _ in 0..3 {
        world.begin(0, &work);
    }
    for _ in 0..20 {
        world.pass(10);
        world.begin(0, &work);
    }
    assert!(world.calls.iter().all(|call| call.response != Some(Response::MailboxFull)));
    for _ in 0..9 {
        world.begin(0, &work);
    }
    assert_eq!(world.queued(), 4);
    world.pass(10);
    let calls = [(); 2].map(|()| world.begin(0, &work));
    assert_eq!(calls.map(|call| world.wait(call)), [reply(&[]), Response::MailboxFull]);
}

#[test]
fn no_turn_begins_while_three_batches_wait() {
    let mut world = World::simple();
    for key in 0..8 {
        world.call(key, &read());
    }
    world.set_fate(Fate::Answer(100, 0));
    // The second write of an entity replaces its first one in the batch.
    let calls = [0, 1, 1, 1, 2, 3, 4].map(|key| {
        world.pass(1);
        world.begin(key, &code([Do::Pad(1 << 20)]))
    });
    world.pass(50);
    assert_eq!(calls.map(|call| world.calls[call].runs), [1, 1, 1, 1, 1, 1, 0]);
    world.pass(500);
    assert_eq!(
        calls.map(|call| world.calls[call].answered_at),
        [101, 201, 201, 201, 201, 301, 301]
    );
}

#[test]
fn entity_with_many_unsent_messages_sends_no_more() {
    let mut world = World::with(|config| config.mailbox_capacity = 2);
    world.send_ms = 1_000;
    let send = code([Do::Send]);
    (0..3).for_each(|_| assert_eq!(world.call(0, &send), reply(&[])));
    assert_eq!(world.call(0, &send), Response::RolledBack(RollbackCause::Backlog { unsent: 2 }));
    assert_eq!(world.call(0, &push(1)), reply(&[1]));
    world.pass(9_000);
    world.call(0, &send);
    assert_eq!(world.sent.len(), 4);
}

#[test]
fn store_sets_how_many_commits_are_in_flight() {
    for concurrency in [1, 2, 5] {
        let mut config = config(8);
        config.store_concurrency = concurrency.try_into().unwrap();
        let mut world = World::new(&config, 1, 1);
        for kind in 0..8 {
            world.kind = kind;
            world.call(0, &read());
        }
        world.set_fate(Fate::Answer(100, 0));
        for kind in 0..8 {
            world.kind = kind;
            world.begin(0, &push(1));
            world.pass(1);
        }
        assert_eq!(commits(&world), concurrency);
        assert_eq!(world.machine().store_delay(world.now), ms(8));
    }
}
