use alloc::vec;
use alloc::vec::Vec;
use core::assert_matches;

use super::*;
use crate::api::{Holder, MemberStatus, MemberView};
use crate::testing::network::{Action, Machine, Network, Signal, id, member};

/// The local id of the process that each node runs.
const NUMBER: u64 = 7;
const TIMEOUT: Duration = Duration::from_secs(5);

fn process(at: usize) -> ProcessId {
    ProcessId { member_id: member(at, 2), number: NUMBER }
}

fn peer_status(at: usize, counter: u64, status: MemberStatus) -> RouterInput<u32> {
    let view = Some(MemberView::new(id(at), member(at, counter).incarnation(), status));
    RouterInput::View(ViewChange::Member { node: id(at), view })
}

fn call_to(tag: u32, to: Target) -> RouterInput<u32> {
    let info = CallInfo { remaining: TIMEOUT, ..CallInfo::default() };
    RouterInput::Call { tag, to, info, payload: Blob::from("?") }
}

fn call(tag: u32, at: usize) -> RouterInput<u32> {
    call_to(tag, Target::Process(process(at)))
}

fn monitor(tag: u32, at: usize) -> RouterInput<u32> {
    RouterInput::Monitor { tag, process: process(at) }
}

fn ended(reason: EndReason) -> RouterInput<u32> {
    RouterInput::Ended { number: NUMBER, reason }
}

/// Two members with a session. Frames arrive without delay.
type Net = Network<Router<u32>>;

/// The outputs of the two routers in a `Net`, except for frames.
type Outputs = Vec<(usize, RouterOutput<u32>)>;

impl Machine for Router<u32> {
    type Frame = Blob;
    type Report = RouterOutput<u32>;

    fn handle(&mut self, now: Time, signal: Signal<Blob>) {
        let input = match signal {
            Signal::Connected(peer) => RouterInput::Connected { peer },
            Signal::Disconnected(peer) => RouterInput::Disconnected { peer },
            Signal::Frame(from, frame) => RouterInput::Frame { from, frame },
            Signal::Refused(_) | Signal::Tick => RouterInput::Tick,
        };
        self.handle(now, input);
    }

    fn drain(&mut self, _: Time, actions: &mut Vec<Action<Self>>) {
        while let Some(output) = self.poll_output() {
            if let RouterOutput::Send { to, frame } = output {
                actions.push(Action::Send(to, frame));
            } else {
                actions.push(Action::Report(output));
            }
        }
    }
}

impl Net {
    fn start() -> Self {
        let mut net = Self::new(0);
        for at in 0..2 {
            net.add(at, id(at), Router::new());
            for input in [
                RouterInput::Joined(member(at, 2)),
                peer_status(0, 2, MemberStatus::Alive),
                peer_status(1, 2, MemberStatus::Alive),
                RouterInput::Started { number: NUMBER },
            ] {
                assert_eq!(net.handle(at, input), []);
            }
        }
        assert_eq!(net.after(Self::connect), []);
        net
    }

    /// Passes an input to one node, and delivers all resulting frames. `at` is the node's index.
    fn handle(&mut self, at: usize, input: RouterInput<u32>) -> Outputs {
        self.after(|net, _, _| net.with(at, |router, now| router.handle(now, input)))
    }

    /// Applies `act` to the two nodes, and delivers all resulting frames.
    fn after(&mut self, act: impl FnOnce(&mut Self, usize, usize)) -> Outputs {
        act(self, 0, 1);
        self.deliver_all();
        self.log.drain(..).map(|(_, at, output)| (at, output)).collect()
    }

    /// Checks that no call and no monitor is open.
    fn assert_idle(&mut self) {
        for at in 0..2 {
            assert!(self[at].served.is_empty(), "{:?}", self[at]);
            assert!(self[at].watched.values().all(Set::is_empty), "{:?}", self[at]);
            assert_eq!(self.handle(at, RouterInput::Disconnected { peer: id(1 - at) }), []);
            assert!(self[at].peers.get_mut(&id(at)).unwrap().handle_disconnected().is_empty());
            let router = &self[at];
            let is_idle = router.waits.is_empty() && router.peers.values().all(Peer::is_idle);
            assert!(is_idle, "{router:?}");
        }
    }
}

/// Asserts that `outputs` is exactly one call delivery on node `at`. Returns the id of the call.
fn delivered(outputs: &[(usize, RouterOutput<u32>)], at: usize) -> CallId {
    let [(to, RouterOutput::Deliver { number: NUMBER, payload, call: Some(call), .. })] = outputs
    else {
        panic!("expected a delivered call, not {outputs:?}");
    };
    assert_eq!((*to, &**payload), (at, b"?".as_slice()));
    *call
}

fn reply(tag: u32, result: Result<&str, CallError>) -> (usize, RouterOutput<u32>) {
    let result = result.map(|reply| Payload::from(Blob::from(reply)));
    (0, RouterOutput::Reply { tag, result })
}

fn failed(tag: u32, failure: CallFailure, at: usize) -> (usize, RouterOutput<u32>) {
    reply(tag, Err(failure.at(process(at))))
}

#[test]
fn calls_return_the_reply_of_the_process() {
    let mut net = Net::start();
    let scope = Scope::named("shop");
    let name = Name::new("cart").unwrap();
    for at in [0, 1] {
        let holder = Some(Holder::new(process(at), Blob::default()));
        let change = ViewChange::Name { scope, name: name.clone(), holder, loss: None };
        assert_eq!(net.handle(0, RouterInput::View(change)), []);
        let outputs = net.handle(0, call_to(1, Target::Name(scope, name.clone())));
        let open = delivered(&outputs, at);
        let answer = RouterInput::Answer { call: open, result: Ok(Blob::from("!")) };
        assert_eq!(net.handle(at, answer.clone()), [reply(1, Ok("!"))]);
        assert_eq!(net.handle(at, answer), [], "a call is answered once");

        let open = delivered(&net.handle(0, call(2, at)), at);
        let bytes = PAYLOAD_BYTES_MAX + 1;
        let result = Ok(Blob::from(vec![0_u8; bytes]));
        let too_large = failed(2, CallFailure::ReplyTooLarge { bytes }, at);
        assert_eq!(net.handle(at, RouterInput::Answer { call: open, result }), [too_large]);
    }
    net.assert_idle();
}

#[test]
fn calls_fail_when_their_process_or_session_ends() {
    let mut net = Net::start();
    for at in [0, 1] {
        delivered(&net.handle(0, call(1, at)), at);
        assert_eq!(net.handle(at, RouterInput::Stopping { number: NUMBER }), []);
        assert_eq!(net.handle(0, call(2, at)), [failed(2, CallFailure::NoProcess, at)]);
        assert_eq!(net.handle(at, ended(EndReason::Stopped)), [failed(1, CallFailure::Ended, at)]);
        assert_eq!(net.handle(0, call(3, at)), [failed(3, CallFailure::NoProcess, at)]);
        assert_eq!(net.handle(at, RouterInput::Started { number: NUMBER }), []);
    }
    let open = delivered(&net.handle(0, call(4, 1)), 1);
    assert_eq!(net.after(Net::disconnect), [failed(4, CallFailure::Ended, 1)]);
    assert_eq!(net.handle(0, call(5, 1)), [reply(5, Err(CallError::Unreachable { node: id(1) }))]);
    assert_eq!(net.after(Net::connect), []);
    // The call was made in the previous session, so its reply reaches no caller.
    let result = Ok(Blob::from("late"));
    assert_eq!(net.handle(1, RouterInput::Answer { call: open, result }), []);

    delivered(&net.handle(0, call(6, 1)), 1);
    let lost = [failed(6, CallFailure::Ended, 1)];
    assert_eq!(net.handle(0, peer_status(1, 2, MemberStatus::Down)), lost);
    assert_eq!(net.handle(0, peer_status(1, 3, MemberStatus::Alive)), []);
    assert_eq!(net.handle(0, call(7, 1)), [failed(7, CallFailure::NoProcess, 1)]);
    assert_eq!(net.handle(1, ended(EndReason::Finished)), []);
    net.assert_idle();
}

#[test]
fn calls_time_out() {
    let mut net = Net::start();
    for at in [0, 1] {
        let open = delivered(&net.handle(0, call(1, at)), at);
        assert_eq!(net[0].poll_timeout(), Some(net.now + TIMEOUT));
        net.now = net.now + TIMEOUT;
        let timed_out = reply(1, Err(CallError::TimedOut { timeout: TIMEOUT }));
        assert_eq!(net.handle(0, RouterInput::Tick), [timed_out]);
        assert_eq!(net[0].poll_timeout(), None);
        let result = Ok(Blob::from("late"));
        assert_eq!(net.handle(at, RouterInput::Answer { call: open, result }), []);
    }
    net.assert_idle();
}

#[test]
fn invalid_requests_are_refused() {
    let mut router = Router::new();
    let outputs = |router: &mut Router<u32>, input| {
        router.handle(Time::ZERO, input);
        core::iter::from_fn(|| router.poll_output()).map(|output| (0, output)).collect::<Vec<_>>()
    };
    let not_ready = Err(RequestError::NotReady.into());
    assert_eq!(outputs(&mut router, call(1, 0)), [reply(1, not_ready)]);
    assert_eq!(outputs(&mut router, RouterInput::Joined(member(0, 2))), []);
    let free = Target::Name(Scope::named("shop"), Name::new("cart").unwrap());
    assert_eq!(outputs(&mut router, call_to(1, free)), [reply(1, Err(CallError::NotFound))]);

    let bytes = PAYLOAD_BYTES_MAX + 1;
    let max = PAYLOAD_BYTES_MAX;
    let payload = Blob::from(vec![0_u8; bytes]);
    let to = Target::Process(process(0));
    let what = "message".into();
    let result = Err(RequestError::TooLarge { what, bytes, max }.into());
    let sent = (0, RouterOutput::Sent { tag: 1, result });
    assert_eq!(outputs(&mut router, RouterInput::Send { tag: 1, to, payload }), [sent]);
}

#[test]
fn monitors_report_one_end() {
    let mut net = Net::start();
    let end = |tag, reason| (0, RouterOutput::Ended { tag, reason });
    for at in [0, 1] {
        for tag in [1, 2] {
            assert_eq!(net.handle(0, monitor(tag, at)), []);
        }
        assert_eq!(net.handle(0, RouterInput::Cancel { tag: 2 }), []);
        let reason = EndReason::Failed("it panicked".into());
        assert_eq!(net.handle(at, ended(reason.clone())), [end(1, reason)]);
        assert_eq!(net.handle(0, monitor(3, at)), [end(3, EndReason::Unknown)]);
        assert_eq!(net.handle(at, RouterInput::Started { number: NUMBER }), []);
    }

    // A monitor stays active after a reconnect, even if it was created while the nodes were
    // disconnected.
    assert_eq!(net.handle(0, monitor(4, 1)), []);
    assert_eq!(net.after(Net::disconnect), []);
    assert_eq!(net.handle(0, monitor(5, 1)), []);
    assert_eq!(net.after(Net::connect), []);
    let finished = [4, 5].map(|tag| end(tag, EndReason::Finished));
    assert_eq!(net.handle(1, ended(EndReason::Finished)), finished);

    assert_eq!(net.handle(1, RouterInput::Started { number: NUMBER }), []);
    assert_eq!(net.handle(0, monitor(6, 1)), []);
    let down = [end(6, EndReason::NodeDown)];
    assert_eq!(net.handle(0, peer_status(1, 2, MemberStatus::Down)), down);
    assert_eq!(net.handle(0, monitor(7, 1)), [end(7, EndReason::NodeDown)]);
    assert_eq!(net.handle(1, ended(EndReason::Finished)), []);
    net.assert_idle();
}

#[test]
fn messages_reach_all_members_of_a_group() {
    let mut net = Net::start();
    let scope = Scope::named("rooms");
    let group = Name::new("lobby").unwrap();
    for (at, process) in [(0, process(0)), (0, process(1)), (1, process(1))] {
        let group = group.clone();
        let metadata = Some(Blob::default());
        let change = ViewChange::Group { scope, group, process, metadata };
        assert_eq!(net.handle(at, RouterInput::View(change)), []);
    }
    let publish = |tag| {
        let group = group.clone();
        let payload = Blob::from("hi");
        RouterInput::Publish { tag, scope, group, payload }
    };
    let deliver = |at| {
        let payload = Payload::from(Blob::from("hi"));
        let group = Some((scope, group.clone()));
        (at, RouterOutput::Deliver { number: NUMBER, payload, call: None, group })
    };
    let sent = |tag, nodes, unreachable| {
        let result = Ok(Published { nodes, members: nodes, unreachable });
        (0, RouterOutput::Sent { tag, result })
    };
    assert_eq!(net.handle(0, publish(1)), [deliver(0), sent(1, 2, 0), deliver(1)]);
    assert_eq!(net.after(Net::disconnect), []);
    assert_eq!(net.handle(0, publish(2)), [deliver(0), sent(2, 1, 1)]);
}

#[test]
fn undelivered_messages_are_reported() {
    let mut net = Net::start();
    let send =
        || RouterInput::Send { tag: 1, to: Target::Process(process(1)), payload: Blob::from("hi") };
    let result = Ok(Published { nodes: 1, members: 1, unreachable: 0 });
    let sent = (0, RouterOutput::Sent { tag: 1, result });
    let payload = Payload::from(Blob::from("hi"));
    let deliver = (1, RouterOutput::Deliver { number: NUMBER, payload, call: None, group: None });
    assert_eq!(net.handle(0, send()), [sent.clone(), deliver]);
    assert_eq!(net.handle(1, ended(EndReason::Finished)), []);
    let dropped = RouterOutput::Dropped { number: NUMBER, failure: CallFailure::NoProcess };
    assert_eq!(net.handle(0, send()), [sent, (1, dropped)]);
}

#[test]
fn invalid_frame_ends_the_session() {
    let mut net = Net::start();
    delivered(&net.handle(0, call(1, 1)), 1);
    let frame = |bytes: [u8; 3]| RouterInput::Frame { from: id(1), frame: Blob::from(bytes) };
    let disconnect = (0, RouterOutput::Disconnect { peer: id(1) });
    let outputs = net.handle(0, frame([99, 0, 1]));
    assert_eq!(outputs, [failed(1, CallFailure::Ended, 1), disconnect]);
    assert_eq!(net.handle(0, frame([99, 0, 1])), [], "the session has ended");
}

#[test]
fn overtaken_frames_are_reported() {
    let mut net = Net::start();
    let outputs = net.after(|net, _, _| {
        for tag in 0..100 {
            let to = Target::Process(process(1));
            let send = RouterInput::Send { tag, to, payload: Blob::from("?") };
            net.with(0, |router, now| router.handle(now, send));
        }
        net.deliver(99);
    });
    let report = (1, RouterOutput::OutOfOrder { from: id(0) });
    assert_eq!(outputs.iter().filter(|output| **output == report).count(), 99);
}

#[test]
fn request_with_the_tag_of_an_open_one_is_refused() {
    let mut net = Net::start();
    net.handle(0, call(1, 1));
    for input in [call(1, 1), monitor(1, 1)] {
        let result = Err(RequestError::DuplicateId.into());
        assert_eq!(net.handle(0, input), [(0, RouterOutput::Reply { tag: 1, result })]);
    }
    assert_eq!(net[0].open(), 1);
}

#[test]
fn session_with_itself_does_not_disturb_local_calls() {
    let mut net = Net::start();
    net.handle(0, call(1, 0));
    assert_eq!(net.handle(0, RouterInput::Connected { peer: id(0) }), []);
    assert_eq!(net.handle(0, RouterInput::Disconnected { peer: id(0) }), []);
    assert_matches!(net.handle(0, call(2, 0))[..], [(0, RouterOutput::Deliver { .. })]);
}
