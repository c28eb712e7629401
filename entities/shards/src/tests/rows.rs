//! Turns that read and write rows, and the subscribers of logs.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::assert_matches;

use ordu_core::Blob;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use crate::rollback::RollbackCause;
use crate::store::{Operation, RowRange, Selection};
use crate::tests::model::{COUNTER, Do, Tokens, code, push, read, tokens_in, unpack};
use crate::tests::world::{Fate, World, action, config, reply};
use crate::{
    Action, EntityCallId, EntityGeneration, EventKind, FeedCursor, FeedReply, Response, Rows,
    STORED_BYTES_MAX, TURN_BYTES_MAX,
};

fn slow_commits(millis: u64) -> Box<dyn FnMut(&Operation) -> Fate> {
    Box::new(move |operation| {
        Fate::Answer(if matches!(operation, Operation::Commit(_)) { millis } else { 1 }, 0)
    })
}

fn follow(world: &mut World, from: usize) -> usize {
    let call = world.prepare(0, action(&code([Do::Follow(from)])), 0);
    world.calls[call].request.id = EntityCallId::SUBSCRIBER;
    world.attempt(0, call);
    call
}

/// Returns the tokens of the turn, and those in the rows.
fn fed(response: Response) -> (Tokens, Tokens) {
    let Response::Reply(bytes) = response else { panic!("{response:?} is no reply") };
    let FeedReply { head, rows, .. } = FeedReply::decode(&bytes).unwrap();
    (unpack(Some(&head)), tokens_in(&rows))
}

fn open_feed(world: &mut World) -> FeedCursor {
    let call = follow(world, 1_000);
    let Response::Reply(bytes) = world.wait(call) else { panic!("the feed does not open") };
    FeedReply::decode(&bytes).unwrap().next.unwrap()
}

fn poll(world: &mut World, cursor: FeedCursor) -> usize {
    let call = world.prepare(0, Action::Poll(cursor), 0);
    world.calls[call].request.id = EntityCallId::SUBSCRIBER;
    world.attempt(0, call);
    call
}

fn polled(world: &mut World, call: usize) -> FeedReply {
    let Response::Reply(bytes) = world.wait(call) else { panic!("the poll has no reply") };
    FeedReply::decode(&bytes).unwrap()
}

fn poll_now(world: &mut World, cursor: FeedCursor) -> FeedReply {
    let call = poll(world, cursor);
    polled(world, call)
}

/// The world compares each read with the state of its turn.
#[test]
fn turn_reads_what_is_still_committing_and_nothing_of_a_discarded_turn() {
    let mut world = World::simple();
    world.call(0, &push(1));
    world.fate = slow_commits(100);
    world.begin(0, &push(2));
    world.pass(10);
    world.begin(0, &push(3));
    world.begin(0, &code([Do::Push(4), Do::Fail]));
    assert_eq!(world.call(0, &code([Do::ReadRows])), reply(&[1, 2, 3]));
}

#[test]
fn fenced_owner_reads_no_rows_of_the_next_one() {
    let mut world = World::new(&config(1), 2, 1);
    world.call(0, &push(1));
    world.own(1, &world.shard());
    let other = world.prepare(0, action(&push(2)), 0);
    world.attempt(1, other);
    assert_eq!(world.wait(other), reply(&[1, 2]));
    assert_eq!(world.call(0, &code([Do::ReadRows])), Response::Interrupted);
    assert_eq!(world.times_of(&EventKind::Fenced).len(), 1);
}

#[test]
fn outage_piles_up_no_reads_of_ended_turns() {
    let mut world = World::with(|config| config.kinds[0].turn_timeout /= 600);
    world.call(0, &push(1));
    world.fate = Box::new(|operation| match operation {
        Operation::Read(reads) if matches!(reads[0].rows, Selection::Range { .. }) => {
            Fate::Refuse(0)
        }
        Operation::Open(..) | Operation::Read(_) | Operation::Commit(_) | Operation::Due(_) => {
            Fate::Answer(0, 0)
        }
    });
    let response = world.call(0, &code([Do::ReadRows]));
    assert_matches!(response, Response::RolledBack(RollbackCause::TimedOut { .. }));
    world.pass(1_000);
    world.operations.clear();
    world.pass(1_500);
    assert!(!world.operations.iter().any(|(_, operation)| matches!(operation, Operation::Read(_))));
}

#[test]
fn writes_of_a_turn_have_their_limits_and_share_one_commit() {
    let mut world = World::simple();
    let fill = |rows, bytes| code([Do::Fill { id: 0, rows, bytes }]);
    // A row has a key of 14 bytes.
    let largest = TURN_BYTES_MAX / 8 - 64 - 14;
    let cause =
        RollbackCause::EntryTooLarge { bytes: STORED_BYTES_MAX + 1, limit: STORED_BYTES_MAX };
    assert_eq!(world.call(0, &fill(1, STORED_BYTES_MAX + 1)), Response::RolledBack(cause));
    let cause = RollbackCause::WritesTooLarge { bytes: TURN_BYTES_MAX + 8, limit: TURN_BYTES_MAX };
    assert_eq!(world.call(0, &fill(8, largest + 1)), Response::RolledBack(cause));
    assert!(world.store.rows.is_empty());

    assert_eq!(world.call(0, &fill(8, largest)), reply(&[]));
    assert_eq!(world.times(|kind| matches!(kind, EventKind::Committed { .. })).len(), 1);
    assert_eq!(world.store.rows.len(), 8);
    assert_eq!(world.call(0, &fill(1, STORED_BYTES_MAX)), reply(&[]));
}

#[test]
fn writes_that_go_with_their_entity_cannot_fail_its_deletion() {
    let mut world = World::simple();
    world.call(0, &code([Do::Fill { id: 0, rows: 1, bytes: 1 }]));
    let too_large = Do::Fill { id: 0, rows: 1, bytes: STORED_BYTES_MAX + 1 };
    assert_eq!(world.call(0, &code([too_large, Do::Delete])), reply(&[]));
    world.settle();
    assert!(world.store.rows.is_empty());
}

#[test]
fn subscriber_gets_rows_only_after_their_commit_and_blocks_no_turn() {
    let mut world = World::simple();
    world.call(0, &push(1));
    world.fate = slow_commits(100);
    world.begin(0, &push(2));
    let subscriber = follow(&mut world, 1);
    world.begin(0, &push(3));
    assert_eq!(fed(world.wait(subscriber)), ([1, 2].into(), [2].into()));
    assert_eq!(world.tokens(0), [1, 2, 3]);
    assert_eq!(world.millis(), 200);
}

#[test]
fn commit_brings_all_its_entries_to_a_poll_and_nothing_else_does() {
    let mut world = World::simple();
    world.timeout = 60_000;
    world.call(0, &push(1));
    let cursor = open_feed(&mut world);
    let first = poll(&mut world, cursor);
    let other = Do::Fill { id: 0, rows: 1, bytes: 0 };
    world.call(0, &code([Do::Pad(9), other, Do::Drop { id: 1 }]));
    world.call(0, &code([Do::Push(7), Do::Fail]));
    world.call(0, &code([Do::Push(8), Do::Err]));
    world.call(0, &code([Do::Sleep]));
    world.call(1, &code([Do::Push(1), Do::Sleep]));
    world.pass(20_000);
    assert_eq!((world.calls[first].waits_on, world.report().awake), (Some(0), 0));

    world.fate = slow_commits(100);
    world.begin(0, &push(2));
    world.pass(10);
    for change in [push(3), push(4), read().taking(5_000)] {
        world.begin(0, &change);
    }
    let first = polled(&mut world, first);
    assert_eq!((tokens_in(&first.rows), world.millis()), ([2].into(), 20_101));
    let second = poll_now(&mut world, first.next.unwrap());
    assert_eq!((tokens_in(&second.rows), world.millis()), ([3, 4].into(), 20_201));
    // The reply may have been lost.
    assert_eq!(poll_now(&mut world, first.next.unwrap()), second);
}

#[test]
fn feed_closes_after_its_last_entry_when_the_entity_is_deleted() {
    for deletion in [action(&code([Do::Delete])), Action::Delete] {
        let mut world = World::simple();
        world.call(0, &push(1));
        let cursor = open_feed(&mut world);
        world.call(0, &push(2));
        world.ask(0, deletion);
        world.call(0, &push(3));
        let last = poll_now(&mut world, cursor);
        assert_eq!((tokens_in(&last.rows), last.next), ([2].into(), None));
        assert!(last.is_deleted && last.life.exists);
    }
}

#[test]
fn feed_that_nobody_empties_closes_and_holds_up_no_turn() {
    let mut world = World::simple();
    let mut cursor = Some(open_feed(&mut world));
    for token in 0..20 {
        let large = Do::Fill { id: 0, rows: 1, bytes: TURN_BYTES_MAX / 5 - 100 };
        assert_matches!(world.call(0, &code([Do::Push(token), large])), Response::Reply(_));
    }
    let mut pages = Vec::new();
    while let Some(next) = cursor {
        let reply = poll_now(&mut world, next);
        pages.push(reply.rows.len());
        cursor = reply.next;
    }
    assert_eq!(pages, [1; 5]);
}

#[test]
fn poll_is_answered_before_its_deadline_and_at_a_release() {
    let mut world = World::simple();
    let cursor = open_feed(&mut world);
    assert_eq!(poll_now(&mut world, cursor).next, Some(cursor));
    assert_eq!(world.millis(), 3_000);

    let waiting = poll(&mut world, cursor);
    world.pass(1);
    world.release(0, &world.shard(), 1_000);
    assert_eq!(world.wait(waiting), Response::Interrupted);
    assert_eq!(world.millis(), 3_001);

    world.own(0, &world.shard());
    open_feed(&mut world);
    assert_eq!(poll_now(&mut world, cursor), FeedReply::default());
}

#[test]
fn subscriber_learns_that_the_store_does_not_return_its_rows() {
    let mut world = World::simple();
    world.call(0, &push(1));
    world.fate = Box::new(|operation| {
        if matches!(operation, Operation::Read(_)) { Fate::Refuse(0) } else { Fate::Answer(0, 0) }
    });
    let subscriber = follow(&mut world, 0);
    assert_eq!(world.wait(subscriber), Response::StoreUnavailable("refused".into()));
}

#[test]
fn shard_refuses_a_feed_beyond_its_limit_until_unused_ones_expire() {
    let mut world = World::simple();
    for _ in 0..2 {
        for _ in 0..4_096 {
            open_feed(&mut world);
        }
        let last = follow(&mut world, 9);
        assert_eq!(world.wait(last), Response::MailboxFull);
        world.pass(11_000);
    }
}

#[test]
fn entity_does_not_remember_a_subscriber_that_writes() {
    let mut world = World::simple();
    let call = world.prepare(0, action(&push(1)), 0);
    world.calls[call].request.id = EntityCallId::SUBSCRIBER;
    assert_eq!([world.repeat(call), world.repeat(call)], [reply(&[1]), reply(&[1, 1])]);
}

#[test]
fn report_names_the_largest_entity_near_the_limit() {
    let mut world = World::simple();
    let largest = |world: &World| world.report().largest.map(|entity| entity.key);
    // The state has six bytes beside its padding.
    let threshold = STORED_BYTES_MAX / 4 * 3 - 6;
    world.call(0, &code([Do::Pad(threshold)]));
    assert_eq!(largest(&world), None);
    world.call(1, &code([Do::Pad(threshold + 2)]));
    world.call(2, &code([Do::Pad(threshold + 1)]));
    assert_eq!(largest(&world), Some("1".into()));

    world.own(0, &world.shard());
    world.call(2, &read());
    assert_eq!(largest(&world), Some("2".into()));
    world.call(2, &code([Do::Delete]));
    assert_eq!(largest(&world), None);
}

#[test]
fn collections_and_generations_do_not_overlap() {
    let generations =
        core::iter::successors(Some(EntityGeneration::default()), |last| Some(last.next()));
    let mut end = Blob::default();
    for generation in generations.take(300) {
        let all = generation.rows();
        for id in [0, 0xff, 0x100, u64::MAX] {
            let collection = generation.collection(id);
            let rows = collection.rows();
            assert!(
                end <= rows.start && all.start <= rows.start && rows.end <= all.end,
                "{rows:?}"
            );
            assert!(
                rows.contains(&collection.row(&[])) && rows.contains(&collection.row(&[0xff; 9]))
            );
            end = rows.end;
        }
    }
}

proptest! {
    #[test]
    fn pages_with_writes_over_them_list_each_row_once(
        stored in btree_map(vec(0..3_u8, 0..3), 0..9_u8, 0..12),
        writes in vec((vec(0..3_u8, 0..3), prop::option::of(0..9_u8)), 0..12),
        is_reversed: bool,
        limit in 1..5_usize,
    ) {
        let blobs = |(row, value): (Vec<u8>, u8)| (Blob::from(row), Blob::from([value]));
        let stored = BTreeMap::from_iter(stored.into_iter().map(blobs));
        let write = |(row, value): (Vec<u8>, Option<u8>)| {
            (row.into(), value.map(|value| [value].into()))
        };
        let writes: Vec<(Blob, Option<Blob>)> = writes.into_iter().map(write).collect();
        let in_order = |rows: &BTreeMap<Blob, Blob>, range: &RowRange| {
            let mut rows = Vec::from_iter(rows.clone());
            rows.retain(|(row, _)| range.contains(row));
            if is_reversed {
                rows.reverse();
            }
            rows
        };
        let all = RowRange { start: Blob::default(), end: [9].into() };
        let mut found = Vec::new();
        let mut rest = Some(all.clone());
        while let Some(range) = rest {
            let selection = Selection::Range { range: range.clone(), is_reversed, limit };
            let page = Rows::from_page(&selection, selection.take_page(in_order(&stored, &range)));
            let selected = writes.iter().filter(|(row, _)| range.contains(row));
            let page = page.after(&selection, selected.cloned());
            assert!(page.found.len() <= limit && page.rest != Some(range));
            found.extend(page.found);
            rest = page.rest;
        }
        let mut expected = stored;
        for (row, value) in writes {
            match value {
                Some(value) => expected.insert(row, value),
                None => expected.remove(&row),
            };
        }
        assert_eq!(found, in_order(&expected, &all));
    }
}

/// One write is in the commit that is on its way, and the other waits for the next commit. The
/// world compares what the turn reads with its state.
#[test]
fn turn_reads_the_later_of_two_unconfirmed_writes() {
    let mut world = World::simple();
    world.call(0, &code([Do::Count]));
    world.set_fate(Fate::Answer(100, 0));
    for _ in 0..2 {
        world.begin(0, &code([Do::Count]));
        world.pass(10);
    }
    assert_eq!(world.tokens(0), [COUNTER]);
    assert_eq!(world.call(0, &code([Do::ReadRows])), reply(&[COUNTER + 2]));
}
