//! Tests of undecodable frames and of extreme values.

use super::*;
use crate::types::HybridClock;

// The type bytes of messages.
const HEARTBEAT: u8 = 3;
const DIGEST: u8 = 4;
const NEED: u8 = 5;
const DELTA: u8 = 6;
const FORWARD: u8 = 10;
const FORWARDED: u8 = 11;
const PROBE: u8 = 15;
const EXCLUDED: u8 = 18;
const VOTER_SET: u8 = 21;

const STRUCTURE: &[Row] = &[
    ("D-1", "empty lists", Ignored, |c| {
        c.send(Message::Heartbeat(Heartbeat { rows: vec![], is_table: true }));
        c.send(digest(vec![]));
        c.send(Message::Ack(Ack { heads: vec![], answer: false }));
        let lineage = c.node("a").voter_set().map(VoterSet::fingerprint).into_iter().collect();
        c.send(Message::VoterSet(VoterSet { epoch: 3, nodes: [].into(), lineage }));
    }),
    ("D-2", "a header without a body", Closes("malformed"), |c| c.send_invalid(DIGEST, &())),
    ("D-2", "half a header", Closes("shorter than its header"), |c| c.send_frame(vec![DIGEST])),
    ("D-3", "a huge list in four bytes", Closes("malformed"), |c| {
        for length in [u64::MAX, 1_000_000_000] {
            c.send_invalid(HEARTBEAT, &(length, [0_u8; 4]));
        }
    }),
    ("D-4", "a set with unsorted or repeated elements", Closes("malformed"), |c| {
        for nodes in [["b", "a"], ["a", "a"]] {
            c.send_invalid(VOTER_SET, &(3_u64, &nodes[..], Vec::<u64>::new()));
        }
    }),
    ("D-4", "a key twice in one delta", Bounded, |c| {
        let entries = vec![entry(1, "~", bytes(1)), entry(1, "~", bytes(2))];
        c.send(Message::Delta(delta(&c.x, 1, 3, entries)));
        assert_eq!((c.copy(&c.x).len(), c.copy(&c.x).get(b"~")), (2, Some(&bytes(2))));
    }),
    // Deep nesting cannot overflow the decoder's stack, because no type in a message is recursive.
    ("D-5", "100,000 nested variants", Closes("malformed"), |c| {
        c.send_invalid(FORWARDED, &Blob::from(vec![1; 100_000]));
    }),
    ("D-7", "an unknown variant", Closes("malformed"), |c| c.send_invalid(EXCLUDED, &99_u8)),
    ("D-10", "an unknown message type", Closes("unknown message type"), |c| {
        c.send_invalid(63, &());
    }),
    ("D-10", "an unknown message type that may be skipped", Ignored, |c| c.send_frame(vec![63, 1])),
    ("D-10", "an entry in an unknown format", Bounded, |c| {
        c.write(&Key::Name(scope(), name("new")), Blob::from([200, 1, 2]));
        assert_eq!((c.copy(&c.x).len(), c.holder("new")), (2, None));
    }),
    ("W-3", "a delta that announces a million entries", Closes("malformed"), |c| {
        c.send_invalid(DELTA, &(c.x.clone(), [1_u64, 2, 2, 0, 0], 1_000_000_u64));
    }),
    ("W-3", "a call that announces a million callers", Closes("invalid data frame"), |c| {
        let fields = (c.a.key(), CallKey(1), c.cart.number, 1_u64, AnswerWhen::Handled);
        c.send_data(64, &(fields, 1_000_000_u64), &[]);
    }),
    ("W-7", "bytes after a message", Closes("3 unexpected bytes"), |c| {
        c.send_invalid(PROBE, &(1_u64, [0_u8; 3]));
    }),
    ("W-7", "bytes after a monitor", Closes("invalid data frame"), |c| {
        c.send_data(68, &(c.a.key(), CallKey(1), c.cart.number), b"garbage");
    }),
    ("W-13", "an unknown registry, supervisor and group", Ignored, |c| {
        let scope = Scope::named("unknown");
        let child = child("unknown");
        let mutation = Mutation::Unregister { scope, name: name("cart"), number: c.cart.number };
        c.send(Message::Forward(Forward { id: 1, mutation }));
        let id = ChunkId { state: StateId::Moved(scope, child, 1), index: u64::MAX };
        c.send(Message::ChunkRequest(ChunkRequest { id, head: u64::MAX }));
        c.send_data(67, &(c.a.key(), scope, name("room")), b"hello");
        assert_eq!(c.seen.deliveries, 0);
    }),
];

const VALUES: &[Row] = &[
    ("D-6", "invalid node ids", Closes("malformed"), |c| {
        for text in [&b"\xff\xfe"[..], b"a\0", b"\x1b[2J", b"a\nb", b"", &[b'n'; 256]] {
            c.send_invalid(NEED, &(Blob::from(text), c.x.incarnation(), 0_u64));
        }
    }),
    ("D-6", "empty and overlong names", Closes("malformed"), |c| {
        for length in [0, NAME_BYTES_MAX + 1] {
            c.send_invalid(FORWARD, &(1_u64, 0_u8, scope(), bytes(length), 1_u64, bytes(0)));
        }
    }),
    ("D-6", "a conflict rule that forges log lines", Closes("conflict rule"), |c| {
        let rule = "\nERROR \x1b[2J".repeat(10_000);
        let hello = c.hello.clone().expect("the victim has greeted");
        c.send(Message::Hello(Hello { rule, ..hello }));
        let reason = &c.seen.closes[0];
        assert!(reason.len() <= 4_096 && !reason.contains(char::is_control), "{}", reason.len());
    }),
    ("D-9", "a value of the maximum length", Bounded, |c| {
        c.forward_name(1, bytes(VALUE_BYTES_MAX));
        assert_eq!(c.holder("forwarded/1"), Some(c.cart.clone()));
    }),
    ("D-9", "a value above the maximum length", Ignored, |c| {
        c.forward_name(1, bytes(VALUE_BYTES_MAX + 1));
    }),
    // No message has a float field, so this case puts the bits of floats into an integer field.
    ("D-11", "the bits of NaN and infinity as durations", Ignored, |c| {
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            c.send(heartbeat(&c.b, 1_000, number.to_bits(), LinkStatus::Open));
        }
    }),
    ("D-12", "odd addresses, and the victim's own", Bounded, |c| {
        for address in ["[::ffff:10.0.0.1]:1", "224.0.0.1:1", "0.0.0.0:0", "a"] {
            c.write_member(address, MemberPhase::Active);
        }
        c.disconnect();
        c.run_for(SECOND);
        assert_eq!(c.seen.dials.iter().map(|at| at.as_str()).collect::<Vec<_>>(), ["0.0.0.0:0"]);
    }),
    ("D-13", "extreme times and durations", Ignored, |c| {
        for number in [0, i64::MAX as u64, i64::MIN as u64, u64::MAX] {
            let sent = Time::from_micros(number);
            let wall = WallTime::from_millis(number);
            let hello = c.hello.clone().expect("the victim has greeted");
            for echo in [None, Some(sent), hello.echo] {
                c.send(Message::Hello(Hello { sent, wall, echo, ..hello.clone() }));
            }
            c.send(digest(vec![digest_row(&c.b, 0, number)]));
        }
    }),
    ("C-9", "stamps of zero, an hour ahead, and the maximum", Bounded, |c| {
        let wall = c.node("a").last_stamp().wall().as_millis();
        for stamp in [0, (wall + 3_600_000) << 16, u64::MAX] {
            c.write(&Key::Name(scope(), name("new")), name_entry(1, stamp, bytes(0)).encode());
        }
        let ahead = Duration::from_millis(c.node("a").last_stamp().wall().as_millis() - wall);
        assert!(ahead <= HybridClock::AHEAD_MAX, "{ahead:?}");
    }),
    ("D-16", "the highest heartbeat counters", Ignored, |c| {
        for counter in [u64::MAX - 1, u64::MAX] {
            for of in [c.a.clone(), c.b.clone(), c.x.clone()] {
                c.send(heartbeat(&of, counter, 0, LinkStatus::Open));
            }
        }
        c.run_for(4 * SECOND);
    }),
    ("D-16", "the highest incarnation counters", Reported("jumps too far"), |c| {
        for counter in [u64::MAX - 1, u64::MAX] {
            c.send_as(Incarnation { counter, nonce: 1 }, digest(vec![]));
        }
    }),
    ("D-16", "a counter of 65 bits", Closes("malformed"), |c| {
        c.send_invalid(PROBE, &(1_u128 << 64))
    }),
];

#[test]
fn malformed_frames() {
    run(STRUCTURE);
}

#[test]
fn extreme_values() {
    run(VALUES);
}
