//! Idempotency keys, the clock of a shard, and rows that go in the background.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::assert_matches;

use ordu_core::{Time, WallTime};

use crate::records::shard_record::LiveShardRecord;
use crate::rollback::RollbackCause;
use crate::store::Operation;
use crate::tests::model::{Do, code, push, read};
use crate::tests::turns::runs_of;
use crate::tests::world::{Fate, World, keyed, ms, reply};
use crate::{Action, EventKind, Response, Routine, ShardRecord};

const RETENTION_MS: u64 = 64_000;

fn with_short_keys() -> World {
    World::with(|config| config.kinds[0].idempotency_retention = ms(RETENTION_MS))
}

fn keys(world: &World) -> usize {
    world.store.rows.keys().filter(|(_, row)| row[0] == 1).count()
}

fn reads(world: &World) -> Vec<usize> {
    let length = |(_, operation): &(u64, Operation)| {
        if let Operation::Read(reads) = operation { Some(reads.len()) } else { None }
    };
    world.operations.iter().filter_map(length).collect()
}

fn begin_keyed(world: &mut World, token: u64) -> usize {
    let call = world.prepare(0, keyed(&push(token), token), 0);
    world.attempt(0, call);
    call
}

#[test]
fn waiting_calls_read_their_keys_together_and_see_those_before_them() {
    let mut world = World::simple();
    world.call(0, &read());
    world.operations.clear();
    let first = begin_keyed(&mut world, 1);
    world.wait(first);
    assert_eq!(reads(&world), [1], "a send can have stored the key without the record");
    world.operations.clear();

    world.set_fate(Fate::Answer(10, 10));
    let calls = [2, 1, 3, 2].map(|token| begin_keyed(&mut world, token));
    let expected = [&[1, 2][..], &[1], &[1, 2, 3], &[1, 2]].map(reply);
    assert_eq!(calls.map(|call| world.wait(call)), expected);
    assert_eq!((reads(&world), world.millis()), ([3].into(), 40));
}

#[test]
fn key_that_is_still_committing_needs_no_read() {
    let mut world = World::simple();
    world.call(0, &read());
    world.set_fate(Fate::Answer(100, 0));
    begin_keyed(&mut world, 1);
    // The first call reads its key, and then begins its commit.
    world.pass(101);
    world.operations.clear();
    let again = begin_keyed(&mut world, 1);
    assert_eq!((world.wait(again), reads(&world)), (reply(&[1]), Vec::new()));
}

#[test]
fn late_read_does_not_hide_a_key_that_was_written_meanwhile() {
    let mut world = World::simple();
    world.ask(0, keyed(&push(1), 1));
    let call = world.prepare(0, keyed(&push(2).taking(50), 2), 0);
    world.attempt(0, call);
    world.pass(1);
    world.set_fate(Fate::Answer(0, 100));
    world.begin(0, &read().taking(200));
    assert_eq!(world.ask(0, keyed(&push(2).taking(50), 2)), reply(&[1, 2]));
}

#[test]
fn large_reply_is_not_kept_in_the_mailbox() {
    let mut world = World::simple();
    let large = keyed(&code([Do::PadReply(2_000)]), 1);
    let first = world.ask(0, large.clone());
    world.operations.clear();
    world.begin(0, &read().taking(10));
    world.begin(0, &read().taking(10));
    assert_eq!((world.ask(0, large), reads(&world)), (first, [1, 1].into()));
}

#[test]
fn caller_learns_that_the_store_does_not_return_its_key() {
    let mut world = World::simple();
    world.ask(0, keyed(&push(1), 1));
    world.fate = Box::new(|operation| {
        if matches!(operation, Operation::Read(_)) { Fate::Refuse(0) } else { Fate::Answer(0, 0) }
    });
    assert_eq!(world.ask(0, keyed(&push(2), 2)), Response::StoreUnavailable("refused".into()));
    assert_eq!(world.call(0, &read()), reply(&[1]));
}

#[test]
fn damaged_key_fails_its_calls_until_all_keys_have_expired() {
    let mut world = with_short_keys();
    world.ask(0, keyed(&read(), 1));
    *world.store.rows.values_mut().next().unwrap() = "noise".into();
    world.pass(RETENTION_MS / 2);
    world.ask(0, keyed(&read(), 2));
    world.pass(RETENTION_MS - 1);
    let response = world.ask(0, keyed(&read(), 1));
    assert_matches!(response, Response::RolledBack(RollbackCause::Undecodable { .. }));
    world.pass(1);
    assert_eq!(keys(&world), 0);
}

#[test]
fn keys_go_after_their_time_without_a_wake() {
    let mut world = with_short_keys();
    for key in 0..1_500 {
        world.ask(0, keyed(&read(), key));
    }
    world.pass(1_000);
    world.ask(0, keyed(&code([Do::Sleep]), "last"));
    for (pause, expected) in [(RETENTION_MS - 1_001, 1_501), (1, 1), (999, 1), (1, 0)] {
        world.pass(pause);
        assert_eq!(keys(&world), expected, "at {}", world.millis());
    }
    assert_eq!((runs_of(&world, Routine::Start).len(), world.report().awake), (1, 0));
}

#[test]
fn wrong_clock_expires_no_key_and_moves_only_lengthen_its_life() {
    let mut world = with_short_keys();
    world.ask(0, keyed(&push(1), 1));
    // The clock is saved every 4 s, so each epoch counts 8 s.
    for epoch in 1..=8 {
        assert_eq!(keys(&world), 1, "epoch {epoch}");
        world.ahead[0] = ms(epoch * 86_400_000);
        world.pass(5_000);
        world.ask(0, keyed(&read(), 1));
        world.pass(5_000);
        world.own(0, &world.shard());
    }
    assert_eq!(keys(&world), 0);
}

#[test]
fn shard_saves_its_clock_only_while_it_has_keys() {
    let mut world = with_short_keys();
    world.ask(0, keyed(&push(1), 1));
    world.pass(10 * RETENTION_MS);
    let mut commits = world.times(|kind| matches!(kind, EventKind::Committed { .. }));
    commits.dedup();
    assert_eq!(commits, Vec::from_iter((0..=68_000).step_by(4_000)));
}

#[test]
fn merged_record_has_the_slowest_clock_that_keeps_a_key() {
    let with_key_at = |wall| {
        let mut record = LiveShardRecord::new(Time::ZERO, ShardRecord::default(), 0);
        record.raise_watermark(Time::ZERO, wall);
        let (_, row) = record.add_key(Time::ZERO, WallTime::from_millis(wall), ms(10));
        ShardRecord::decode(&row.unwrap().bytes).unwrap()
    };
    let merged = ShardRecord::default().merge(&with_key_at(9_000)).merge(&with_key_at(5_000));
    let mut merged = LiveShardRecord::new(Time::ZERO, merged, 0);
    assert_eq!((merged.low_watermark(), merged.clock(Time::ZERO).as_millis()), (9_000, 5_000));
    // The key of the faster clock keeps it from catching up.
    let (expiry, _) = merged.add_key(Time::from_millis(3_000), WallTime::MAX, ms(9_000));
    assert_eq!(expiry.as_millis(), 17_000);
}

#[test]
fn rows_go_in_pages_and_the_next_owner_continues() {
    let mut world = World::simple();
    world.call(0, &code([Do::Fill { id: 1, rows: 3, bytes: 0 }]));
    world.call(0, &code([Do::Fill { id: 0, rows: 3_500, bytes: 0 }]));
    world.set_fate(Fate::Answer(5, 5));
    world.call(0, &code([Do::Drop { id: 0 }]));
    world.pass(20);
    assert_eq!(world.store.rows.len(), 2_503);
    assert_eq!(world.call(0, &read()), reply(&[]));
    world.own(0, &world.shard());
    world.pass(200);
    assert_eq!(world.store.rows.len(), 3);
    assert_eq!(world.store.records[&world.entity(0)].due, None);
}

#[test]
fn timers_and_a_cleanup_do_not_starve_each_other() {
    let mut world = World::simple();
    world.call(0, &code([Do::Fill { id: 0, rows: 9_000, bytes: 0 }]));
    world.set_fate(Fate::Answer(5, 5));
    world.call(0, &code([Do::Drop { id: 0 }, Do::Arm(1, 50, push(7))]));
    world.pass(100);
    assert!(world.tokens(0) == [7] && 1_000 < world.store.rows.len());
    world.pass(200);
    assert_eq!(world.store.rows.len(), 1);
}

#[test]
fn entity_refuses_more_garbage_until_it_has_caught_up() {
    let mut world = World::simple();
    let drop_all = |count: u64| code(Vec::from_iter((0..count).map(|id| Do::Drop { id: 2 * id })));
    world.call(0, &push(1));
    world.fate = Box::new(|operation| {
        Fate::Answer(if matches!(operation, Operation::Read(_)) { 1_000 } else { 0 }, 0)
    });
    assert_eq!(world.call(0, &drop_all(1_023)), reply(&[1]));
    assert_eq!(world.call(0, &drop_all(1)), reply(&[1]));
    assert_eq!(world.call(0, &push(2)), reply(&[1, 2]));
    let refusal = Response::RolledBack(RollbackCause::CleanupBehind { ranges: 1_024 });
    assert_eq!(world.call(0, &drop_all(1)), refusal);
    world.pass(1_000);
    assert_eq!(world.call(0, &drop_all(1)), reply(&[1, 2]));
}

#[test]
fn deletions_in_a_row_leave_only_the_rows_of_the_last_life() {
    let mut world = World::simple();
    world.set_fate(Fate::Answer(5, 5));
    for token in 0..5 {
        world.begin(0, &code([Do::Fill { id: 0, rows: 1_200, bytes: 0 }]));
        world.call(0, &code([Do::Push(token), Do::Delete]));
    }
    world.call(0, &push(9));
    world.pass(1_000);
    assert_eq!((world.store.rows.len(), world.tokens(0)), (1, [9].into()));
}

#[test]
fn replies_of_a_deleted_entity_go_after_a_minute_and_those_of_its_next_life_stay() {
    let mut world = World::simple();
    let old = world.prepare(0, keyed(&push(1), "old"), 0);
    world.repeat(old);
    world.ask(0, Action::Delete);
    world.ask(0, keyed(&push(2), "new"));
    world.pass(59_999);
    assert_eq!(world.ask(0, keyed(&push(1), "old")), reply(&[1]));
    world.pass(1);
    assert_matches!(world.ask(0, keyed(&push(1), "old")), Response::ReplyLost(_));
    assert_eq!(world.ask(0, keyed(&push(2), "new")), reply(&[2]));
    assert_eq!(world.tokens(0), [2]);
}

#[test]
fn last_step_of_a_cleanup_leaves_the_record_to_a_running_turn() {
    // The cleanup has one step for the timers, and one for the collections.
    for pause in [130, 170] {
        let mut world = World::simple();
        // No call writes, so the record remembers none.
        let fill = Do::Fill { id: 0, rows: 1, bytes: 0 };
        world.start_hook = code([fill, Do::Arm(1, 100, code([Do::Delete]))]);
        world.call(0, &read());
        world.start_hook = read();
        world.set_fate(Fate::Answer(0, 20));
        world.pass(pause);
        assert_eq!(world.call(0, &push(1).taking(50)), reply(&[1]));
        world.pass(100);
        assert_eq!(world.store.rows.len(), 1);
    }
}

#[test]
fn scan_that_spans_a_move_leaves_no_key_behind() {
    for pause in [0, 5, 15, 25] {
        let mut world = with_short_keys();
        world.pass(1_500);
        for key in 0..2_500 {
            world.ask(0, keyed(&read(), key));
        }
        world.set_fate(Fate::Answer(5, 5));
        world.pass(RETENTION_MS + 10 + pause);
        world.own(0, &world.shard());
        world.pass(RETENTION_MS);
        assert_eq!(keys(&world), 0);
    }
}

/// The scan may be past the row of the new key, and must not conclude that no key is left.
#[test]
fn key_that_is_stored_during_a_scan_goes_after_its_own_time() {
    let mut world = World::with(|config| {
        config.kinds[0].idempotency_retention = ms(RETENTION_MS);
        config.bounds.cleanup_page = 2;
    });
    for key in 10..40 {
        world.ask(0, keyed(&read(), key));
    }
    world.set_fate(Fate::Answer(5, 5));
    world.pass(RETENTION_MS + 50);
    world.ask(0, keyed(&push(1), 0));
    assert!((2..30).contains(&keys(&world)), "the scan is not under way");

    world.pass(RETENTION_MS / 2);
    assert_eq!(keys(&world), 1);
    world.pass(RETENTION_MS);
    assert_eq!(keys(&world), 0);
}

#[test]
fn long_scan_does_not_starve_the_garbage() {
    let mut world = with_short_keys();
    world.call(0, &code([Do::Fill { id: 0, rows: 9, bytes: 0 }]));
    for key in 0..50 {
        world.ask(0, keyed(&code([Do::PadReply(300_000)]), key));
    }
    world.set_fate(Fate::Answer(5, 5));
    world.pass(RETENTION_MS + 50);
    world.call(0, &code([Do::Drop { id: 0 }]));
    world.pass(80);
    assert!(world.store.rows.len() == keys(&world) && 30 < keys(&world));
}
