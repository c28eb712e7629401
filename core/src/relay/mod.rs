//! Relays the session with a member through a third member while the direct link is broken.
//!
//! A [`Relay`] sits between a node and its transport, and gives the same guarantees as a
//! [`Transport`](crate::transport::Transport). While all links work, it sends nothing and needs no
//! timer, because incoming heartbeats trigger its periodic work.
//!
//! 1. **Search.** When a member has been silent for two heartbeat intervals, the node sends it
//!    probes through its *neighbours*, the peers with which it has a direct session.
//! 2. **Open.** The member answers a probe with an *echo*. The node then opens a *tunnel*, a byte
//!    stream through the neighbour that delivered the echo, which is called the *carrier*. If the
//!    old session still exists, it is replaced only if it stays silent between two echoes. A member
//!    that was merely slow or paused therefore keeps its session.
//! 3. **Carry.** A tunnel is an ordinary [connection](crate::connection), with the same handshake,
//!    records and flow control. Nothing is retransmitted: after a lost packet, the next record
//!    fails its checksum, which ends the session. Encryption is per hop, not end to end.
//! 4. **Replace.** Both ends keep dialling each other, and a new direct session ends the tunnel,
//!    unless the link [keeps stalling](hold).

mod arrivals;
mod hold;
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
use crate::relay::hold::Hold;
use crate::relay::packet::{Body, LANE, Packet};
use crate::types::{Address, Blob, Map, NodeId, Random, Set, Sort as _, Time};
use crate::wire::Greeting;
use crate::wire::message::Lane;

/// A callback that sends a frame over the direct session with a peer.
pub type Transmit<'a> = dyn FnMut(&NodeId, Lane, Blob) -> Result<(), SendError> + 'a;

/// The maximum number of bytes queued for one neighbour, enough for many full flow-control windows.
/// Packets beyond this limit are dropped, which ends their tunnels.
const BACKLOG_MAX: usize = 32 << 20;

/// The maximum number of neighbours through which a silent member is probed in each round.
const PROBES_MAX: usize = 3;

/// The maximum number of silent members that are probed in each round.
///
/// In a network partition or under overload, many members fall silent at once, and probing them all
/// would cause many times the heartbeat traffic. Each round therefore probes only the members that
/// have waited longest. For example, it takes three rounds to probe 12 silent members.
const SEARCHES_MAX: usize = 4;

/// The delay before retrying a packet that did not fit into the transport's send queue.
const FULL_BACKOFF: Duration = Duration::from_millis(1);

/// An event that a [`Relay`] reports to its node.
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

/// Manages a node's own tunnels, and forwards packets for tunnels between other nodes.
///
/// After each input, carry out all [commands](Self::poll_command), and [flush](Self::flush). Let
/// the node handle all pending [events](Self::poll_event) before you pass the relay the next tick
/// or transport event.
#[derive(Debug)]
pub struct Relay {
    me: NodeId,
    heartbeat_interval: Duration,
    failure_timeout: Duration,
    random: Random,
    /// One entry for each node that is up or has a session with this node.
    contacts: Map<NodeId, Contact>,
    /// The route of each connection in `connections`, by tunnel id.
    tunnels: Map<u64, Tunnel>,
    connections: Connections,
    /// The peers whose tunnel has ended, although the node may not know that yet. Sends to them
    /// fail, so that frames meant for the old session cannot leak into the next one.
    ending: Set<NodeId>,
    /// The peers whose direct session is being closed because of a [`Hold`]. The node never learns
    /// of these sessions.
    refused: Set<NodeId>,
    /// The outgoing packets for each neighbour. They are queued here because other traffic can fill
    /// the transport's send queue.
    backlog: Map<NodeId, SendQueue>,
    /// The send time of the most recent probe that was answered.
    echoed: Time,
    next_round: Time,
    /// Whether a search may be in progress for any contact.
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
    /// Whether the relay has dialled `address` since the tunnel opened.
    is_dialled: bool,
    /// Whether a refused session has ended the node's dial, and no other session has begun since.
    owes_dial: bool,
    hold: Hold,
    /// The last sign of life: a new direct session, a control frame, or data from a tunnel. Also
    /// reset when the member comes up or goes down.
    heard: Time,
    search: Option<Search>,
    /// The neighbours that have a tunnel to this contact through this node. They are notified as
    /// soon as the session with this contact ends.
    carried: Set<NodeId>,
}

#[derive(Debug)]
struct Tunnel {
    peer: NodeId,
    carrier: NodeId,
    is_dialer: bool,
    /// The peer's first handshake message, buffered until the old direct session has ended.
    early: Vec<u8>,
}

#[derive(Debug)]
struct Search {
    since: Time,
    last_probe: Option<Time>,
    first_echo: Option<Time>,
    /// The round-robin index of the neighbour that gets the next probe. Starts at a random value.
    turn: u64,
}

impl Search {
    fn new(since: Time, random: &mut Random) -> Self {
        Self { since, last_probe: None, first_echo: None, turn: random.draw() }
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
            refused: Set::new(),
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
        !self.tunnels.is_empty() || !self.ending.is_empty() || !self.refused.is_empty()
    }

    /// Returns whether any frames are queued, waiting for the transport or for a tunnel's
    /// flow-control window.
    pub fn holds_frames(&self) -> bool {
        !self.backlog.is_empty() || self.connections.has_queued_frames()
    }

    /// Returns the number of bytes queued for the tunnel to `peer`.
    pub(crate) fn queued_bytes(&self, peer: &NodeId) -> usize {
        self.connections.queued_bytes(peer)
    }

    /// Returns the members to which the direct link is broken, each with the member that relays its
    /// session.
    ///
    /// The second element is `None` if no route was found within the failure timeout.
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

    /// Probes a few neighbours directly, without a carrier. An answer advances [`Self::echoed`].
    pub(crate) fn ping(&mut self, now: Time) {
        for neighbour in self.carriers().iter().take(PROBES_MAX) {
            self.send_packet(neighbour, neighbour, Body::Probe(now));
        }
    }

    /// Returns the send time of the most recent probe that was answered.
    pub(crate) const fn echoed(&self) -> Time {
        self.echoed
    }

    /// Updates a member's status and address from a
    /// [`ViewChange::Member`](crate::ViewChange::Member).
    pub fn handle_member(&mut self, now: Time, node: &NodeId, view: Option<&MemberView>) {
        if *node == self.me {
            return;
        }
        let contact = self.contacts.get_or_default(node.clone());
        let status = view.map(|view| view.status).filter(|status| *status != MemberStatus::Down);
        if mem::replace(&mut contact.status, status).is_some() != status.is_some() {
            contact.hear(now);
        }
        // The node stops dialling an address that it forgets, so dial again after a change.
        let address = view.and_then(|view| view.address.clone());
        contact.is_dialled &= contact.address == address;
        contact.address = address;
    }

    /// Sends a frame to `peer`, with `transmit` if the session is direct, or else through a tunnel.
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

    /// Passes queued packets to `transmit`. Packets that do not fit into the transport's send queue
    /// are kept for the next flush.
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

    /// Returns the next call that the shell must make on the transport.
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

    /// Returns the deadline for the next tick, or `None` while all direct links work.
    pub fn poll_timeout(&self, now: Time) -> Option<Time> {
        if !self.backlog.is_empty() {
            return Some(now + FULL_BACKOFF);
        }
        (self.is_searching || self.has_tunnels()).then_some(self.next_round)
    }

    /// Runs the periodic work that is due.
    ///
    /// Call this method when the timeout expires, and also after the node has handled the events of
    /// an input. The work runs at most twice per heartbeat interval, and takes O(n log n) time for
    /// n members.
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
            let wants_session = if is_relayed {
                contact.hold.dial_at(self.failure_timeout) <= now
            } else {
                contact.owes_dial && self.tunnels.values().all(|tunnel| tunnel.peer != *node)
            };
            if wants_session && !mem::replace(&mut contact.is_dialled, true) {
                self.commands.extend(contact.address.clone().map(RelayCommand::Dial));
            }
            let is_owed = contact.owes_dial && !contact.is_dialled;
            contact.status.is_some() || contact.is_neighbour || is_relayed || is_owed
        });
        self.search(now);
    }

    /// Returns the members that can carry a tunnel, because they have a working direct session.
    fn carriers(&self) -> Vec<NodeId> {
        let carriers = self.contacts.iter().filter(|(_, contact)| {
            contact.status.is_some() && contact.search.is_none() && contact.is_neighbour
        });
        carriers.map(|(node, _)| node.clone()).collect()
    }

    /// Runs one round of probes for the members that have fallen silent.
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
            let Some(first) = search.turn.checked_rem(neighbours.len() as u64) else { return };
            search.turn = first.saturating_add(PROBES_MAX as u64);
            let first = first as usize;
            for via in neighbours[first..].iter().chain(&neighbours[..first]).take(PROBES_MAX) {
                self.send_packet(via, &peer, Body::Probe(now));
            }
        }
    }

    /// Returns the silent members that have waited longest for a probe.
    fn next_searches(&self) -> Vec<NodeId> {
        let missed = self.contacts.iter().filter_map(|(peer, contact)| {
            Some((contact.search.as_ref()?.last_probe, peer.clone()))
        });
        let mut missed = Vec::from_iter(missed);
        missed.order();
        missed.into_iter().take(SEARCHES_MAX).map(|(_, peer)| peer).collect()
    }

    /// Ends a silent direct session with the peer, and begins the handshake in a new tunnel.
    fn open(&mut self, now: Time, id: u64, tunnel: Tunnel, hold: Duration) {
        if self.is_neighbour(&tunnel.peer) {
            self.commands.push_back(RelayCommand::Disconnect(tunnel.peer.clone()));
        }
        let failure_timeout = self.failure_timeout;
        self.contact_mut(&tunnel.peer).hold.begin(now, hold, failure_timeout);
        // Each end opens one tunnel at a time.
        self.remove_tunnels(now, |other| {
            other.peer == tunnel.peer && other.is_dialer == tunnel.is_dialer
        });
        let origin = Origin::Tunnel { peer: tunnel.peer.clone(), is_dialer: tunnel.is_dialer };
        self.tunnels.insert(id, tunnel);
        self.connections.handle_connected(now, id, origin);
        self.settle(now);
    }

    /// Ends the matching tunnels without notifying their peers. A peer that keeps sending gets a
    /// `Close` in reply.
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
        // Dropping the packet is safe: a tunnel detects the loss at its next record, and probes are
        // retried.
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
