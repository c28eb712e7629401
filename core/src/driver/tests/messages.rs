//! Invalid calls, replies and monitors.

use core::assert_matches;

use super::*;
use crate::codec::decode_prefix;
use crate::messages::{EndReason, TraceContext};

// The type bytes of frames.
const CALL: u8 = 64;
const REPLY: u8 = 65;
const SEND: u8 = 66;
const MONITOR: u8 = 68;
const ENDED: u8 = 69;
const FORGET: u8 = 70;

/// How many calls and monitors a peer can have open.
const OPEN_MAX: u64 = 1 << 16;

/// Calls a process on the attacked node `a`, with the longest possible timeout.
fn call(c: &mut Cluster, (to, number): (MemberKey, u64), key: u64, payload: &[u8]) {
    let path = Vec::<(MemberKey, u64)>::new();
    let trace = None::<TraceContext>;
    let fields = (to, CallKey(key), number, u64::MAX, AnswerWhen::Handled, path, trace);
    c.send_data(CALL, &fields, payload);
}

fn cart(c: &Cluster) -> (MemberKey, u64) {
    (c.a.key(), c.cart.number)
}

/// Decodes the frames that the attacker has received. Returns each frame's `CallKey` and the field
/// after that key.
fn answers<T: serde::de::DeserializeOwned>(c: &Cluster) -> Vec<(CallKey, T)> {
    let decode = |frame: &Blob| decode_prefix::<(u64, _)>(&frame[2..]).expect("it is valid").1;
    c.seen.frames.iter().map(decode).collect()
}

fn results(c: &Cluster) -> Vec<Result<(), CallFailure>> {
    answers(c).into_iter().map(|(_, result)| result).collect()
}

const MESSAGES: &[Row] = &[
    ("G-1", "messages to a dead process and to another incarnation", Ignored, |c| {
        for to in [(c.a.key(), 1_000), (MemberKey(1), c.cart.number)] {
            c.send_data(SEND, &to, b"hello");
            call(c, to, 1, b"hello");
        }
        assert_eq!((results(c), c.seen.deliveries), (vec![Err(CallFailure::NoProcess); 2], 0));
    }),
    ("G-3", "replies to calls that the victim made to another node, or never", Ignored, |c| {
        let process = c.spawn("b");
        c.call("a", &process, bytes(0), 3_600 * SECOND);
        for key in [0, 1, 1 << 32, u64::MAX] {
            c.send_data(REPLY, &(CallKey(key), Ok::<(), CallFailure>(())), b"forged");
        }
        assert_eq!(c.seen.answers, 0);
    }),
    ("G-3", "two replies to one call", Ignored, |c| {
        c.call("a", &ProcessId { member_id: c.x.clone(), number: 1 }, bytes(1), SECOND);
        let (_, key) = answers::<CallKey>(c)[0];
        for _ in 0..2 {
            c.send_data(REPLY, &(key, Ok::<(), CallFailure>(())), b"twice");
        }
        assert_eq!(c.seen.answers, 1);
    }),
    ("G-3", "the answer to an operation that went to another node", Bounded, |c| {
        let process = c.spawn("b");
        let value = bytes(0);
        let replicas = Replicas::One;
        let scope = scope();
        let name = name("remote");
        let id = c.submit("a", Command::Register { scope, name, process, value, replicas });
        c.send(Message::Forwarded(Forwarded { id, result: Err(Refusal::NoProcess) }));
        assert_matches!(c.reply(id), Reply::Write(Ok(_)));
    }),
    ("G-4", "calls that a process never answers", Ignored, |c| {
        (0..OPEN_MAX + 10).for_each(|key| call(c, cart(c), key, b""));
        assert_eq!(c.seen.deliveries as u64, OPEN_MAX);
        assert_eq!(results(c), vec![Err(CallFailure::Overloaded); 10]);
    }),
    ("G-4", "two open calls with one id", Closes("invalid data frame"), |c| {
        (0..2).for_each(|_| call(c, cart(c), 1, b""));
    }),
    ("G-5", "monitors without end", Ignored, |c| {
        for key in 0..OPEN_MAX + 10 {
            c.send_data(MONITOR, &(c.a.key(), CallKey(key), c.cart.number), &[]);
        }
        let refused = (OPEN_MAX..OPEN_MAX + 10).map(|key| (CallKey(key), EndReason::Unknown));
        assert_eq!(answers(c), refused.collect::<Vec<_>>());
    }),
    ("G-6", "the end of an unknown monitor", Ignored, |c| {
        c.send_data(FORGET, &CallKey(7), &[]);
        c.send_data(ENDED, &(CallKey(7), EndReason::Stopped), &[]);
        assert_eq!(c.seen.frames, []);
    }),
    ("G-8", "messages up to the limit", Ignored, |c| {
        for length in [PAYLOAD_BYTES_MAX - 1, PAYLOAD_BYTES_MAX] {
            c.call("b", &c.cart.clone(), bytes(length), SECOND);
        }
        assert_eq!(c.seen.answers, 2);
    }),
    ("G-8", "a message above the limit", Fails("TooLarge"), |c| {
        c.call("b", &c.cart.clone(), bytes(PAYLOAD_BYTES_MAX + 1), SECOND);
    }),
    ("G-8", "a frame above the limit", Closes("invalid data frame"), |c| {
        c.send_data(SEND, &cart(c), &bytes(FRAME_BYTES_MAX));
        assert_eq!(c.seen.deliveries, 0);
    }),
    ("G-10", "a timeout of zero", Fails("TimedOut"), |c| {
        c.call("b", &c.cart.clone(), bytes(0), Duration::ZERO);
    }),
    ("G-10", "an endless timeout", Ignored, |c| {
        c.call("b", &c.cart.clone(), bytes(1), Duration::MAX);
        call(c, cart(c), 1, b"hello");
        assert_eq!((c.seen.answers, results(c)), (1, vec![Ok(())]));
    }),
];

#[test]
fn invalid_messages() {
    run(MESSAGES);
}
