//! Carries the session with a member through other members, while the link to it is broken.
//!
//! A [`Relay`] stands between a node and its transport, and keeps the contract of a
//! [`Transport`](crate::transport::Transport). While all members are heard, it sends nothing and
//! needs no timer: their heartbeats are its clock.
//!
//! 1. **Search.** A node that misses a member sends probes through its *neighbours*, the peers with
//!    a direct session. A neighbour that has a tunnel to the member extends the route by its own.
//! 2. **Open.** An echo opens a *tunnel*, which is a new session. If the old session still exists,
//!    it must stay silent between two echoes. So a slow or paused member keeps its session.
//! 3. **Carry.** Frames travel in parts with offsets, within a window. No part is sent again: a gap
//!    ends the session. So does the end of any session along the route.
//! 4. **Return.** Both ends keep dialling. The node does not learn of a new direct session. The
//!    ends pass through four stages, and the session then continues on the direct link.

mod arrivals;
mod packet;
mod queues;
mod tunnel;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::api::transport::{SendError, TransportEvent};
use crate::api::{Config, MemberStatus, MemberView};
use crate::relay::packet::{Packet, Route, Segment, Stage};
use crate::relay::queues::PacketQueues;
use crate::relay::tunnel::{Opening, Tunnel};
use crate::types::{Address, Blob, Map, NodeId, Random, Sort as _, Time};
use crate::wire::message::Lane;

pub use crate::relay::queues::Transmit;

/// How many neighbours get a probe for one member in each round.
const PROBES_MAX: usize = 3;

/// How many missed members get probes in each round. Further members take turns. In a split or an
/// overload, the probes would otherwise be many times the heartbeats.
const SEARCHES_MAX: usize = 4;

/// When a frame tries a full session again.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// What a [`Relay`] tells its node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RelayEvent {
    /// An event of a direct session or of a tunnel.
    Transport(TransportEvent),
    /// The current session runs through other members, or has returned to the direct link.
    Rerouted {
        /// The node at the other end.
        peer: NodeId,
        /// Whether the session now runs through other members.
        is_relayed: bool,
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
    /// Has each node that is up, or has a direct session or a tunnel.
    contacts: Map<NodeId, Contact>,
    tunnels: Map<NodeId, Tunnel>,
    queues: PacketQueues,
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
    direct: Direct,
    /// Whether the relay has dialled `address` since the last direct session.
    is_dialled: bool,
    /// When a session has last brought a control frame or a packet, or the member has come up.
    heard: Time,
    search: Option<Search>,
    /// No tunnel opens before this time, because the direct link has worked.
    barred_until: Time,
    /// The id of the last tunnel, which a late `Open` must not revive.
    last_tunnel: Option<u64>,
    /// The tunnels of other nodes that lead through this neighbour, by their origins.
    carried: Map<NodeId, (u64, Route)>,
}

/// The session that the transport has with a node.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Direct {
    #[default]
    Absent,
    /// The node knows of it.
    Reported,
    /// It waits beside a tunnel.
    Spare,
    /// It was spare, and is about to end.
    Discarded,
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
        Self {
            me: config.id.clone(),
            heartbeat_interval: config.heartbeat_interval,
            failure_timeout: config.failure_timeout,
            random: Random::new(seed),
            contacts: Map::new(),
            tunnels: Map::new(),
            queues: PacketQueues::default(),
            next_round: Time::ZERO,
            is_searching: false,
            events: VecDeque::new(),
            commands: VecDeque::new(),
        }
    }

    /// Returns whether this node is an end of a tunnel. If not, all frames of the node and arriving
    /// frames of the data plane can bypass the relay.
    pub fn has_tunnels(&self) -> bool {
        !self.tunnels.is_empty()
    }

    /// Returns whether a frame from the direct link to `peer` belongs to the node's session.
    pub fn admits(&self, peer: &NodeId) -> bool {
        match self.direct(peer) {
            Direct::Reported => true,
            Direct::Spare => Stage::Draining <= self.tunnels[peer].stage(),
            Direct::Absent | Direct::Discarded => false,
        }
    }

    /// Returns whether frames wait for the transport.
    pub fn holds_frames(&self) -> bool {
        !self.queues.is_empty() || self.tunnels.values().any(Tunnel::holds_frames)
    }

    /// Returns the members without a working link, each with the nodes that carry its session.
    /// There are none if a search has failed for the failure timeout.
    pub fn broken_links(&self, now: Time) -> Vec<(NodeId, Vec<NodeId>)> {
        let via = |peer: &NodeId, contact: &Contact| match self.open_tunnel(peer) {
            Some(tunnel) => Some(tunnel.route().split_last()?.1[1..].to_vec()),
            None => {
                let has_failed = self.failure_timeout <= now.since(contact.search.as_ref()?.since);
                (has_failed && contact.status != Some(MemberStatus::Suspect)).then(Vec::new)
            }
        };
        let contacts = self.contacts.iter();
        contacts.filter_map(|(peer, contact)| Some((peer.clone(), via(peer, contact)?))).collect()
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
        let direct = self.direct(peer);
        match self.tunnels.get_mut(peer) {
            Some(tunnel) => tunnel.send(lane, frame, &mut self.queues),
            None if direct == Direct::Reported => transmit(peer, lane, frame),
            None => Err(SendError::NoSession { peer: peer.clone() }),
        }
    }

    /// Ends the node's session with `peer`.
    pub fn disconnect(&mut self, now: Time, peer: &NodeId) {
        match self.tunnels.get(peer).map(Tunnel::opening) {
            None => self.commands.push_back(RelayCommand::Disconnect(peer.clone())),
            Some(Opening::Reported) => self.close(now, peer),
            // The node means an earlier session.
            Some(Opening::Proposed | Opening::Agreed) => (),
        }
    }

    /// Passes waiting frames to `transmit`, and keeps those that meet a full queue.
    pub fn flush(&mut self, transmit: &mut Transmit<'_>) {
        self.queues.flush(transmit);
        self.tunnels.values_mut().for_each(|tunnel| tunnel.flush(transmit));
    }

    /// Returns the next call of the transport.
    pub fn poll_command(&mut self) -> Option<RelayCommand> {
        self.commands.pop_front()
    }

    /// Returns the next event for the node.
    pub fn poll_event(&mut self) -> Option<RelayEvent> {
        let event = self.events.pop_front()?;
        if let RelayEvent::Transport(TransportEvent::Connected { peer }) = &event
            && let Some(tunnel) = self.tunnels.get_mut(peer)
        {
            tunnel.advance_opening(Opening::Reported);
        }
        Some(event)
    }

    /// Returns the latest time for the next tick; `None` while all members are heard directly.
    pub fn poll_timeout(&self, now: Time) -> Option<Time> {
        if self.holds_frames() {
            return Some(now + FULL_PAUSE);
        }
        (self.is_searching || self.has_tunnels()).then_some(self.next_round)
    }

    /// Does the work that is due. Also call it once the node has handled the events of an input.
    /// Twice in a heartbeat interval, it takes O(n log n) time for n members.
    pub fn handle_tick(&mut self, now: Time) {
        assert!(self.events.is_empty(), "a status confirms only frames that the node has handled");
        let is_round = self.next_round <= now;
        for (peer, tunnel) in self.tunnels.iter_mut() {
            let direct = self.contacts[peer].direct;
            if direct != Direct::Reported && (is_round || tunnel.owes_status()) {
                tunnel.send_status(direct == Direct::Spare, &mut self.queues);
            }
        }
        if is_round {
            self.next_round = now + self.heartbeat_interval / 2;
            for peer in Vec::from_iter(self.tunnels.keys().cloned()) {
                self.check_tunnel(now, &peer);
            }
            self.contacts.retain(|node, contact| {
                let has_session =
                    contact.direct != Direct::Absent || self.tunnels.contains_key(node);
                contact.status.is_some() || has_session
            });
            self.search(now);
        }
    }

    fn check_tunnel(&mut self, now: Time, peer: &NodeId) {
        let tunnel = self.tunnels.get_mut(peer).expect("the peer has a tunnel");
        let contact = self.contacts.get_mut(peer).expect("a tunnel has a contact");
        if tunnel.opening() == Opening::Proposed {
            if tunnel.is_stuck(now, self.failure_timeout / 2) {
                self.close(now, peer);
            }
            return;
        }
        if tunnel.has_returned(now, self.failure_timeout) {
            assert_eq!(contact.direct, Direct::Spare, "the direct session carries the frames");
            contact.direct = Direct::Reported;
            self.tunnels.remove(peer);
            self.events.push_back(RelayEvent::Rerouted { peer: peer.clone(), is_relayed: false });
            return;
        }
        tunnel.send_tails(&mut self.queues);
        if contact.direct == Direct::Absent && !mem::replace(&mut contact.is_dialled, true) {
            self.commands.extend(contact.address.clone().map(RelayCommand::Dial));
        }
        if contact.direct == Direct::Spare && tunnel.is_stuck(now, self.failure_timeout) {
            match tunnel.stage() {
                Stage::Relayed | Stage::Hearing => self.discard_spare(peer),
                Stage::Draining => self.close(now, peer),
                Stage::Direct => (),
            }
        }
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
        let neighbours = self.contacts.iter().filter(|(node, contact)| {
            contact.status.is_some() && contact.search.is_none() && self.is_neighbour(node)
        });
        let neighbours = Vec::from_iter(neighbours.map(|(node, _)| node.clone()));
        for peer in self.next_searches() {
            let search = self.contact_mut(&peer).search.as_mut().expect("the peer is missed");
            search.last_probe = Some(now);
            let Some(first) = search.turn.checked_rem(neighbours.len()) else { return };
            search.turn = first.saturating_add(PROBES_MAX);
            for via in neighbours[first..].iter().chain(&neighbours[..first]).take(PROBES_MAX) {
                let route = [self.me.clone(), via.clone(), peer.clone()];
                self.queues.send(&route, &Packet::Probe(now));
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

    /// Ends any session with `peer`, and proposes the tunnel `id`.
    fn propose(&mut self, now: Time, peer: &NodeId, id: u64, route: Route) {
        self.close(now, peer);
        if self.direct(peer) == Direct::Reported {
            self.commands.push_back(RelayCommand::Disconnect(peer.clone()));
        }
        self.contact_mut(peer).last_tunnel = Some(id);
        self.tunnels.insert(peer.clone(), Tunnel::new(now, id, route));
    }

    /// Ends any tunnel to `peer`. Also ends a spare session, which the peer may already use.
    fn close(&mut self, now: Time, peer: &NodeId) {
        let Some(tunnel) = self.tunnels.remove(peer) else { return };
        tunnel.send_segment(Segment::Close, &mut self.queues);
        self.discard_spare(peer);
        if Stage::Draining <= tunnel.stage() {
            self.bar_tunnels(now, peer);
        }
        let contact = self.contacts.get_mut(peer).expect("a tunnel has a contact");
        let address = contact.address.clone();
        if tunnel.opening() == Opening::Proposed {
            // A spare session may have ended the node's own dial.
            return self.commands.extend(address.map(RelayCommand::Dial));
        }
        // The node then dials without a back-off, and so learns at once if the peer has died.
        contact.is_dialled = false;
        self.commands.extend(address.map(RelayCommand::HangUp));
        contact.search = contact.status.map(|_| Search::new(now, &mut self.random));
        self.is_searching = true;
        self.report(TransportEvent::Disconnected { peer: peer.clone() });
    }

    fn discard_spare(&mut self, peer: &NodeId) {
        if self.direct(peer) == Direct::Spare {
            self.contact_mut(peer).direct = Direct::Discarded;
            self.commands.push_back(RelayCommand::Disconnect(peer.clone()));
        }
    }

    /// Leaves time for a direct session, so that no other member can keep the two nodes apart.
    fn bar_tunnels(&mut self, now: Time, peer: &NodeId) {
        self.contact_mut(peer).barred_until = now + self.heartbeat_interval.saturating_mul(2);
    }

    fn open_tunnel(&self, peer: &NodeId) -> Option<&Tunnel> {
        self.tunnels.get(peer).filter(|tunnel| Opening::Proposed < tunnel.opening())
    }

    fn is_neighbour(&self, node: &NodeId) -> bool {
        self.direct(node) == Direct::Reported && !self.tunnels.contains_key(node)
    }

    fn direct(&self, node: &NodeId) -> Direct {
        self.contacts.get(node).map_or(Direct::Absent, |contact| contact.direct)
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
