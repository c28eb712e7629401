//! The in-memory network and its faults.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ordu_core::internal::Random;
use ordu_core::transport::{Lane, Runtime, SendError, TransportEvent};
use ordu_core::wire::{Greeting, GreetingError};
use ordu_core::{Address, Blob, NodeId, Time};
use tokio::sync::Notify;

use crate::session::Session;

/// Maximum number of dial results that a transport queues for its node. Further results are
/// dropped.
const REPORTS_MAX: usize = 1_024;

/// An in-memory network between the [`Mem`](crate::Mem) transports that are bound to it.
///
/// Clones refer to the same network. Faults apply to pairs of nodes, including their later
/// sessions, and last until [`Hub::heal`]. Transports of different hubs cannot connect.
#[derive(Clone)]
pub struct Hub(Arc<Mutex<Network>>);

pub(crate) struct Network {
    random: Random,
    /// The transports that were neither killed nor dropped, by id.
    pub(crate) endpoints: BTreeMap<u64, Endpoint>,
    /// The last node at each address. A dial to a node that is cut off fails without an event, even
    /// if the node has stopped.
    last_nodes: BTreeMap<Address, NodeId>,
    links: BTreeMap<(NodeId, NodeId), Link>,
    /// The last id given to a transport, session or dial.
    counter: u64,
}

pub(crate) struct Endpoint {
    address: Address,
    greeting: Greeting,
    runtime: Arc<dyn Runtime>,
    /// Notified when the next event of the transport changes.
    wake: Arc<Notify>,
    /// The addresses being dialled, each with the id of the dial.
    pub(crate) dials: BTreeMap<Address, u64>,
    /// The results of dials that the node has not received yet.
    reports: VecDeque<TransportEvent>,
    /// The sessions with each peer, oldest first. Only the last session with a peer can be open. A
    /// session is removed when the node has received its `Disconnected` event.
    sessions: BTreeMap<NodeId, VecDeque<Session>>,
    pub(crate) is_closed: bool,
}

/// The faults of a link in one direction.
#[derive(Clone, Copy, Debug, Default)]
struct Link {
    cut: bool,
    delay: Duration,
    bulk_delay: Duration,
    loss_permille: u16,
}

impl Hub {
    /// Creates a network without faults. `seed` decides which frames a lossy link drops.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Network {
            random: Random::new(seed),
            endpoints: BTreeMap::new(),
            last_nodes: BTreeMap::new(),
            links: BTreeMap::new(),
            counter: 0,
        })))
    }

    /// Drops all frames that `a` and `b` send to each other from now on. Sessions stay open, and
    /// dials fail without an event.
    pub fn cut(&self, a: &NodeId, b: &NodeId) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Drops all frames that `from` sends to `to` from now on. Sessions stay open, but neither node
    /// can dial the other.
    pub fn cut_one_way(&self, from: &NodeId, to: &NodeId) {
        self.network().link_mut(from, to).cut = true;
    }

    /// Ends the session between `a` and `b`, and then drops all their frames like [`Hub::cut`].
    /// Both nodes report `Disconnected`.
    pub fn sever(&self, a: &NodeId, b: &NodeId) {
        let mut network = self.network();
        for (node, peer) in [(a, b), (b, a)] {
            for id in network.transports_of(node) {
                network.end_session(id, peer, false);
            }
        }
        drop(network);
        self.cut(a, b);
    }

    /// Delays frames from `from` to `to` by `delay`. Frames sent earlier keep their delay.
    pub fn delay(&self, from: &NodeId, to: &NodeId, delay: Duration) {
        self.network().link_mut(from, to).delay = delay;
    }

    /// Delays the frames of [`Lane::Bulk`] from `from` to `to` by a further `delay`, as a long send
    /// queue would. They keep their order, but heartbeats and other control frames overtake them.
    pub fn delay_bulk(&self, from: &NodeId, to: &NodeId, delay: Duration) {
        self.network().link_mut(from, to).bulk_delay = delay;
    }

    /// Drops each frame from `from` to `to` with a probability of `permille` in a thousand.
    ///
    /// # Panics
    ///
    /// Panics if `permille` is more than 1,000.
    pub fn lose(&self, from: &NodeId, to: &NodeId, permille: u16) {
        assert!(permille <= 1_000, "invalid loss rate {permille} ‰, expected at most 1000");
        self.network().link_mut(from, to).loss_permille = permille;
    }

    /// Removes all faults. Dropped frames stay lost, and killed nodes stay stopped.
    pub fn heal(&self) {
        self.network().links.clear();
    }

    /// Removes all faults between `a` and `b`.
    pub fn heal_between(&self, a: &NodeId, b: &NodeId) {
        let mut network = self.network();
        network.links.remove(&(a.clone(), b.clone()));
        network.links.remove(&(b.clone(), a.clone()));
    }

    /// Kills the transports of `node`, as a crash of its process would.
    ///
    /// Queued frames are lost, and dials to the node are refused. The peers of the node report
    /// `Disconnected`, unless they are cut off from the node.
    /// [`next`](ordu_core::transport::Transport::next) returns `None` on the killed transports. A
    /// new transport can use the same node name and address.
    pub fn kill(&self, node: &NodeId) {
        let mut network = self.network();
        for id in network.transports_of(node) {
            network.remove(id);
        }
    }

    /// Locks the network. The lock must not be held across an `await`.
    pub(crate) fn network(&self) -> MutexGuard<'_, Network> {
        self.0.lock().expect("no panic while the network is locked")
    }
}

impl Network {
    pub(crate) fn next_id(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Returns the transport that listens at `address`, with its id.
    pub(crate) fn listener(&self, address: &Address) -> Option<(u64, &Endpoint)> {
        let mut endpoints = self.endpoints.iter().map(|(&id, end)| (id, end));
        endpoints.find(|(_, end)| !end.is_closed && end.address == *address)
    }

    /// Returns whether any transport has ever listened at `address`.
    pub(crate) fn has_used(&self, address: &Address) -> bool {
        self.last_nodes.contains_key(address)
    }

    /// Adds a transport and returns its id.
    pub(crate) fn insert(
        &mut self,
        address: Address,
        greeting: Greeting,
        runtime: Arc<dyn Runtime>,
        wake: Arc<Notify>,
    ) -> u64 {
        self.last_nodes.insert(address.clone(), greeting.node.clone());
        let dials = BTreeMap::new();
        let reports = VecDeque::new();
        let sessions = BTreeMap::new();
        let is_closed = false;
        let endpoint =
            Endpoint { address, greeting, runtime, wake, dials, reports, sessions, is_closed };
        let id = self.next_id();
        self.endpoints.insert(id, endpoint);
        id
    }

    /// Removes a transport, as a crash would.
    pub(crate) fn remove(&mut self, id: u64) {
        self.close(id, false);
        self.endpoints.remove(&id);
    }

    /// Ends the sessions and the dials of a transport, and stops listening. If `keeps_frames` is
    /// set, peers still receive all frames that the transport has sent.
    pub(crate) fn close(&mut self, id: u64, keeps_frames: bool) {
        let Some(end) = self.endpoints.get_mut(&id) else { return };
        end.is_closed = true;
        end.dials.clear();
        end.wake.notify_one();
        for peer in end.sessions.keys().cloned().collect::<Vec<_>>() {
            self.end_session(id, &peer, keeps_frames);
        }
    }

    /// Ends the session with `peer` that the transport `id` has reported to its node. A newer one
    /// stays open, because the node cannot mean a session that it does not know yet.
    pub(crate) fn disconnect(&mut self, id: u64, peer: &NodeId) {
        let session = self.endpoints.get_mut(&id).and_then(|us| us.session(peer));
        if session.is_some_and(|session| session.is_reported) {
            self.end_session(id, peer, false);
        }
    }

    /// Ends the session of the transport `id` with `peer`, if there is one. Unless the peer is cut
    /// off, the session also ends for the peer. If `keeps_frames` is set, the peer still receives
    /// all frames that were sent.
    pub(crate) fn end_session(&mut self, id: u64, peer: &NodeId, keeps_frames: bool) {
        let Some(us) = self.endpoints.get_mut(&id) else { return };
        let Some(session) = us.session(peer) else { return };
        session.end(false);
        let session_id = session.id;
        let peer_transport = session.peer_transport;
        us.wake.notify_one();
        let node = us.greeting.node.clone();
        if !self.link(&node, peer).cut
            && let Some(them) = self.endpoints.get_mut(&peer_transport)
            && let Some(session) = them.session(&node).filter(|session| session.id == session_id)
        {
            session.end(keeps_frames);
            them.wake.notify_one();
        }
    }

    pub(crate) fn send(
        &mut self,
        id: u64,
        peer: &NodeId,
        lane: Lane,
        frame: &Blob,
    ) -> Result<(), SendError> {
        let us = self.endpoints.get_mut(&id).and_then(|us| {
            let session = us.session(peer).filter(|session| session.is_reported)?;
            Some((session.id, session.peer_transport, us.greeting.node.clone()))
        });
        let Some((session_id, peer_transport, node)) = us else {
            return Err(SendError::NoSession { peer: peer.clone() });
        };
        let Link { cut, delay, bulk_delay, loss_permille } = self.link(&node, peer);
        let delay = if lane == Lane::Bulk { delay + bulk_delay } else { delay };
        if cut || (loss_permille > 0 && self.random.below(1_000) < u64::from(loss_permille)) {
            return Ok(());
        }
        if let Some(them) = self.endpoints.get_mut(&peer_transport) {
            let due = them.runtime.now() + delay;
            if let Some(session) = them.session(&node).filter(|session| session.id == session_id) {
                // Copy the frame, because nodes on a real network share no memory.
                if !session.push(lane, Blob::from(frame.as_bytes()), due) {
                    return Err(SendError::QueueFull { peer: peer.clone() });
                }
                them.wake.notify_one();
                return Ok(());
            }
        }
        // The peer has already ended the session, so end this side too.
        self.end_session(id, peer, false);
        Ok(())
    }

    /// Tries once to connect the transport `id` to the transport at `address`. Returns whether the
    /// attempt must be repeated.
    pub(crate) fn attempt(&mut self, id: u64, dial: u64, address: &Address) -> bool {
        let us = self.endpoints.get(&id).filter(|us| us.dials.get(address) == Some(&dial));
        let Some(ours) = us.map(|us| us.greeting.clone()) else { return false };
        if let Some(peer) = self.last_nodes.get(address)
            && (self.link(&ours.node, peer).cut || self.link(peer, &ours.node).cut)
        {
            return true;
        }
        let Some((listener, them)) = self.listener(address) else {
            self.report(id, TransportEvent::Refused { address: address.clone() });
            return true;
        };
        let theirs = them.greeting.clone();
        if listener == id {
            self.report(id, TransportEvent::OwnAddress { address: address.clone() });
        } else if let Err(error) = ours.agree(&theirs) {
            self.report(id, rejection(Some(address.clone()), &error));
            if let Err(error) = theirs.agree(&ours) {
                self.report(listener, rejection(None, &error));
            }
            return true;
        } else {
            self.connect([(id, ours.node), (listener, theirs.node)]);
        }
        if let Some(us) = self.endpoints.get_mut(&id) {
            us.dials.remove(address);
        }
        false
    }

    /// Starts a session between two transports, unless they already have one.
    fn connect(&mut self, ends: [(u64, NodeId); 2]) {
        let [(a, node_a), (b, node_b)] = ends;
        let sides = [(a, b, node_b), (b, a, node_a)];
        let [ours, theirs] = sides.each_ref().map(|(id, _, peer)| {
            let session = self.endpoints.get_mut(id)?.session(peer);
            session.map(|session| session.id)
        });
        if ours.is_some() && ours == theirs {
            return;
        }
        // If only one side has a session, the session is half-open, so end it.
        for (id, _, peer) in &sides {
            self.end_session(*id, peer, false);
        }
        let session_id = self.next_id();
        for (id, peer_transport, peer) in sides {
            if let Some(end) = self.endpoints.get_mut(&id) {
                let session = Session::new(session_id, peer.clone(), peer_transport);
                end.sessions.entry(peer).or_default().push_back(session);
                end.wake.notify_one();
            }
        }
    }

    fn report(&mut self, id: u64, event: TransportEvent) {
        if let Some(end) = self.endpoints.get_mut(&id)
            && end.reports.len() < REPORTS_MAX
        {
            end.reports.push_back(event);
            end.wake.notify_one();
        }
    }

    fn transports_of(&self, node: &NodeId) -> Vec<u64> {
        let endpoints = self.endpoints.iter().filter(|(_, end)| end.greeting.node == *node);
        endpoints.map(|(&id, _)| id).collect()
    }

    fn link(&self, from: &NodeId, to: &NodeId) -> Link {
        self.links.get(&(from.clone(), to.clone())).copied().unwrap_or_default()
    }

    fn link_mut(&mut self, from: &NodeId, to: &NodeId) -> &mut Link {
        self.links.entry((from.clone(), to.clone())).or_default()
    }
}

impl Endpoint {
    /// Returns the open session with `peer`.
    fn session(&mut self, peer: &NodeId) -> Option<&mut Session> {
        self.sessions.get_mut(peer)?.back_mut().filter(|session| !session.has_ended)
    }

    /// Returns the next event that is due.
    pub(crate) fn next_event(&mut self) -> Option<TransportEvent> {
        if let Some(report) = self.reports.pop_front() {
            return Some(report);
        }
        let now = self.runtime.now();
        let sessions = self.sessions.values_mut();
        let waiting =
            sessions.filter_map(|sessions| Some((sessions.front()?.next_due()?, sessions)));
        let (_, sessions) = waiting.filter(|&(due, _)| due <= now).min_by_key(|&(due, _)| due)?;
        let event = sessions.front_mut()?.next_event(now);
        if let TransportEvent::Disconnected { .. } = event {
            sessions.pop_front();
        }
        Some(event)
    }

    /// Returns when the next event is due; `None` if there is none.
    pub(crate) fn next_due(&self) -> Option<Time> {
        self.sessions.values().filter_map(|sessions| sessions.front()?.next_due()).min()
    }
}

fn rejection(address: Option<Address>, error: &GreetingError) -> TransportEvent {
    TransportEvent::Rejected { address, from: None, kind: error.into(), reason: error.to_string() }
}
