//! Sessions between nodes. Each pair has at most one, which ends by either side or by a fault.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::messages::RouterInput;
use ordu_core::transport::Lane;
use ordu_core::wire::Plane;
use ordu_core::wire::message::{Envelope, Message};
use ordu_core::{Address, Blob, Input, NodeId, Time, wire};

use crate::World;
use crate::event::{Event, ScheduledEvent};
use crate::host::Host;
use crate::network::{after, happens};
use crate::tampering::{MESSAGE_DELAY, Tamper, Tampering};
use crate::verdict::Class;
use crate::world::Absence;

/// How long a node waits for an answer to a connection attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node waits for the end of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait after the first attempt. It doubles with each further attempt.
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest wait between two attempts.
const RETRY_MAX: Duration = Duration::from_secs(2);

/// The newest session of each pair of machines.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    newest: BTreeMap<(Host, Host), Session>,
    made: u64,
    pub(crate) tampering: Tampering,
}

/// A session, as the network knows it. Each side learns later that it has opened or ended.
#[derive(Debug)]
struct Session {
    number: u64,
    /// The incarnations of the connected nodes.
    incarnations: BTreeMap<Host, u64>,
    /// When each side learns that the session is open.
    opened: BTreeMap<Host, Time>,
    /// When the last frame of each direction and lane arrives.
    last: BTreeMap<(Host, Lane), Time>,
    has_ended: bool,
    /// Whether frames are silently lost, because only one side still considers the session open.
    drops_frames: bool,
}

impl Sessions {
    fn between(&self, a: Host, b: Host) -> Option<&Session> {
        self.newest.get(&(a.min(b), a.max(b)))
    }

    fn between_mut(&mut self, a: Host, b: Host) -> Option<&mut Session> {
        self.newest.get_mut(&(a.min(b), a.max(b)))
    }
}

impl Session {
    /// Returns when a frame arrives at `to`. `arrival` is its time without earlier frames on
    /// `lane`.
    fn arrival(&mut self, to: Host, lane: (Host, Lane), arrival: Time, in_order: bool) -> Time {
        let last = self.last.entry(lane).or_default();
        let mut arrival = after(self.opened[&to], arrival);
        if in_order {
            arrival = after(*last, arrival);
        }
        *last = arrival;
        arrival
    }
}

/// Returns whether a message relies on the transport to arrive at most once, and only at the
/// incarnation it was sent to. Requests and their answers do, and the end of a session cancels
/// them. All other messages describe state.
fn needs_session(message: &Message) -> bool {
    match message {
        Message::Forward(_) | Message::Forwarded(_) | Message::Probe(_) | Message::Condition(_) => {
            true
        }
        Message::Hello(_)
        | Message::Join
        | Message::Welcome(_)
        | Message::Heartbeat(_)
        | Message::Digest(_)
        | Message::Need(_)
        | Message::Delta(_)
        | Message::Ack(_)
        | Message::ConflictNotice(_)
        | Message::LoserState(_)
        | Message::Excluded(_)
        | Message::LeaseRequest(_)
        | Message::LeaseReply(_)
        | Message::VoterSet(_)
        | Message::Proposal(_)
        | Message::Vote(_)
        | Message::ChunkRequest(_)
        | Message::StateChunk(_) => false,
    }
}

impl World {
    /// Starts to dial `address`, unless an attempt is in progress.
    pub(crate) fn dial(&mut self, host: Host, address: Address) {
        let dials = &mut self.running_mut(host).dials;
        if dials.contains_key(&address) {
            return;
        }
        dials.insert(address.clone(), 0);
        self.plan(Duration::ZERO, host, Event::Attempt { address });
    }

    pub(crate) fn attempt(&mut self, host: Host, address: Address) {
        let known = Host::at(&address).filter(|target| self.hosts.contains_key(target));
        let dials = &mut self.running_mut(host).dials;
        let Some(attempts) = dials.get_mut(&address) else { return };
        *attempts += 1;
        let doublings = (*attempts - 1).min(10);
        let backoff = self.random.jittered((RETRY_MIN * (1 << doublings)).min(RETRY_MAX));
        let Some(target) = known else {
            return self.plan(ATTEMPT_TIMEOUT + backoff, host, Event::Attempt { address });
        };
        if target == host {
            self.running_mut(host).dials.remove(&address);
            return self.deliver_input(host, Input::Refused { address });
        }
        if self.is_connected(host, target) {
            self.running_mut(host).dials.remove(&address);
            return;
        }
        if !self.is_reachable(host, target) {
            return self.plan(ATTEMPT_TIMEOUT + backoff, host, Event::Attempt { address });
        }
        let there = self.links.network(host, target).trip(&mut self.random);
        let back = self.links.network(target, host).trip(&mut self.random);
        let trip = there + back;
        if HANDSHAKE_TIMEOUT < trip {
            return self.plan(HANDSHAKE_TIMEOUT + backoff, host, Event::Attempt { address });
        }
        if self.listens(target) {
            let target_incarnation = self.state(target).incarnation;
            self.plan(trip, host, Event::AttemptArrived { address, target, target_incarnation });
        } else {
            self.plan(trip, host, Event::Refused { address: address.clone() });
            self.plan(trip + backoff, host, Event::Attempt { address });
        }
    }

    pub(crate) fn handle_attempt_arrived(
        &mut self,
        host: Host,
        address: Address,
        target: Host,
        target_incarnation: u64,
    ) {
        if !self.running(host).dials.contains_key(&address) {
            return;
        }
        let there = self.state(target).incarnation == target_incarnation && self.listens(target);
        if self.is_connected(host, target) || !self.is_reachable(host, target) || !there {
            return self.plan(RETRY_MIN, host, Event::Attempt { address });
        }
        self.running_mut(host).dials.remove(&address);
        self.open(host, target);
    }

    /// Opens a session that `host` dialled. It replaces a session that only one side still
    /// considers open.
    fn open(&mut self, host: Host, target: Host) {
        let trip = self.links.network(host, target).trip(&mut self.random);
        self.sessions.made += 1;
        let number = self.sessions.made;
        let opened = BTreeMap::from([(host, self.now), (target, self.now + trip)]);
        let incarnations =
            BTreeMap::from([host, target].map(|side| (side, self.state(side).incarnation)));
        for (side, peer) in [(host, target), (target, host)] {
            self.plan_at(opened[&side], side, Event::Opened { session: number, peer });
        }
        let session = Session {
            number,
            incarnations,
            opened,
            last: BTreeMap::new(),
            has_ended: false,
            drops_frames: false,
        };
        self.sessions.newest.insert((host.min(target), host.max(target)), session);
    }

    pub(crate) fn opened(&mut self, host: Host, session: u64, peer: Host) {
        let before = self.running_mut(host).peers.insert(peer, session);
        if before.is_some() {
            self.report_closed(host, peer);
        }
        self.route(host, RouterInput::Connected { peer: peer.id() });
        self.deliver_input(host, Input::Connected { peer: peer.id() });
    }

    pub(crate) fn closed(&mut self, host: Host, session: u64, peer: Host) {
        let peers = &mut self.running_mut(host).peers;
        if peers.get(&peer) == Some(&session) {
            peers.remove(&peer);
            self.report_closed(host, peer);
        }
    }

    /// Reports the end of a session with `peer` to the node on `host` and to its router.
    fn report_closed(&mut self, host: Host, peer: Host) {
        self.route(host, RouterInput::Disconnected { peer: peer.id() });
        self.deliver_input(host, Input::Disconnected { peer: peer.id() });
    }

    /// Sends an envelope of a node. Without a session it is lost, as with a real transport.
    pub(crate) fn send_envelope(&mut self, host: Host, to: &NodeId, envelope: &Envelope) {
        let (frame, lane) = (wire::encode_frame(envelope), envelope.message.lane());
        let Some((peer, session)) = self.session_with(host, to, &frame) else { return };
        match self.sessions.tampering.handle_message(host, peer, &envelope.message) {
            Some(Tamper::Lose) => return,
            Some(Tamper::Delay) => {
                return self.plan(
                    MESSAGE_DELAY,
                    peer,
                    Event::Frame { session, from: host, lane, frame },
                );
            }
            Some(Tamper::Repeat) => {
                let (delay, frame) = (self.links.network(host, peer).delay, frame.clone());
                self.plan(delay * 2, peer, Event::Frame { session, from: host, lane, frame });
            }
            Some(Tamper::KillSender | Tamper::KillReceiver | Tamper::Cut) | None => {}
        }
        let is_sent = self.transmit(host, peer, lane, &frame);
        if !is_sent || needs_session(&envelope.message) {
            return;
        }
        if let Some(after) = self.links.network(host, peer).withheld_for(&mut self.random) {
            let event = Event::Withheld { from: host, frame };
            self.queue
                .plan(self.now + after, ScheduledEvent { host: peer, incarnation: None, event });
        }
    }

    /// Sends a frame of a router. Without a session it is lost.
    pub(crate) fn send_data(&mut self, host: Host, to: &NodeId, frame: &[u8]) {
        if let Some((peer, _)) = self.session_with(host, to, frame) {
            self.transmit(host, peer, Lane::Bulk, frame);
        }
    }

    /// Returns the machine of the node `to`, and its session with `host`. Returns `None` if `frame`
    /// cannot arrive.
    fn session_with(&mut self, host: Host, to: &NodeId, frame: &[u8]) -> Option<(Host, u64)> {
        if frame.len() > FRAME_BYTES_MAX {
            let reason = format!("{host} sends a frame of {} bytes", frame.len());
            self.violate(Class::Bounds, "S28", reason);
        }
        let peer = Host::of(to).filter(|peer| self.hosts.contains_key(peer));
        let Some(peer) = peer else { self.fail(format!("{host} sends to the unknown node {to}")) };
        let session = *self.running(host).peers.get(&peer)?;
        let current = self.sessions.between(host, peer).filter(|s| s.number == session);
        if current.is_some_and(|current| current.drops_frames) {
            return None;
        }
        if current.is_none() || !self.is_connected(host, peer) {
            self.reset(host, peer, session);
            return None;
        }
        (!self.links.is_cut(host, peer)).then_some((peer, session))
    }

    /// Sends a frame over the open session with `peer`. The link may lose or repeat it. Returns
    /// false if the frame breaks the session.
    fn transmit(&mut self, host: Host, peer: Host, lane: Lane, frame: &[u8]) -> bool {
        let network = self.links.network(host, peer).clone();
        if happens(network.reset_per_mille, &mut self.random) {
            self.break_by_frame(host, peer, lane);
            return false;
        }
        for trip in network.trips(&mut self.random) {
            let current = self.sessions.between_mut(host, peer).expect("the session exists");
            let arrival = current.arrival(peer, (host, lane), self.now + trip, network.in_order);
            let (session, frame) = (current.number, frame.to_vec());
            self.plan_at(arrival, peer, Event::Frame { session, from: host, lane, frame });
        }
        true
    }

    pub(crate) fn handle_frame(&mut self, host: Host, session: u64, from: Host, frame: &[u8]) {
        if self.running(host).peers.get(&from) == Some(&session) {
            self.receive_frame(host, from, frame);
        }
    }

    /// Delivers a withheld frame, if the node has a session with the sender and knows the sending
    /// incarnation or a later one. A node that has forgotten both cannot tell an old incarnation
    /// from a new one.
    pub(crate) fn handle_withheld_frame(&mut self, host: Host, from: Host, frame: &[u8]) {
        if !self.running(host).peers.contains_key(&from) {
            return;
        }
        let known = self.members(host).get(&from.id()).map(|member| member.incarnation);
        let sender = wire::decode_frame(frame).ok().flatten().map(|envelope| envelope.incarnation);
        let is_toy = self.running(host).machine.node().is_none();
        if sender <= known || is_toy {
            self.receive_frame(host, from, frame);
        }
    }

    fn receive_frame(&mut self, host: Host, from: Host, frame: &[u8]) {
        if self.links.is_cut(from, host) {
            return;
        }
        if wire::plane_of(frame) == Plane::Data {
            let (from, frame) = (from.id(), Blob::from(frame));
            return self.route(host, RouterInput::Frame { from, frame });
        }
        match wire::decode_frame(frame) {
            Ok(Some(envelope)) => {
                let from = self.state(from).config.id.clone();
                self.deliver_input(host, Input::Message { from, envelope });
            }
            Ok(None) => {}
            Err(wrong) => {
                let reason = format!("{host} got an invalid frame from {from}: {wrong}");
                self.violate(Class::Safety, "S7", reason);
            }
        }
    }

    /// Ends the session with `peer` at the node's request.
    pub(crate) fn disconnect(&mut self, host: Host, peer: &NodeId) {
        let Some(peer) = Host::of(peer) else { return };
        let Some(&session) = self.running(host).peers.get(&peer) else { return };
        self.plan(Duration::ZERO, host, Event::Closed { session, peer });
        let current = self.sessions.between_mut(host, peer).filter(|s| s.number == session);
        if let Some(current) = current {
            current.has_ended = true;
            self.notify_closed(host, peer);
        }
    }

    /// Ends all sessions of a stopped node. If `silent`, its peers are not notified.
    pub(crate) fn end_sessions(&mut self, host: Host, silent: bool) {
        for peer in self.other_hosts(host) {
            let open = self.sessions.between_mut(host, peer).filter(|session| !session.has_ended);
            if let Some(session) = open {
                session.has_ended = true;
                if !silent {
                    self.notify_closed(host, peer);
                }
            }
        }
    }

    /// Ends the session between two machines, and notifies both.
    pub(crate) fn end_session_between(&mut self, a: Host, b: Host) {
        let Some(session) = self.sessions.between_mut(a, b) else { return };
        session.has_ended = true;
        let (number, opened) = (session.number, session.opened.clone());
        for (side, peer) in [(a, b), (b, a)] {
            let at = after(opened[&side], self.now);
            self.plan_at(at, side, Event::Closed { session: number, peer });
        }
    }

    /// Ends the session between two machines at `a` only.
    pub(crate) fn end_session_at(&mut self, a: Host, b: Host) {
        let open = self.sessions.between_mut(a, b).filter(|session| !session.has_ended);
        let Some(session) = open else { return };
        session.has_ended = true;
        session.drops_frames = true;
        let (number, opened) = (session.number, session.opened[&a]);
        let at = after(opened, self.now);
        self.plan_at(at, a, Event::Closed { session: number, peer: b });
    }

    /// Ends a session because a frame from `host` arrives damaged.
    fn break_by_frame(&mut self, host: Host, peer: Host, lane: Lane) {
        let network = self.links.network(host, peer).clone();
        let sent = self.now + network.trip(&mut self.random);
        let back = self.links.network(peer, host).trip(&mut self.random);
        let session = self.sessions.between_mut(host, peer).expect("the session exists");
        session.has_ended = true;
        let arrival = session.arrival(peer, (host, lane), sent, network.in_order);
        let (number, learned) = (session.number, after(session.opened[&host], arrival + back));
        self.plan_at(arrival, peer, Event::Closed { session: number, peer: host });
        if !self.links.is_cut(peer, host) {
            self.plan_at(learned, host, Event::Closed { session: number, peer });
        }
    }

    /// Notifies `peer` that its session with `host` has ended, unless the link is cut.
    fn notify_closed(&mut self, host: Host, peer: Host) {
        if self.links.is_cut(host, peer) {
            return;
        }
        let trip = self.links.network(host, peer).trip(&mut self.random);
        let session = self.sessions.between(host, peer).expect("the session exists");
        let (number, opened) = (session.number, session.opened[&peer]);
        let at = after(opened, self.now + trip);
        self.plan_at(at, peer, Event::Closed { session: number, peer: host });
    }

    /// Notifies `host` that `peer` does not know the session, if `peer` can respond.
    fn reset(&mut self, host: Host, peer: Host, session: u64) {
        if self.is_reachable(host, peer) {
            let trip = self.links.network(peer, host).trip(&mut self.random);
            self.plan(trip, host, Event::Closed { session, peer });
        }
    }

    /// Returns whether a session connects the current incarnations of both nodes.
    fn is_connected(&self, a: Host, b: Host) -> bool {
        self.sessions.between(a, b).is_some_and(|session| {
            let incarnations =
                |side: Host| session.incarnations[&side] == self.state(side).incarnation;
            !session.has_ended && incarnations(a) && incarnations(b)
        })
    }

    /// Returns whether `target` responds to `host`, even if only with a refusal.
    fn is_reachable(&self, host: Host, target: Host) -> bool {
        let state = self.state(target);
        let mute = !self.listens(target) && state.absence == Absence::Silent;
        self.links.can_connect(host, target) && !state.paused && !mute
    }

    /// Returns whether the node of `host` accepts sessions.
    fn listens(&self, host: Host) -> bool {
        self.state(host).node.as_ref().is_some_and(|running| running.exit.is_none())
    }
}
