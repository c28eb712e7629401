//! What a deletion waits for, and what goes with it.

use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use crate::tests::messages::{apart, breaking};
use crate::tests::model::{Do, ask, code, push, read, tell};
use crate::tests::world::{Fate, World, ms, reply};
use crate::{Action, CallRole, NotRunCause, Repair, Repeat, Response};

#[test]
fn deletion_follows_the_stored_messages_of_all_senders() {
    let mut world = World::simple();
    for sender in 1..=3 {
        world.call(sender, &code(vec![tell(0, push(sender).taking(10)); 320 >> sender]));
    }
    assert_eq!(world.ask(0, Action::Delete), Response::Exists(true));
    assert_eq!((world.deliveries.len(), world.report().pinned_rows), (280, 0));
    world.settle();
    assert_eq!(world.ask(0, Action::Exists), Response::Exists(false));
}

#[test]
fn deletion_finds_a_message_whose_hint_is_lost() {
    let (mut world, near, far) = apart();
    world.hint_delays = Box::new(Vec::new);
    world.call(near, &code([tell(far, push(1))]));
    world.node = 1;
    assert_eq!((world.ask(far, Action::Delete), world.millis()), (Response::Exists(true), 0));
}

#[test]
fn deletion_names_the_message_that_blocks_it() {
    for (work, is_paused, text, at) in [
        (breaking(1), false, "on demand", 0),
        (push(1), true, "paused", 0),
        (push(1).taking(9_000), false, "slow", 7_000),
    ] {
        let mut world = World::simple();
        world.is_broken = true;
        world.call(0, &push(5));
        world.ask(0, Action::SetPaused(is_paused));
        world.call(1, &code([tell(0, work)]));
        let message = world.view(CallRole::Message);
        let Response::NotRun(NotRunCause::DeletionBlocked { id, reason }) =
            world.ask(0, Action::Delete)
        else {
            panic!("the deletion is not blocked")
        };
        assert!(reason.contains(text) && reason.contains("from k0 1"), "{reason}");
        assert_eq!((id, world.millis(), world.tokens(0)), (message.id_text(), at, vec![5]));
        world.repair(&message, Repair::Discard);
        assert_eq!(world.ask(0, Action::Delete), Response::Exists(true));
        assert_eq!(world.report().pinned_rows, 0);
    }
}

#[test]
fn deletion_drops_timers_asks_and_own_messages() {
    for is_from_outside in [false, true] {
        let mut world = World::simple();
        world.is_broken = true;
        let beat = Do::ArmRepeating(2, 50, Repeat::Every(ms(50)), push(2));
        let question = ask(1, read().taking(500), push(3));
        world.call(0, &code([Do::Arm(1, 9_000_000, push(1)), beat, question]));
        world.call(0, &code([tell(0, breaking(4)), tell(0, push(5))]));
        if is_from_outside {
            assert_eq!(world.ask(0, Action::Delete), Response::Exists(true));
        } else {
            let last_turn = code([tell(0, push(6)), Do::Arm(3, 0, push(7)), Do::Delete]);
            assert_eq!(world.call(0, &last_turn), reply(&[]));
        }
        world.is_broken = false;
        world.pass(2_000);
        assert_eq!(world.ask(0, Action::Exists), Response::Exists(false));
        assert_eq!((world.store.rows.len(), world.report().stuck), (0, Vec::new()));
    }
}

#[test]
fn timer_that_waits_behind_a_deletion_does_not_fire() {
    let mut world = World::simple();
    world.call(0, &code([Do::Arm(1, 50, push(1))]));
    world.call(0, &code([Do::Delete]).taking(100));
    world.settle();
    assert_eq!(world.ask(0, Action::Exists), Response::Exists(false));
}

/// While the removal commits, the entity is in memory and must answer from its empty record.
#[test]
fn retry_that_meets_the_removal_of_the_record_does_not_run_again() {
    let mut world = World::simple();
    let call = world.begin(0, &push(1));
    world.wait(call);
    world.ask(0, Action::Delete);
    // The record stays for ten minutes after its last call.
    world.pass(599_900);
    world.set_fate(Fate::Answer(20, 20));
    assert!(world.store.records.contains_key(&world.entity(0)));
    while world.millis() < 600_300 {
        assert_matches!(world.repeat(call), Response::BelowWatermark(_));
        world.pass(5);
    }
    assert!(!world.store.records.contains_key(&world.entity(0)));
    assert_eq!(world.calls[call].runs, 1);
}

/// Entities without a record share one generation. It must not fall back to that of the asking life
/// when the shard removes the record of an entity that was deleted less often.
#[test]
fn reply_to_a_deleted_entity_stays_void_after_the_removal_of_another_record() {
    const HOUR_MS: u64 = 3_600_000;
    let mut world = World::with(|config| config.kinds[0].turn_timeout = ms(2 * HOUR_MS));
    world.ask(0, Action::Delete);
    world.call(0, &code([ask(1, push(1).taking(HOUR_MS), push(2))]));
    world.ask(0, Action::Delete);
    world.pass(1_000);
    world.ask(2, Action::Delete);
    world.pass(HOUR_MS - 2_000);
    assert!([0, 2].iter().all(|key| !world.store.records.contains_key(&world.entity(*key))));

    world.call(0, &code([ask(1, push(3), push(4))]));
    world.settle();
    assert_eq!(world.tokens(0), [4]);
}
