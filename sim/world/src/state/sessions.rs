//! Simulated sessions between nodes. Each pair of nodes has at most one session, which lasts until
//! either node closes it or a fault breaks it.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::internal::message::{Envelope, Message};
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::transport::Lane;
use ordu_core::{Address, Backoff, NodeId, Time, wire};
use ordu_sim::Host;
use ordu_sim::internal::{Links, happens};

use crate::base::network::{Trips, after};
use crate::state::event::{Event, ScheduledEvent};
use crate::state::hosts::Hosts;
use crate::state::timeline::Timeline;

/// How long a node waits for an answer to a connection attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node waits for the end of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff between failed connection attempts.
const REDIAL: Backoff = Backoff { min: Duration::from_millis(100), max: Duration::from_secs(2) };

/// The newest session of each pair of machines.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    newest: BTreeMap<(Host, Host), Session>,
    made: u64,
    ends: BTreeMap<Host, Endpoint>,
    /// The bytes of all frames that nodes have sent to the state machines of their peers.
    sent_bytes: u64,
}

/// What one incarnation of a node knows of its sessions.
#[derive(Debug, Default)]
struct Endpoint {
    /// The addresses that the node dials, with the number of attempts.
    dials: BTreeMap<Address, u32>,
    /// The sessions that were reported to the node, by peer.
    peers: BTreeMap<Host, u64>,
}

/// The simulated transport: the sessions, plus the state that decides when their frames arrive. It
/// only schedules events, and never calls a node.
pub(crate) struct Transport<'a> {
    pub(super) sessions: &'a mut Sessions,
    pub(super) timeline: &'a mut Timeline,
    pub(super) hosts: &'a Hosts,
    pub(super) links: &'a Links,
}

/// The true state of a session. The two nodes learn only after a delay that it has opened or ended.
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
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// Forgets what earlier incarnations of the node on `host` knew.
    pub(crate) fn begin_incarnation(&mut self, host: Host) {
        self.ends.insert(host, Endpoint::default());
    }

    /// Returns the session with `peer` that was reported to the node on `host`.
    pub(crate) fn reported(&self, host: Host, peer: Host) -> Option<u64> {
        self.ends.get(&host)?.peers.get(&peer).copied()
    }

    /// Records that `host` learns of a new session. Returns whether it replaces another one.
    pub(crate) fn report_opened(&mut self, host: Host, session: u64, peer: Host) -> bool {
        self.end(host).peers.insert(peer, session).is_some()
    }

    /// Records that `host` learns of the end of a session. Returns whether it knew the session.
    pub(crate) fn report_closed(&mut self, host: Host, session: u64, peer: Host) -> bool {
        self.reported(host, peer) == Some(session) && self.end(host).peers.remove(&peer).is_some()
    }

    pub(crate) fn hang_up(&mut self, host: Host, address: &Address) {
        self.end(host).dials.remove(address);
    }

    fn end(&mut self, host: Host) -> &mut Endpoint {
        self.ends.entry(host).or_default()
    }

    fn between(&self, a: Host, b: Host) -> Option<&Session> {
        self.newest.get(&(a.min(b), a.max(b)))
    }

    fn between_mut(&mut self, a: Host, b: Host) -> Option<&mut Session> {
        self.newest.get_mut(&(a.min(b), a.max(b)))
    }
}

impl Session {
    /// Returns when a frame arrives at `to`. `arrival` is when it would arrive if no earlier frame
    /// on `lane` held it up.
    fn arrival(&mut self, to: Host, lane: (Host, Lane), arrival: Time, in_order: bool) -> Time {
        let arrival = after(self.opened[&to], arrival);
        // A frame that others may overtake holds up none, even after its link has been repaired.
        if !in_order {
            return arrival;
        }
        let last = self.last.entry(lane).or_default();
        *last = after(*last, arrival);
        *last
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
        | Message::RowRequest(_)
        | Message::Rows(_)
        | Message::Retired(_)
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

impl Transport<'_> {
    /// Starts to dial `address`, unless an attempt is in progress.
    pub(crate) fn dial(&mut self, host: Host, address: Address) {
        let dials = &mut self.sessions.end(host).dials;
        if dials.contains_key(&address) {
            return;
        }
        dials.insert(address.clone(), 0);
        self.attempt_after(Duration::ZERO, host, address);
    }

    /// Makes one connection attempt. Returns the address if the attempt is refused because the node
    /// has dialled itself.
    pub(crate) fn attempt(&mut self, host: Host, address: Address) -> Option<Address> {
        let known = Host::at(&address).filter(|target| self.hosts.contains_key(target));
        let dials = &mut self.sessions.end(host).dials;
        let attempts = dials.get_mut(&address)?;
        *attempts += 1;
        let backoff = REDIAL.delay(*attempts, self.timeline.random());
        if let Some(target) = known
            && (target == host || self.is_connected(host, target))
        {
            self.sessions.hang_up(host, &address);
            return (target == host).then_some(address);
        }
        match known.filter(|&target| self.is_reachable(host, target)) {
            Some(target) => self.shake_hands(host, target, address, backoff),
            None => self.attempt_after(ATTEMPT_TIMEOUT + backoff, host, address),
        }
        None
    }

    fn attempt_after(&mut self, wait: Duration, host: Host, address: Address) {
        self.timeline.plan(wait, host, Event::Attempt { address });
    }

    fn shake_hands(&mut self, host: Host, target: Host, address: Address, backoff: Duration) {
        let there = self.links.network(host, target).trip(self.timeline.random());
        let back = self.links.network(target, host).trip(self.timeline.random());
        let trip = there + back;
        if HANDSHAKE_TIMEOUT < trip {
            return self.attempt_after(HANDSHAKE_TIMEOUT + backoff, host, address);
        }
        if self.hosts[&target].has_node() {
            let incarnation = self.timeline.incarnation(target);
            self.timeline.plan(trip, host, Event::AttemptArrived { address, target, incarnation });
        } else {
            self.timeline.plan(trip, host, Event::Refused { address: address.clone() });
            self.attempt_after(trip + backoff, host, address);
        }
    }

    pub(crate) fn handle_attempt_arrived(
        &mut self,
        host: Host,
        address: Address,
        target: Host,
        incarnation: u64,
    ) {
        if !self.sessions.end(host).dials.contains_key(&address) {
            return;
        }
        let there =
            self.timeline.incarnation(target) == incarnation && self.hosts[&target].has_node();
        if self.is_connected(host, target) || !self.is_reachable(host, target) || !there {
            return self.attempt_after(REDIAL.min, host, address);
        }
        self.sessions.hang_up(host, &address);
        self.open(host, target);
    }

    /// Opens a session that `host` dialled. It replaces a session that only one side still
    /// considers open.
    fn open(&mut self, host: Host, target: Host) {
        let trip = self.links.network(host, target).trip(self.timeline.random());
        self.sessions.made += 1;
        let number = self.sessions.made;
        let opened =
            BTreeMap::from([(host, self.timeline.now()), (target, self.timeline.now() + trip)]);
        let incarnations =
            BTreeMap::from([host, target].map(|side| (side, self.timeline.incarnation(side))));
        for (side, peer) in [(host, target), (target, host)] {
            self.timeline.plan_at(opened[&side], side, Event::Opened { session: number, peer });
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

    /// Sends an envelope of a node. Without a session it is lost, as with a real transport.
    pub(crate) fn send_envelope(&mut self, host: Host, to: &NodeId, envelope: &Envelope) {
        let frame = wire::encode_frame(envelope);
        let lane = envelope.message.lane();
        let Some(peer) = self.receiver(host, to, &frame) else { return };
        self.sessions.sent_bytes += frame.len() as u64;
        let is_sent = self.transmit(host, peer, lane, &frame);
        if !is_sent || needs_session(&envelope.message) {
            return;
        }
        if let Some(after) = self.links.network(host, peer).withheld_for(self.timeline.random()) {
            let at = self.timeline.now() + after;
            let event = Event::Withheld { from: host, frame };
            self.timeline.schedule(at, ScheduledEvent { host: peer, incarnation: None, event });
        }
    }

    /// Sends a frame of a router. Without a session it is lost.
    pub(crate) fn send_data(&mut self, host: Host, to: &NodeId, frame: &[u8]) {
        if let Some(peer) = self.receiver(host, to, frame) {
            self.transmit(host, peer, Lane::Bulk, frame);
        }
    }

    /// Returns the machine of the node `to`, or `None` if `frame` cannot get there from `host`.
    fn receiver(&mut self, host: Host, to: &NodeId, frame: &[u8]) -> Option<Host> {
        if frame.len() > FRAME_BYTES_MAX {
            let reason = format!("{host} sends a frame of {} bytes", frame.len());
            self.timeline.violate("S28", reason);
        }
        let peer = Host::of(to).filter(|peer| self.hosts.contains_key(peer));
        let Some(peer) = peer else {
            self.timeline.violate("test", format!("{host} sends to the unknown node {to}"))
        };
        let session = self.sessions.reported(host, peer)?;
        let current = self.sessions.between(host, peer).filter(|s| s.number == session);
        if current.is_some_and(|current| current.drops_frames) {
            return None;
        }
        if current.is_none() || !self.is_connected(host, peer) {
            self.reset(host, peer, session);
            return None;
        }
        (!self.links.is_cut(host, peer)).then_some(peer)
    }

    /// Sends a frame over the open session with `peer`. The link may lose or repeat it. Returns
    /// false if the frame breaks the session.
    fn transmit(&mut self, host: Host, peer: Host, lane: Lane, frame: &[u8]) -> bool {
        let network = self.links.network(host, peer).clone();
        if happens(network.reset_per_mille, self.timeline.random()) {
            self.break_by_frame(host, peer, lane);
            return false;
        }
        let sent = match lane {
            Lane::Control => self.timeline.now(),
            Lane::Bulk => self.timeline.now() + self.links.bulk_lag(host, peer),
        };
        for trip in network.trips(self.timeline.random()) {
            let trip = trip + self.links.distance(host, peer);
            let current = self.sessions.between_mut(host, peer).expect("the session exists");
            let arrival = current.arrival(peer, (host, lane), sent + trip, network.in_order);
            let session = current.number;
            let frame = frame.to_vec();
            self.timeline.plan_at(arrival, peer, Event::Frame { session, from: host, lane, frame });
        }
        true
    }

    /// Ends the session with `peer` at the node's request.
    pub(crate) fn disconnect(&mut self, host: Host, peer: &NodeId) {
        let Some(peer) = Host::of(peer) else { return };
        let Some(session) = self.sessions.reported(host, peer) else { return };
        self.timeline.plan(Duration::ZERO, host, Event::Closed { session, peer });
        let current = self.sessions.between_mut(host, peer).filter(|s| s.number == session);
        if let Some(current) = current {
            current.has_ended = true;
            self.notify_closed(host, peer);
        }
    }

    /// Ends all sessions of a stopped node. If `silent`, its peers are not notified.
    pub(crate) fn end_sessions(&mut self, host: Host, silent: bool) {
        for peer in self.hosts.keys().copied().filter(|&peer| peer != host) {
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
        self.close_at(self.timeline.now(), a, b);
        self.close_at(self.timeline.now(), b, a);
    }

    /// Ends the session between two machines at `a` only.
    pub(crate) fn end_session_at(&mut self, a: Host, b: Host) {
        let open = self.sessions.between_mut(a, b).filter(|session| !session.has_ended);
        let Some(session) = open else { return };
        session.has_ended = true;
        session.drops_frames = true;
        self.close_at(self.timeline.now(), a, b);
    }

    /// Tells `host` that its session with `peer` has ended, but never before `host` has learned
    /// that the session opened.
    fn close_at(&mut self, at: Time, host: Host, peer: Host) {
        let session = self.sessions.between(host, peer).expect("the session exists");
        let at = after(session.opened[&host], at);
        let session = session.number;
        self.timeline.plan_at(at, host, Event::Closed { session, peer });
    }

    /// Ends a session because a frame from `host` arrives damaged.
    fn break_by_frame(&mut self, host: Host, peer: Host, lane: Lane) {
        let network = self.links.network(host, peer).clone();
        let sent = self.timeline.now() + network.trip(self.timeline.random());
        let back = self.links.network(peer, host).trip(self.timeline.random());
        let session = self.sessions.between_mut(host, peer).expect("the session exists");
        session.has_ended = true;
        let arrival = session.arrival(peer, (host, lane), sent, network.in_order);
        self.timeline.plan_at(arrival, peer, Event::Closed { session: session.number, peer: host });
        if !self.links.is_cut(peer, host) {
            self.close_at(arrival + back, host, peer);
        }
    }

    /// Notifies `peer` that its session with `host` has ended, unless the link is cut.
    fn notify_closed(&mut self, host: Host, peer: Host) {
        if !self.links.is_cut(host, peer) {
            let trip = self.links.network(host, peer).trip(self.timeline.random());
            self.close_at(self.timeline.now() + trip, peer, host);
        }
    }

    /// Notifies `host` that `peer` does not know the session, if `peer` can respond.
    fn reset(&mut self, host: Host, peer: Host, session: u64) {
        if self.is_reachable(host, peer) {
            let trip = self.links.network(peer, host).trip(self.timeline.random());
            self.timeline.plan(trip, host, Event::Closed { session, peer });
        }
    }

    /// Returns whether a session connects the current incarnations of both nodes.
    fn is_connected(&self, a: Host, b: Host) -> bool {
        self.sessions.between(a, b).is_some_and(|session| {
            let incarnations =
                |side: Host| session.incarnations[&side] == self.timeline.incarnation(side);
            !session.has_ended && incarnations(a) && incarnations(b)
        })
    }

    /// Returns whether `target` responds to `host`, even if only with a refusal.
    fn is_reachable(&self, host: Host, target: Host) -> bool {
        self.links.can_connect(host, target) && self.hosts[&target].responds()
    }
}
