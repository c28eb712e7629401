//! A shard is released, or another owner takes it.

use alloc::vec::Vec;
use core::assert_matches;

use crate::store::Operation;
use crate::tests::model::{Do, code, push, read};
use crate::tests::turns::runs_of;
use crate::tests::world::{Fate, World, action, reply};
use crate::{AbortCause, EventKind, Input, Response, Routine};

fn release(world: &mut World, grace: u64) {
    world.pass(0);
    world.release(0, &world.shard(), grace);
}

fn lost_turns(world: &World) -> Vec<u64> {
    world.times(|kind| matches!(kind, EventKind::TurnLost(_)))
}

#[test]
fn slow_turn_commits_and_its_neighbours_answer_meanwhile() {
    let mut world = World::simple();
    let slow = world.begin(0, &push(1).taking(6_000));
    let queued = world.begin(0, &push(2));
    release(&mut world, 16_000);
    // The first of them waits until the turn counts as slow.
    for (key, answered_at) in [(1, 100), (2, 2_100), (3, 4_100)] {
        assert_eq!(world.call(key, &push(1)), reply(&[1]));
        assert_eq!(world.millis(), answered_at);
        world.pass(2_000);
    }
    assert_eq!([world.wait(slow), world.wait(queued)], [reply(&[1]), Response::NotOwner]);
    assert_eq!(world.times_of(&EventKind::Released), [6_000]);
    assert_eq!(lost_turns(&world), []);
}

#[test]
fn shard_that_is_never_quiet_moves_without_a_lost_turn() {
    for (takes_ms, grace, end) in [(40, 8_000, 20), (400, 8_000, 1_200), (4_000, 6_000, 2_000)] {
        let mut world = World::simple();
        for key in 0..30 {
            if key == 6 {
                release(&mut world, grace);
            }
            world.begin(key, &push(1).taking(takes_ms));
            world.pass(takes_ms / 2);
        }
        assert_eq!(world.times_of(&EventKind::Released), [3 * takes_ms + end]);
        assert_eq!(lost_turns(&world), []);
    }
}

#[test]
fn end_of_the_shortest_grace_cuts_off_what_remains_and_reports_it() {
    let mut world = World::simple();
    world.send_ms = 50_000;
    let stuck = world.begin(0, &push(1).taking(50_000));
    let later = world.begin(1, &code([Do::ReplyLater]));
    [9_000, 1_234, 5_000].into_iter().for_each(|grace| release(&mut world, grace));
    assert_eq!(
        [world.wait(stuck), world.wait(later)],
        [Response::Interrupted, Response::Interrupted]
    );
    assert_eq!(world.times_of(&EventKind::TurnLost(AbortCause::Released)), [1_234]);
    assert_eq!(world.times_of(&EventKind::ReplyLost(AbortCause::Released)), [1_234]);
    world.pass(60_000);
    assert_eq!(world.tokens(0), []);
}

#[test]
fn stop_hooks_commit_before_the_release_or_are_reported() {
    for (grace, end, lost) in [(9_000, 2_010, 0), (500, 500, 300)] {
        let mut world = World::with(|config| config.kinds[0].has_stop_hook = true);
        world.stop_hook = push(9).taking(1_000);
        for key in 0..300 {
            world.call(key, &read());
        }
        world.set_fate(Fate::Answer(5, 5));
        release(&mut world, grace);
        assert_eq!(runs_of(&world, Routine::Stop).len(), 256);
        world.pass(3_000);
        assert_eq!(world.times_of(&EventKind::Released), [end]);
        assert_eq!(lost_turns(&world).len(), lost);
        assert_eq!((0..300).filter(|key| world.tokens(*key).is_empty()).count(), lost);
    }
}

#[test]
fn stuck_turn_keeps_no_neighbour_from_its_stop_hook() {
    let mut world = World::with(|config| config.kinds[0].has_stop_hook = true);
    world.call(1, &read());
    world.begin(0, &read().taking(50_000));
    release(&mut world, 8_000);
    world.pass(2_000);
    assert_eq!(world.call(1, &read()), reply(&[]));
    assert_eq!(runs_of(&world, Routine::Stop), [1_000, 2_000]);
}

#[test]
fn send_leaves_if_its_commit_outlasts_the_shard_or_else_is_reported() {
    for (fate, stops, sent, lost_sends, lost) in [
        (Fate::Answer(0, 100), false, 1, 0, 0),
        (Fate::Answer(100, 0), false, 0, 0, 1),
        (Fate::LoseReply(0), false, 0, 1, 1),
        (Fate::Answer(0, 100), true, 0, 1, 1),
    ] {
        let mut world = World::simple();
        world.call(0, &read());
        world.set_fate(fate);
        let call = world.begin(0, &code([Do::Push(1), Do::Send]));
        release(&mut world, 0);
        assert_eq!(world.calls[call].response, Some(Response::Interrupted));
        world.store.open(&world.shard());
        world.set_fate(Fate::Answer(0, 0));
        if stops {
            world.input(0, Input::Stop);
        }
        world.pass(1_000);
        assert_eq!(world.sent.len(), sent);
        assert_eq!(world.times(|kind| matches!(kind, EventKind::EffectLost(_))).len(), lost_sends);
        assert_eq!(lost_turns(&world).len(), lost);
    }
}

#[test]
fn idle_owner_learns_that_it_is_fenced() {
    let mut world = World::simple();
    for _ in 0..2 {
        world.store.open(&world.shard());
        world.pass(4_000);
    }
    assert_eq!(world.times_of(&EventKind::Fenced), [3_000, 6_000]);
}

#[test]
fn fenced_owner_waits_ever_longer_while_another_node_competes() {
    let mut world = World::simple();
    for (peace, backoff) in
        [(0, 56), (0, 112), (0, 224), (0, 448), (0, 896), (0, 900), (10_000, 56)]
    {
        world.pass(peace);
        world.store.open(&world.shard());
        assert_eq!(world.call(0, &read()), Response::NotOwner);
        let fenced_at = world.millis();
        assert_eq!(world.call(1, &read()), reply(&[]));
        assert!((backoff / 2..=backoff).contains(&(world.millis() - fenced_at)), "{backoff}");
    }
}

#[test]
fn released_shard_is_never_opened_again() {
    let is_open = |(_, operation): &&(u64, Operation)| matches!(operation, Operation::Open(..));
    let mut world = World::simple();
    world.begin(0, &read().taking(50_000));
    release(&mut world, 60_000);
    world.store.open(&world.shard());
    world.pass(5_000);
    assert_eq!(world.report().shards, 0);

    world.set_fate(Fate::Refuse(10));
    world.own(0, &world.shard());
    release(&mut world, 0);
    world.pass(5_000);
    assert_eq!(world.operations.iter().filter(is_open).count(), 2);
    assert_eq!(world.report().shards, 0);
}

#[test]
fn method_that_is_only_sometimes_slow_does_not_keep_a_shard_open() {
    let mut world = World::simple();
    for key in 0..200 {
        if key == 20 {
            release(&mut world, 16_000);
        }
        let takes_ms = if key % 10 == 0 { 2_500 } else { 1 };
        let call = world.prepare(key, action(&push(1).taking(takes_ms)), 0);
        world.attempt(0, call);
        world.pass(100);
    }
    assert_eq!(world.times_of(&EventKind::Released), [8_500]);
    assert_eq!(lost_turns(&world), []);
}

#[test]
fn release_waits_five_seconds_for_the_store_and_reports_a_hook_that_only_sends() {
    for is_open in [true, false] {
        let mut world = World::with(|config| config.kinds[0].has_stop_hook = true);
        world.stop_hook = code([Do::Send]);
        world.call(0, &read());
        world.set_fate(Fate::Refuse(0));
        if !is_open {
            world.own(0, &world.shard());
        }
        release(&mut world, 60_000);
        world.pass(9_000);
        assert_eq!(world.times_of(&EventKind::Released).last(), Some(&5_000));
        world.store.open(&world.shard());
        world.set_fate(Fate::Answer(0, 0));
        world.pass(1_000);
        assert_eq!(lost_turns(&world).len(), usize::from(is_open));
    }
}

#[test]
fn release_keeps_the_pause_of_a_failed_timer_and_takes_no_capacity_for_further_ones() {
    let mut world = World::simple();
    world.call(0, &code([Do::Arm(1, 0, code([Do::Fail]).taking(50))]));
    world.call(1, &code([Do::Arm(1, 10, read())]));
    release(&mut world, 60_000);
    world.pass(20);
    assert_eq!(world.queued(), 0);
    world.pass(80);
    world.own(0, &world.shard());
    world.pass(1_000);
    assert_matches!(runs_of(&world, Routine::Timer)[..], [0, 100, 550..=1_050]);
}

#[test]
fn release_does_not_wait_for_a_check_of_the_epoch() {
    let mut world = World::simple();
    world.set_fate(Fate::Answer(900, 0));
    world.pass(3_000);
    release(&mut world, 60_000);
    assert_eq!(world.times_of(&EventKind::Released), [3_000]);
}

#[test]
fn no_stop_hook_runs_before_the_close() {
    let mut world = World::with(|config| config.kinds[0].has_stop_hook = true);
    world.begin(0, &read().taking(50_000));
    release(&mut world, 8_000);
    world.call(1, &read());
    assert_eq!(runs_of(&world, Routine::Stop), []);
}

#[test]
fn kind_without_a_stop_hook_loses_only_its_running_turns() {
    let mut world = World::simple();
    world.call(0, &read());
    for key in 1..=256 {
        world.begin(key, &read().taking(50_000));
    }
    release(&mut world, 100);
    world.pass(100);
    assert_eq!(lost_turns(&world).len(), 256);
}

#[test]
fn turn_that_ends_after_its_epoch_changes_nothing() {
    let mut world = World::simple();
    world.begin(0, &code([Do::Push(1), Do::Send]).taking(4_000));
    world.pass(0);
    world.store.open(&world.shard());
    world.pass(5_000);
    assert_eq!(world.alive, 0);
    assert_eq!(world.call(0, &read()), reply(&[]));
}
