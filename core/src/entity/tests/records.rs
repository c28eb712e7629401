//! The limits of a record, and of the calls that it remembers.

use alloc::string::ToString;
use alloc::vec;

use crate::api::DiscardCause;
use crate::entity::dedup::{DedupTable, IdempotencyKey, Recall};
use crate::entity::{CallId, Change, ENTITY_BYTES_MAX, EntityRecord, Timers};
use crate::types::limits::PAYLOAD_BYTES_MAX;
use crate::types::{Blob, Name, WallTime};

const DAY_MS: u64 = 86_400_000;

fn at(millis: u64) -> WallTime {
    WallTime::from_millis(millis)
}

fn id(number: u64) -> CallId {
    CallId { origin: 1, number, oldest: number }
}

fn key(number: u64) -> IdempotencyKey {
    IdempotencyKey::new(Name::new(number.to_string()).unwrap(), b"message")
}

#[test]
fn state_and_timers_share_their_limit() {
    let mut timers = Timers::default();
    timers.set("name", at(1), "message".into());
    let largest = ENTITY_BYTES_MAX - 32 - 4 - 7;
    let mut record = EntityRecord::empty(0);
    let mut apply = |bytes| {
        record.apply(Change::State(vec![1; bytes].into()), timers.clone(), &Blob::default())
    };
    let bytes = ENTITY_BYTES_MAX + 1;
    assert_eq!(apply(largest + 1), Err(DiscardCause::StateTooLarge { bytes, limit: 2_097_152 }));
    assert_eq!([apply(largest), apply(largest)], [Ok(true), Ok(false)]);
}

#[test]
fn idempotency_key_keeps_the_largest_reply_for_a_day() {
    let mut calls = DedupTable::new(0);
    let reply = Some(Blob::from(vec![7; PAYLOAD_BYTES_MAX]));
    calls.insert(at(0), id(1), Some(key(1)), reply.clone());
    assert!(calls.recall(at(DAY_MS - 1), id(2), Some(&key(1))) == Recall::Handled(reply));
    assert!(calls.recall(at(DAY_MS), id(2), Some(&key(1))) == Recall::New);
    assert_eq!(calls.expiry(), Some(at(DAY_MS)));

    calls.insert(at(0), id(2), Some(key(2)), Some("x".into()));
    assert!(calls.recall(at(0), id(9), Some(&key(1))) == Recall::Handled(None));
    calls.insert(at(DAY_MS), id(3), None, None);
    assert_eq!(calls.recall(at(0), id(9), Some(&key(2))), Recall::New);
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
            calls.insert(at(number * pause_ms), id(number), None, None);
        }
        let replacement = DedupTable::new(calls.high_watermark());
        for number in numbers.clone() {
            let expected = if number < 9 { "BelowWatermark" } else { "Handled" };
            let found = alloc::format!("{:?}", calls.recall(at(0), id(number), None));
            assert!(found.starts_with(expected), "{remembered}: call {number} is {found}");
            assert_eq!(
                replacement.recall(at(0), id(number), None),
                Recall::BelowWatermark(numbers.end)
            );
        }
        assert_eq!(replacement.recall(at(0), id(numbers.end), None), Recall::New);
    }
}
