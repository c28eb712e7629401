//! Turns, their gate, and sleep.

use alloc::string::ToString;
use alloc::vec::Vec;
use core::assert_matches;

use crate::rollback::RollbackCause;
use crate::store::Operation;
use crate::tests::model::{Code, Do, code, failure, push, read, refusal};
use crate::tests::world::{Fate, STORE_ID, World, action, config, keyed, ms, reply};
use crate::{
    AbortCause, Action, EventKind, Input, REPLY_BYTES_MAX, Response, Routine, STORED_BYTES_MAX,
};

pub(super) fn runs_of(world: &World, wanted: Routine) -> Vec<u64> {
    world.times(|kind| matches!(kind, EventKind::TurnBegan { routine, .. } if *routine == wanted))
}

pub(super) fn commits(world: &World) -> usize {
    let operations = world.operations.iter();
    operations.filter(|(_, operation)| matches!(operation, Operation::Commit(_))).count()
}

fn with_key(code: &Code) -> Action {
    keyed(code, "key")
}

#[test]
fn events_tell_the_way_of_a_call() {
    let mut world = World::with(|config| config.kinds[0].methods.push("push".into()));
    assert_eq!(world.call(7, &push(1)), reply(&[1]));
    world.call(7, &read().taking(1));
    let lines = Vec::from_iter(world.events.iter().map(ToString::to_string));
    let expected = [
        "k0/shard/0: opened in epoch 14120116",
        "k0/shard/0, entity 7: turn 11 runs the start hook",
        "k0/shard/0, entity 7: turn 11 ends without a write",
        "k0/shard/0, entity 7: turn 12 runs push",
        "k0/shard/0, entity 7: turn 12 ends, and waits for commit 14120116.1",
        "k0/shard/0: commit 14120116.1 is durable",
        "k0/shard/0, entity 7: turn 17 runs method 1",
        "k0/shard/0, entity 7: turn 17 ends without a write",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn read_that_wakes_its_entity_needs_no_commit_but_a_later_one_does() {
    let mut world = World::simple();
    assert_eq!(world.call(0, &read()), reply(&[]));
    assert_eq!(commits(&world), 0);
    world.store.open(&world.shard());
    assert_eq!(world.call(0, &read()), Response::Interrupted);
}

#[test]
fn read_waits_only_for_the_commits_of_its_own_entity() {
    let mut world = World::simple();
    world.call(0, &push(1));
    world.call(1, &push(2));
    world.set_fate(Fate::Answer(100, 0));
    world.begin(0, &push(3));
    world.pass(10);
    world.set_fate(Fate::Answer(1, 0));
    let reads = [0, 1].map(|key| world.begin(key, &read()));
    world.pass(500);
    assert_eq!(reads.map(|call| world.calls[call].answered_at), [101, 11]);
}

#[test]
fn check_proves_nothing_for_a_read_that_arrived_after_it_began() {
    let mut world = World::simple();
    world.call(0, &push(1));
    world.set_fate(Fate::Answer(0, 100));
    let early = world.begin(0, &read());
    world.pass(10);
    world.store.open(&world.shard());
    let late = world.begin(0, &read());
    assert_eq!([world.wait(early), world.wait(late)], [reply(&[1]), Response::Interrupted]);
}

fn begin_stale_read(world: &mut World, max_staleness_ms: u32) -> usize {
    let call = world.prepare(0, action(&read()), 0);
    world.calls[call].request.max_staleness_ms = max_staleness_ms;
    world.attempt(world.node, call);
    call
}

#[test]
fn stale_read_needs_only_a_recent_check() {
    let mut world = World::simple();
    world.call(0, &push(1));
    world.set_fate(Fate::Answer(0, 100));
    world.call(0, &read());
    world.store.open(&world.shard());
    // The check began 100 ms ago.
    let [patient, strict] = [101, 100].map(|millis| begin_stale_read(&mut world, millis));
    assert_eq!([world.wait(patient), world.wait(strict)], [reply(&[1]), Response::Interrupted]);
}

#[test]
fn stale_read_shows_no_unconfirmed_write() {
    let mut world = World::simple();
    world.call(0, &push(1));
    world.call(0, &read());
    world.set_fate(Fate::Answer(100, 0));
    world.begin(0, &push(2));
    world.store.open(&world.shard());
    let stale = begin_stale_read(&mut world, 60_000);
    assert_eq!(world.wait(stale), Response::Interrupted);
}

#[test]
fn turns_do_not_wait_for_a_commit_and_share_the_next_one() {
    let mut world = World::simple();
    world.call(0, &read());
    world.set_fate(Fate::Answer(50, 50));
    let calls = [1, 2, 3].map(|token| world.begin(0, &push(token).taking(10)));
    world.pass(500);
    assert_eq!(calls.map(|call| world.calls[call].answered_at), [110, 210, 210]);
    assert_eq!(commits(&world), 2);
}

#[test]
fn only_a_successful_write_creates_an_entity() {
    let mut world = World::simple();
    world.start_hook = code([Do::Pad(0)]);
    for (key, steps, exists) in [
        (0, read(), false),
        (1, code([Do::Pad(0)]), true),
        (2, code([Do::Send]), false),
        (3, push(1), true),
        (4, code([Do::Arm(1, 9_000_000, read())]), true),
        (5, code([Do::Push(1), Do::Err]), false),
        (6, code([Do::Push(1), Do::Fail]), false),
    ] {
        world.call(key, &steps);
        assert_eq!(world.ask(key, Action::Exists), Response::Exists(exists), "{steps:?}");
    }
    world.pass(601_000);
    let keys = world.store.records.keys().filter(|entity| !entity.key.bytes().is_empty());
    assert_eq!(keys.count(), 3);
}

#[test]
fn repeated_call_runs_again_only_if_it_does_nothing_but_read() {
    let mut world = World::simple();
    for (action, runs) in [
        (action(&read()), 2),
        (action(&code([Do::Pad(0)])), 1),
        (action(&code([Do::Send])), 1),
        (action(&code([Do::Call])), 1),
        (action(&code([Do::Arm(1, 9_000, read())])), 1),
        (with_key(&read()), 1),
        (action(&code([Do::Err])), 2),
        (action(&code([Do::Push(1), Do::Err])), 1),
    ] {
        let call = world.prepare(0, action, 0);
        assert_eq!([world.repeat(call), world.repeat(call)], [reply(&[]), reply(&[])]);
        assert_eq!(world.calls[call].runs, runs, "call {call}");
    }
}

#[test]
fn idempotency_key_stands_for_one_message() {
    let mut world = World::simple();
    assert_eq!(world.ask(0, with_key(&push(1))), reply(&[1]));
    assert_eq!(world.ask(0, with_key(&push(1))), reply(&[1]));
    let first = with_key(&push(1)).message().map(|(message, _)| message.clone());
    assert_eq!(world.ask(0, with_key(&push(2))), Response::KeyReused(first));
}

/// The other bytes may be the same arguments, so the caller must not hear that nothing has run.
#[test]
fn key_whose_message_was_erased_cannot_tell_a_retry_from_another_call() {
    let mut world = World::simple();
    world.ask(0, with_key(&push(1)));
    world.ask(0, Action::Delete);
    world.pass(180_000);
    let send = world.sending(&push(2), Some("key"));
    for action in [with_key(&push(2)), send] {
        assert_matches!(world.ask(0, action), Response::ReplyLost(_));
    }
    assert_eq!(world.tokens(0), []);
}

#[test]
fn repeated_deletion_gets_its_first_answer_and_is_refused_once_the_record_is_gone() {
    let mut world = World::simple();
    world.call(0, &push(1));
    for existed in [true, false] {
        let call = world.prepare(0, Action::Delete, 0);
        assert_eq!(world.repeat(call), Response::Exists(existed));
        assert_eq!(world.repeat(call), Response::Exists(existed));
    }
    assert_eq!(runs_of(&world, Routine::Start).len(), 1);
    world.pass(601_000);
    assert_eq!(world.store.records.get(&world.entity(0)), None);
    assert_eq!(world.repeat(2), Response::BelowWatermark(4));
    world.own(0, &world.shard());
    assert_eq!(world.repeat(2), Response::BelowWatermark(4));
}

#[test]
fn discarded_turn_leaves_no_trace_and_keeps_the_unconfirmed_turn_before_it() {
    let state =
        RollbackCause::StateTooLarge { bytes: STORED_BYTES_MAX + 8, limit: STORED_BYTES_MAX };
    let large = RollbackCause::ReplyTooLarge { bytes: REPLY_BYTES_MAX + 1, limit: REPLY_BYTES_MAX };
    for (end, takes_ms, cause) in [
        (Do::Fail, 0, failure()),
        (Do::Pad(STORED_BYTES_MAX), 0, state),
        (Do::PadReply(REPLY_BYTES_MAX + 1), 0, large),
        (Do::Send, 99, RollbackCause::TimedOut { timeout: ms(5) }),
    ] {
        let mut world = World::with(|config| config.kinds[0].turn_timeout = ms(5));
        world.set_fate(Fate::Answer(10, 10));
        world.begin(0, &push(1));
        let steps = [Do::Push(2), Do::Send, Do::Arm(1, 0, push(9)), end];
        let failing = world.begin(0, &code(steps).taking(takes_ms));
        assert_eq!(world.call(0, &push(3)), reply(&[1, 3]));
        assert_eq!(world.wait(failing), Response::RolledBack(cause.clone()));
        world.pass(1_000);
        assert_eq!(world.times_of(&EventKind::TurnRolledBack(cause)).len(), 1);
        assert_eq!(world.tokens(0), [1, 3]);
        assert!(world.sent.is_empty());
        assert_eq!(world.alive, 1);
    }
}

#[test]
fn largest_reply_leaves() {
    let response = World::simple().call(0, &code([Do::PadReply(REPLY_BYTES_MAX)]));
    assert_matches!(&response, Response::Reply(reply) if reply.len() == 3_141_568);
}

#[test]
fn refused_call_leaves_the_entity_awake() {
    let mut world = World::simple();
    assert_eq!(world.call(0, &code([Do::Refuse])), Response::Refused(refusal()));
    assert_eq!(world.call(0, &code([Do::BeLate])), Response::TooLate);
    assert_eq!(runs_of(&world, Routine::Start).len(), 1);
}

#[test]
fn request_must_name_the_store_and_the_shard() {
    let mut world = World::new(&config(1), 1, 64);
    for store_id in [None, Some(STORE_ID + 1)] {
        let call = world.prepare(0, Action::Exists, 0);
        world.calls[call].request.store_id = store_id;
        assert_eq!(world.repeat(call), Response::WrongStore(STORE_ID));
    }
    let call = world.prepare(0, Action::Exists, 0);
    world.calls[call].entity = world.entity(1);
    assert_eq!(world.repeat(call), Response::WrongShard(64));
}

#[test]
fn start_hook_fails_the_call_that_wakes_its_entity_and_cannot_sleep_before_it() {
    let mut world = World::simple();
    world.start_hook = code([Do::Fail]);
    assert_eq!(world.call(0, &push(1)), Response::RolledBack(failure()));
    world.start_hook = code([Do::Delete]);
    assert_matches!(
        world.call(0, &push(1)),
        Response::RolledBack(RollbackCause::StartFailed { .. })
    );
    world.start_hook = code([Do::Push(5), Do::Sleep]);
    assert_eq!(world.call(0, &push(1)), reply(&[5, 1]));
    assert_eq!(world.report().awake, 0);
}

#[test]
fn edit_replaces_the_value_in_memory_and_needs_no_start() {
    let edit = |token| Action::Edit(ordu_core::wire::encode(&push(token)).into());
    let mut world = World::simple();
    world.call(0, &push(1));
    world.start_hook = code([Do::Fail]);
    assert_eq!(world.ask(0, edit(2)), reply(&[1, 2]));
    assert_eq!(world.call(0, &read()), Response::RolledBack(failure()));
    assert_eq!(world.ask(0, edit(3)), reply(&[1, 2, 3]));
    world.start_hook = read();
    assert_eq!(world.call(0, &read()), reply(&[1, 2, 3]));
}

#[test]
fn entity_that_only_hooks_have_written_leaves_no_record_when_it_is_deleted() {
    let mut world = World::simple();
    world.start_hook = code([Do::Arm(1, 100, code([Do::Delete]))]);
    world.call(0, &read());
    assert!(world.store.records.contains_key(&world.entity(0)));
    world.pass(100);
    assert!(!world.store.records.contains_key(&world.entity(0)));
}

#[test]
fn later_reply_blocks_no_turn_and_is_not_kept() {
    let mut world = World::simple();
    world.send_ms = 500;
    let later = world.begin(0, &code([Do::Push(1), Do::ReplyLater]));
    assert_eq!(world.call(0, &push(2)), reply(&[1, 2]));
    assert_eq!(world.millis(), 0);
    assert_eq!(world.wait(later), reply(&[1]));
    assert_matches!(world.repeat(later), Response::ReplyLost(_));
}

#[test]
fn effects_leave_one_by_one_and_a_stop_reports_the_rest() {
    let mut world = World::simple();
    world.send_ms = 100;
    for token in 1..=4 {
        world.call(0, &code([Do::Push(token), Do::Send]));
    }
    world.pass(150);
    assert_eq!(world.sent, [&[1][..], &[1, 2]]);
    world.input(0, Input::Stop);
    assert_eq!(world.times_of(&EventKind::EffectLost(AbortCause::Stopped)).len(), 2);
    world.own(0, &world.shard());
    assert_eq!(world.call(0, &read()), Response::NotOwner);
}

#[test]
fn each_kind_sleeps_after_its_own_time() {
    let mut config = config(2);
    config.kinds[0].sleep_after = ms(5_000);
    config.kinds[0].has_stop_hook = true;
    let mut world = World::new(&config, 1, 1);
    world.stop_hook = push(9);
    for kind in [1, 0] {
        world.kind = kind;
        world.call(0, &push(1));
    }
    world.pass(3_000);
    world.call(0, &read());
    world.pass(56_000);
    assert_eq!(runs_of(&world, Routine::Stop), [8_000]);
    assert_eq!(world.tokens(0), [1, 9]);
    assert_eq!(world.report().awake, 1);
    world.pass(1_000);
    assert_eq!(world.report().awake, 0);
    assert_eq!(runs_of(&world, Routine::Stop).len(), 1);
}

#[test]
fn many_entities_go_to_sleep_in_steps() {
    let mut world = World::with(|config| config.kinds[0].sleep_after = ms(1_000));
    for key in 0..1_030 {
        world.call(key, &read());
    }
    world.pass(1_000);
    assert_eq!(world.report().awake, 6);
    world.pass(10);
    assert_eq!(world.report().awake, 0);
    assert_eq!(world.machine().poll_timeout().as_micros(), 2_000_000);
}

#[test]
fn all_kinds_and_shards_share_one_budget_and_the_oldest_entity_goes_first() {
    let mut config = config(30);
    config.max_awake_bytes = 2_500_000;
    let mut world = World::new(&config, 1, 4);
    for (kind, wakes) in [(5, 1), (5, 1), (9, 2), (5, 2), (2, 3), (5, 3), (9, 4)] {
        world.kind = kind;
        world.call(0, &code([Do::Pad(500_000)]));
        world.pass(1);
        assert_eq!(runs_of(&world, Routine::Start).len(), wakes);
    }
    assert!((2_001_536..2_002_000).contains(&world.report().idle_bytes));
}

#[test]
fn entities_can_fill_the_budget_to_its_last_byte() {
    let mut world = World::with(|config| config.max_awake_bytes = 2 * 768);
    for (key, awake) in [(0, 1), (1, 2), (2, 2)] {
        world.call(key, &read());
        assert_eq!(world.report().awake, awake);
        assert_eq!(world.report().idle_bytes, awake * 768);
    }
}

#[test]
fn slow_stop_hooks_run_in_a_bounded_number() {
    let mut world = World::with(|config| config.kinds[0].has_stop_hook = true);
    world.stop_hook = read().taking(95);
    for key in 0..1_025 {
        world.call(key, &read());
    }
    world.pass(61_000);
    assert_eq!(runs_of(&world, Routine::Stop)[1_023..], [60_000, 60_100]);
}

#[test]
fn sleeping_entity_stays_until_its_write_is_confirmed() {
    let mut world = World::simple();
    world.call(0, &read());
    world.set_fate(Fate::Answer(100, 0));
    world.begin(0, &code([Do::Push(1), Do::Sleep]));
    world.pass(1);
    world.set_fate(Fate::Answer(0, 0));
    assert_eq!(world.call(0, &push(2)), reply(&[1, 2]));
}
