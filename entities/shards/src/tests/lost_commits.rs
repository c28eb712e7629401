//! A store that goes back to an earlier moment.

use alloc::collections::BTreeSet;
use alloc::string::ToString;
use core::assert_matches;

use crate::bounds::EPOCHS_MAX;
use crate::stored_calls::message::inbox_rows;
use crate::tests::messages::apart;
use crate::tests::model::{Do, JobCode, code, push, read, tell};
use crate::tests::world::{World, config, reply};
use crate::{Action, Control, EventKind, Input, Repair, Response};

/// Three nodes. The entity 0 has the token 1, and the store has lost all that `work` has done.
fn after_loss_of(work: impl FnOnce(&mut World)) -> World {
    let mut world = World::new(&config(1), 3, 1);
    world.call(0, &push(1));
    lose(&mut world, work);
    world
}

fn lose(world: &mut World, work: impl FnOnce(&mut World)) {
    let backup = world.store.clone();
    work(world);
    world.store = backup;
    world.store.has_gone_back = true;
}

fn write(world: &mut World) {
    assert_matches!(world.call(0, &push(2)), Response::Reply(_));
}

fn refusal(world: &World) -> Response {
    Response::WritesLost(world.shard().to_string())
}

#[track_caller]
fn assert_halts(world: &mut World) {
    world.pass(2_000);
    assert_eq!(world.report().halted, [world.shard()]);
    assert_eq!(world.call(0, &read()), refusal(world));
    assert_eq!(world.call(5, &push(9)), refusal(world));
}

fn accept(world: &mut World) -> Response {
    world.control(Control::AcceptLoss)
}

#[test]
fn owner_answers_neither_a_write_nor_a_read_behind_a_gap() {
    for method in [push(3), read()] {
        let mut world = after_loss_of(write);
        world.seen.clear();
        assert_eq!(world.call(0, &method), Response::Interrupted);
        assert_halts(&mut world);
        assert_eq!(world.tokens(0), [1]);
    }
}

#[test]
fn sleeping_entity_does_not_wake_from_an_older_record() {
    let mut world = after_loss_of(|world| drop(world.call(0, &code([Do::Push(2), Do::Sleep]))));
    assert_eq!(world.call(0, &read()), Response::NotOwner);
    assert_halts(&mut world);
}

#[test]
fn idle_owner_notices_the_loss() {
    let mut world = after_loss_of(write);
    world.pass(3_000);
    assert_halts(&mut world);
}

#[test]
fn loss_of_opens_and_checks_halts_nothing() {
    let mut world = after_loss_of(|world| {
        world.move_to(1, &world.shard());
        world.call(0, &read());
        world.pass(10_000);
    });
    world.pass(4_000);
    assert_eq!(world.call(0, &push(3)), reply(&[1, 3]));
}

/// With steps of 1, both owners would have one epoch, and one commit in it.
#[test]
fn owner_of_a_lost_epoch_does_not_share_the_next_one() {
    let mut world = after_loss_of(|world| {
        world.move_to(1, &world.shard());
        write(world);
    });
    world.seen.clear();
    world.own(2, &world.shard());
    world.node = 2;
    assert_eq!(world.call(0, &push(3)), reply(&[1, 3]));
    world.crash(2);

    world.seen.clear();
    world.node = 1;
    assert_eq!(world.call(0, &push(4)), Response::Interrupted);
    assert_halts(&mut world);
}

#[test]
fn caller_reveals_the_loss_to_a_new_owner() {
    let mut world = after_loss_of(write);
    world.crash(0);
    world.own(0, &world.shard());
    assert_eq!(world.call(0, &read()), Response::NotOwner);
    assert_halts(&mut world);
}

#[test]
fn later_writes_hide_the_loss_only_after_many_owners() {
    for (owners, is_noticed) in [(1, true), (EPOCHS_MAX - 1, true), (EPOCHS_MAX, false)] {
        let mut world = after_loss_of(write);
        let shard = world.shard();
        let lost = world.seen.remove(&shard).unwrap();
        for owner in 1..=owners {
            world.move_to(owner % 3, &shard);
            write(&mut world);
        }
        let (node, id) = world.owners(&shard)[0];
        world.input(node, Input::Seen(id, lost));
        world.pass(1_000);
        assert_eq!(world.report().halted.len(), usize::from(is_noticed), "{owners} owners");
    }
}

#[test]
fn halt_outlasts_all_nodes_and_holds_timers_until_the_loss_is_accepted() {
    let mut world = World::new(&config(1), 2, 1);
    world.call(0, &code([Do::Arm(0, 8_000, push(7))]));
    lose(&mut world, write);
    world.pass(4_000);

    world.crash(0);
    world.seen.clear();
    world.own(1, &world.shard());
    world.node = 1;
    let waiting = world.begin(0, &read());
    let repair = Action::Repair(inbox_rows().start, Repair::Restart);
    assert_eq!(world.ask(0, repair), refusal(&world));
    assert_eq!(world.wait(waiting), refusal(&world));
    world.pass(20_000);
    assert_halts(&mut world);
    assert_eq!(world.tokens(0), []);

    assert_eq!(accept(&mut world), Response::Exists(true));
    assert_eq!(accept(&mut world), Response::Exists(false));
    world.move_to(0, &world.shard());
    assert_eq!(world.call(0, &read()), reply(&[7]));
}

#[test]
fn acceptance_covers_lost_epochs_that_show_later_but_no_further_loss() {
    let mut first = None;
    let mut world = after_loss_of(|world| {
        write(world);
        first = Some(world.seen.clone());
        for owner in 1..30 {
            world.move_to(owner % 3, &world.shard());
            write(world);
        }
    });
    let highest = core::mem::replace(&mut world.seen, first.unwrap());
    world.move_to(0, &world.shard());
    world.call(0, &read());
    assert_halts(&mut world);

    assert_eq!(accept(&mut world), Response::Exists(true));
    world.seen = highest;
    assert_eq!(world.call(0, &push(3)), reply(&[1, 3]));
    world.store.open(&world.shard());
    world.pass(5_000);
    assert_eq!(world.times_of(&EventKind::Halted).len(), 1);

    lose(&mut world, write);
    assert_eq!(accept(&mut world), Response::Interrupted);
    assert_halts(&mut world);
}

#[test]
fn job_whose_report_is_lost_runs_again_although_its_node_is_up() {
    let mut world = World::simple();
    let job = JobCode { takes_ms: 3_000, on_outcome: push(1), ..JobCode::default() };
    world.call(0, &code([Do::Start(0, job)]));
    lose(&mut world, World::settle);
    world.pass(3_000);
    assert_halts(&mut world);
    assert_eq!(accept(&mut world), Response::Exists(true));
    world.settle();
    assert_eq!((world.tokens(0), world.attempts.len()), ([1].into(), 2));
}

#[test]
fn message_of_a_lost_commit_neither_takes_effect_nor_returns() {
    for credit in [push(2), code([Do::Fail])] {
        let (mut world, near, far) = apart();
        let transfer = code([Do::Push(1), tell(far, credit.taking(1_000))]);
        lose(&mut world, |world| drop(world.call(near, &transfer)));
        world.pass(5_000);
        assert_eq!(accept(&mut world), Response::Exists(true));
        world.settle();
        assert_eq!(world.deliveries.len(), 1);
        assert!(world.tokens(near).is_empty() && world.tokens(far).is_empty());
    }
}

#[test]
fn stored_call_starts_the_same_job_after_a_restore_and_a_caller_does_not() {
    let start = code([Do::Start(0, JobCode::default())]);
    let mut world = World::simple();
    world.call(
        0,
        &code([Do::Arm(0, 100, code([1, 2].map(|key| tell(key, start.clone().taking(key)))))]),
    );
    for _ in 0..2 {
        lose(&mut world, |world| {
            world.restart();
            world.settle();
            world.call(3, &start);
        });
        world.seen.clear();
    }
    let mut ids = BTreeSet::new();
    for (key, distinct) in [(1, 1), (2, 2), (3, 4)] {
        let attempts = world.attempts.iter().filter(|attempt| attempt.entity == world.entity(key));
        assert_eq!(attempts.clone().count(), 2);
        ids.extend(attempts.map(|attempt| attempt.run.as_ref().unwrap().id));
        assert_eq!(ids.len(), distinct, "entity {key}");
    }
}
