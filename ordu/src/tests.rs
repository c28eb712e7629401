//! The bytes that nodes of other releases read, in the frames and in the records of this one.

use std::net::IpAddr;
use std::time::Duration;

use ordu_core::internal::publications::{Author, PUBLICATION_HEADER_BYTES, PublicationStamp};
use ordu_core::internal::services::{
    ASK_CAPACITY, ASK_MAILBOX, ASK_STATE, CLOCK_NUMBER, HISTORY_NUMBER, HOLD_NUMBER, REPORT_NUMBER,
    STORE_NUMBER, hold_request,
};
use ordu_core::internal::{CarriedTimer, HandoverPayload};
use ordu_core::placement::Placement;
use ordu_core::{
    Blob, CallFailure, CausalToken, ChildId, ChildSpec, MemberKey, Name, Restart, Scope, WallTime,
};
use ordu_fixtures::golden::{Samples, assert_golden, read_golden};
use ordu_shards::{
    Action, AttemptId, ClockReading, Control, EncodedCall, EntityCallId, EntityName, EntityRecord,
    FinalError, JobAttempt, JobEnd, JobId, JobReport, NewStep, Principal, Queue, Repair, Repeat,
    Request, Rerun, Response, RollbackCause, StepWork, Timer,
};
use serde::{Deserialize, Serialize};

use crate::api::admin::survey::MemberReport;
use crate::api::health::Finding;
use crate::builder::sandbox::idle_node;
use crate::call::recipient::To;
use crate::encoding::message::{Message, open_pair};
use crate::encoding::{Data, encode};
use crate::entity::api::job_call::JobOutcome;
use crate::entity::collections::key::EncodedKey;
use crate::entity::collections::{Cursor, Log, Map, Position, entry_number};
use crate::entity::execution::edit::{Edit, ImportStep, ImportedEntry, Verdict};
use crate::entity::execution::version_scan::{VersionCounts, VersionScan};
use crate::entity::node_state::awaited_reads::Target;
use crate::entity::protocol::{EntityLocation, KeysPage, KeysQuery, ShardReply, ShardRequest};
use crate::entity::store::{CommitId, Key, Shard};
use crate::instance::current::entity_entry;
use crate::instance::delivery::Delivery;
use crate::instance::inspection::{MailboxLoad, NoState};
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::node::shard_kind::{SHARDS, ShardKind};
use crate::node::testing::{SECOND, process};
use crate::process::Actor;
use crate::process::handle::Handle;
use crate::process::handle::pack_spec;
use crate::process::state::UNFINISHED_IMPORT;
use crate::telemetry::alert::Subject;
use crate::telemetry::history::wording::{Severity, Wording};
use crate::telemetry::history::{EventList, EventPage, Occurrence};

#[derive(Default, Serialize, Deserialize)]
struct Jar {
    coins: u64,
}

#[ordu::child(kind = "jar")]
impl Jar {}

#[derive(Default, Serialize, Deserialize)]
struct Till;

#[ordu::entity(kind = "till")]
impl Till {}

const SEEN: CommitId = CommitId { epoch: 7, sequence: 8 };

fn node() -> Node {
    idle_node(process(1).member_id.node(), None)
}

/// These values name their fields and variants, so a changed name alters the second encoding.
#[test]
fn golden_values_are_decoded_and_encoded_again() {
    fn again<T: Data>(bytes: &[u8]) -> Vec<u8> {
        encode(&decode_on::<T>(&node(), bytes).unwrap()).unwrap()
    }
    let stored = read_golden("values-1.txt");
    for (bytes, sort) in stored.into_iter().chain(read_golden("protocol-4/values.txt")) {
        let again = match &*sort {
            "scalars" => again::<(i32, u128, f64, char, Blob, IpAddr, Duration)>,
            "options" => again::<(Vec<Option<Option<()>>>, Result<Jar, ()>)>,
            "handle" => again::<Handle<Jar>>,
            "entity" => again::<TillHandle>,
            "placements" => again::<Vec<Placement>>,
            "restarts" => again::<Vec<Restart>>,
            "refusals" => again::<Vec<NoState>>,
            _ => panic!("{sort} is unknown"),
        };
        assert_eq!(again(&bytes), bytes, "{sort}");
    }
}

#[test]
fn messages_and_states_match_their_golden_file() {
    let call = Message::Moved(&("jar", "add"), Box::new(Jar { coins: 7 })).encode().unwrap();
    let mut publication = [0; PUBLICATION_HEADER_BYTES];
    let author = Author { generation: 4, claimed: 5 };
    let stamp = PublicationStamp { series: 1, number: 2, previous: 3, pause: SECOND, author };
    stamp.write(&mut publication);
    let codec = Jar::STATE.unwrap();
    let jar = Jar { coins: 7 };
    let state = codec.pack(&node(), &jar, encode(&jar).unwrap());
    let messages = vec![Delivery::new(Message::Encoded(call.clone()), None).to_unread()];
    let address = (To::NamedChild(Scope::named("shop"), Name::new("7").unwrap()), None::<()>, true);
    let timers = vec![CarriedTimer {
        target: Some(ordu_core::wire::encode(&address).into()),
        message: Blob::from(&*call),
        delay: SECOND,
        period: Some(2 * SECOND),
        is_of_start: true,
    }];
    let handover = HandoverPayload { state: Some(state.clone()), messages, timers };
    let handover = handover.encode().unwrap();
    let hold = [&HOLD_NUMBER.to_le_bytes(), &*hold_request(MemberKey(1), &[2, 3])].concat();
    let questions = [ASK_MAILBOX, ASK_STATE, ASK_CAPACITY].concat();
    let store = STORE_NUMBER.to_le_bytes();
    let clock =
        ordu_core::wire::encode(&(CLOCK_NUMBER, ClockReading::new(WallTime::from_millis(9))));
    let samples = [&call[..], &publication, &state, &handover, &questions, &store, &clock, &hold];
    assert_golden("protocol-4/messages.txt", &samples.map(Vec::from));

    assert_eq!(HandoverPayload::decode(handover.clone()).encode(), Some(handover));
    assert_eq!(codec.unpack(&node(), &state).unwrap().0.coins, 7);
    let later = codec.unpack(&node(), &[&[2], &state[1..]].concat());
    assert!(later.is_err_and(|error| error.to_string().contains("unknown format")));
}

#[test]
fn keys_and_shards_keep_their_golden_hashes_and_names() {
    let key = Key::new("ordu");
    let shard = Shard::new("jar", 2, 7);
    let own_hash = shard.own_key().hash();
    assert_eq!(shard.own_key(), Key::from_parts(own_hash, Blob::default()));
    let mut samples = Samples::default();
    samples.add("hash of a key", &key.hash().to_be_bytes());
    for count in [1, 7, 64] {
        samples.add(&format!("its shard among {count}"), &key.shard(count).to_be_bytes());
    }
    samples.add("hash in the own key of a shard", &own_hash.to_be_bytes());
    samples.assert_golden("shards-1.txt");
    let names = [SHARDS, &shard.to_string(), &ShardKind::of("jar").to_string()];
    assert_eq!(names, ["shards", "jar/shard/2", "jar/shard"]);
}

#[test]
fn requests_to_shards_match_their_golden_file() {
    let key = Name::new("7").unwrap();
    let id = EntityCallId { origin: 1, number: 3, oldest: 2 };
    let call = Action::Call { message: "add".into(), idempotency_key: Some(key.clone()) };
    let attempt = JobAttempt { id: AttemptId { runner: 5, number: 6 }, job: "row".into() };
    let request = |action| {
        ShardRequest::Entity(Request {
            store_id: Some(4),
            key: key.clone(),
            id,
            action,
            attempt: Some(attempt.clone()),
            seen: SEEN,
            max_staleness_ms: 9,
            by: Some(Principal { name: "ann".into(), is_operator: true }.into()),
        })
    };
    let stored = EncodedCall {
        method: "add".into(),
        message: "add".into(),
        trace: None,
        ignores_error: false,
    };
    let step = |work| {
        let (job, within) = (JobId::new(1, 2), Some("settle".into()));
        let step = NewStep { job, number: 3, name: "pay".into(), work, position: Some(4), within };
        Action::Step(step.into())
    };
    let receiver = EntityName { kind: "jar".into(), key: Key::new("7") };
    let steps = [
        StepWork::Done("sum".into()),
        StepWork::Write(receiver, stored.clone()),
        StepWork::Sleep("end".into()),
    ]
    .map(step);
    let actions = [
        call,
        Action::Exists,
        Action::Delete,
        Action::Edit("edit".into()),
        Action::Repair("row".into(), Repair::Restart),
        Action::Send { call: stored, idempotency_key: None },
        Action::SetPaused(true),
        Action::Repair("row".into(), Repair::Discard),
        Action::Repair("row".into(), Repair::Correct { message: "new".into(), record: "n".into() }),
    ];
    let reports = [
        JobReport::Running,
        JobReport::Finished("sum".into()),
        JobReport::Failed("why".into()),
        JobReport::Stopped,
        JobReport::Refused("why".into()),
        JobReport::Withdrawn,
        JobReport::Broken("why".into()),
        JobReport::Postponed(Duration::from_secs(5), "why".into()),
        JobReport::Obsolete,
        JobReport::FinishedWithError("why".into()),
        JobReport::GaveUp(Box::new(FinalError {
            cause: JobEnd::Deadline,
            rerun: Rerun::Steps(vec![3]),
        })),
    ];
    let reports = reports.map(|report| Action::Report(attempt.clone(), report));
    let others = [
        ShardRequest::Keys {
            store_id: None,
            query: KeysQuery { after: Some(key.clone()), limit: 9 },
        },
        ShardRequest::Hint(vec![Key::new("7")]),
        ShardRequest::AwaitedReads(key.clone()),
        ShardRequest::Seen { store_id: 4, commit: SEEN },
        ShardRequest::Control(Control::AcceptLoss),
        ShardRequest::Locate(key.clone()),
    ];
    let requests = actions.into_iter().chain(reports).chain(steps).map(request).chain(others);
    let samples = requests.map(|request| frame(&request));
    assert_golden("protocol-4/shard-requests.txt", &Vec::from_iter(samples));
}

#[test]
fn edits_and_reports_match_their_golden_file() {
    let call = EncodedCall { message: "add".into(), ..EncodedCall::default() };
    let timer = Timer {
        name: "tick".into(),
        call,
        due: WallTime::from_millis(9),
        repeat: Repeat::Every(SECOND),
    };
    let import = ImportStep {
        entries: vec![ImportedEntry { collection: 1, key: "key".into(), value: "value".into() }],
        timers: vec![timer],
        end: Some(1),
        ..ImportStep::default()
    };
    let edits = [Edit::Replace { tag: 7, state: "odd".into() }, Edit::Import(import)];
    let invalid = Verdict::Invalid("why".into());
    let verdicts = [Verdict::Done, Verdict::Needless, Verdict::Cleared, Verdict::Stale, invalid];
    let place = EntityLocation { node: node().id().clone(), shard: 1, presence: <_>::default() };
    let report = MemberReport {
        is_ready: true,
        findings: vec![Finding {
            code: "alone".into(),
            title: "what".into(),
            subject: Some(Subject::Kind("jar".into())),
            text: "why".into(),
            is_warning: false,
        }],
        kinds: [("jar".into(), <_>::default())].into(),
        failing: Vec::new(),
    };
    let samples =
        [encode(&edits), encode(&verdicts), encode(&place), encode(&(REPORT_NUMBER, report))];
    assert_golden("protocol-4/operators.txt", &samples.map(Result::unwrap));
}

#[test]
fn history_matches_its_golden_file() {
    let wording = Wording {
        plural: Some("failures".into()),
        member: Some(node().id().clone()),
        is_loss: true,
        ..Wording::new("child_failed", Severity::Error, "failed".into())
    };
    let child = Some(ChildId::from_bytes([7; 16]));
    let occurrence = Occurrence { number: 2, wall_ms: 3, child, name: "cart".try_into().ok() };
    let events = vec![(wording, vec![occurrence])];
    let page = EventPage { events, last: 2, has_more: true, has_skipped: false };
    let report = MemberReport { failing: child.into_iter().collect(), ..MemberReport::default() };
    let lists = [EventList::Routine, EventList::Notable];
    let severities = [Severity::Info, Severity::Warning];
    let request = (HISTORY_NUMBER, (EventList::Notable, 1));
    let samples = [encode(&request), encode(&page), encode(&(lists, severities)), encode(&report)];
    assert_golden("protocol-4/history.txt", &samples.map(Result::unwrap));
}

#[test]
fn responses_of_shards_match_their_golden_file() {
    let text = || "why".to_owned();
    let causes = [
        RollbackCause::Panicked { message: text() },
        RollbackCause::Failed { reason: text() },
        RollbackCause::StartFailed { reason: text() },
        RollbackCause::TimedOut { timeout: SECOND },
        RollbackCause::StateTooLarge { bytes: 2, limit: 1 },
        RollbackCause::EntryTooLarge { bytes: 2, limit: 1 },
        RollbackCause::KeyTooLong { bytes: 2, limit: 1 },
        RollbackCause::WritesTooLarge { bytes: 2, limit: 1 },
        RollbackCause::CleanupBehind { ranges: 1 },
        RollbackCause::ReplyTooLarge { bytes: 2, limit: 1 },
        RollbackCause::Backlog { unsent: 1 },
        RollbackCause::Unencodable { reason: text() },
        RollbackCause::Undecodable { reason: text() },
        RollbackCause::JobExists { name: text() },
        RollbackCause::StoreFull,
    ];
    let others = [
        Response::Reply("sum".into()),
        Response::Exists(true),
        Response::Refused(CallFailure::UnknownMethod { method: text() }),
        Response::Refused(CallFailure::Malformed { reason: text() }),
        Response::KeyReused(None),
        Response::MailboxFull,
        Response::TooLate,
        Response::NotOwner,
        Response::BelowWatermark(1),
        Response::WrongShard(2),
        Response::WrongStore(3),
        Response::Interrupted,
        Response::StoreUnavailable(text()),
        Response::ReplyLost(text()),
        Response::Superseded,
        Response::WritesLost("jar/shard/2".into()),
    ];
    let responses = others.into_iter().chain(causes.map(Response::RolledBack));
    let samples =
        responses.map(|response| frame(&ShardReply { response, seen: SEEN, entity_time: SECOND }));
    assert_golden("protocol-4/shard-responses.txt", &Vec::from_iter(samples));
}

#[test]
fn golden_records_are_decoded_and_encoded_again() {
    for (bytes, sort) in read_golden("record-1.txt") {
        let record = EntityRecord::decode(&bytes).unwrap();
        let (state, due) = match &*sort {
            "entity" => (Some(Blob::from("state")), None),
            "cleaning" => (Some(Blob::from("state")), Some(9)),
            _ => (None, None),
        };
        assert_eq!(record.state(), state.as_ref());
        assert_eq!(
            record.encode().due,
            due.map(|due| Queue::Maintenance.at(WallTime::from_millis(due)))
        );
        assert_eq!(*record.encode().bytes, *bytes);
        assert!(EntityRecord::decode(&[&[2], &bytes[1..]].concat()).is_err());
    }
}

/// Followers of other releases send the cursor, and the store keeps the others forever.
#[test]
fn collections_match_their_golden_file() {
    #[ordu::ordered_key]
    #[derive(PartialEq, PartialOrd)]
    struct Key(i16, u64, String, Option<bool>, Vec<u8>, f64, Variant);

    #[ordu::ordered_key]
    #[derive(PartialEq, PartialOrd)]
    enum Variant {
        Ok(char),
    }

    let id = "0123456789abcdef";
    let log = serde_json::json!({ "$rows": id, "truncated": 2, "last": 2 });
    let log: Log<u8> = serde_json::from_value(log).unwrap();
    let map: Map<u8, u8> =
        serde_json::from_value(serde_json::json!({ "$rows": id, "len": 0 })).unwrap();
    let key = Key(-1, 2, "nine char".into(), Some(true), vec![3], 1.5, Variant::Ok('x'));
    let samples = [
        encode(&log).unwrap(),
        encode(&map).unwrap(),
        EncodedKey::new(&key).unwrap().raw.to_vec(),
        encode(&[Cursor::After(Some(log.end())), Cursor::Open]).unwrap(),
        encode(&EncodedKey::new(&key).unwrap().shape).unwrap(),
    ];
    assert_golden("collections-1.txt", &samples);
}

/// Encodes a value as it travels between nodes. Bincode cannot decode all that serde can encode.
fn frame<T: Data>(value: &T) -> Vec<u8> {
    let bytes = ordu_core::wire::encode(value);
    assert_eq!(ordu_core::wire::encode(&ordu_core::wire::decode::<T>(&bytes).unwrap()), bytes);
    bytes
}

fn bytes<T: Data>(value: &T) -> Vec<u8> {
    encode(value).unwrap()
}

#[test]
fn each_variant_has_a_golden_message() {
    let mut samples = Samples::default();
    samples.add_variants("request", frame::<ShardRequest>);
    samples.add_variants("reply", frame::<ShardReply>);
    samples.add_variants("cause of a rollback", ordu_core::wire::encode::<RollbackCause>);
    samples.add_variants("cause of a refusal", ordu_core::wire::encode::<ordu_shards::NotRunCause>);
    samples.add_variants("place", bytes::<EntityLocation>);
    samples.add_variants("edit", bytes::<Edit>);
    samples.add_variants("verdict", bytes::<Verdict>);
    samples.add_variants("version counts", bytes::<VersionCounts>);
    samples.add_variants("report", bytes::<MemberReport>);
    samples.add_variants("inspection", bytes::<Result<String, NoState>>);
    samples.add_variants("version scan", |scan: &VersionScan| scan.to_message("jar").to_vec());
    let caller = entity_entry("jar", &Name::new("7").unwrap());
    samples.add("entity in the path of a call", &ordu_core::wire::encode(&caller));
    samples.assert_golden("protocol-4/variants.txt");
}

#[test]
fn golden_lists_keep_their_bytes() {
    let mut samples = Samples::default();
    samples.add_variants("page of keys", bytes::<KeysPage>);
    samples.add_variants("awaited reads", bytes::<Vec<Target>>);
    samples.add_variants("mailbox", bytes::<MailboxLoad>);
    samples.assert_golden("protocol-4/lists.txt");
}

/// States, entries, timers and stored messages can contain these values.
#[test]
fn golden_stored_values_keep_their_bytes() {
    #[derive(ordu::Versioned)]
    #[ordu(version = 2, oldest = 2)]
    struct Price {
        cents: u64,
    }

    let mut samples = Samples::default();
    samples.add_variants("recipient of a handle", bytes::<To>);
    samples.add_variants("specification in a handle", |spec: &ChildSpec| bytes(&pack_spec(spec)));
    samples.add_variants("outcome of a job", bytes::<JobOutcome<u8>>);
    samples.add_variants("entry of a history", bytes::<ordu::admin::history::Entry>);
    samples.add("value in version 2", &bytes(&Price { cents: 5 }));
    samples.add("method that awaits a reply", &open_pair(("jar", "paid"), &7_u8).unwrap());
    samples.add("schedule", &bytes(&ordu::Schedule::cron("30 6 * * 1", "Europe/Berlin").unwrap()));
    samples.add("kind of an unfinished import", UNFINISHED_IMPORT.as_bytes());
    samples.add("kind of an unfinished copy", crate::entity::admin::copy::MARK.as_bytes());
    samples.assert_golden("stored-values-1.txt");
    assert_eq!(entry_number(&[0, 0, 0, 0, 0, 0, 1, 2]), Some(258));
}

/// Clients keep these values, and so do states.
#[test]
fn golden_positions_and_tokens_keep_their_bytes() {
    let position = Position::from_bytes(&Vec::from_iter(1..=20)).unwrap();
    assert!(position.is_same_entry(position.to_string().parse().unwrap()));
    let mut samples = Samples::default();
    samples.add(&format!("position: {position}"), &bytes(&position));
    samples.add_variants("token", bytes::<CausalToken>);
    samples.add_variants("id of a child", bytes::<ChildId>);
    samples.add_variants("id of a job", bytes::<JobId>);
    samples.add_variants("time", bytes::<WallTime>);
    samples.assert_golden("kept-values-1.txt");
}

/// The rows of timers, messages and jobs contain a call, and a record contains a state.
#[test]
fn golden_stored_call_and_state_keep_their_bytes() {
    let call = Message::Moved(&("jar", "add"), Box::new(Jar { coins: 7 })).encode().unwrap();
    let jar = Jar { coins: 7 };
    let mut samples = Samples::default();
    samples.add("call", &call);
    samples.add("state", &Jar::STATE.unwrap().pack(&node(), &jar, encode(&jar).unwrap()));
    samples.assert_golden("payloads-1.txt");
}
