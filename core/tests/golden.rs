//! Bytes and hashes that must never change, because other versions of Ordu depend on them.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::crdt::{Delta, DeltaEntry, Written};
use ordu_core::message::{
    Accepted, Ack, Ballot, CallFailure, ChunkId, ClaimKey, Condition, ConflictNotice, CopyHeader,
    CopyId, CopyList, CopyOffer, CopyQuery, CopyVersion, Digest, DigestRow, Envelope, Excluded,
    Forward, Forwarded, Heartbeat, HeartbeatRow, Hello, LeaseReply, LeaseRequest, Link, LoserState,
    Message, Need, Operation, Probe, Proposal, Refusal, StateChunk, UngrantedClaim, Vote,
    VoteAnswer, VoterSet, Welcome,
};
use ordu_core::messages::{AnswerWhen, Arrival, CallInfo, EndReason, Peer, TraceContext};
use ordu_core::wire::{Greeting, Plane, decode, decode_frame, encode, encode_frame, plane_of};
use ordu_core::{
    Address, Blob, ChildId, Incarnation, MemberId, MemberKey, Name, NameHolder, NodeId, ProcessId,
    Scope, SharedSettings, Stamp, Time, WallTime, hash64, hash64_seeded, hash128,
};

fn member_id() -> MemberId {
    MemberId::new(NodeId::new("a").unwrap(), Incarnation { counter: 2, nonce: 300 })
}

fn messages() -> Vec<Message> {
    let scope = Scope::named("default");
    let name = Name::new("cart/7").unwrap();
    let child = ChildId::from_bytes([9; 16]);
    let key = MemberKey(7);
    let (address, blob) = (Address::new("h:1").unwrap(), Blob::from("xyz"));
    let time = Time::from_micros(5);
    let wall = WallTime::from_millis(1_000);
    let rule = "oldest/1".into();
    let row =
        DigestRow { member_id: member_id(), head: 9, fingerprint: 8, floor: 3, silence_ms: 4 };
    let entry = DeltaEntry { step: 1, key: Blob::from("k"), written: Written::Value(blob.clone()) };
    let deleted = DeltaEntry { step: 2, key: Blob::from("l"), written: Written::Deleted(1) };
    let (a, b) = (NodeId::new("a").unwrap(), NodeId::new("b").unwrap());
    let nodes = BTreeSet::from([a, b]);
    let voter_set = VoterSet { epoch: 2, nodes: nodes.clone(), lineage: vec![9] };
    let shared_settings = SharedSettings { voter_set: Some(voter_set.clone()), digest: 300 };
    let ballot = Ballot { round: 3, proposer: key };
    let accepted = Some(Accepted { ballot, nodes: nodes.clone() });
    let link = Link::Refused;
    let heartbeat_row =
        HeartbeatRow { member_id: key, counter: 1, age_ms: 2, head: 3, link, silent_ms: 4 };
    let chunk = ChunkId { scope, child, number: 2, index: 3 };
    vec![
        Message::Hello(Hello {
            sent: time,
            wall,
            rule,
            echo: Some(time),
            ring: 1,
            shared_settings,
            superseded: Some((Incarnation::NONE, Incarnation { counter: 1, nonce: 2 })),
        }),
        Message::Join,
        Message::Welcome(Welcome {
            counter: 3,
            stamp: Stamp::first_of(wall),
            members: vec![(NodeId::new("b").unwrap(), address)],
            replaces: true,
        }),
        Message::Heartbeat(Heartbeat { heartbeat_rows: vec![heartbeat_row] }),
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
        Message::Ack(Ack { heads: vec![(key, 5)] }),
        Message::ConflictNotice(ConflictNotice {
            claim_key: ClaimKey::Child(scope, child),
            winner: 1,
            loser: 2,
        }),
        Message::LoserState(LoserState {
            claim_key: ClaimKey::Name(scope, name.clone()),
            winner: 1,
            loser: 2,
            round: 3,
            state: Some(blob.clone()),
        }),
        Message::Forward(Forward {
            id: 1,
            operation: Operation::Register {
                scope,
                name: name.clone(),
                number: 2,
                value: blob.clone(),
            },
        }),
        Message::Forward(Forward {
            id: 1,
            operation: Operation::Unregister { scope, name: name.clone(), number: 2 },
        }),
        Message::Forwarded(Forwarded { id: 1, result: Ok(7) }),
        Message::Forwarded(Forwarded { id: 1, result: Err(Refusal::NotHolder) }),
        Message::Probe(Probe { id: 1 }),
        Message::Condition(Condition { id: 1, view: 2, pending: 3 }),
        Message::Forward(Forward {
            id: 1,
            operation: Operation::Update {
                scope,
                name: name.clone(),
                number: 2,
                expected: blob.clone(),
                value: Blob::default(),
            },
        }),
        Message::Forward(Forward {
            id: 1,
            operation: Operation::JoinGroup {
                scope,
                group: name.clone(),
                number: 2,
                metadata: blob.clone(),
            },
        }),
        Message::Forward(Forward {
            id: 1,
            operation: Operation::LeaveGroup { scope, group: name, number: 2 },
        }),
        Message::Forward(Forward { id: 1, operation: Operation::RestartChild { scope, child } }),
        Message::Forwarded(Forwarded { id: 1, result: Err(Refusal::Changed { value: blob }) }),
        Message::Forwarded(Forwarded {
            id: 1,
            result: Err(Refusal::NameTaken { holder: NameHolder::Child(child) }),
        }),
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
            refused: vec![UngrantedClaim { scope, child, remaining_ms: 4, ballot: 300 }],
            abstains_ms: 0,
        }),
        Message::VoterSet(voter_set),
        Message::Proposal(Proposal { epoch: 2, ballot, nodes: Some(nodes) }),
        Message::Vote(Vote { epoch: 2, ballot, answer: VoteAnswer::Promised { accepted } }),
        Message::ChunkRequest(chunk),
        Message::StateChunk(StateChunk { id: chunk, bytes: Blob::from("xyz") }),
    ]
}

fn copy_messages() -> [Message; 5] {
    let (scope, child) = (Scope::named("default"), ChildId::from_bytes([9; 16]));
    let version = CopyVersion { ballot: Some(1), epoch: 2, writer: MemberKey(7), sequence: 3 };
    let (origin, saved_at) = (Stamp::default(), WallTime::from_millis(1_000));
    let header = CopyHeader { version, origin, saved_at, number: 4, bytes: 3 };
    [
        Message::CopyOffer(CopyOffer { scope, child, header, state: Some(Blob::from("xyz")) }),
        Message::CopyHeld(CopyId { scope, child, version }),
        Message::CopyRelease(CopyId { scope, child, version }),
        Message::CopyQuery(CopyQuery { id: 5, children: vec![(scope, child)] }),
        Message::CopyList(CopyList { id: 5, copies: vec![((scope, child), Some(header))] }),
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Compares one frame of each type with version 1 of the protocol.
#[test]
fn frame_encoding_is_stable() {
    let golden: Vec<&str> = include_str!("golden/frames.txt").lines().collect();
    let incarnation = Incarnation { counter: 1, nonce: 77 };
    let frames = messages().into_iter().chain(copy_messages()).map(|message| {
        let envelope = Envelope { incarnation, heartbeat: 6, to: Some(MemberKey(5)), message };
        let frame = encode_frame(&envelope);
        assert_eq!(plane_of(&frame), Plane::Control);
        assert_eq!(decode_frame(&frame), Ok(Some(envelope)));
        hex(&frame)
    });
    let frames: Vec<String> = frames.collect();
    assert_eq!(frames, golden, "the wire format changed:\n{}\n", frames.join("\n"));
}

/// Returns one frame of each type of the data plane, in the order of their type bytes.
fn data_frames() -> [Blob; 7] {
    let (mut a, mut b) = (Peer::new(), Peer::<&str>::new());
    assert!(a.handle_connected().is_empty() && b.handle_connected().is_empty());
    let (me, process) = (member_id().key(), ProcessId { member_id: member_id(), number: 300 });
    let trace = Some(TraceContext { trace_id: [1; 16], span_id: [2; 8], flags: 1 });
    let path = vec![(MemberKey(7), 2)];
    let info = CallInfo { remaining: Duration::from_millis(5), path, trace };
    let group = (Scope::named("default"), Name::new("cart/7").unwrap());

    let (_, call) = a.call(&process, &info, AnswerWhen::Handled, b"xyz", "call");
    let send = a.send(&process, b"xyz");
    let publish = a.publish(me, &group, b"xyz");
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
    [call, reply.unwrap(), send, publish, monitor, ended.unwrap(), forget.unwrap()]
}

#[test]
fn data_frame_encoding_is_stable() {
    let golden: Vec<&str> = include_str!("golden/messages.txt").lines().collect();
    let frames: Vec<String> = data_frames().iter().map(|frame| hex(frame)).collect();
    assert_eq!(frames, golden, "the wire format changed:\n{}\n", frames.join("\n"));
    assert!(data_frames().iter().all(|frame| plane_of(frame) == Plane::Data));
}

#[test]
fn encoding_of_failures_is_stable() {
    let failures = [
        CallFailure::NoProcess,
        CallFailure::Overloaded,
        CallFailure::Ended,
        CallFailure::Malformed,
        CallFailure::OtherKind { kind: "a".into(), expected: "b".into() },
        CallFailure::NoReply,
        CallFailure::ReplyTooLarge { bytes: 300 },
    ];
    assert_eq!(hex(&encode(&failures)), "0001020304016101620506fb2c01");
}

#[test]
fn frames_of_wrong_length_are_rejected() {
    for message in messages() {
        let incarnation = Incarnation::NONE;
        let frame = encode_frame(&Envelope { incarnation, heartbeat: 0, to: None, message });
        for end in 0..frame.len() {
            assert!(decode_frame(&frame[..end]).is_err(), "{} of {}", end, hex(&frame));
        }
        let longer = [frame.as_slice(), &[0]].concat();
        assert!(decode_frame(&longer).is_err(), "{}", hex(&longer));
    }
}

/// The flags decide whether a receiver may skip a type that it does not know.
#[test]
fn unknown_messages_are_skipped_or_rejected() {
    assert_eq!(decode_frame(&[200, 1, 9, 9]), Ok(None));
    assert!(decode_frame(&[200, 0, 9, 9]).is_err());
}

#[test]
fn greeting_encoding_is_stable() {
    let greeting = Greeting::new("shop", NodeId::new("a").unwrap());
    assert_eq!(hex(&encode(&greeting)), "0473686f7001610101");
    assert_eq!(decode::<Greeting>(&encode(&greeting)), Ok(greeting));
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
