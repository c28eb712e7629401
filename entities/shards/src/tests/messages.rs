//! Messages: their commits, their order, their failures, and their replies.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use ordu_core::Blob;

use crate::rollback::RollbackCause;
use crate::store::Operation;
use crate::tests::model::{Code, Do, JobCode, ask, carry, code, push, read, tell};
use crate::tests::world::{Fate, World, config, keyed, ms, reply};
use crate::{Action, CallRole, REPLY_BYTES_MAX, Repair, Response, TURN_BYTES_MAX};

/// Returns a world in which each of two nodes has a shard, and the key of an entity on each.
pub(super) fn apart() -> (World, u64, u64) {
    let mut world = World::new(&config(1), 2, 2);
    let far = (1..).find(|key| world.entity(*key).shard != world.shard()).unwrap();
    world.move_to(1, &world.entity(far).shard);
    world.node = 0;
    (world, 0, far)
}

pub(super) fn breaking(token: u64) -> Code {
    code([Do::Push(token), Do::Break])
}

/// Returns when the turns for messages to the entity `key` have begun.
pub(super) fn deliveries(world: &World, key: u64) -> Vec<u64> {
    let entity = world.entity(key);
    world.deliveries.iter().filter(|(_, to, _)| *to == entity).map(|(at, ..)| *at).collect()
}

fn broken() -> World {
    let mut world = World::simple();
    world.is_broken = true;
    world
}

fn slow_commits(millis: u64) -> Box<dyn FnMut(&Operation) -> Fate> {
    Box::new(move |operation| {
        Fate::Answer(if matches!(operation, Operation::Commit(_)) { millis } else { 0 }, 0)
    })
}

fn repair(message: &Blob, discards: bool) -> Action {
    Action::Repair(message.clone(), if discards { Repair::Discard } else { Repair::Restart })
}

fn stored() -> Response {
    Response::Reply(Blob::default())
}

#[test]
fn only_a_committed_turn_sends() {
    let mut world = World::simple();
    world.call(0, &code([tell(1, push(1)), Do::Fail]));
    world.call(0, &read());
    world.store.open(&world.shard());
    assert_eq!(world.call(0, &code([tell(1, push(2))])), Response::Interrupted);
    world.call(0, &code([tell(1, push(3)), tell(0, push(4)), tell(1, push(5))]));
    world.settle();
    assert_eq!([world.tokens(0), world.tokens(1)], [&[4][..], &[3, 5]]);
}

#[test]
fn message_stays_until_its_turn_has_committed() {
    let mut world = World::simple();
    world.call(0, &code([tell(1, push(1).taking(100))]));
    world.pass(50);
    world.crash(0);
    world.own(0, &world.shard());
    world.pass(50);
    // The second turn ends in an epoch that is over.
    world.store.open(&world.shard());
    world.settle();
    assert_eq!(deliveries(&world, 1).len(), 3);
    assert_eq!(world.tokens(1), [1]);
}

#[test]
fn repeated_commit_inserts_no_message_again() {
    let (mut world, near, far) = apart();
    let shard = world.shard();
    let mut first = Some(Fate::LoseReply(0));
    world.fate = Box::new(move |operation| {
        if matches!(operation, Operation::Commit(commits) if commits[0].shard == shard) {
            return first.take().unwrap_or(Fate::Refuse(0));
        }
        Fate::Answer(0, 0)
    });
    let call = world.begin(near, &code([tell(far, push(1))]));
    world.pass(2_000);
    assert_eq!(world.tokens(far), [1]);
    world.set_fate(Fate::Repeat(500));
    assert_eq!(world.wait(call), reply(&[]));
    world.pass(3_000);
    assert_eq!(world.tokens(far), [1]);
}

#[test]
fn read_lacks_a_message_whose_removal_is_on_its_way() {
    let mut world = World::simple();
    world.fate = slow_commits(300);
    world.call(0, &code([tell(1, push(1))]));
    world.pass(100);
    // The store reads before the removal, and answers after it.
    world.set_fate(Fate::Answer(0, 400));
    world.hint(1);
    world.pass(3_000);
    assert_eq!(deliveries(&world, 1), [300]);
}

#[test]
fn order_holds_through_moves_a_deletion_and_clocks_that_fall() {
    let mut world = World::new(&config(1), 3, 1);
    world.is_broken = true;
    world.ahead = vec![ms(9_000_000), ms(5_000_000), ms(0)];
    for token in 0..6 {
        world.move_to(token as usize % 3, &world.shard());
        let send = code([tell(1, breaking(token)), Do::Delete]);
        assert_eq!(world.call(0, &send), reply(&[]));
        world.pass(10);
    }
    world.is_broken = false;
    world.settle();
    assert_eq!(world.tokens(1), [0, 1, 2, 3, 4, 5]);
}

/// The key and the outcome both change the record of the shard, in one commit.
#[test]
fn era_commits_beside_the_first_idempotency_key() {
    let mut world = World::with(|config| config.kinds[0].max_concurrent_jobs = 0);
    world.call(0, &code([0, 1].map(|name| Do::Start(name, JobCode::default()))));
    for name in [0, 1] {
        world.move_to(0, &world.shard());
        world.ask(0, keyed(&code([Do::Cancel(name)]), name));
    }
    world.settle();
    assert_ne!(world.deliveries[0].2.id, world.deliveries[1].2.id);
}

#[test]
fn hint_wakes_the_receiver_and_the_poll_replaces_a_lost_one() {
    for (delays, at) in [(&[7][..], 7), (&[7, 7, 30, 1_500], 7), (&[], 1_000), (&[2_500], 1_000)] {
        let (mut world, near, far) = apart();
        world.hint_delays = Box::new(|| delays.to_vec());
        world.call(near, &code([tell(far, push(1))]));
        world.pass(3_000);
        assert_eq!(deliveries(&world, far), [at]);
    }
}

#[test]
fn message_waits_until_a_node_has_its_kind() {
    let mut world = World::new(&config(2), 1, 1);
    world.kind = 1;
    world.release(0, &world.shard(), 0);
    world.kind = 0;
    world.call(0, &code([Do::Tell { kind: 1, key: 0, code: push(1), on_reply: None }]));
    world.pass(5_000);
    assert_eq!(world.report().receivers, ["k1".into()]);
    world.kind = 1;
    world.move_to(0, &world.shard());
    assert_eq!(deliveries(&world, 0), [5_000]);
}

#[test]
fn turn_that_sends_too_much_is_discarded() {
    let mut world = World::simple();
    let large = |bytes| code(vec![tell(1, code([carry(bytes)])); 8]);
    let Response::RolledBack(cause) = world.call(0, &large(TURN_BYTES_MAX / 8 - 128)) else {
        panic!("the turn commits");
    };
    assert_matches!(cause, RollbackCause::WritesTooLarge { limit: TURN_BYTES_MAX, .. });
    assert_eq!(world.call(0, &large(TURN_BYTES_MAX / 8 - 150)), reply(&[]));
    world.settle();
    assert_eq!(deliveries(&world, 1).len(), 8);
}

#[test]
fn failed_message_holds_back_only_its_own_sender_queue() {
    let mut world = broken();
    world.call(0, &code([tell(9, push(1)), tell(9, breaking(2))]));
    world.call(0, &code([tell(9, push(3)), tell(8, push(4))]));
    world.call(0, &code(vec![tell(9, read()); 100]));
    (1..=3).for_each(|sender| drop(world.call(sender, &code([tell(9, push(5))]))));
    assert_eq!(world.call(9, &push(6)), reply(&[1, 5, 5, 5, 6]));
    assert_eq!(world.tokens(8), [4]);
    world.pass(10_000);
    world.is_broken = false;
    world.settle();
    assert_eq!(world.tokens(9), [1, 5, 5, 5, 6, 2, 3]);
}

#[test]
fn pauses_of_a_failed_message_double_up_to_a_minute_and_outlast_a_move() {
    let mut world = broken();
    world.pass(300);
    world.call(0, &code([tell(1, breaking(1))]));
    for _ in 0..10 {
        world.pass(40_000);
        world.move_to(0, &world.shard());
    }
    let times = deliveries(&world, 1);
    assert!(10 < times.len());
    for (failures, pair) in times.windows(2).enumerate() {
        let longest = 60_000.min(1_000 << failures);
        assert!((longest / 2..=longest + 1_000).contains(&(pair[1] - pair[0])), "{times:?}");
    }
    let [failed] = &world.report().stuck[..] else { panic!("one message fails") };
    assert_eq!(failed.peer.as_ref().unwrap().to_string(), "k0 0");
    assert_eq!(failed.entity.to_string(), "k0 1");
    assert_eq!((failed.attempts as usize, failed.created.unwrap().as_millis()), (times.len(), 300));
    assert!(failed.reason().contains("on demand"), "{}", failed.reason());
    world.is_broken = false;
    world.settle();
    assert_eq!(world.report().stuck, []);
}

#[test]
fn wrong_clock_cannot_set_a_long_pause() {
    let mut world = broken();
    world.ahead[0] = ms(3_600_000);
    world.call(0, &code([tell(1, breaking(1))]));
    world.ahead[0] = ms(0);
    world.is_broken = false;
    world.pass(1_000);
    assert_eq!(world.tokens(1), [1]);
}

#[test]
fn message_outlasts_a_failing_start_and_a_damaged_record() {
    let mut world = World::simple();
    world.call(0, &read());
    world.call(2, &code([Do::Push(1), Do::Sleep]));
    let damaged = world.entity(2);
    let sound = world.store.records[&damaged].clone();
    world.store.records.get_mut(&damaged).unwrap().bytes = "noise".into();
    world.start_hook = code([Do::Fail]);
    world.call(0, &code([tell(1, push(2)), tell(2, push(2))]));
    world.pass(5_000);
    assert_eq!(world.report().stuck.len(), 2);
    world.start_hook = read();
    world.store.records.insert(damaged, sound);
    world.settle();
    assert_eq!([world.tokens(1), world.tokens(2)], [&[2][..], &[1, 2]]);
}

#[test]
fn message_fails_if_its_reply_is_too_large() {
    let mut world = World::simple();
    let question = |key, bytes| ask(key, code([Do::PadReply(bytes)]), push(key));
    world.call(0, &code([question(1, REPLY_BYTES_MAX + 1), question(2, REPLY_BYTES_MAX)]));
    assert_eq!(world.tokens(0), [2]);
    assert_eq!(world.report().stuck[0].entity.to_string(), "k0 1");
}

#[test]
fn operator_retries_or_discards_a_failed_message() {
    for (discards, tokens) in [(false, &[1, 2][..]), (true, &[2])] {
        let mut world = broken();
        world.call(0, &code([ask(1, breaking(1), push(7)), tell(1, push(2))]));
        world.pass(40_500);
        let id = world.report().stuck[0].id.clone();
        world.is_broken = false;
        assert_eq!(world.ask(1, repair(&id, discards)), Response::Exists(true));
        assert_eq!(world.tokens(1), tokens);
        assert_eq!(world.tokens(0).is_empty(), discards);
        if discards {
            let ask = world.view(CallRole::Ask);
            assert_eq!(world.repair(&ask, Repair::Discard), Response::Exists(true));
        }
        assert_eq!(world.report().stuck, []);
        assert_eq!(world.ask(1, repair(&id, discards)), Response::Exists(false));
        // This row is the record.
        assert_eq!(world.ask(1, repair(&Blob::default(), discards)), Response::Exists(false));
        world.settle();
    }
}

#[test]
fn undecodable_row_holds_its_sender_queue_until_it_is_discarded() {
    let (mut world, near, far) = apart();
    world.hint_delays = Box::new(Vec::new);
    world.call(near, &code([tell(far, push(1)), tell(far, push(2))]));
    *world.store.rows.values_mut().next().unwrap() = "noise".into();
    world.pass(3_000);
    world.node = 1;
    let failed = world.report().stuck.remove(0);
    assert!(failed.reason().starts_with("cannot decode its row"), "{}", failed.reason());
    let response = world.ask(far, repair(&failed.id, false));
    assert_matches!(response, Response::RolledBack(RollbackCause::Undecodable { .. }));
    assert_eq!(world.tokens(far), []);
    assert_eq!(world.ask(far, repair(&failed.id, true)), Response::Exists(true));
    assert_eq!(world.tokens(far), [2]);
    assert_eq!(world.report().stuck, []);
}

#[test]
fn repairs_wait_for_their_running_message_and_a_release_answers_them() {
    let mut world = World::with(|config| config.mailbox_capacity = 16);
    world.call(0, &code([tell(1, read().taking(5_000))]));
    let id = world.deliveries[0].2.id.clone();
    let calls = Vec::from_iter((0..17).map(|_| world.prepare(1, repair(&id, false), 0)));
    calls.iter().for_each(|call| world.attempt(0, *call));
    world.release(0, &world.shard(), 100);
    let responses = Vec::from_iter(calls.iter().map(|call| world.wait(*call)));
    assert_eq!(responses, [vec![Response::NotOwner; 16], vec![Response::MailboxFull]].concat());
}

#[test]
fn reply_runs_once_and_in_order_with_the_messages_of_its_sender() {
    let mut world = World::simple();
    let question = code([Do::Push(1), tell(0, push(2))]);
    world.call(0, &code([ask(1, question, push(3)), tell(1, code([tell(0, push(4))]))]));
    world.settle();
    assert_eq!(world.tokens(0), [2, 3, 4]);
}

#[test]
fn reply_reaches_only_the_life_that_has_asked() {
    // After the long pause, the record is gone, and that of the shard has its generation.
    for pause in [0, 7_200_000] {
        for is_created_again in [false, true] {
            let mut world = World::with(|config| config.kinds[0].turn_timeout = ms(9_000_000));
            world.call(0, &code([ask(1, push(1).taking(pause + 500), push(2))]));
            world.ask(0, Action::Delete);
            world.pass(pause);
            assert_eq!(world.store.records.contains_key(&world.entity(0)), pause == 0);
            if is_created_again {
                world.call(0, &code([ask(1, push(3), push(4))]));
            }
            world.settle();
            assert_eq!(world.tokens(0), Vec::from_iter(is_created_again.then_some(4)));
            assert_eq!(world.ask(0, Action::Exists), Response::Exists(is_created_again));
        }
    }
}

#[test]
fn deleting_turn_sends_and_a_later_message_reaches_a_new_entity() {
    let mut world = World::simple();
    let last_turn = code([ask(2, push(2), push(9)), Do::Delete]);
    world.call(0, &code([tell(1, push(1)), tell(1, last_turn), tell(1, push(3))]));
    world.settle();
    assert_eq!([world.tokens(1), world.tokens(2)], [[3], [2]]);
}

#[test]
fn message_from_outside_is_stored_once_for_its_id_and_for_its_key() {
    let mut world = World::simple();
    let action = world.sending(&push(1), None);
    let call = world.prepare(0, action, 0);
    assert_eq!([world.repeat(call), world.repeat(call)], [stored(), stored()]);
    let reused = Response::KeyReused(Some(ordu_core::wire::encode(&push(2)).into()));
    for (token, response) in [(2, stored()), (2, stored()), (3, reused)] {
        let action = world.sending(&push(token), Some("key"));
        assert_eq!(world.ask(0, action), response);
        world.move_to(0, &world.shard());
    }
    assert_eq!(world.tokens(0), [1, 2]);
}

#[test]
fn message_from_outside_waits_for_no_turn_and_outlasts_its_failure() {
    let mut world = World::with(|config| config.mailbox_capacity = 1);
    let failing = world.begin(0, &code([Do::Push(9), Do::Fail]).taking(5_000));
    world.pass(10);
    let queued = world.begin(0, &read());
    assert_eq!(world.call(0, &read()), Response::MailboxFull);
    let action = world.sending(&push(1), Some("key"));
    assert_eq!((world.ask(0, action.clone()), world.millis()), (stored(), 10));
    world.wait(failing);
    world.wait(queued);
    assert_eq!(world.ask(0, action), stored());
    world.settle();
    assert_eq!(world.tokens(0), [1]);
}

#[test]
fn message_from_outside_waits_for_a_running_call_with_its_key() {
    let mut world = World::simple();
    let slow = push(1).taking(100);
    let call = world.prepare(0, keyed(&slow, "key"), 0);
    world.attempt(0, call);
    world.pass(10);
    let action = world.sending(&slow, Some("key"));
    assert_eq!((world.ask(0, action), world.millis()), (stored(), 100));
    world.settle();
    assert_eq!(world.tokens(0), [1]);
}

#[test]
fn send_overtakes_a_call_whose_caller_has_given_up() {
    let mut world = World::simple();
    let slow = world.begin(0, &push(1).taking(500));
    world.pass(100);
    world.give_up(slow);

    let send = world.sending(&push(2), None);
    assert_eq!(world.ask(0, send), Response::Reply(Blob::default()));
    assert_eq!(world.millis(), 100);

    world.settle();
    assert_eq!(world.tokens(0), [1, 2]);
}

/// The table fills up either with the calls of one node, or with calling nodes.
#[test]
fn sends_that_fill_their_dedup_table_leave_the_running_call_alone() {
    for has_many_origins in [false, true] {
        let room = 3;
        let mut world = World::with(|config| {
            config.bounds.dedup_calls = room;
            config.bounds.dedup_origins = room;
        });
        let slow = world.begin(0, &push(1).taking(500));
        world.pass(100);
        for index in 0..=room {
            let send = world.sending(&read(), None);
            world.origin += u64::from(has_many_origins);
            assert_eq!(world.ask(0, send), Response::Reply(Blob::default()));
            assert_eq!(world.millis(), 100 + index as u64);
            world.pass(1);
        }
        assert_eq!(world.wait(slow), reply(&[1]));
    }
}

#[test]
fn call_does_not_reveal_the_key_of_a_send_that_never_commits() {
    let mut world = World::simple();
    world.fate = slow_commits(100);
    let send = world.sending(&push(1), Some("key"));
    let calls = [send, keyed(&push(2), "key")].map(|action| {
        let call = world.prepare(0, action, 0);
        world.attempt(0, call);
        world.pass(10);
        call
    });
    world.store.open(&world.shard());
    assert_eq!(world.wait(calls[1]), Response::Interrupted);
}

#[test]
fn repeated_send_is_refused_once_its_id_has_expired() {
    let mut world = World::simple();
    let send = world.sending(&read(), None);
    let call = world.prepare(0, send, 0);
    assert_eq!(world.repeat(call), stored());
    world.pass(661_000);
    assert!(world.store.rows.is_empty());
    world.restart();
    assert_eq!(world.repeat(call), Response::BelowWatermark(2));
}
