//! Bytes and hashes that must not change once released, because other versions depend on them.
//!
//! `core/tests/golden` has the frames and journal entries of each protocol version. Unit tests
//! check the files whose types are private. `docs/contributing/formats.md` names their tests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ordu_core::crdt::{Delta, DeltaEntry, Journal, Written};
use ordu_core::internal::message::{
    Accepted, Ack, Ballot, CallFailure, ChunkId, ChunkRequest, ClaimKey, Condition, ConflictNotice,
    Digest, DigestRow, Envelope, Excluded, Forward, Forwarded, Heartbeat, HeartbeatRow, Hello,
    LeaseReply, LeaseRequest, LinkStatus, LoserState, Message, Mutation, Need, Probe, Proposal,
    Refusal, StateChunk, StateId, UngrantedClaim, Vote, VoteAnswer, VoterSet, Welcome,
};
use ordu_core::internal::{Arrival, Bundle, Peer, hash64, hash64_seeded, hash128};
use ordu_core::messages::{AnswerWhen, CallInfo, EndReason, TraceContext};
use ordu_core::resolution::Rule;
use ordu_core::wire::{
    Greeting, PROTOCOL_MAX, PROTOCOL_MIN, Plane, ProtocolRange, WireError, decode, decode_frame,
    encode, encode_frame, plane_of,
};
use ordu_core::{
    Address, Blob, CausalToken, ChildId, Incarnation, MemberId, MemberKey, Name, NodeId, ProcessId,
    Scope, SharedSettings, Stamp, Time, VoterRecord, VoterRecordError, WallTime,
};
use ordu_fixtures::golden::{Samples, assert_golden, hex, read_golden};

fn member_id() -> MemberId {
    MemberId::new(NodeId::new("a").unwrap(), Incarnation { counter: 2, nonce: 300 })
}

/// Returns messages of a node that supports the versions up to `protocol`.
fn messages(protocol: u16) -> Vec<Message> {
    let scope = Scope::named("default");
    let name = || Name::new("cart/7").unwrap();
    let blob = || Blob::from("xyz");
    let child = ChildId::from_bytes([9; 16]);
    let key = MemberKey(7);
    let address = Address::new("h:1").unwrap();
    let time = Time::from_micros(5);
    let wall = WallTime::from_millis(1_000);
    let rule = "oldest/1".into();
    let row =
        DigestRow { member_id: member_id(), head: 9, fingerprint: 8, floor: 3, silence_ms: 4 };
    let entry = DeltaEntry { step: 1, key: Blob::from("k"), written: Written::Value(blob()) };
    let deleted = DeltaEntry { step: 2, key: Blob::from("l"), written: Written::Deleted(1) };
    let a = NodeId::new("a").unwrap();
    let b = NodeId::new("b").unwrap();
    let nodes = BTreeSet::from([a, b]);
    let voter_set = VoterSet { epoch: 2, nodes: nodes.clone(), lineage: vec![9] };
    let modes = vec![(Scope::named("shop"), ordu_core::Mode::Exclusive)];
    let shared_settings = SharedSettings { voter_set: Some(voter_set.clone()), digest: 300, modes };
    let ballot = Ballot { round: 3, proposer: key };
    let accepted = Some(Accepted { ballot, nodes: nodes.clone() });
    let link = LinkStatus::Refused;
    let heartbeat_row =
        HeartbeatRow { member_id: key, counter: 1, age_ms: 2, head: 3, link, silent_ms: 4 };
    let chunk = ChunkId { state: StateId::Moved(scope, child, 2), index: 3 };
    let number = 2;
    let empty = Blob::default();
    let holder = ProcessId { member_id: member_id(), number: 4 };
    let forward = |mutation| Message::Forward(Forward { id: 1, mutation });
    let forwarded = |result| Message::Forwarded(Forwarded { id: 1, result });
    vec![
        Message::Hello(Hello {
            sent: time,
            wall,
            rule,
            echo: Some(time),
            ring: 1,
            shared_settings,
            superseded: Some((Incarnation::NONE, Incarnation { counter: 1, nonce: 2 })),
            protocols: ProtocolRange { min: 1, max: protocol },
        }),
        Message::Join,
        Message::Welcome(Welcome {
            counter: 3,
            stamp: Stamp::first_of(wall),
            members: vec![(NodeId::new("b").unwrap(), address)],
            replaces: true,
        }),
        Message::Heartbeat(Heartbeat { rows: vec![heartbeat_row.clone()], is_table: true }),
        Message::Digest(Digest { rows: vec![row], answer: true }),
        Message::Need(Need { member_id: member_id(), from: 4 }),
        Message::Delta(Delta {
            member_id: member_id(),
            from: 1,
            to: 4,
            until: 5,
            floor: 0,
            silence_ms: 0,
            entries: vec![entry, deleted],
        }),
        Message::Ack(Ack { heads: vec![(key, 5)], answer: false }),
        Message::ConflictNotice(ConflictNotice {
            claim_key: ClaimKey::Child(scope, child),
            winner: 1,
            loser: 2,
        }),
        Message::LoserState(LoserState {
            claim_key: ClaimKey::Name(scope, name()),
            winner: 1,
            loser: 2,
            round: 3,
            bytes: Some(4),
            names_bytes: 5,
            has_written_through: true,
        }),
        forward(Mutation::Register { scope, name: name(), number, value: blob(), is_given: true }),
        forward(Mutation::Unregister { scope, name: name(), number }),
        forwarded(Ok(7)),
        forwarded(Err(Refusal::NotHolder)),
        Message::RowRequest(vec![key]),
        Message::Rows(vec![heartbeat_row]),
        Message::Probe(Probe { id: 1 }),
        Message::Condition(Condition { id: 1, view: 2, pending: 3 }),
        forward(Mutation::Update { scope, name: name(), number, expected: blob(), value: empty }),
        forward(Mutation::JoinGroup {
            scope,
            group: name(),
            number,
            metadata: blob(),
            is_given: false,
        }),
        forward(Mutation::LeaveGroup { scope, group: name(), number }),
        forward(Mutation::RestartChild { scope, child }),
        forwarded(Err(Refusal::Changed { value: blob() })),
        forwarded(Err(Refusal::NameTaken { holder })),
        Message::Excluded(Excluded::NotListed),
        Message::Excluded(Excluded::Evicted(Incarnation { counter: 1, nonce: 77 })),
        Message::LeaseRequest(LeaseRequest { epoch: 1, attempt: 2 }),
        Message::LeaseReply(LeaseReply {
            session: key,
            epoch: 1,
            attempt: 2,
            part: 0,
            parts: 1,
            have: 3,
            refused: vec![UngrantedClaim { scope, child, remaining_ms: 4, fencing_token: 300 }],
            abstains_ms: 0,
        }),
        Message::VoterSet(voter_set),
        Message::Proposal(Proposal { epoch: 2, ballot, nodes: Some(nodes) }),
        Message::Vote(Vote { epoch: 2, ballot, answer: VoteAnswer::Promised { accepted } }),
        Message::ChunkRequest(ChunkRequest { id: chunk, head: 5 }),
        Message::ChunkRequest(ChunkRequest {
            id: ChunkId { state: StateId::Lost(2, 4), index: 3 },
            head: 5,
        }),
        Message::StateChunk(StateChunk { id: chunk, bytes: blob() }),
        Message::Retired(vec![key]),
    ]
}

fn control_frames(protocol: u16) -> Vec<Vec<u8>> {
    let incarnation = Incarnation { counter: 1, nonce: 77 };
    let frames = messages(protocol).into_iter().map(|message| {
        let envelope = Envelope { incarnation, heartbeat: 6, to: Some(MemberKey(5)), message };
        let frame = encode_frame(&envelope);
        assert_eq!(plane_of(&frame), Plane::Control);
        assert_eq!(decode_frame(&frame), Ok(Some(envelope)));
        frame
    });
    frames.collect()
}

#[test]
fn frame_encoding_is_stable() {
    for protocol in PROTOCOL_MIN..=PROTOCOL_MAX {
        assert_golden(&format!("protocol-{protocol}/frames.txt"), &control_frames(protocol));
    }
}

/// Returns one frame of each type of the data plane, in the order of their type bytes.
fn data_frames() -> [Blob; 8] {
    let mut a = Peer::default();
    let mut b = Peer::<&str>::default();
    assert!(a.handle_connected().is_empty() && b.handle_connected().is_empty());
    let me = member_id().key();
    let process = ProcessId { member_id: member_id(), number: 300 };
    let trace = Some(TraceContext { trace_id: [1; 16], span_id: [2; 8], flags: 1 });
    let path = vec![(MemberKey(7), 2)];
    let info = CallInfo { remaining: Duration::from_millis(5), path, trace };
    let group = (Scope::named("default"), Name::new("cart/7").unwrap());

    let (_, call) = a.call(&process, &info, AnswerWhen::Handled, b"xyz", "call");
    let send = a.send(&process, b"xyz");
    let publish = a.publish((me, 7), &group, b"xyz");
    let (key, monitor) = a.monitor(&process, "monitor");
    let (_, forget) = a.cancel(key).unwrap();

    let Ok(Arrival::Message { call: Some((id, ..)), .. }) = b.handle_frame(me, &call) else {
        panic!("the call did not arrive");
    };
    let reply = b.reply(id, Ok(b"xyz"));
    let Ok(Arrival::Monitor { monitor: id, .. }) = b.handle_frame(me, &monitor) else {
        panic!("the monitor did not arrive");
    };
    let ended = b.ended(id, &EndReason::Failed("x".into()));
    let mut bundle = Bundle::default();
    assert!(bundle.push(&process, b"xyz"));
    let bundle = a.send_bundle(&bundle).unwrap();
    [call, reply.unwrap(), send, publish, monitor, ended.unwrap(), forget.unwrap(), bundle]
}

fn decode_any(frame: &[u8]) -> Result<(), WireError> {
    if plane_of(frame) == Plane::Control {
        return decode_frame(frame).map(drop);
    }
    let mut peer = Peer::<()>::default();
    assert!(peer.handle_connected().is_empty());
    peer.handle_frame(member_id().key(), &Blob::from(frame)).map(drop)
}

#[test]
fn data_frame_encoding_is_stable() {
    let frames = data_frames().map(|frame| frame.to_vec());
    for protocol in PROTOCOL_MIN..=PROTOCOL_MAX {
        assert_golden(&format!("protocol-{protocol}/messages.txt"), &frames);
    }
    for frame in frames {
        assert_eq!((plane_of(&frame), decode_any(&frame)), (Plane::Data, Ok(())));
    }
}

#[test]
fn each_type_has_a_golden_frame() {
    let frames =
        [control_frames(PROTOCOL_MAX), data_frames().map(|frame| frame.to_vec()).into()].concat();
    let types: BTreeSet<u8> = frames.iter().map(|frame| frame[0]).collect();
    let is_known = |&kind: &u8| decode_any(&[kind, 0]) != Err(WireError::UnknownType { kind });
    assert_eq!(types, (0..=u8::MAX).filter(is_known).collect());
}

#[test]
fn each_variant_has_a_golden_frame() {
    let mut samples = Samples::default();
    samples.add_variants("frame", |message: &Message| {
        let mut message = message.clone();
        // The flags byte has no room for an arbitrary range.
        if let Message::Hello(hello) = &mut message {
            hello.protocols = ProtocolRange { min: 2, max: 3 };
        }
        encode_frame(&Envelope { incarnation: Incarnation::NONE, heartbeat: 0, to: None, message })
    });
    samples.add_variants("failure", encode::<CallFailure>);
    samples.add_variants("end", encode::<EndReason>);
    samples.add_variants("answer", encode::<AnswerWhen>);
    samples.add_variants("token", encode::<CausalToken>);
    samples.assert_golden("protocol-4/frame-variants.txt");
}

#[test]
fn golden_names_keep_their_ids() {
    let mut samples = Samples::default();
    samples.add("child cart/7", &ChildId::of_name(&Name::new("cart/7").unwrap()).to_bytes());
    samples.add("scope shop", &Scope::named("shop").to_bytes());
    samples.add("rule oldest", Rule::oldest().name().as_bytes());
    samples.add("rule newest", Rule::newest().name().as_bytes());
    samples.assert_golden("protocol-4/names.txt");
}

/// Stored handles contain these ids, and clients keep tokens, so both outlive a protocol version.
#[test]
fn golden_stored_ids_and_tokens_keep_their_bytes() {
    let mut samples = Samples::default();
    samples.add("child cart/7", &ChildId::of_name(&Name::new("cart/7").unwrap()).to_bytes());
    samples.add("scope shop", &Scope::named("shop").to_bytes());
    samples.add("key of a member", &member_id().key().0.to_be_bytes());
    samples.add_variants("token", encode::<CausalToken>);
    samples.assert_golden("ids-1.txt");
}

#[test]
fn encoding_of_failures_is_stable() {
    let failures = [
        CallFailure::NoProcess,
        CallFailure::Overloaded,
        CallFailure::Ended,
        CallFailure::Malformed { reason: "no number".into() },
        CallFailure::OtherKind { kind: "a".into(), expected: "b".into() },
        CallFailure::UnknownMethod { method: "add".into() },
        CallFailure::UnencodableReply { reason: "no text".into() },
        CallFailure::ReplyTooLarge { bytes: 300 },
    ];
    assert_eq!(
        hex(&encode(&failures)),
        "00010203096e6f206e756d6265720401610162050361646406076e6f207465787407fb2c01"
    );
}

/// Covers the variants that the golden frames lack.
#[test]
fn encoding_of_other_variants_is_stable() {
    let answers = [
        VoteAnswer::Accepted,
        VoteAnswer::Rejected { ballot: Ballot { round: 3, proposer: MemberKey(7) } },
        VoteAnswer::TooEarly { remaining_ms: 9 },
        VoteAnswer::NoStore,
        VoteAnswer::NotStored,
    ];
    assert_eq!(hex(&encode(&answers)), "0102030703090405");
    let ends = [EndReason::Finished, EndReason::Stopped, EndReason::NodeDown, EndReason::Unknown];
    assert_eq!(hex(&encode(&ends)), "00020304");
    let delisted = Excluded::Delisted(Incarnation { counter: 1, nonce: 77 });
    let others =
        (delisted, Refusal::NoProcess, LinkStatus::Open, LinkStatus::Closed, AnswerWhen::Delivered);
    assert_eq!(hex(&encode(&others)), "02014d00000101");
}

/// Checks the rules that `docs/contributing/formats.md` gives for the encoding of values.
#[test]
fn encoding_follows_its_specification() {
    let unsigned = (250_u16, 251_u16, 1_u32 << 16, 1_u64 << 32, 255_u8);
    assert_eq!(hex(&encode(&unsigned)), "fafbfb00fc00000100fd0000000001000000ff");
    assert_eq!(hex(&encode(&(1_u128 << 64))), "fe00000000000000000100000000000000");
    assert_eq!(hex(&encode(&(0_i32, -1_i32, 1_i64, -2_i16, -1_i8))), "00010203ff");
    assert_eq!(hex(&encode(&(true, 1.0_f32, 'ä', "ä", ()))), "010000803fc3a402c3a4");
    let result = Err::<u8, u8>(7);
    let map = BTreeMap::from([(1_u8, 2_u8)]);
    let nested = (None::<u8>, Some(5_u8), result, vec![8_u8, 9], [8_u8, 9], map);
    assert_eq!(hex(&encode(&nested)), "00010501070208090809010102");
    assert_eq!(hex(&encode(&Duration::new(2, 3))), "0203");
}

#[test]
fn frames_of_wrong_length_are_rejected() {
    for message in messages(PROTOCOL_MAX) {
        let incarnation = Incarnation::NONE;
        let frame = encode_frame(&Envelope { incarnation, heartbeat: 0, to: None, message });
        for end in 0..frame.len() {
            assert!(decode_frame(&frame[..end]).is_err(), "{} of {}", end, hex(&frame));
        }
        let longer = [frame.as_slice(), &[0]].concat();
        assert!(decode_frame(&longer).is_err(), "{}", hex(&longer));
    }
}

#[test]
fn greeting_encoding_is_stable() {
    let greeting = Greeting::new("shop", NodeId::new("a").unwrap());
    assert_eq!(hex(&encode(&greeting)), "0473686f7001610404");
    assert_eq!(decode::<Greeting>(&encode(&greeting)), Ok(greeting));
}

/// A node that no longer supports protocol 1 must still read these, or it could not tell its
/// operator why it refuses such a peer.
#[test]
fn golden_greetings_of_the_first_protocol_reveal_their_version() {
    let [(greeting, _), (hello, _)] = &read_golden("greetings-1.txt")[..] else { panic!() };
    let greeting: Greeting = decode(greeting).unwrap();
    assert_eq!((greeting.protocol_min, greeting.protocol_max), (1, 1));
    let message = decode_frame(hello).unwrap().unwrap().message;
    let Message::Hello(hello) = message else { panic!("{message:?}") };
    assert_eq!(hello.protocols, ProtocolRange { min: 1, max: 1 });
}

#[test]
fn greetings_agree_on_the_newest_common_version() {
    let ours = Greeting::new("shop", NodeId::new("b").unwrap());
    for (protocol_min, protocol_max, version) in
        [(4, 4, Some(4)), (1, 5, Some(4)), (1, 3, None), (5, 6, None), (0, 0, None), (4, 3, None)]
    {
        let theirs = Greeting::new("shop", NodeId::new("a").unwrap());
        let theirs = Greeting { protocol_min, protocol_max, ..theirs };
        assert_eq!((ours.agree(&theirs).ok(), theirs.agree(&ours).ok()), (version, version));
    }
}

#[test]
fn voter_record_is_stable() {
    let [a, b] = ["a", "b"].map(|name| NodeId::new(name).unwrap());
    let voter_set = VoterSet { epoch: 2, nodes: [a.clone()].into(), lineage: vec![9] };
    let ballot = |round| Ballot { round, proposer: MemberKey(7) };
    let accepted = Some(Accepted { ballot: ballot(3), nodes: [a, b].into() });
    let record = VoterRecord { voter_set, promised: Some(ballot(4)), accepted };
    let bytes = record.to_bytes();
    assert_golden("voter-record-1.txt", &[bytes.to_vec()]);
    assert_eq!(VoterRecord::from_bytes(&bytes), Ok(record));
    let later = VoterRecord::from_bytes(&[&[2], &bytes[1..]].concat());
    assert_eq!(later, Err(VoterRecordError::UnknownFormat { format: 2 }));
}

#[test]
fn fingerprints_are_stable() {
    let mut journal = Journal::new();
    journal.put(Blob::from("ordu"), Blob::from("xyz"));
    assert_eq!(journal.fingerprint(), hash64_seeded(b"xyz", 0x01b5_8f9f_eb31_7d51));
}

#[test]
fn hashes_are_stable() {
    assert_eq!(hash64(b""), 0x2d06_8005_38d3_94c2);
    assert_eq!(hash64(b"ordu"), 0x51f4_5fbd_0a8b_554d);
    assert_eq!(hash64_seeded(b"ordu", 1), 0x01b5_8f9f_eb31_7d51);
    assert_eq!(hash128(b"ordu"), 0xf27a_4989_3cf3_c5ba_445b_8ca8_65c9_9c5f);
    assert_eq!(member_id().key().0, 0xbd21_9403_1fe6_bee9);
    let child = ChildId::of(&member_id(), 1, Stamp::first_of(WallTime::MAX));
    assert_eq!(child.to_string(), "ca56009da72550868e926a984383e090");
}
