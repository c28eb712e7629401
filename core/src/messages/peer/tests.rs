use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec;

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::testing::network::member;

/// The local id of the process that each node runs.
const NUMBER: u64 = 7;

fn process(at: usize) -> ProcessId {
    ProcessId { member_id: member(at, 1), number: NUMBER }
}

fn key(at: usize) -> MemberKey {
    process(at).member_id.key()
}

/// The two ends of a session: `a` calls and monitors the process on the node of `b`.
#[derive(Default)]
struct Pair {
    a: Peer<u32>,
    b: Peer<u32>,
}

impl Pair {
    fn connected() -> Self {
        let mut pair = Self::default();
        assert!(pair.a.handle_connected().is_empty() && pair.b.handle_connected().is_empty());
        pair
    }

    /// Passes a frame to `b`, which has the incarnation `me`.
    fn ask(&mut self, me: MemberKey, frame: &Blob) -> Arrival<u32> {
        self.b.handle_frame(me, frame).unwrap()
    }

    fn answer(&mut self, frame: &Blob) -> Arrival<u32> {
        self.a.handle_frame(key(0), frame).unwrap()
    }

    fn call(&mut self, tag: u32) -> RemoteCall {
        let frame = self.a.call(&process(1), &CallInfo::default(), AnswerWhen::Handled, b"", tag).1;
        let arrival = self.ask(key(1), &frame);
        let Arrival::Message { call: Some((call, ..)), .. } = arrival else {
            panic!("{arrival:?}")
        };
        call
    }

    fn monitor(&mut self, tag: u32) -> RemoteCall {
        let (_, frame) = self.a.monitor(&process(1), tag);
        let arrival = self.ask(key(1), &frame);
        let Arrival::Monitor { monitor, .. } = arrival else { panic!("{arrival:?}") };
        monitor
    }

    /// Checks how `b` refuses a call and a monitor, if it has the incarnation `me`.
    fn assert_refuses(&mut self, me: MemberKey, failure: CallFailure, reason: EndReason) {
        let call = self.a.call(&process(1), &CallInfo::default(), AnswerWhen::Handled, b"", 3);
        let answers = [call, self.a.monitor(&process(1), 4)].map(|(_, frame)| {
            let Arrival::Refuse(frame) = self.ask(me, &frame) else { panic!("it was accepted") };
            self.answer(&frame)
        });
        let reply = Arrival::Reply { tag: 3, result: Err(failure) };
        assert_eq!(answers, [reply, Arrival::Ended { tag: 4, reason }]);
    }
}

#[test]
fn bundle_carries_small_messages_to_one_incarnation() {
    let Pair { mut a, mut b } = Pair::connected();
    let mut bundle = Bundle::default();
    assert!(!bundle.push(&process(1), &[0; 16 << 10]));
    assert_eq!(a.send_bundle(&bundle), None);
    assert!(bundle.push(&process(1), b"") && bundle.push(&process(1), b"xy"));
    assert!(!bundle.push(&process(0), b"z"));
    for (me, is_misaddressed) in [(key(1), false), (key(0), true)] {
        let messages = ["", "xy"].map(|text| (NUMBER, Blob::from(text).into())).into();
        let arrival = b.handle_frame(me, &a.send_bundle(&bundle).unwrap());
        assert_eq!(arrival, Ok(Arrival::Bundle { messages, is_misaddressed }));
    }
    for missing in 1..12 {
        let frame = a.send_bundle(&bundle).unwrap();
        let cut = Blob::from(&frame[..frame.len() - missing]);
        assert_eq!(b.handle_frame(key(1), &cut), Err(WireError::Malformed));
    }
}

#[test]
fn messages_for_other_incarnations_are_refused() {
    let mut pair = Pair::connected();
    let other = MemberKey(1);
    pair.assert_refuses(other, CallFailure::NoProcess, EndReason::NodeDown);
    let sent = pair.a.send(&process(1), b"x");
    assert_eq!(pair.ask(other, &sent), Arrival::Misaddressed { number: NUMBER });
    let group = (Scope::named("rooms"), Name::new("lobby").unwrap());
    let published = pair.a.publish((key(1), NUMBER), &group, b"x");
    assert_eq!(pair.ask(other, &published), Arrival::Nothing);
    assert!(pair.b.served.is_empty() && pair.a.open.is_empty());
}

#[test]
fn open_calls_of_a_peer_are_limited() {
    let mut pair = Pair::connected();
    let calls = Vec::from_iter((0..SERVED_MAX as u32).map(|tag| pair.call(tag)));
    pair.assert_refuses(key(1), CallFailure::Overloaded, EndReason::Unknown);
    assert!(pair.b.reply(calls[0], Ok(b"done")).is_some());
    pair.call(9);
}

#[test]
fn hostile_frames_change_nothing() {
    let mut pair = Pair::connected();
    let monitor = pair.monitor(1);
    let call = pair.call(2);

    // The peer sends the wrong types of answer: `Reply` to a monitor, and `Ended` to a call.
    let reply = pair.b.encode_reply(monitor.key, Ok(b"x"));
    let ended = pair.b.encode_ended(call.key, EndReason::Finished);
    assert_eq!([pair.answer(&reply), pair.answer(&ended)], [Arrival::Nothing, Arrival::Nothing]);
    // The peer sends a monitor request with the same key as an open call.
    let frame = pair.a.encode(&Header::Monitor { to: key(1), key: call.key, number: 1 }, &[]);
    assert_eq!(pair.b.handle_frame(key(1), &frame), Err(WireError::Malformed));
    // After the highest possible sequence number, the receiver drops all frames.
    let last = frame::encode(u64::MAX, &Header::Forget { key: CallKey(9) }, &[]);
    assert_eq!(pair.ask(key(1), &last), Arrival::Nothing);
    assert_eq!(pair.ask(key(1), &last), Arrival::OutOfOrder);
    assert_eq!(pair.b.served.len(), 2);
}

/// The transport can send frames in a new session before `handle_connected` is called.
#[test]
fn monitor_can_be_sent_before_the_session_is_reported() {
    let mut pair = Pair::connected();
    assert!(pair.b.handle_disconnected().is_empty() && pair.b.handle_connected().is_empty());
    let monitor = pair.monitor(1);
    assert!(pair.a.handle_disconnected().is_empty());
    for frame in pair.a.handle_connected() {
        assert_eq!(pair.ask(key(1), &frame), Arrival::Nothing);
    }
    let frame = pair.b.ended(monitor, &EndReason::Finished).unwrap();
    assert_eq!(pair.answer(&frame), Arrival::Ended { tag: 1, reason: EndReason::Finished });
}

#[test]
fn lost_incarnation_ends_its_calls_and_monitors() {
    let mut pair = Pair::connected();
    pair.call(1);
    pair.monitor(2);
    assert_eq!(pair.a.handle_member(Some(key(1))), []);
    let lost = [(1, EndReason::NodeDown), (2, EndReason::NodeDown)];
    assert_eq!(pair.a.handle_member(Some(MemberKey(1))), lost);
    assert!(!pair.a.is_idle());
    pair.monitor(3);
    assert!(pair.a.handle_disconnected().is_empty() && !pair.a.is_idle());
    assert_eq!(pair.a.handle_member(None), [(3, EndReason::NodeDown)]);
    assert!(pair.a.is_idle());
}

#[test]
fn details_of_a_call_are_limited() {
    let mut pair = Pair::connected();
    let path: Vec<_> = (0..20).map(|number| (MemberKey(number), number)).collect();
    let trace = Some(TraceContext { trace_id: [1; 16], span_id: [2; 8], flags: 1 });
    let info = CallInfo { remaining: Duration::MAX, path: path.clone(), trace };
    let (id, frame) = pair.a.call(&process(1), &info, AnswerWhen::Delivered, b"x", 1);

    let remaining = Duration::from_secs(24 * 60 * 60);
    let info = CallInfo { remaining, path: path[4..].to_vec(), trace };
    let call = Some((pair.b.remote_call(id), info, AnswerWhen::Delivered));
    let payload = Blob::from("x").into();
    assert_eq!(pair.ask(key(1), &frame), Arrival::Message { number: NUMBER, payload, call });
}

#[test]
fn long_texts_are_cut() {
    let mut pair = Pair::connected();
    let monitor = pair.monitor(1);
    let text = |length| "x".repeat(length);
    let failures: [fn(String) -> CallFailure; 4] = [
        |text| CallFailure::OtherKind { kind: text.clone(), expected: text },
        |reason| CallFailure::Malformed { reason },
        |reason| CallFailure::UnencodableReply { reason },
        |method| CallFailure::UnknownMethod { method },
    ];
    for failure in failures {
        let call = pair.call(2);
        let frame = pair.b.reply(call, Err(failure(text(5_000)))).unwrap();
        let result = Err(failure(text(1_024)));
        assert_eq!(pair.answer(&frame), Arrival::Reply { tag: 2, result });
    }

    let reason = |length| EndReason::Failed(text(length));
    assert!(pair.b.is_open(monitor));
    let frame = pair.b.ended(monitor, &reason(5_000)).unwrap();
    assert_eq!(pair.answer(&frame), Arrival::Ended { tag: 1, reason: reason(1_024) });
    assert_eq!((pair.b.is_open(monitor), pair.b.ended(monitor, &reason(1))), (false, None));
}

type Index = prop::sample::Index;

/// An action that one of two simulated nodes takes. An `Index` selects the call, monitor or frame
/// to act on.
#[derive(Clone, Debug)]
enum Step {
    Call,
    Send,
    Monitor,
    Cancel(Index),
    /// Answers a call from the other node.
    Answer(Index),
    /// Notifies one of the other node's monitors that the monitored process has ended.
    End(Index),
    /// Delivers one of the frames in flight from this node, possibly out of order.
    Deliver(Index),
    DeliverFirst,
    Lose(Index),
    Repeat(Index),
    /// Ends the session, and starts a new one.
    Reconnect,
}

fn steps() -> impl Strategy<Value = (usize, Step)> {
    let index = any::<Index>;
    let step = prop_oneof![
        6 => Just(Step::Call),
        3 => Just(Step::Send),
        2 => Just(Step::Monitor),
        2 => index().prop_map(Step::Cancel),
        5 => index().prop_map(Step::Answer),
        1 => index().prop_map(Step::End),
        3 => index().prop_map(Step::Deliver),
        12 => Just(Step::DeliverFirst),
        1 => index().prop_map(Step::Lose),
        2 => index().prop_map(Step::Repeat),
        1 => Just(Step::Reconnect),
    ];
    (0..2_usize, step)
}

/// One of the two simulated nodes, with its calls, its monitors and its test process.
#[derive(Default)]
struct Side {
    peer: Peer<u32>,
    /// The frames that this node has sent, and that the other node has not received yet.
    in_flight: Vec<Blob>,
    /// The calls and monitors that this node has started and that have not ended yet, by tag.
    open: BTreeMap<u32, CallKey>,
    /// The unanswered incoming calls, each with its message. Includes calls from ended sessions.
    calls: Vec<(RemoteCall, u32)>,
    /// The other node's monitors of this node's process. Includes monitors from sessions that have
    /// ended.
    monitors: BTreeSet<RemoteCall>,
    /// The last message that the process received.
    received: u32,
}

impl Side {
    fn handle(&mut self, arrival: Arrival<u32>) {
        match arrival {
            Arrival::Message { number, payload, call } => {
                assert_eq!(number, NUMBER);
                let message = u32::from_le_bytes((*payload).try_into().unwrap());
                let last = self.received;
                assert!(last < message, "message {message} arrived after message {last}");
                self.received = message;
                self.calls.extend(call.map(|(call, ..)| (call, message)));
            }
            Arrival::Monitor { number, monitor } => {
                assert_eq!(number, NUMBER);
                assert!(self.monitors.insert(monitor), "a monitor arrived twice");
            }
            Arrival::Forget { number, dropped } => {
                assert_eq!(number, NUMBER);
                let call = self.calls.iter().position(|(call, _)| *call == dropped);
                let call = call.map(|position| self.calls.remove(position));
                let is_known = call.is_some() || self.monitors.remove(&dropped);
                assert!(is_known, "an unknown call or monitor was dropped");
            }
            Arrival::Reply { tag, result } => {
                let reply = result.unwrap();
                assert!(*reply == tag.to_le_bytes(), "call {tag} got another reply");
                self.close(tag);
            }
            Arrival::Ended { tag, reason } => {
                assert_eq!(reason, EndReason::Finished);
                self.close(tag);
            }
            Arrival::Nothing | Arrival::OutOfOrder => (),
            Arrival::Refuse(_)
            | Arrival::Hold(_)
            | Arrival::Bundle { .. }
            | Arrival::Group { .. }
            | Arrival::Misaddressed { .. } => {
                panic!("unexpected {arrival:?}")
            }
        }
    }

    fn close(&mut self, tag: u32) {
        assert!(self.open.remove(&tag).is_some(), "tag {tag} was returned twice");
    }

    fn answer(&mut self, which: usize) {
        let (call, message) = self.calls.remove(which);
        self.in_flight.extend(self.peer.reply(call, Ok(message.to_le_bytes().as_slice())));
        assert_eq!(self.peer.reply(call, Err(CallFailure::Ended)), None, "a call has one answer");
    }

    fn end(&mut self, monitor: RemoteCall) {
        self.monitors.remove(&monitor);
        self.in_flight.extend(self.peer.ended(monitor, &EndReason::Finished));
    }
}

#[derive(Default)]
struct World {
    sides: [Side; 2],
    /// The number of steps so far. Each step uses this number as the unique id of its call, monitor
    /// or message.
    tags: u32,
}

impl World {
    fn step(&mut self, at: usize, step: &Step) {
        self.tags += 1;
        let tag = self.tags;
        let to = process(1 - at);
        let side = &mut self.sides[at];
        let in_flight = side.in_flight.len();
        match step {
            Step::Call => {
                let info = CallInfo::default();
                let message = tag.to_le_bytes();
                let (key, frame) = side.peer.call(&to, &info, AnswerWhen::Handled, &message, tag);
                side.open.insert(tag, key);
                side.in_flight.push(frame);
            }
            Step::Send => side.in_flight.push(side.peer.send(&to, &tag.to_le_bytes())),
            Step::Monitor => {
                let (key, frame) = side.peer.monitor(&to, tag);
                side.open.insert(tag, key);
                side.in_flight.push(frame);
            }
            Step::Cancel(which) if !side.open.is_empty() => {
                let (&tag, &key) = side.open.iter().nth(which.index(side.open.len())).unwrap();
                let (returned, frame) = side.peer.cancel(key).unwrap();
                assert_eq!(returned, tag);
                assert_eq!(side.peer.cancel(key), None);
                side.in_flight.extend(frame);
                side.close(tag);
            }
            Step::Answer(which) if !side.calls.is_empty() => {
                side.answer(which.index(side.calls.len()));
            }
            Step::End(which) if !side.monitors.is_empty() => {
                let monitor = side.monitors.iter().nth(which.index(side.monitors.len()));
                let monitor = *monitor.unwrap();
                side.end(monitor);
            }
            Step::Deliver(which) if 0 < in_flight => self.deliver(at, which.index(in_flight)),
            Step::DeliverFirst if 0 < in_flight => self.deliver(at, 0),
            Step::Lose(which) if 0 < in_flight => {
                side.in_flight.remove(which.index(in_flight));
            }
            Step::Repeat(which) if 0 < in_flight => {
                let again = side.in_flight[which.index(in_flight)].clone();
                side.in_flight.push(again);
            }
            Step::Reconnect => self.reconnect(),
            Step::Cancel(_) | Step::Answer(_) | Step::End(_) | Step::Deliver(_) => (),
            Step::DeliverFirst | Step::Lose(_) | Step::Repeat(_) => (),
        }
    }

    /// Delivers a frame in flight to the other node. `from` is the index of the sender.
    fn deliver(&mut self, from: usize, which: usize) {
        let frame = self.sides[from].in_flight.remove(which);
        let side = &mut self.sides[1 - from];
        let arrival = side.peer.handle_frame(key(1 - from), &frame).unwrap();
        side.handle(arrival);
    }

    fn reconnect(&mut self) {
        for side in &mut self.sides {
            for tag in side.peer.handle_disconnected() {
                side.close(tag);
            }
            side.in_flight = side.peer.handle_connected();
        }
    }

    /// Starts a new session, and answers all calls and monitors.
    fn heal(&mut self) {
        self.reconnect();
        for at in [0, 1, 0, 1] {
            while !self.sides[at].in_flight.is_empty() {
                self.deliver(at, 0);
            }
            let other = &mut self.sides[1 - at];
            while !other.calls.is_empty() {
                other.answer(0);
            }
            while let Some(monitor) = other.monitors.first().copied() {
                other.end(monitor);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(ordu_fixtures::cases(512)))]

    /// A process may miss messages, but receives the rest in order. Each call or monitor ends
    /// exactly once.
    #[test]
    fn calls_end_once_after_any_network_faults(steps in vec(steps(), 0..200)) {
        let mut world = World::default();
        world.reconnect();
        for (at, step) in &steps {
            world.step(*at, step);
        }
        world.heal();
        for side in &mut world.sides {
            prop_assert!(side.open.is_empty(), "open tags: {:?}", side.open);
            prop_assert!(side.peer.served.is_empty());
            prop_assert_eq!(side.peer.handle_disconnected(), Vec::<u32>::new());
            prop_assert!(side.peer.is_idle());
        }
    }
}
