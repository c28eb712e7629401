//! Carries the session with a member through one other member, while the link to it is broken.
//!
//! A [`Relay`] stands between a node and its transport, and keeps the contract of a
//! [`Transport`](crate::transport::Transport). While all members are heard, it sends nothing and
//! needs no timer: their heartbeats are its clock.
//!
//! 1. **Search.** A node that misses a member sends probes through its *neighbours*, the peers with
//!    a direct session.
//! 2. **Open.** An echo opens a *tunnel*, a byte stream through that neighbour, the *carrier*. If
//!    the old session still exists, it must stay silent between two echoes, so that a slow or
//!    paused member keeps its session.
//! 3. **Carry.** A tunnel is an ordinary [connection](crate::connection), with the same handshake,
//!    records and window. Nothing is retransmitted: a lost packet fails the checksum of the next
//!    record, which ends the session. Each of the two links has its own encryption.
//! 4. **Replace.** Both ends keep dialling, and a new direct session ends the tunnel.

mod arrivals;
mod packet;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::api::transport::{SendError, TransportEvent};
use crate::api::{Config, MemberStatus, MemberView};
use crate::connection::connections::{ConnectionOutput, Connections, Origin};
use crate::connection::crypto::entropy::EntropySource;
use crate::connection::crypto::keyring::Keyring;
use crate::connection::queue::SendQueue;
use crate::relay::packet::{Body, LANE, Packet};
use crate::types::{Address, Blob, Map, NodeId, Random, Set, Sort as _, Time};
use crate::wire::Greeting;
use crate::wire::message::Lane;

/// Passes a frame to the direct session with a peer.
pub type Transmit<'a> = dyn FnMut(&NodeId, Lane, Blob) -> Result<(), SendError> + 'a;

/// The most bytes of tunnels that wait for one neighbour, which is enough for many full windows.
/// Further packets are lost, which ends their tunnels.
const BACKLOG_MAX: usize = 32 << 20;

/// How many neighbours get a probe for one member in each round.
const PROBES_MAX: usize = 3;

/// How many missed members get probes in each round. Further members take turns. In a network
/// partition or an overload, the probes would otherwise be many times the heartbeats.
const SEARCHES_MAX: usize = 4;

/// When a frame tries a full session again.
const FULL_BACKOFF: Duration = Duration::from_millis(1);

/// What a [`Relay`] tells its node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RelayEvent {
    /// An event of a direct session or of a tunnel.
    Transport(TransportEvent),
    /// The session that has just started runs through another member.
    Relayed {
        /// The node at the other end.
        peer: NodeId,
    },
}

/// A method of the transport that the shell must call.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RelayCommand {
    /// See [`Transport::dial`](crate::transport::Transport::dial).
    Dial(Address),
    /// See [`Transport::hang_up`](crate::transport::Transport::hang_up).
    HangUp(Address),
    /// See [`Transport::disconnect`](crate::transport::Transport::disconnect).
    Disconnect(NodeId),
}

/// The tunnels of one node, and its share in those of others.
///
/// After each input, carry out all [commands](Self::poll_command), and [flush](Self::flush). The
/// node must have handled all [events](Self::poll_event) before a tick or an event of the
/// transport.
#[derive(Debug)]
pub struct Relay {
    me: NodeId,
    heartbeat_interval: Duration,
    failure_timeout: Duration,
    random: Random,
    /// Has each node that is up, or has a session.
    contacts: Map<NodeId, Contact>,
    /// The routes of the `connections`.
    tunnels: Map<u64, Tunnel>,
    connections: Connections,
    /// The peers whose tunnel has ended without the node's knowledge so far. The node's frames for
    /// that session must not enter the next one.
    ending: Set<NodeId>,
    /// The packets for each neighbour. They wait here, because other traffic can fill its session.
    backlog: Map<NodeId, SendQueue>,
    /// When the latest answered probe has left.
    echoed: Time,
    next_round: Time,
    /// Whether a contact may have a search.
    is_searching: bool,
    events: VecDeque<RelayEvent>,
    commands: VecDeque<RelayCommand>,
}

#[derive(Debug, Default)]
struct Contact {
    /// `None` unless the node is a member that is up.
    status: Option<MemberStatus>,
    address: Option<Address>,
    /// Whether the transport has a session with the node.
    is_neighbour: bool,
    /// Whether the relay has dialled `address` since the tunnel has opened.
    is_dialled: bool,
    /// When a session has last started or brought a control frame, or the member has come up.
    heard: Time,
    search: Option<Search>,
    /// The neighbours with a tunnel to this one. They learn at once when its session ends.
    carried: Set<NodeId>,
}

#[derive(Debug)]
struct Tunnel {
    peer: NodeId,
    carrier: NodeId,
    is_dialer: bool,
    /// The peer's first handshake message, while the old direct session has not ended.
    early: Vec<u8>,
}

#[derive(Debug)]
struct Search {
    since: Time,
    last_probe: Option<Time>,
    first_echo: Option<Time>,
    /// Counts the probes from a random number, so that the neighbours take turns.
    turn: usize,
}

impl Search {
    fn new(since: Time, random: &mut Random) -> Self {
        Self { since, last_probe: None, first_echo: None, turn: random.draw() as usize }
    }
}

impl Contact {
    fn hear(&mut self, now: Time) {
        self.heard = now;
        self.search = None;
    }

    fn is_missed(&self, now: Time, heartbeat_interval: Duration) -> bool {
        heartbeat_interval.saturating_mul(2) <= now.since(self.heard)
    }
}

impl Relay {
    /// Creates the relay of a node. `seed` must differ between all nodes, and between their runs.
    pub fn new(config: &Config, seed: u64) -> Self {
        Self::with_queue_limit(config, seed, SendQueue::BULK_BYTES)
    }

    pub(crate) fn with_queue_limit(config: &Config, seed: u64, queue_bytes_max: usize) -> Self {
        // The sessions with the carrier have already checked the cluster and the credentials.
        let connections = Connections::new(
            Greeting::new("", config.id.clone()),
            Keyring::Plain,
            EntropySource::new(&seed.to_le_bytes()),
            config.failure_timeout,
            queue_bytes_max,
        );
        Self {
            me: config.id.clone(),
            heartbeat_interval: config.heartbeat_interval,
            failure_timeout: config.failure_timeout,
            random: Random::new(seed),
            contacts: Map::new(),
            tunnels: Map::new(),
            connections,
            ending: Set::new(),
            backlog: Map::new(),
            echoed: Time::ZERO,
            next_round: Time::ZERO,
            is_searching: false,
            events: VecDeque::new(),
            commands: VecDeque::new(),
        }
    }

    /// Returns whether this node is an end of a tunnel. If not, its frames can bypass the relay.
    pub fn has_tunnels(&self) -> bool {
        !self.tunnels.is_empty() || !self.ending.is_empty()
    }

    /// Returns whether frames wait for the transport, or for the window of a tunnel.
    pub fn holds_frames(&self) -> bool {
        !self.backlog.is_empty() || self.connections.has_queued_frames()
    }

    /// Returns the size of the frames that wait for the tunnel to `peer`.
    pub(crate) fn queued_bytes(&self, peer: &NodeId) -> usize {
        self.connections.queued_bytes(peer)
    }

    /// Returns the members without a working link, each with the carrier of its session. There is
    /// none if a search has failed for the failure timeout.
    pub fn broken_links(&self, now: Time) -> Vec<(NodeId, Option<NodeId>)> {
        let broken_link = |(peer, contact): (&NodeId, &Contact)| {
            if let Some(id) = self.connections.session_of(peer) {
                return Some((peer.clone(), Some(self.tunnels[&id].carrier.clone())));
            }
            let has_failed = self.failure_timeout <= now.since(contact.search.as_ref()?.since);
            let is_suspect = contact.status == Some(MemberStatus::Suspect);
            (has_failed && !is_suspect).then(|| (peer.clone(), None))
        };
        self.contacts.iter().filter_map(broken_link).collect()
    }

    /// Sends probes to a few neighbours themselves. An answer advances [`Self::echoed`].
    pub(crate) fn ping(&mut self, now: Time) {
        for neighbour in self.carriers().iter().take(PROBES_MAX) {
            self.send_packet(neighbour, neighbour, Body::Probe(now));
        }
    }

    /// Returns when the latest answered probe has left this node.
    pub(crate) const fn echoed(&self) -> Time {
        self.echoed
    }

    /// Takes a [`ViewChange::Member`](crate::ViewChange::Member).
    pub fn handle_member(&mut self, now: Time, node: &NodeId, view: Option<&MemberView>) {
        if *node == self.me {
            return;
        }
        let contact = self.contacts.get_or_default(node.clone());
        let status = view.map(|view| view.status).filter(|status| *status != MemberStatus::Down);
        if mem::replace(&mut contact.status, status).is_some() != status.is_some() {
            contact.hear(now);
        }
        // The node hangs up on an address that it forgets.
        let address = view.and_then(|view| view.address.clone());
        contact.is_dialled &= contact.address == address;
        contact.address = address;
    }

    /// Sends a frame of the node to `peer`: through a tunnel, or else by `transmit`.
    ///
    /// # Errors
    ///
    /// Fails like [`Transport::send`](crate::transport::Transport::send).
    pub fn send(
        &mut self,
        peer: &NodeId,
        lane: Lane,
        frame: Blob,
        transmit: &mut Transmit<'_>,
    ) -> Result<(), SendError> {
        if self.ending.contains(peer) {
            Err(SendError::NoSession { peer: peer.clone() })
        } else if self.is_neighbour(peer) {
            transmit(peer, lane, frame)
        } else {
            self.connections.send(peer, lane, frame)
        }
    }

    /// Ends the node's session with `peer`.
    pub fn disconnect(&mut self, now: Time, peer: &NodeId) {
        if self.connections.session_of(peer).is_some() {
            self.connections.disconnect(now, peer);
            self.settle(now);
        } else if !self.ending.contains(peer) {
            self.commands.push_back(RelayCommand::Disconnect(peer.clone()));
        }
    }

    /// Passes waiting packets to `transmit`, and keeps those that meet a full queue.
    pub fn flush(&mut self, now: Time, transmit: &mut Transmit<'_>) {
        self.connections.flush();
        self.settle(now);
        self.backlog.retain(|neighbour, queue| {
            while let Some(frame) = queue.peek(LANE) {
                if let Err(SendError::QueueFull { .. }) = transmit(neighbour, LANE, frame.clone()) {
                    break;
                }
                queue.pop(LANE);
            }
            0 < queue.bytes()
        });
    }

    /// Returns the next call of the transport.
    pub fn poll_command(&mut self) -> Option<RelayCommand> {
        self.commands.pop_front()
    }

    /// Returns the next event for the node.
    pub fn poll_event(&mut self) -> Option<RelayEvent> {
        let event = self.events.pop_front()?;
        if let RelayEvent::Transport(TransportEvent::Connected { peer }) = &event {
            self.ending.remove(peer);
        }
        Some(event)
    }

    /// Returns the latest time for the next tick; `None` while all members are heard directly.
    pub fn poll_timeout(&self, now: Time) -> Option<Time> {
        if !self.backlog.is_empty() {
            return Some(now + FULL_BACKOFF);
        }
        (self.is_searching || self.has_tunnels()).then_some(self.next_round)
    }

    /// Does the work that is due. Also call it once the node has handled the events of an input.
    /// Twice in a heartbeat interval, it takes O(n log n) time for n members.
    pub fn handle_tick(&mut self, now: Time) {
        assert!(self.events.is_empty(), "the node knows which sessions have ended");
        self.ending.clear();
        if now < self.next_round {
            return;
        }
        self.next_round = now + self.heartbeat_interval / 2;
        self.connections.handle_tick(now);
        self.settle(now);
        self.contacts.retain(|node, contact| {
            let is_relayed = self.connections.session_of(node).is_some();
            if is_relayed && !mem::replace(&mut contact.is_dialled, true) {
                self.commands.extend(contact.address.clone().map(RelayCommand::Dial));
            }
            contact.status.is_some() || contact.is_neighbour || is_relayed
        });
        self.search(now);
    }

    /// Returns the members that this node hears directly.
    fn carriers(&self) -> Vec<NodeId> {
        let carriers = self.contacts.iter().filter(|(_, contact)| {
            contact.status.is_some() && contact.search.is_none() && contact.is_neighbour
        });
        carriers.map(|(node, _)| node.clone()).collect()
    }

    /// Sends probes to the members that this node misses.
    fn search(&mut self, now: Time) {
        self.is_searching = false;
        for contact in self.contacts.values_mut().filter(|contact| contact.status.is_some()) {
            if contact.is_missed(now, self.heartbeat_interval) {
                contact.search.get_or_insert_with(|| Search::new(now, &mut self.random));
            }
            self.is_searching |= contact.search.is_some();
        }
        if !self.is_searching {
            return;
        }
        let neighbours = self.carriers();
        for peer in self.next_searches() {
            let search = self.contact_mut(&peer).search.as_mut().expect("the peer is missed");
            search.last_probe = Some(now);
            let Some(first) = search.turn.checked_rem(neighbours.len()) else { return };
            search.turn = first.saturating_add(PROBES_MAX);
            for via in neighbours[first..].iter().chain(&neighbours[..first]).take(PROBES_MAX) {
                self.send_packet(via, &peer, Body::Probe(now));
            }
        }
    }

    /// Returns the missed members that have waited longest for a probe.
    fn next_searches(&self) -> Vec<NodeId> {
        let missed = self.contacts.iter().filter_map(|(peer, contact)| {
            Some((contact.search.as_ref()?.last_probe, peer.clone()))
        });
        let mut missed = Vec::from_iter(missed);
        missed.order();
        missed.into_iter().take(SEARCHES_MAX).map(|(_, peer)| peer).collect()
    }

    /// Ends a silent direct session with the peer, and begins the handshake in a new tunnel.
    fn open(&mut self, now: Time, id: u64, tunnel: Tunnel) {
        if self.is_neighbour(&tunnel.peer) {
            self.commands.push_back(RelayCommand::Disconnect(tunnel.peer.clone()));
        }
        // Each end opens one tunnel at a time.
        self.remove_tunnels(now, |other| {
            other.peer == tunnel.peer && other.is_dialer == tunnel.is_dialer
        });
        let origin = Origin::Tunnel { peer: tunnel.peer.clone(), is_dialer: tunnel.is_dialer };
        self.tunnels.insert(id, tunnel);
        self.connections.handle_connected(now, id, origin);
        self.settle(now);
    }

    /// Ends tunnels without telling their peers, which get a `Close` if they keep sending.
    fn remove_tunnels(&mut self, now: Time, has_ended: impl Fn(&Tunnel) -> bool) {
        let ended = self.tunnels.iter().filter(|(_, tunnel)| has_ended(tunnel));
        for id in Vec::from_iter(ended.map(|(id, _)| *id)) {
            self.remove_tunnel(now, id);
        }
    }

    fn remove_tunnel(&mut self, now: Time, id: u64) {
        self.tunnels.remove(&id);
        self.connections.handle_disconnected(now, id);
        self.settle(now);
    }

    /// Carries out the outputs of the connections.
    fn settle(&mut self, now: Time) {
        while let Some(output) = self.connections.poll_output() {
            match output {
                ConnectionOutput::Write(id, bytes) => {
                    self.send_along(id, Body::Data(id, bytes.into()))
                }
                ConnectionOutput::Close(id) => {
                    self.send_along(id, Body::Close(id));
                    self.tunnels.remove(&id);
                }
                ConnectionOutput::Event(event) => self.handle_tunnel_event(now, event),
                ConnectionOutput::Dial(_) => unreachable!("only an echo opens a tunnel"),
                // The tunnel closes, and the search goes on.
                ConnectionOutput::Damaged { .. } | ConnectionOutput::RepeatedRun { .. } => (),
            }
        }
    }

    fn send_along(&mut self, id: u64, body: Body) {
        let Tunnel { peer, carrier, .. } = &self.tunnels[&id];
        self.send_packet(&carrier.clone(), &peer.clone(), body);
    }

    fn send_packet(&mut self, via: &NodeId, target: &NodeId, body: Body) {
        let packet = Packet { origin: self.me.clone(), target: target.clone(), body };
        self.enqueue(via, packet.encode());
    }

    fn enqueue(&mut self, neighbour: &NodeId, frame: Blob) {
        let queue =
            self.backlog.get_or_insert_with(neighbour.clone(), || SendQueue::new(BACKLOG_MAX));
        // The next record of a tunnel reveals a lost packet, and probes are repeated.
        let _is_queued = queue.push(LANE, frame);
    }

    fn is_neighbour(&self, node: &NodeId) -> bool {
        self.contacts.get(node).is_some_and(|contact| contact.is_neighbour)
    }

    fn contact_mut(&mut self, node: &NodeId) -> &mut Contact {
        self.contacts.get_or_default(node.clone())
    }

    fn report(&mut self, event: TransportEvent) {
        self.events.push_back(RelayEvent::Transport(event));
    }
}

#[cfg(test)]
mod tests;
