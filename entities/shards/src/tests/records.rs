//! The limits of a record, and of the calls that it remembers.

use alloc::vec;
use core::time::Duration;

use ordu_core::internal::hash64;
use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::{Blob, DiscardCause, Name, Time, WallTime};

use crate::bounds::Bounds;
use crate::calls::dedup::{DedupTable, Recall};
use crate::calls::idempotency::IdempotencyKey;
use crate::records::shard_record::LiveShardRecord;
use crate::store::CommitId;
use crate::{
    CallId, Change, ENTITY_BYTES_MAX, EntityRecord, FeedReply, Generation, ShardRecord, Timers,
};

fn at(millis: u64) -> WallTime {
    WallTime::from_millis(millis)
}

fn id(number: u64) -> CallId {
    CallId { origin: 1, number, oldest: number }
}

#[test]
fn state_and_timers_share_their_limit() {
    let mut timers = Timers::default();
    timers.set("name", at(1), "message".into());
    let largest = ENTITY_BYTES_MAX - 32 - 4 - 7;
    let mut record = EntityRecord::empty(0);
    let mut apply = |bytes| {
        let change = Change::State(vec![1; bytes].into());
        record.apply(at(0), change, timers.clone(), None, &Blob::default())
    };
    let bytes = ENTITY_BYTES_MAX + 1;
    assert_eq!(apply(largest + 1), Err(DiscardCause::StateTooLarge { bytes, limit: 2_097_152 }));
    assert_eq!([apply(largest), apply(largest)], [Ok(true), Ok(false)]);
}

#[test]
fn table_keeps_the_last_replies_that_fit_into_a_message() {
    let mut calls = DedupTable::new(0);
    let reply = Some(Blob::from(vec![7; PAYLOAD_BYTES_MAX]));
    calls.insert(at(0), id(1), Generation::default(), reply.clone(), &Bounds::default());
    assert!(calls.recall(id(1)) == Recall::Handled(reply));
    calls.insert(
        at(0),
        CallId { oldest: 1, ..id(2) },
        Generation::default(),
        Some("x".into()),
        &Bounds::default(),
    );
    assert!(calls.recall(id(1)) == Recall::Handled(None));
}

/// Each limit in turn makes the entity forget: callers, calls, time, acknowledgements.
#[test]
fn forgotten_call_is_never_new_again() {
    for (origins, pause_ms, lag, remembered) in
        [(9_999, 0, 9_999, 32), (1, 0, 9_999, 1_024), (3, 300_000, 9_999, 2), (1, 0, 3, 4)]
    {
        let id = |number: u64| CallId {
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
                Generation::default(),
                None,
                &Bounds::default(),
            );
        }
        let replacement = DedupTable::new(calls.high_watermark());
        for number in numbers.clone() {
            let expected = if number < 9 { "BelowWatermark" } else { "Handled" };
            let found = alloc::format!("{:?}", calls.recall(id(number)));
            assert!(found.starts_with(expected), "{remembered}: call {number} is {found}");
            assert_eq!(replacement.recall(id(number)), Recall::BelowWatermark(numbers.end));
        }
        assert_eq!(replacement.recall(id(numbers.end)), Recall::New);
    }
}

#[test]
fn rows_beside_a_record_keep_their_golden_bytes() {
    let generation = Generation::default().next();
    assert_eq!(*generation.collection(7).row(b"k"), [2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 7, b'k']);

    let key = IdempotencyKey::new(&Name::new("k").unwrap(), b"ordu");
    let row = key.handled(at(5), generation, Some("r".into()));
    let hash = hash64(b"ordu").to_le_bytes();
    assert_eq!(**key.row(), [1, b'k']);
    assert_eq!(*row.bytes, [&[1, 0xfd], &hash[..], &[5, 1, 1, 1, b'r']].concat());

    let mut shard = LiveShardRecord::new(Time::ZERO, ShardRecord::default());
    shard.add_key(Time::ZERO, at(5), Duration::from_millis(19));
    shard.stamp(Time::ZERO, &"k".into());
    shard.history_mut().begin(CommitId { epoch: 2, sequence: 3 }, 6, &Bounds::default());
    shard.history_mut().halt();
    let golden = [1, 8, 5, 0xfb, 0, 4, 1, 1, 1, b'k', 1, 2, 3, 6, 1];
    assert_eq!(*shard.raise_watermark(Time::ZERO, 8).bytes, golden);

    let reply = FeedReply { head: "h".into(), rows: vec![("k".into(), "v".into())] };
    assert_eq!(*reply.encode(), [1, b'h', 1, 1, b'k', 1, b'v']);
}
