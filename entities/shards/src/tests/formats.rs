//! The rows that stores keep for later releases: their keys, their due times and their bytes.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Debug;

use ordu_core::WallTime;
use ordu_core::wire::{PackedState, encode};
use ordu_fixtures::golden::{Numbers, Samples, variants};

use crate::calls::dedup::DedupTable;
use crate::calls::idempotency::KeyedCall;
use crate::rows::{ASKS, DEADLINES, JOBS, SEND_IDS, TIMERS, decode_row, encode_row, reply_row};
use crate::store::Key;
use crate::stored_calls::call::CallIdentity;
use crate::stored_calls::message::{MessageHeader, MessageStamp};
use crate::stored_calls::row::CallRow;
use crate::stored_calls::step::step_row;
use crate::{
    ClockReading, EntityGeneration, EntityName, EntityRecord, FeedReply, JobId, JobVerdict,
    ShardRecord, Step, StepState,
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
    samples.add_variants("stored call", |call: &CallRow| {
        versioned(&call.encode().bytes, decode_row::<CallRow>)
    });
    samples.add_variants("ids of sends", |ids: &DedupTable| {
        versioned(&encode_row(ids), decode_row::<DedupTable>)
    });
    samples.add_variants("idempotency key", |call: &KeyedCall| {
        versioned(&encode_row(call), KeyedCall::decode)
    });
    samples.add_variants("step", |step: &Step| versioned(&step.encode().bytes, Step::decode));
    let state = PackedState::encode("jar", 3, "new".into(), Some("old".into()), usize::MAX);
    samples.add("state in two versions", &versioned(&state, PackedState::decode));
    samples.assert_golden("rows-1.txt");
}

#[test]
fn golden_messages_and_jobs_keep_their_keys_and_due_times() {
    let mut samples = Samples::default();
    let stamp = MessageStamp { era: 1, number: 2 };
    let entity = EntityName { kind: "jar".into(), key: Key::new("7") };
    for (name, sender) in [("message of an entity", Some(entity)), ("other message", None)] {
        samples.add(name, &MessageHeader { sender, ..MessageHeader::default() }.row(None, stamp));
    }
    let generation = EntityGeneration::default().next();
    for (name, tag) in [("timer", TIMERS), ("job", JOBS), ("deadline", DEADLINES)] {
        samples.add(name, &generation.row(tag, "pay"));
    }
    samples.add("ask", &generation.row(ASKS, stamp.to_bytes()));
    samples.add("ids of sends", &[SEND_IDS]);
    samples.add("large reply", &reply_row(1, 2));
    samples.add("step", &step_row(JobId::new(1, 2), 3));
    let mut places = BTreeSet::new();
    let calls = variants::<CallRow>(Numbers::Rising);
    for (call, _) in &calls {
        for (CallRow { stage, .. }, _) in &calls {
            let call =
                CallRow { stage: *stage, ready_at: WallTime::from_millis(5), ..call.clone() };
            let name = |value: &dyn Debug| {
                String::from_iter(
                    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic),
                )
            };
            places.insert((format!("due time: {}, {}", name(&call.role), name(stage)), call.due()));
        }
    }
    for (name, due) in places {
        samples.add(&name, &encode(&due));
    }
    let identity: CallIdentity = decode_row(&[1, 2, 3]).unwrap();
    samples.add("derived identity", &encode(&identity.derive("reply")));
    samples.assert_golden("row-keys-1.txt");
}

/// Outside services keep this text as an idempotency key.
#[test]
fn golden_id_of_a_job_keeps_its_text() {
    let id = JobId::new(0x0123_4567_89ab_cdef, 0xfedc_ba98_7654_3210);
    let mut samples = Samples::default();
    for (name, id) in [("job", id), ("key of a step", id.step_key("pay"))] {
        samples.add(&format!("{name}: {id}"), id.to_string().as_bytes());
    }
    samples.assert_golden("job-ids-1.txt");
}

#[test]
fn golden_replies_of_the_machine_keep_their_bytes() {
    let mut samples = Samples::default();
    samples.add_variants("verdict", encode::<JobVerdict>);
    samples.add_variants("step", encode::<StepState>);
    samples.add_variants("feed", |reply: &FeedReply| reply.encode().to_vec());
    samples.add_variants("clock", encode::<ClockReading>);
    samples.assert_golden("protocol-4/entity-replies.txt");
}
