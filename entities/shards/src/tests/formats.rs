//! The rows that stores keep for later releases: their keys, their due times and their bytes.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use ordu_core::WallTime;
use ordu_core::wire::{PackedState, encode};
use ordu_fixtures::golden::{Numbers, Samples, variants};

use crate::calls::idempotency::KeyedCall;
use crate::rows::encode_row;
use crate::store::Key;
use crate::stored_calls::jobs::Jobs;
use crate::stored_calls::message::{Envelope, Role, Stamp};
use crate::{
    ClockReading, EntityName, EntityRecord, FeedReply, JobId, JobOrder, JobPolicy, JobVerdict,
    ShardRecord, StoredCall,
};

/// Returns `bytes`. Checks that `decode` accepts them, and refuses them in the next format.
fn versioned<T>(bytes: &[u8], decode: fn(&[u8]) -> Result<T, String>) -> Vec<u8> {
    assert_eq!(decode(bytes).err(), None);
    let later = [&[2], &bytes[1..]].concat();
    assert!(decode(&later).is_err_and(|reason| reason.ends_with("unknown format; upgrade Ordu")));
    bytes.to_vec()
}

#[test]
fn golden_rows_keep_their_bytes_and_refuse_a_later_format() {
    let mut samples = Samples::default();
    samples.add_variants("record", |record: &EntityRecord| {
        versioned(&record.encode().bytes, EntityRecord::decode)
    });
    samples.add_variants("shard", |record: &ShardRecord| {
        versioned(&record.encode().bytes, ShardRecord::decode)
    });
    samples.add_variants("message", |message: &Envelope| {
        versioned(&message.encode().bytes, Envelope::decode)
    });
    samples.add_variants("idempotency key", |call: &KeyedCall| {
        versioned(&encode_row(call), KeyedCall::decode)
    });
    let state = PackedState::new("jar", 3, "new".into()).encode(Some("old".into()), usize::MAX);
    samples.add("state in two versions", &versioned(&state, PackedState::decode));
    samples.assert_golden("rows-1.txt");
}

#[test]
fn golden_messages_and_jobs_keep_their_keys_and_due_times() {
    let mut samples = Samples::default();
    let mut add = |name: &str, row: &[u8], due: WallTime| {
        samples.add(&alloc::format!("{name}, due at {:#x}", due.as_millis()), row);
    };
    let call = || StoredCall { method: "add".into(), message: "xyz".into(), trace: None };
    let entity = |key| EntityName { kind: "jar".into(), key: Key::new(key) };
    for (name, sender) in [("message of an entity", Some(entity("7"))), ("other message", None)] {
        let message = Envelope::new(sender, WallTime::from_millis(5), call(), Role::Send);
        let (id, row) = message.address(entity("8"), Stamp { era: 1, number: 2 });
        add(name, &id.row, row.due.unwrap());
    }
    for (row, due) in variants::<Jobs>(Numbers::Rising).iter().flat_map(|(jobs, _)| jobs.index()) {
        add("running job", &row, due);
    }
    let policy = JobPolicy::default();
    let start = JobOrder::Start { name: "pay".into(), call: call(), reply_to: call(), policy };
    let waiting =
        Jobs::default().after(WallTime::from_millis(5), [start].into(), || JobId::new(1, 2));
    for (row, due) in waiting.unwrap().index() {
        add("waiting job", &row, due);
    }
    samples.assert_golden("row-keys-1.txt");
}

/// Outside services keep this text as an idempotency key.
#[test]
fn golden_id_of_a_job_keeps_its_text() {
    let id = JobId::new(0x0123_4567_89ab_cdef, 0xfedc_ba98_7654_3210);
    assert_eq!(id.to_string(), "01234567-89ab-4def-bfb7-2ea61d950c84");
}

#[test]
fn golden_replies_of_the_machine_keep_their_bytes() {
    let mut samples = Samples::default();
    samples.add_variants("verdict", encode::<JobVerdict>);
    samples.add_variants("feed", |reply: &FeedReply| reply.encode().to_vec());
    samples.add_variants("clock", encode::<ClockReading>);
    samples.assert_golden("protocol-1/entity-replies.txt");
}
