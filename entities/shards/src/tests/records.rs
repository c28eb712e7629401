//! The limits of a record, and of the calls that it remembers.

use alloc::vec;
use core::time::Duration;

use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::{Blob, Name, Time, WallTime};
use ordu_fixtures::golden::Samples;

use crate::bounds::Bounds;
use crate::calls::dedup::{DedupResult, DedupTable};
use crate::calls::idempotency::IdempotencyKey;
use crate::records::shard_record::LiveShardRecord;
use crate::rollback::RollbackCause;
use crate::store::CommitId;
use crate::tests::model::{Do, code, read};
use crate::tests::world::{World, reply};
use crate::{EntityCallId, EntityGeneration, FeedReply, Response, STORED_BYTES_MAX, ShardRecord};

fn at(millis: u64) -> WallTime {
    WallTime::from_millis(millis)
}

fn id(number: u64) -> EntityCallId {
    EntityCallId { origin: 1, number, oldest: number }
}

#[test]
fn state_has_its_limit_to_itself() {
    let mut world = World::simple();
    // The state has six bytes beside its padding.
    let mut pad = |bytes: usize| world.call(0, &code([Do::Pad(bytes - 6), Do::Arm(1, 9, read())]));
    let bytes = STORED_BYTES_MAX + 1;
    assert_eq!(
        pad(bytes),
        Response::RolledBack(RollbackCause::StateTooLarge { bytes, limit: 2_097_152 })
    );
    assert_eq!(pad(STORED_BYTES_MAX), reply(&[]));
}

#[test]
fn table_keeps_the_last_replies_that_fit_into_a_message() {
    let mut calls = DedupTable::new(0);
    let reply = Some(Blob::from(vec![7; PAYLOAD_BYTES_MAX]));
    let (row, kept) = calls
        .insert(at(0), id(1), EntityGeneration::default(), reply.clone(), &Bounds::default())
        .unwrap();
    assert!(Some(kept) == reply);
    assert_eq!(calls.lookup(id(1)), DedupResult::HandledWithRow(row));
    calls.insert(
        at(0),
        EntityCallId { oldest: 1, ..id(2) },
        EntityGeneration::default(),
        Some("x".into()),
        &Bounds::default(),
    );
    assert!(calls.lookup(id(1)) == DedupResult::Handled(None));
}

/// Each limit in turn makes the entity forget: callers, calls, time, acknowledgements.
#[test]
fn forgotten_call_is_never_new_again() {
    for (origins, pause_ms, lag, remembered) in
        [(9_999, 0, 9_999, 32), (1, 0, 9_999, 1_024), (3, 300_000, 9_999, 2), (1, 0, 3, 4)]
    {
        let id = |number: u64| EntityCallId {
            origin: number % origins,
            number,
            oldest: number.saturating_sub(lag),
        };
        let numbers = 1..remembered + 9;
        let mut calls = DedupTable::new(0);
        for number in numbers.clone() {
            calls.insert(
                at(number * pause_ms),
                id(number),
                EntityGeneration::default(),
                None,
                &Bounds::default(),
            );
        }
        let replacement = DedupTable::new(calls.high_watermark());
        for number in numbers.clone() {
            let expected = if number < 9 { "BelowWatermark" } else { "Handled" };
            let found = alloc::format!("{:?}", calls.lookup(id(number)));
            assert!(found.starts_with(expected), "{remembered}: call {number} is {found}");
            assert_eq!(replacement.lookup(id(number)), DedupResult::BelowWatermark(numbers.end));
        }
        assert_eq!(replacement.lookup(id(numbers.end)), DedupResult::New);
    }
}

#[test]
fn rows_beside_a_record_keep_their_golden_bytes() {
    let mut samples = Samples::default();
    let generation = EntityGeneration::default().next();
    samples.add("key of an entry", &generation.collection(7).row(b"k"));

    let key = IdempotencyKey::new(&Name::new("k").unwrap(), &"ordu".into(), Some(9));
    let row = key.handled(at(5), generation, Some("r".into()));
    samples.add("key of an idempotency key", key.row());
    samples.add("row of an idempotency key", &row.bytes);

    let mut shard = LiveShardRecord::new(Time::ZERO, ShardRecord::default(), 0);
    shard.add_key(Time::ZERO, at(5), Duration::from_millis(19));
    shard.stamp(Time::ZERO, &"k".into());
    shard.lineage_mut().begin(CommitId { epoch: 2, sequence: 3 }, 6, &Bounds::default());
    shard.lineage_mut().halt();
    samples.add("record of a shard", &shard.raise_watermark(Time::ZERO, 8).bytes);
    samples.assert_golden("other-rows-1.txt");

    let reply = FeedReply {
        head: "h".into(),
        rows: vec![("k".into(), "v".into())],
        ..FeedReply::default()
    };
    assert_eq!(*reply.encode(), [0, 0, 1, b'h', 1, 1, b'k', 1, b'v', 0, 0]);
}

#[test]
fn large_reply_is_written_once_and_goes_when_it_is_acknowledged() {
    let mut world = World::simple();
    let call = world.begin(0, &code([Do::Count, Do::ReplyAtLength]));
    let response = world.wait(call);
    world.operations.clear();
    world.origin = 2;
    world.call(0, &code([Do::Count]));
    assert!(world.writes().iter().all(|(_, bytes)| *bytes < 200));
    world.restart();
    assert_eq!((world.repeat(call), world.store.rows.len()), (response, 2));
    world.origin = 1;
    world.call(0, &code([Do::Count]));
    assert_eq!((world.store.rows.len(), world.report().pinned_rows), (1, 0));
}
