//! Whole nodes on a [`Network`], with processes that start and stop at once.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::api::{Command, Config, Input, Output, ProcessEvent, Reply};
pub use crate::driver::planes::{Planes, PlanesOutput};
use crate::messages::{RouterInput, RouterOutput};
use crate::node::Node;
use crate::testing::network::{Action, Machine, Network, Signal};
use crate::types::limits::FRAME_BYTES_MAX;
use crate::types::{Blob, NodeId, Time, WallTime};
use crate::wire::message::{Envelope, Lane};

const BOOT: Input = Input::WallTime(WallTime::from_millis(1_000_000));

/// The state that each process of a [`Host`] leaves when it stops.
const FINAL_STATE: &str = "the final state";

/// Converts `signal` to an input. A frame is returned as `Err`, together with its sender.
fn input_of<F>(signal: Signal<F>) -> Result<Input, (NodeId, F)> {
    match signal {
        Signal::Connected(peer) => Ok(Input::Connected { peer }),
        Signal::Disconnected(peer) => Ok(Input::Disconnected { peer }),
        Signal::Refused(address) => Ok(Input::Refused { address }),
        Signal::Frame(from, frame) => Err((from, frame)),
        Signal::Tick => Ok(Input::Tick),
    }
}

/// Returns what `output` asks of the network, besides sending.
pub fn action_of<M: Machine>(output: &Output) -> Option<Action<M>> {
    #[allow(clippy::wildcard_enum_match_arm, reason = "other outputs do not concern a network")]
    match output {
        Output::Dial { address } => Some(Action::Dial(address.clone())),
        Output::HangUp { address } => Some(Action::HangUp(address.clone())),
        Output::Disconnect { peer } => Some(Action::Disconnect(peer.clone())),
        Output::Exit(_) => Some(Action::Exit),
        _ => None,
    }
}

/// Returns what a process reports after `output`. A child of the kind `crash` fails at once, and
/// one with the arguments `verbose` fails to start, with a huge reason.
fn reports_after(output: &Output, state: Option<&str>) -> Vec<Input> {
    if let Output::Stop { number, .. } = *output {
        let event = ProcessEvent::Stopped { state: state.map(Blob::from), is_state_lost: false };
        return Vec::from([Input::Process { number, event }]);
    }
    let Output::Start(start) = output else { return Vec::new() };
    let report = |event| Input::Process { number: start.number, event };
    if start.args.as_ref() == b"verbose" {
        return Vec::from([report(ProcessEvent::StartFailed { reason: "é".repeat(1 << 20) })]);
    }
    let exit = || ProcessEvent::Exited { failure: Some("it fails".into()) };
    let events = [ProcessEvent::Started].into_iter().chain((start.kind == "crash").then(exit));
    events.map(report).collect()
}

/// Passes inputs to the node of a [`Host`], and records or changes what a test needs.
pub trait Tap {
    /// Passes `input` and a flush to `node`, and appends the outputs.
    fn handle(&mut self, node: &mut Node, now: Time, input: Input, outputs: &mut Vec<Output>);
}

/// A [`Node`]. It reports its replies, its events and its exit.
pub struct Host<P> {
    /// The state machine under test.
    pub node: Node,
    /// Sees what passes in and out of the node.
    pub tap: P,
    outputs: Vec<Output>,
}

impl<P: Tap> Host<P> {
    /// Passes `input` to the node at the time `now`.
    pub fn input(&mut self, now: Time, input: Input) {
        self.tap.handle(&mut self.node, now, input, &mut self.outputs);
    }
}

impl<P: Tap> Machine for Host<P> {
    type Frame = Envelope;
    type Report = Output;

    fn handle(&mut self, now: Time, signal: Signal<Envelope>) {
        let message = |(from, envelope)| Input::Message { from, envelope };
        self.input(now, input_of(signal).unwrap_or_else(message));
    }

    fn drain(&mut self, now: Time, actions: &mut Vec<Action<Self>>) {
        while !self.outputs.is_empty() {
            for output in mem::take(&mut self.outputs) {
                actions.extend(action_of(&output));
                for input in reports_after(&output, Some(FINAL_STATE)) {
                    self.input(now, input);
                }
                if let Output::Send { to, envelope } = output {
                    actions.push(Action::Send(to, envelope));
                } else if let Output::Reply { .. } | Output::Event(_) | Output::Exit(_) = output {
                    actions.push(Action::Report(output));
                }
            }
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.node.poll_timeout().map(|(at, _)| at)
    }

    fn is_bulk(envelope: &Envelope) -> bool {
        envelope.message.lane() == Lane::Bulk
    }
}

impl<P: Tap> Network<Host<P>> {
    /// Starts a node. Its number is also its seed.
    pub fn boot(&mut self, number: usize, config: Config, tap: P) {
        let id = config.id.clone();
        let node = Node::new(config, number as u64, self.now);
        self.add(number, id, Host { node, tap, outputs: Vec::new() });
        self.input(number, BOOT);
    }

    /// Passes `input` to the node of the host `number`.
    pub fn input(&mut self, number: usize, input: Input) {
        self.with(number, |host, now| host.input(now, input));
    }

    /// Passes a request to a node, and runs until the reply.
    pub fn request(&mut self, number: usize, command: Command) -> Reply {
        let request_id = self.random.draw();
        let timeout = Duration::from_secs(10);
        let mut read = self.log.len();
        self.input(number, Input::Request { request_id, timeout, command });
        let end = self.now + timeout;
        loop {
            for (.., output) in &self.log[read..] {
                if let Output::Reply { request_id: id, reply } = output
                    && *id == request_id
                {
                    return reply.clone();
                }
            }
            read = self.log.len();
            assert!(self.step(end), "the request was not answered by its deadline");
        }
    }
}

/// A machine that runs both [`Planes`] of a node. Its processes echo the payload of each call, and
/// leave empty calls unanswered. All outputs except frames are logged.
pub struct PlanesHost {
    /// The state machines under test.
    pub planes: Planes<u64>,
    /// How often a timer has fired.
    pub ticks: usize,
}

impl PlanesHost {
    /// Creates a host that draws its random numbers from `seed`.
    pub fn new(config: Config, seed: u64) -> Self {
        let mut planes = Planes::new(config, seed, Time::ZERO);
        planes.handle(Time::ZERO, BOOT);
        Self { planes, ticks: 0 }
    }

    /// Returns the next output, and flushes when the outputs run out.
    pub fn poll_output(&mut self) -> Option<PlanesOutput<u64>> {
        self.planes.poll_output().or_else(|| {
            self.planes.flush();
            self.planes.poll_output()
        })
    }
}

impl Machine for PlanesHost {
    type Frame = Blob;
    type Report = PlanesOutput<u64>;

    fn handle(&mut self, now: Time, signal: Signal<Blob>) {
        self.ticks += usize::from(matches!(signal, Signal::Tick));
        match input_of(signal) {
            Ok(input) => self.planes.handle(now, input),
            Err((from, frame)) => self.planes.handle_frame(now, from, frame),
        }
    }

    fn drain(&mut self, now: Time, actions: &mut Vec<Action<Self>>) {
        while let Some(output) = self.poll_output() {
            match &output {
                PlanesOutput::Send { to, frame, .. } => {
                    assert!(frame.len() <= FRAME_BYTES_MAX, "the node sends a huge frame");
                    actions.push(Action::Send(to.clone(), frame.clone()));
                    continue;
                }
                PlanesOutput::Node(output) => {
                    actions.extend(action_of(output));
                    for input in reports_after(output, None) {
                        self.planes.handle(now, input);
                    }
                }
                PlanesOutput::Router(RouterOutput::Deliver {
                    payload, call: Some(call), ..
                }) if !payload.is_empty() => {
                    let call = *call;
                    let result = Ok(Blob::from(&**payload));
                    self.planes.route(now, RouterInput::Answer { call, result });
                }
                PlanesOutput::Router(_) => (),
            }
            actions.push(Action::Report(output));
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        self.planes.poll_timeout()
    }
}
