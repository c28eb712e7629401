//! All connections of a node in one state machine, for callers that have one thread.
//!
//! [`Connections`] keeps the contract of a [`Transport`](crate::transport::Transport), but reads
//! and writes numbered byte streams instead of sockets.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use core::time::Duration;
use core::{fmt, mem};

use crate::api::transport::{SendError, TransportEvent};
use crate::connection::crypto::channel::Proof;
use crate::connection::crypto::entropy::EntropySource;
use crate::connection::crypto::keyring::Keyring;
use crate::connection::dials::Dials;
use crate::connection::endpoint::{Admission, ConnectError, Endpoint, SESSIONS_MAX};
use crate::connection::handshake::{
    Handshake, HandshakeError, Identity, MESSAGE_BYTES_MAX, Peer, Step,
};
use crate::connection::permits::{HandshakePermits, UNAUTHENTICATED_MAX};
use crate::connection::queue::SendQueue;
use crate::connection::records::Notice;
use crate::connection::stream::{Acks, Reader, Terms, Writer};
use crate::types::limits::FRAME_BYTES_MAX;
use crate::types::{Address, Blob, Map, NodeId, Set, Time};
use crate::wire::Greeting;
use crate::wire::message::Lane;

/// How long a connection stays open after its last write. That write tells the peer why the
/// connection is ending, and closing at once could discard it.
const LINGER: Duration = Duration::from_millis(250);

/// How a connection was established.
#[derive(Debug)]
pub enum Origin {
    /// A peer has connected, from this IP address if the network has any.
    Accepted(Option<IpAddr>),
    Dialled(Address),
    /// The connection runs through another member, and must lead to `peer`.
    Tunnel {
        peer: NodeId,
        is_dialer: bool,
    },
}

/// What [`Connections`] asks of the byte streams, or tells the node.
#[derive(Debug)]
pub enum ConnectionOutput {
    Dial(Address),
    /// The bytes end with a complete record or handshake message.
    Write(u64, Vec<u8>),
    Close(u64),
    Event(TransportEvent),
    /// Bytes of a session were lost, duplicated, reordered or altered in transit.
    Damaged {
        connection: u64,
        peer: NodeId,
    },
    /// The node must stop; see [`ConnectError::RepeatedRun`].
    RepeatedRun {
        reason: String,
    },
}

/// Each connection is in `openings` or in `sessions`, or else lingers until its deadline.
pub struct Connections {
    endpoint: Endpoint<u64>,
    entropy: EntropySource,
    handshake_timeout: Duration,
    queue_bytes_max: usize,
    dials: Dials,
    permits: HandshakePermits<u64>,
    openings: Map<u64, Box<Opening>>,
    sessions: Map<u64, Box<Session>>,
    /// When to close each connection that has no session.
    deadlines: Map<u64, Time>,
    /// The sessions that may have bytes to write.
    unwritten: Set<u64>,
    outputs: VecDeque<ConnectionOutput>,
}

/// A connection in its handshake.
struct Opening {
    handshake: Handshake,
    origin: Origin,
    /// `None` until the peer has introduced itself.
    peer: Option<Peer>,
    /// The error of a failed dial, held back while the connection lingers. Reporting it at once
    /// would stop a joining node, and so discard the alert that tells the peer what went wrong.
    error: Option<ConnectError>,
}

struct Session {
    peer: Peer,
    #[cfg_attr(not(feature = "secret"), expect(dead_code, reason = "only a rotation reads it"))]
    proof: Proof,
    reader: Reader,
    writer: Writer,
    queue: SendQueue,
    acks: Acks,
}

impl Session {
    fn queued_bytes(&self) -> usize {
        self.queue.bytes() + self.writer.partial_bytes()
    }

    /// Returns all bytes that the window allows.
    fn take_output(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.writer.handle_acks(mem::take(&mut self.acks), &mut bytes);
        while self.writer.write_frames(|lane| self.queue.pop(lane), &mut bytes) {}
        if !self.writer.is_blocked() {
            self.writer.shrink(&mut bytes);
        }
        bytes
    }
}

/// Requests from the node.
impl Connections {
    /// `queue_bytes_max` limits the bulk frames that wait for each peer.
    pub fn new(
        greeting: Greeting,
        keyring: Keyring,
        mut entropy: EntropySource,
        handshake_timeout: Duration,
        queue_bytes_max: usize,
    ) -> Self {
        let incarnation = entropy.number();
        let identity = Identity { greeting, incarnation, keyring, terms: Terms::BUFFERED };
        Self {
            endpoint: Endpoint::new(identity, SESSIONS_MAX),
            entropy,
            handshake_timeout,
            queue_bytes_max,
            dials: Dials::default(),
            permits: HandshakePermits::new(UNAUTHENTICATED_MAX),
            openings: Map::new(),
            sessions: Map::new(),
            deadlines: Map::new(),
            unwritten: Set::new(),
            outputs: VecDeque::new(),
        }
    }

    pub fn dial(&mut self, now: Time, address: Address) {
        self.dials.begin(now, address, self.entropy.number());
    }

    pub fn hang_up(&mut self, address: &Address) {
        self.dials.end(address);
    }

    pub fn send(&mut self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        if FRAME_BYTES_MAX < frame.len() {
            return Err(SendError::TooLong { bytes: frame.len(), max: FRAME_BYTES_MAX });
        }
        let id =
            self.session_of(peer).ok_or_else(|| SendError::NoSession { peer: peer.clone() })?;
        let session = self.sessions.get_mut(&id).expect("the endpoint has only open sessions");
        if !session.queue.push(lane, frame) {
            return Err(SendError::QueueFull { peer: peer.clone() });
        }
        self.unwritten.insert(id);
        Ok(())
    }

    /// Ends the session with `peer`, after the queued frames that fit into the window.
    pub fn disconnect(&mut self, now: Time, peer: &NodeId) {
        let Some(id) = self.session_of(peer) else { return };
        let mut session = self.end_session(id).expect("the endpoint has only open sessions");
        let mut bytes = session.take_output();
        session.writer.write_notice(Notice::Finished, &mut bytes);
        self.write(id, bytes);
        self.deadlines.insert(id, now + LINGER);
    }

    /// Returns the connection of the session with `peer`.
    pub fn session_of(&self, peer: &NodeId) -> Option<u64> {
        self.endpoint.session(peer).copied()
    }

    /// Returns the size of the frames that wait until `peer` has read earlier ones.
    pub fn queued_bytes(&self, peer: &NodeId) -> usize {
        self.session_of(peer).map_or(0, |id| self.sessions[&id].queued_bytes())
    }

    pub fn has_queued_frames(&self) -> bool {
        self.sessions.values().any(|session| 0 < session.queued_bytes())
    }

    #[cfg(feature = "secret")]
    pub fn endpoint_mut(&mut self) -> &mut Endpoint<u64> {
        &mut self.endpoint
    }

    /// Returns the peers that the current credentials would not admit.
    #[cfg(feature = "secret")]
    pub fn outdated_peers(&self) -> impl Iterator<Item = &NodeId> {
        let identity = self.endpoint.identity();
        let outdated =
            self.sessions.values().filter(move |session| !identity.keyring.accepts(&session.proof));
        outdated.map(|session| &session.peer.node)
    }

    pub fn close_all(&mut self, now: Time) {
        self.flush();
        for id in Vec::from_iter(self.sessions.keys().chain(self.deadlines.keys()).copied()) {
            self.close(now, id, &ConnectError::Closing);
        }
    }
}

/// I/O and timers for the byte streams.
impl Connections {
    pub fn poll_output(&mut self) -> Option<ConnectionOutput> {
        self.outputs.pop_front()
    }

    pub fn poll_timeout(&self) -> Option<Time> {
        self.deadlines.values().copied().chain(self.dials.poll_timeout()).min()
    }

    /// Begins the dials that are due, and closes the connections that have reached their deadline.
    pub fn handle_tick(&mut self, now: Time) {
        self.outputs.extend(self.dials.take_due(now).into_iter().map(ConnectionOutput::Dial));
        let expired = self.deadlines.iter().filter(|(_, deadline)| **deadline <= now);
        for id in Vec::from_iter(expired.map(|(id, _)| *id)) {
            self.close(now, id, &ConnectError::TimedOut);
        }
    }

    /// Outputs one write for each session with new bytes.
    pub fn flush(&mut self) {
        while let Some(id) = self.unwritten.pop_first() {
            let bytes = self.sessions.get_mut(&id).map(|session| session.take_output());
            self.write(id, bytes.unwrap_or_default());
        }
    }

    pub fn contains(&self, id: u64) -> bool {
        self.sessions.contains_key(&id) || self.deadlines.contains_key(&id)
    }

    pub fn handle_dial_failed(&mut self, now: Time, address: Address, error: &ConnectError) {
        if error.ends_dial() {
            self.dials.end(&address);
        }
        self.dials.retry(now, &address);
        self.outputs.extend(error.dial_event(address).map(ConnectionOutput::Event));
    }

    pub fn handle_connected(&mut self, now: Time, id: u64, origin: Origin) {
        assert!(!self.contains(id), "the number of a new connection is free");
        if let Origin::Accepted(ip) = origin {
            // Evict without waiting for the grace period to end: unlike a TCP listener, the caller
            // has no backlog in which the new connection could wait.
            if let Some((_, &oldest)) = self.permits.next_to_displace() {
                self.close(now, oldest, &ConnectError::TimedOut);
            }
            // Treat an unknown address as loopback, to which only the total limit applies.
            self.permits.acquire(now, id, ip.unwrap_or(Ipv4Addr::LOCALHOST.into()));
            if let Err(error) = self.permits.advance(now, &id, false) {
                return self.close(now, id, &error);
            }
        }
        let is_dialer =
            matches!(origin, Origin::Dialled(_) | Origin::Tunnel { is_dialer: true, .. });
        let side = if is_dialer { Handshake::dialer } else { Handshake::acceptor };
        let mut handshake = side(self.endpoint.identity(), self.entropy.for_handshake());
        self.write(id, handshake.take_output());
        self.openings.insert(id, Box::new(Opening { handshake, origin, peer: None, error: None }));
        self.deadlines.insert(id, now + self.handshake_timeout);
    }

    pub fn handle_disconnected(&mut self, now: Time, id: u64) {
        self.remove(now, id, &ConnectError::Broken("it was closed".into()));
    }

    /// Takes the bytes of a connection. The caller must then [read](Self::read) all its records.
    pub fn receive(&mut self, now: Time, id: u64, mut bytes: &[u8]) {
        // Records can follow the verdict, and must not count towards the limit of a handshake.
        while !bytes.is_empty()
            && self.openings.get(&id).is_some_and(|opening| opening.error.is_none())
            && let Some(opening) = self.openings.remove(&id)
        {
            let (first, rest) = bytes.split_at(bytes.len().min(MESSAGE_BYTES_MAX));
            self.continue_handshake(now, id, opening, first);
            bytes = rest;
        }
        if let Some(session) = self.sessions.get_mut(&id) {
            session.reader.buffer().extend_from_slice(bytes);
        }
    }

    /// Handles the next record of a connection, and returns whether there was one. The caller
    /// should carry out the outputs before the next call, because a frame can end its session.
    pub fn read(&mut self, now: Time, id: u64) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        let Some(record) = session.reader.next_record().transpose() else { return false };
        let peer = session.peer.node.clone();
        let Ok(record) = record else {
            self.outputs.push_back(ConnectionOutput::Damaged { connection: id, peer });
            self.close(now, id, &ConnectError::Closing);
            return true;
        };
        self.endpoint.confirm(&session.peer);
        if !record.acks.is_empty() {
            session.acks.append(record.acks);
            self.unwritten.insert(id);
        }
        for frame in record.frames {
            self.report(TransportEvent::Frame { peer: peer.clone(), frame });
        }
        // `Switched` also ends the session, because the peer would send its messages over a second
        // connection, which `Connections` does not support.
        if matches!(record.notice, Some(Notice::Finished | Notice::Switched)) {
            self.close(now, id, &ConnectError::Closing);
        }
        true
    }
}

/// The start and the end of a session.
impl Connections {
    fn continue_handshake(&mut self, now: Time, id: u64, mut opening: Box<Opening>, bytes: &[u8]) {
        let mut output = Vec::new();
        let step = self.permits.advance(now, &id, false).and_then(|_| {
            let step = opening.handshake.handle(bytes);
            output = opening.handshake.take_output();
            // Once this node has answered, the connection counts against the second stage's
            // permits, even if the bytes after its first message were invalid.
            let is_answered = opening.handshake.has_answered();
            if let Some(displaced) = self.permits.advance(now, &id, is_answered)? {
                self.close(now, displaced, &ConnectError::TimedOut);
            }
            Ok(step?)
        });
        let result = step.and_then(|step| self.perform(id, &mut opening, step));
        output.extend(opening.handshake.take_output());
        let has_output = !output.is_empty();
        self.write(id, output);
        match result {
            Ok(None) => drop(self.openings.insert(id, opening)),
            Ok(Some(admission)) => self.admit(now, id, *opening, &admission),
            Err(error) if has_output => {
                self.deadlines.insert(id, now + LINGER);
                if let Origin::Dialled(_) = opening.origin {
                    opening.error = Some(error);
                    self.openings.insert(id, opening);
                } else {
                    self.fail(now, id, *opening, &error);
                }
            }
            Err(error) => {
                self.fail(now, id, *opening, &error);
                self.close(now, id, &error);
            }
        }
    }

    /// Returns `None` while the handshake needs more bytes.
    fn perform(
        &mut self,
        id: u64,
        opening: &mut Opening,
        step: Step,
    ) -> Result<Option<Admission<u64>>, ConnectError> {
        let handshake = &mut opening.handshake;
        if let Step::State(peer) | Step::Decide(peer, _) = &step {
            if let Origin::Tunnel { peer: expected, .. } = &opening.origin
                && *expected != peer.node
            {
                return Err(HandshakeError::Malformed.into());
            }
            opening.peer = Some(peer.clone());
        }
        match step {
            Step::Read => Ok(None),
            Step::State(peer) => {
                handshake.state(&self.endpoint.state(&peer));
                Ok(None)
            }
            Step::Decide(peer, statement) => {
                self.endpoint.decide(handshake, &peer, &statement, None, id).map(Some)
            }
            Step::Answered(verdict) => {
                let peer = opening.peer.as_ref().expect("a verdict follows a statement");
                self.endpoint.apply_verdict(handshake, peer, &verdict, id).map(Some)
            }
        }
    }

    fn admit(&mut self, now: Time, id: u64, opening: Opening, admission: &Admission<u64>) {
        if let Origin::Dialled(address) = &opening.origin {
            self.dials.end(address);
        }
        let Admission::New { replaced } = *admission else {
            return self.close(now, id, &ConnectError::Closing);
        };
        if let Some(replaced) = replaced {
            self.close(now, replaced, &ConnectError::Closing);
        }
        self.permits.release(&id);
        self.deadlines.remove(&id);

        let peer = opening.peer.expect("an admitted peer has introduced itself");
        self.report(TransportEvent::Connected { peer: peer.node.clone() });
        let proof = opening.handshake.channel().proof();
        let (reader, writer) = opening.handshake.into_stream();
        let queue = SendQueue::new(self.queue_bytes_max);
        let session = Session { peer, proof, reader, writer, queue, acks: Acks::default() };
        self.sessions.insert(id, Box::new(session));
    }

    fn fail(&mut self, now: Time, id: u64, opening: Opening, error: &ConnectError) {
        let error = opening.error.as_ref().unwrap_or(error);
        if let Some(peer) = &opening.peer {
            self.endpoint.abandon(peer);
        }
        if matches!(error, ConnectError::RepeatedRun { .. }) {
            self.outputs.push_back(ConnectionOutput::RepeatedRun { reason: error.to_string() });
        }
        match opening.origin {
            Origin::Accepted(ip) => {
                self.permits.record_failure(&id, &self.endpoint.identity(), error);
                let event = self.endpoint.accept_event(now, ip, error);
                self.outputs.extend(event.map(ConnectionOutput::Event));
            }
            Origin::Dialled(address) => self.handle_dial_failed(now, address, error),
            Origin::Tunnel { .. } => (),
        }
    }

    /// Closes a connection in any phase. A handshake in progress fails with `error`.
    fn close(&mut self, now: Time, id: u64, error: &ConnectError) {
        self.outputs.push_back(ConnectionOutput::Close(id));
        self.remove(now, id, error);
    }

    fn remove(&mut self, now: Time, id: u64, error: &ConnectError) {
        if let Some(opening) = self.openings.remove(&id) {
            self.fail(now, id, *opening, error);
        }
        self.end_session(id);
        self.permits.release(&id);
        self.deadlines.remove(&id);
    }

    fn end_session(&mut self, id: u64) -> Option<Box<Session>> {
        let session = self.sessions.remove(&id)?;
        self.endpoint.end(&session.peer.node, session.peer.session);
        self.report(TransportEvent::Disconnected { peer: session.peer.node.clone() });
        Some(session)
    }

    fn write(&mut self, id: u64, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.outputs.push_back(ConnectionOutput::Write(id, bytes));
        }
    }

    fn report(&mut self, event: TransportEvent) {
        self.outputs.push_back(ConnectionOutput::Event(event));
    }
}

/// Leaves out the keys.
impl fmt::Debug for Connections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map()
            .entries(self.sessions.iter().map(|(id, session)| (id, &session.peer)))
            .finish()
    }
}
