//! Passes arbitrary requests, frames and faults to the data planes of two nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use ordu_core::messages::{CallInfo, EndReason, Router, RouterInput, RouterOutput};
use ordu_core::{
    Blob, CallId, Incarnation, MemberId, MemberStatus, MemberView, Name, NodeId, ProcessId, Scope,
    Target, Time, ViewChange,
};

use crate::fuzz::bytes::Bytes;

/// The outcome of one run; equal for equal bytes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MessagesRun {
    /// The number of messages that processes received.
    pub delivered: u32,
    /// The number of calls that returned a reply.
    pub replied: u32,
    /// The number of monitors that reported an end.
    pub ended: u32,
    /// The number of sessions that ended because of an invalid frame.
    pub refused: u32,
}

/// Lets the users of two nodes call, send, publish and monitor, as `bytes` specify.
///
/// Frames are lost, repeated, reordered, altered and forged. Sessions end, members go down, and
/// processes stop. Each request is answered exactly once. An input causes few outputs, and handles
/// all timers that are due.
///
/// # Panics
///
/// Panics if any of that does not hold.
pub fn messages(bytes: &[u8]) -> MessagesRun {
    let mut scenario = Scenario::new();
    Bytes::new(bytes).for_each_step(STEPS_MAX, |step, bytes| scenario.step(step, bytes));
    scenario.end()
}

const STEPS_MAX: usize = 128;
/// The number of processes that a node can have.
const PROCESSES: u64 = 4;

#[derive(Default)]
struct Scenario {
    nodes: [DataPlane; 2],
    now: Time,
    /// The number of requests so far. The number of a request is its tag.
    tags: u64,
    steps: usize,
    run: MessagesRun,
}

/// A node without its state machine.
#[derive(Default)]
struct DataPlane {
    router: Router<u64>,
    /// The frames from this node that have not arrived.
    in_flight: Vec<Blob>,
    /// The requests without an answer.
    open: BTreeSet<u64>,
    /// The calls that the processes of this node have not answered.
    calls: Vec<CallId>,
}

impl Scenario {
    /// Creates two members with a session. Each of them runs the process 1.
    fn new() -> Self {
        let mut scenario = Self::default();
        for at in 0..2 {
            scenario.handle(at, RouterInput::Joined(member_id(at, 1)));
            for of in 0..2 {
                scenario.handle(at, member(of, Some((1, MemberStatus::Alive))));
                let process = process(of, 1, 1);
                let metadata = Some(Blob::default());
                let (scope, group) = group();
                let change = ViewChange::Group { scope, group, process, metadata };
                scenario.handle(at, RouterInput::View(change));
            }
            scenario.handle(at, RouterInput::Started { number: 1 });
        }
        scenario.reconnect();
        scenario
    }

    fn step(&mut self, step: u8, bytes: &mut Bytes<'_>) {
        self.steps += 1;
        let at = usize::from((step >> 4) & 1);
        match step % 16 {
            0..=4 => self.request(at, step % 16, bytes),
            5 => {
                let place = usize::from(bytes.byte()) % self.nodes[at].open.len().max(1);
                if let Some(tag) = self.nodes[at].open.iter().nth(place).copied() {
                    self.handle(at, RouterInput::Cancel { tag });
                    // If its deadline has passed, the call was answered before it was canceled.
                    self.nodes[at].open.remove(&tag);
                }
            }
            6 => {
                if let Some(call) = self.nodes[at].calls.pop() {
                    let result = Ok(Blob::from(bytes.take(3)));
                    self.handle(at, RouterInput::Answer { call, result });
                }
            }
            7 => {
                let change = bytes.byte();
                let number = u64::from(change) % PROCESSES;
                let input = match change >> 6 {
                    0 | 1 => RouterInput::Started { number },
                    2 => RouterInput::Stopping { number },
                    3.. => RouterInput::Ended { number, reason: EndReason::Finished },
                };
                self.handle(at, input);
            }
            8..=10 => {
                if !self.nodes[at].in_flight.is_empty() {
                    let frame = self.nodes[at].in_flight.remove(0);
                    self.deliver(at, frame);
                }
            }
            11..=13 => {
                if let Some(frame) = self.faulty_frame(at, step % 16, bytes) {
                    self.deliver(at, frame);
                }
            }
            14 => self.reconnect(),
            _ => {
                let change = bytes.byte();
                let status = if change & 1 == 0 { MemberStatus::Alive } else { MemberStatus::Down };
                let view = (change < 128).then_some((u64::from((change >> 1) & 1) + 1, status));
                self.handle(at, member(1 - at, view));
                self.now = self.now + bytes.duration(Duration::from_secs(1));
                self.handle(at, RouterInput::Tick);
            }
        }
    }

    fn request(&mut self, at: usize, kind: u8, bytes: &mut Bytes<'_>) {
        self.tags += 1;
        let tag = self.tags;
        let to = bytes.byte();
        let counter = u64::from((to >> 1) & 1) + 1;
        let number = u64::from(to >> 2) % PROCESSES;
        let process = process(usize::from(to & 1), counter, number);
        let payload = Blob::from(tag.to_le_bytes());
        self.nodes[at].open.insert(tag);
        let to = Target::Process(process.clone());
        let input = match kind {
            0 | 1 => {
                let remaining = bytes.duration(Duration::from_secs(5));
                let info = CallInfo { remaining, ..CallInfo::default() };
                RouterInput::Call { tag, to, info, payload }
            }
            2 => RouterInput::Send { tag, to, payload },
            3 => {
                let (scope, group) = group();
                RouterInput::Publish { tag, scope, group, payload }
            }
            _ => RouterInput::Monitor { tag, process },
        };
        self.handle(at, input);
    }

    /// Returns a frame in flight from the node `from` once more, an altered one, or a forged one.
    fn faulty_frame(&self, from: usize, kind: u8, bytes: &mut Bytes<'_>) -> Option<Blob> {
        if kind == 13 {
            let header = [64 + bytes.byte() % 8, bytes.byte()];
            let length = usize::from(bytes.byte());
            return Some(Blob::from([header.as_slice(), bytes.take(length)].concat()));
        }
        let in_flight = &self.nodes[from].in_flight;
        let place = usize::from(bytes.byte()) % in_flight.len().max(1);
        let mut frame = in_flight.get(place)?.as_bytes().to_vec();
        if kind == 12 {
            // Altered frames get further into the decoder than random bytes.
            let place = bytes.below(frame.len());
            frame[place] ^= bytes.byte();
        }
        Some(Blob::from(frame))
    }

    fn deliver(&mut self, from: usize, frame: Blob) {
        self.handle(1 - from, RouterInput::Frame { from: node_id(from), frame });
    }

    fn reconnect(&mut self) {
        for at in 0..2 {
            self.nodes[at].in_flight.clear();
            self.handle(at, RouterInput::Disconnected { peer: node_id(1 - at) });
        }
        for at in 0..2 {
            self.handle(at, RouterInput::Connected { peer: node_id(1 - at) });
        }
    }

    /// Passes an input to a node, and carries out the outputs.
    fn handle(&mut self, at: usize, input: RouterInput<u64>) {
        let is_tick = matches!(input, RouterInput::Tick);
        let mut outputs = 0;
        let mut must_disconnect = false;
        self.nodes[at].router.handle(self.now, input);
        while let Some(output) = self.nodes[at].router.poll_output() {
            outputs += 1;
            must_disconnect |= matches!(output, RouterOutput::Disconnect { .. });
            self.carry_out(at, output);
        }
        // Each step opens at most one call or monitor, and each can cause two outputs.
        assert!(outputs <= 8 + 2 * self.steps, "{outputs} outputs after {} steps", self.steps);
        let timeout = self.nodes[at].router.poll_timeout();
        let is_due = timeout.is_some_and(|timeout| timeout <= self.now);
        assert!(!(is_tick && is_due), "a timer is still due after it was handled");
        if must_disconnect {
            self.run.refused += 1;
            self.reconnect();
        }
    }

    fn carry_out(&mut self, at: usize, output: RouterOutput<u64>) {
        let node = &mut self.nodes[at];
        match output {
            RouterOutput::Send { to, frame } => {
                assert_eq!(to, node_id(1 - at), "a node sent a frame to itself");
                node.in_flight.push(frame);
            }
            RouterOutput::Deliver { number, call, .. } => {
                assert!(number < PROCESSES, "a process that never ran received a message");
                self.run.delivered += 1;
                node.calls.extend(call);
            }
            RouterOutput::Reply { tag, result } => {
                assert!(node.open.remove(&tag), "call {tag} was answered twice");
                self.run.replied += u32::from(result.is_ok());
            }
            RouterOutput::Ended { tag, .. } => {
                assert!(node.open.remove(&tag), "monitor {tag} was answered twice");
                self.run.ended += 1;
            }
            RouterOutput::Sent { tag, .. } => {
                assert!(node.open.remove(&tag), "message {tag} was answered twice");
            }
            RouterOutput::Disconnect { .. }
            | RouterOutput::Dropped { .. }
            | RouterOutput::Gap
            | RouterOutput::OutOfOrder { .. } => (),
        }
    }

    /// Lets all deadlines pass, and ends all processes and members. No request stays open.
    fn end(mut self) -> MessagesRun {
        self.steps += 1;
        self.now = Time::from_micros(u64::MAX);
        for at in 0..2 {
            self.handle(at, member(1 - at, None));
            for number in 0..PROCESSES {
                let reason = EndReason::Stopped;
                self.handle(at, RouterInput::Ended { number, reason });
            }
        }
        for node in &self.nodes {
            assert!(node.open.is_empty(), "requests without an answer: {:?}", node.open);
            assert_eq!(node.router.poll_timeout(), None, "a timer without a deadline");
        }
        self.run
    }
}

fn node_id(at: usize) -> NodeId {
    NodeId::new(["a", "b"][at]).expect("a letter is a valid id")
}

fn member_id(at: usize, counter: u64) -> MemberId {
    MemberId::new(node_id(at), Incarnation { counter, nonce: 1 })
}

fn process(at: usize, counter: u64, number: u64) -> ProcessId {
    ProcessId { member_id: member_id(at, counter), number }
}

fn group() -> (Scope, Name) {
    (Scope::named("rooms"), Name::new("lobby").expect("the name is valid"))
}

/// Returns a change of the member `at`: the counter of its incarnation, and its status.
fn member(at: usize, state: Option<(u64, MemberStatus)>) -> RouterInput<u64> {
    let node = node_id(at);
    let view = state.map(|(counter, status)| {
        MemberView::new(node.clone(), Incarnation { counter, nonce: 1 }, status)
    });
    RouterInput::View(ViewChange::Member { node, view })
}
