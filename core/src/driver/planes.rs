//! Connects the control plane, a [`Node`], with the data plane, a [`Router`].

#![cfg_attr(not(feature = "network"), allow(unreachable_pub, reason = "tests export it"))]

use core::mem;

use crate::api::{Config, Event, ExitReason, Input, Output, Reply, ViewChange};
use crate::messages::{CapacityCheck, Router, RouterInput, RouterOutput};
use crate::node::Node;
use crate::types::{Blob, MemberId, Name, NodeId, Scope, Time};
use crate::wire::message::Lane;
use crate::wire::{Plane, decode_frame, encode_frame, plane_of};

/// Runs both state machines of a node: the [`Node`] for members, names and children, and the
/// [`Router`] for messages to processes.
#[derive(Debug)]
pub struct Planes<T> {
    node: Node,
    router: Router<T>,
    now: Time,
    /// Whether the node has received an input after the last [`Input::Flush`].
    is_unflushed: bool,
}

/// An output of [`Planes`]. The caller must carry out all outputs, in order.
#[derive(Clone, Debug, Eq, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "no queue stores these outputs")]
#[must_use]
pub enum PlanesOutput<T> {
    /// Send a frame to a peer.
    Send {
        /// The peer.
        to: NodeId,
        /// The send queue of the frame. The frames of one queue must keep their order.
        lane: Lane,
        /// The frame.
        frame: Blob,
    },
    /// An output of the node, except [`Output::Send`].
    Node(Output),
    /// An output of the router, except [`RouterOutput::Send`] and [`RouterOutput::Disconnect`].
    Router(RouterOutput<T>),
}

impl<T: Clone + Ord> Planes<T> {
    /// Creates a node that has not joined a cluster yet. `seed` initializes its random numbers.
    ///
    /// # Panics
    ///
    /// Panics if `config` does not pass [`Config::check`].
    pub fn new(config: Config, seed: u64, now: Time) -> Self {
        let node = Node::new(config, seed, now);
        let router = Router::new();
        Self { node, router, now, is_unflushed: false }
    }

    /// Returns the `Node`, the state machine that manages members, names and children.
    pub const fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the state machine for messages to processes.
    pub const fn router(&self) -> &Router<T> {
        &self.router
    }

    /// Passes `input` to the node. Also tells the router when a session or a process starts or
    /// ends.
    pub fn handle(&mut self, now: Time, input: Input) {
        let routed = match &input {
            Input::Connected { peer } => RouterInput::Connected { peer: peer.clone() },
            Input::Disconnected { peer } => RouterInput::Disconnected { peer: peer.clone() },
            Input::Process { number, event } => match event.end_reason() {
                Some(reason) => RouterInput::Ended { number: *number, reason },
                None => RouterInput::Started { number: *number },
            },
            Input::Refused { .. }
            | Input::OwnAddress { .. }
            | Input::Rejected { .. }
            | Input::SomeSeeds(_)
            | Input::Message { .. }
            | Input::Request { .. }
            | Input::WallTime(_)
            | Input::Flush
            | Input::Tick
            | Input::Merged { .. }
            | Input::Note { .. }
            | Input::Persisted { .. }
            | Input::HoldLeave(_)
            | Input::Fitness(_)
            | Input::Affinities(_)
            | Input::Relayed { .. }
            | Input::Lag(_)
            | Input::Address(_)
            | Input::Seeds(_) => RouterInput::Tick,
        };
        self.route(now, routed);
        self.is_unflushed = !matches!(input, Input::Flush);
        self.node.handle(now, input);
    }

    /// Handles an input of the router: a message from a user, or an answer from a process.
    pub fn route(&mut self, now: Time, input: RouterInput<T>) {
        self.route_with_capacity(now, input, &|_| true);
    }

    pub(super) fn route_with_capacity(
        &mut self,
        now: Time,
        input: RouterInput<T>,
        has_capacity: CapacityCheck<'_>,
    ) {
        self.now = self.now.max(now);
        self.router.handle_with_capacity(self.now, input, has_capacity);
    }

    pub(super) fn record_gap(&mut self, member_id: &MemberId, group: &(Scope, Name)) {
        self.router.record_gap(member_id, group);
    }

    pub(super) fn report_gaps(&mut self) {
        self.router.report_gaps();
    }

    pub(super) fn stop(&mut self, reason: ExitReason) {
        self.node.stop(reason);
    }

    /// Handles a frame from a peer. The transport must have authenticated the peer. If the frame is
    /// invalid, an [`Output::Disconnect`] follows.
    pub fn handle_frame(&mut self, now: Time, from: NodeId, frame: Blob) {
        if plane_of(&frame) == Plane::Data {
            return self.route(now, RouterInput::Frame { from, frame });
        }
        match decode_frame(&frame) {
            Ok(Some(envelope)) => self.handle(now, Input::Message { from, envelope }),
            // The peer runs a newer version, and has sent an unknown message that is safe to skip.
            Ok(None) => (),
            Err(_) => self.router.refuse(from),
        }
    }

    /// Returns the next output, or `None` if there is none.
    pub fn poll_output(&mut self) -> Option<PlanesOutput<T>> {
        if let Some(output) = self.router.poll_output() {
            return Some(output_of_router(output));
        }
        self.node.poll_output().map(|output| self.output_of_node(output))
    }

    /// Lets the node send the messages that it has batched.
    pub fn flush(&mut self) {
        if mem::take(&mut self.is_unflushed) && self.node.wants_flush() {
            self.node.handle(self.now, Input::Flush);
        }
    }

    /// Returns the time by which the caller must pass the next input, or `None` if no timer is set.
    pub fn poll_timeout(&self) -> Option<Time> {
        let node = self.node.poll_timeout().map(|(at, _)| at);
        node.into_iter().chain(self.router.poll_timeout()).min()
    }

    /// Converts a node's `Output` to a `PlanesOutput`. Also tells the router about changed members,
    /// names and processes.
    fn output_of_node(&mut self, output: Output) -> PlanesOutput<T> {
        let routed = match &output {
            Output::Send { to, envelope } => {
                let to = to.clone();
                let lane = envelope.message.lane();
                return PlanesOutput::Send { to, lane, frame: Blob::from(encode_frame(envelope)) };
            }
            Output::View(change) => {
                let mut change = change.clone();
                // Drop the reason why a name was lost, or the view would keep it forever.
                if let ViewChange::Name { loss, .. } = &mut change {
                    *loss = None;
                }
                RouterInput::View(change)
            }
            Output::Event(Event::Joined { member_id }) => RouterInput::Joined(member_id.clone()),
            Output::Reply { reply: Reply::Spawn(Ok(process)), .. } => {
                RouterInput::Started { number: process.number }
            }
            // A message queued after the stop would never be read, so reject new ones.
            Output::Stop { number, .. } => RouterInput::Stopping { number: *number },
            Output::Exit(_) => {
                self.router.close();
                RouterInput::Tick
            }
            Output::Dial { .. }
            | Output::HangUp { .. }
            | Output::Disconnect { .. }
            | Output::Start(_)
            | Output::Renew { .. }
            | Output::Persist { .. }
            | Output::Merge { .. }
            | Output::Keep { .. }
            | Output::Revise { .. }
            | Output::Reply { .. }
            | Output::Event(_) => RouterInput::Tick,
        };
        self.router.handle(self.now, routed);
        PlanesOutput::Node(output)
    }
}

fn output_of_router<T>(output: RouterOutput<T>) -> PlanesOutput<T> {
    match output {
        RouterOutput::Send { to, frame } => PlanesOutput::Send { to, lane: Lane::Bulk, frame },
        RouterOutput::Disconnect { peer } => PlanesOutput::Node(Output::Disconnect { peer }),
        RouterOutput::Deliver { .. }
        | RouterOutput::Gap
        | RouterOutput::Reply { .. }
        | RouterOutput::Sent { .. }
        | RouterOutput::Ended { .. }
        | RouterOutput::OutOfOrder { .. }
        | RouterOutput::Dropped { .. } => PlanesOutput::Router(output),
    }
}
