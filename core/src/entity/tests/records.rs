//! The limits of a record, and of the calls that it remembers.

use alloc::vec;

use crate::api::DiscardCause;
use crate::entity::dedup::{DedupTable, Recall};
use crate::entity::{CallId, Change, ENTITY_BYTES_MAX, EntityRecord, Generation, Timers};
use crate::types::limits::PAYLOAD_BYTES_MAX;
use crate::types::{Blob, WallTime};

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
        record.apply(at(0), Change::State(vec![1; bytes].into()), timers.clone(), &Blob::default())
    };
    let bytes = ENTITY_BYTES_MAX + 1;
    assert_eq!(apply(largest + 1), Err(DiscardCause::StateTooLarge { bytes, limit: 2_097_152 }));
    assert_eq!([apply(largest), apply(largest)], [Ok(true), Ok(false)]);
}

#[test]
fn table_keeps_the_last_replies_that_fit_into_a_message() {
    let mut calls = DedupTable::new(0);
    let reply = Some(Blob::from(vec![7; PAYLOAD_BYTES_MAX]));
    calls.insert(at(0), id(1), Generation::default(), reply.clone());
    assert!(calls.recall(id(1)) == Recall::Handled(reply));
    calls.insert(at(0), CallId { oldest: 1, ..id(2) }, Generation::default(), Some("x".into()));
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
            calls.insert(at(number * pause_ms), id(number), Generation::default(), None);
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
