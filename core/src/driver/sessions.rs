//! Turns the connections of a shell into at most one session for each peer.
//!
//! Both sides of a connection send a greeting. The node with the larger name then sends `Open`.
//! The other node decides: it answers with `Open`, unless it already has a session with that run of
//! the peer. So two nodes that dial each other keep the same connection. A connection that gets no
//! session stays until its deadline, because a close could discard the greeting that tells the
//! other side why.
//!
//! A *run* is a random number that follows from the seed of a driver and the time of its start. Two
//! starts with the same run also get the same incarnation, and would corrupt its journal. So `Open`
//! tells whether the sender has had frames of the receiver's run. A receiver that has never had a
//! session with that sender repeats an earlier run, and stops before it sends a frame.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::Config;
use crate::codec::{decode, encode};
use crate::driver::dials::Dials;
use crate::driver::stream::{Damaged, Record, Stream};
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Address, Blob, Map, NodeId, Random, Set, Time};
use crate::wire::message::Lane;
use crate::wire::{Greeting, GreetingError};

/// How long the shell gets at least to write the last frames of a session.
const LINGER: Duration = Duration::from_millis(50);
/// The most peers of which a node remembers the last run.
const MET_MAX: usize = 16 * MEMBERS_MAX;

#[derive(Serialize, Deserialize)]
enum Handshake {
    Greeting { greeting: Greeting, run: u64, nonce: u64 },
    Open { knows_run: bool },
}

/// What [`Sessions`] asks of the shell, or tells the node.
#[derive(Debug)]
pub(super) enum SessionOutput {
    Dial(Address),
    Write(u64, Vec<u8>),
    Close(u64),
    Opened(NodeId),
    Frame(NodeId, Blob),
    Ended(NodeId),
    /// No other node listens at the address.
    Refused(Address),
    /// The peer cannot be in one cluster with this node.
    Rejected {
        peer: NodeId,
        dialled: Option<Address>,
        error: GreetingError,
    },
    /// A connection has lost, repeated, reordered or altered bytes.
    Damaged {
        connection: u64,
        peer: NodeId,
    },
    /// A dialled address has sent something else than a greeting.
    NoGreeting(Address),
    /// The shell has given a new connection the number of an open one, which counts as ended.
    Reused(u64),
    /// The peer knows an earlier start of this node with the same random numbers.
    RepeatedRun(NodeId),
}

#[derive(Debug)]
pub(super) struct Sessions {
    greeting: Greeting,
    run: u64,
    handshake_timeout: Duration,
    random: Random,
    dials: Dials,
    connections: Map<u64, Connection>,
    /// The connection of each session. Exactly these connections are in [`Phase::Open`].
    sessions: Map<NodeId, u64>,
    /// The peers that have ever had a session, each with its last run that has sent a frame.
    met: Map<NodeId, Option<u64>>,
    /// The connections that may have bytes to write.
    unwritten: Set<u64>,
    outputs: VecDeque<SessionOutput>,
}

#[derive(Debug)]
struct Connection {
    stream: Stream,
    dialled: Option<Address>,
    /// The time at which the connection closes, unless it has a session.
    deadline: Time,
    phase: Phase,
}

#[derive(Clone, Debug)]
enum Phase {
    AwaitingGreeting {
        nonce: u64,
    },
    AwaitingOpen {
        peer: NodeId,
        run: u64,
    },
    Open {
        peer: NodeId,
        run: u64,
    },
    /// The connection gets no session, or its session has ended.
    Unused,
}

impl Sessions {
    pub(super) fn new(config: &Config, mut random: Random) -> Self {
        let pause_max = config.heartbeat_interval.saturating_mul(2);
        Self {
            // The shell keeps clusters apart, when it authenticates a connection.
            greeting: Greeting::new("", config.id.clone()),
            run: random.draw(),
            handshake_timeout: config.failure_timeout,
            dials: Dials::new(pause_max, Random::new(random.draw())),
            random,
            connections: Map::new(),
            sessions: Map::new(),
            met: Map::new(),
            unwritten: Set::new(),
            outputs: VecDeque::new(),
        }
    }

    pub(super) fn poll_output(&mut self) -> Option<SessionOutput> {
        self.outputs.pop_front()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.dials.poll_timeout()
    }

    /// Outputs the dials that are due, and one write for each connection with new bytes.
    pub(super) fn flush(&mut self, now: Time) {
        self.outputs.extend(self.dials.take_due(now).into_iter().map(SessionOutput::Dial));
        while let Some(id) = self.unwritten.pop_first() {
            self.write(id);
        }
    }

    pub(super) fn dial(&mut self, now: Time, address: Address) {
        self.dials.begin(now, address);
    }

    pub(super) fn hang_up(&mut self, address: &Address) {
        self.dials.end(address);
    }

    /// Queues a frame. Without a session, the frame is lost.
    pub(super) fn send(&mut self, peer: &NodeId, lane: Lane, frame: Blob) {
        if let Some(&id) = self.sessions.get(peer) {
            self.connection(id).stream.send_frame(lane, frame);
            self.unwritten.insert(id);
        }
    }

    /// Returns the size of the frames that wait until `peer` has read earlier ones.
    pub(super) fn queued_bytes(&self, peer: &NodeId) -> usize {
        self.sessions.get(peer).map_or(0, |id| self.connections[id].stream.queued_bytes())
    }

    pub(super) fn has_queued_frames(&self) -> bool {
        self.sessions.keys().any(|peer| 0 < self.queued_bytes(peer))
    }

    /// Ends the session with `peer`. Its last frames may tell the peer why, and a close could
    /// discard them. So a connection with such frames stays open for a moment.
    pub(super) fn disconnect(&mut self, now: Time, peer: &NodeId) {
        let Some(&id) = self.sessions.get(peer) else { return };
        let connection = self.connection(id);
        if !connection.stream.has_outgoing() {
            return self.close(now, id);
        }
        connection.phase = Phase::Unused;
        connection.dialled = None;
        connection.deadline = now + LINGER;
        self.sessions.remove(peer);
        self.outputs.push_back(SessionOutput::Ended(peer.clone()));
    }

    /// Closes the connections that have no session at their deadline.
    pub(super) fn close_expired(&mut self, now: Time) {
        self.close_where(now, |connection| {
            connection.deadline <= now && !matches!(connection.phase, Phase::Open { .. })
        });
    }

    pub(super) fn close_all(&mut self, now: Time) {
        self.close_where(now, |_| true);
    }

    pub(super) fn handle_dial_failed(&mut self, now: Time, address: Address, is_refused: bool) {
        self.dials.retry(now, &address);
        if is_refused {
            self.outputs.push_back(SessionOutput::Refused(address));
        }
    }

    pub(super) fn handle_connected(&mut self, now: Time, id: u64, dialled: Option<Address>) {
        if self.connections.contains_key(&id) {
            self.outputs.push_back(SessionOutput::Reused(id));
            self.handle_disconnected(now, id);
        }
        let nonce = self.random.draw();
        let connection = Connection {
            stream: Stream::default(),
            dialled,
            deadline: now + self.handshake_timeout,
            phase: Phase::AwaitingGreeting { nonce },
        };
        self.connections.insert(id, connection);
        let greeting = self.greeting.clone();
        self.send_handshake(id, &Handshake::Greeting { greeting, run: self.run, nonce });
    }

    pub(super) fn handle_disconnected(&mut self, now: Time, id: u64) {
        let Some(connection) = self.connections.remove(&id) else { return };
        if let Phase::Open { peer, .. } = connection.phase {
            assert_eq!(self.sessions.remove(&peer), Some(id), "an open connection has a session");
            self.outputs.push_back(SessionOutput::Ended(peer));
        } else if let Some(address) = connection.dialled {
            self.dials.retry(now, &address);
        }
    }

    /// Takes the bytes of a connection. [`Self::read`] then handles them.
    pub(super) fn receive(&mut self, id: u64, bytes: &[u8]) {
        if let Some(connection) = self.used_connection(id) {
            connection.stream.receive(bytes);
            self.unwritten.insert(id);
        }
    }

    /// Handles the next record of a connection, and returns whether there was one. The caller must
    /// carry out the outputs before the next call, because a frame can end its session.
    pub(super) fn read(&mut self, now: Time, id: u64) -> bool {
        let Some(connection) = self.used_connection(id) else { return false };
        let Some(record) = connection.stream.next_record().transpose() else { return false };
        if record.and_then(|record| self.handle_record(now, id, record)).is_err() {
            let connection = self.connection(id);
            let report = match &connection.phase {
                Phase::AwaitingOpen { peer, .. } | Phase::Open { peer, .. } => {
                    Some(SessionOutput::Damaged { connection: id, peer: peer.clone() })
                }
                // An accepted connection may come from a port scanner, which needs no report.
                Phase::AwaitingGreeting { .. } | Phase::Unused => {
                    connection.dialled.clone().map(SessionOutput::NoGreeting)
                }
            };
            self.outputs.extend(report);
            self.close(now, id);
        }
        true
    }

    fn handle_record(&mut self, now: Time, id: u64, record: Record) -> Result<(), Damaged> {
        let phase = self.connection(id).phase.clone();
        let handshake = match record {
            Record::Handshake(body) => decode(&body).or(Err(Damaged))?,
            Record::Frame(frame) => {
                let Phase::Open { peer, run } = phase else { return Err(Damaged) };
                if let Some(last_run) = self.met.get_mut(&peer) {
                    *last_run = Some(run);
                }
                self.outputs.push_back(SessionOutput::Frame(peer, frame));
                return Ok(());
            }
        };
        match handshake {
            Handshake::Greeting { greeting, run, nonce: theirs } => {
                let Phase::AwaitingGreeting { nonce: ours } = phase else { return Err(Damaged) };
                self.connection(id).stream.set_nonces(ours, theirs);
                self.connection(id).phase = self.handle_greeting(id, greeting, run);
            }
            Handshake::Open { knows_run } => {
                let Phase::AwaitingOpen { peer, run } = phase else { return Err(Damaged) };
                self.connection(id).phase = self.handle_open(now, id, peer, run, knows_run);
            }
        }
        Ok(())
    }

    /// Returns the next phase of the connection.
    fn handle_greeting(&mut self, id: u64, greeting: Greeting, run: u64) -> Phase {
        let dialled = self.connection(id).dialled.clone();
        let agreement = self.greeting.agree(&greeting);
        let peer = greeting.node;
        if peer == self.greeting.node && run == self.run {
            if let Some(own_address) = dialled {
                self.dials.end(&own_address);
                self.outputs.push_back(SessionOutput::Refused(own_address));
            }
            return Phase::Unused;
        }
        if let Err(error) = agreement {
            self.outputs.push_back(SessionOutput::Rejected { peer, dialled, error });
            return Phase::Unused;
        }
        if let Some(address) = &dialled {
            self.dials.set_peer(address, &peer);
        }
        if self.has_session(&peer, run) {
            self.dials.end_all_of(&peer);
        }
        if !self.decides_for(&peer) {
            self.send_open(id, &peer, run);
        }
        Phase::AwaitingOpen { peer, run }
    }

    /// Returns the next phase of the connection.
    fn handle_open(
        &mut self,
        now: Time,
        id: u64,
        peer: NodeId,
        run: u64,
        knows_run: bool,
    ) -> Phase {
        let remembers_all = self.met.len() < MET_MAX;
        if knows_run && remembers_all && !self.met.contains_key(&peer) {
            self.outputs.push_back(SessionOutput::RepeatedRun(peer));
            return Phase::Unused;
        }
        if self.decides_for(&peer) {
            if self.has_session(&peer, run) {
                return Phase::Unused;
            }
            self.send_open(id, &peer, run);
        }
        self.disconnect(now, &peer);
        self.sessions.insert(peer.clone(), id);
        self.dials.end_all_of(&peer);
        if remembers_all {
            self.met.get_or_default(peer.clone());
        }
        self.outputs.push_back(SessionOutput::Opened(peer.clone()));
        Phase::Open { peer, run }
    }

    fn decides_for(&self, peer: &NodeId) -> bool {
        self.greeting.node < *peer
    }

    fn has_session(&self, peer: &NodeId, run: u64) -> bool {
        let phase = self.sessions.get(peer).map(|id| &self.connections[id].phase);
        matches!(phase, Some(Phase::Open { run: current, .. }) if *current == run)
    }

    fn send_open(&mut self, id: u64, peer: &NodeId, run: u64) {
        let knows_run = self.met.get(peer) == Some(&Some(run));
        self.send_handshake(id, &Handshake::Open { knows_run });
    }

    fn send_handshake(&mut self, id: u64, handshake: &Handshake) {
        self.connection(id).stream.send_handshake(&encode(handshake));
        self.unwritten.insert(id);
    }

    fn write(&mut self, id: u64) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let bytes = connection.stream.take_outgoing();
        if !bytes.is_empty() {
            self.outputs.push_back(SessionOutput::Write(id, bytes));
        }
    }

    fn close(&mut self, now: Time, id: u64) {
        self.write(id);
        self.outputs.push_back(SessionOutput::Close(id));
        self.handle_disconnected(now, id);
    }

    fn close_where(&mut self, now: Time, closes: impl Fn(&Connection) -> bool) {
        let closing = self.connections.iter().filter(|(_, connection)| closes(connection));
        for id in Vec::from_iter(closing.map(|(id, _)| *id)) {
            self.close(now, id);
        }
    }

    fn connection(&mut self, id: u64) -> &mut Connection {
        self.connections.get_mut(&id).expect("the connection is open")
    }

    fn used_connection(&mut self, id: u64) -> Option<&mut Connection> {
        let connection = self.connections.get_mut(&id)?;
        (!matches!(connection.phase, Phase::Unused)).then_some(connection)
    }
}

#[cfg(test)]
mod tests {
    use ordu_fixtures::golden::Samples;

    use super::*;
    use crate::testing::network::{address, id};

    /// Returns a node that has met so many other peers. All its starts have the same run.
    fn node(number: usize, met: usize) -> Sessions {
        let config = Config::new(id(number), address(number));
        let mut sessions = Sessions::new(&config, Random::new(number as u64));
        for other in 0..met {
            sessions.met.insert(id(2 + other), None);
        }
        sessions
    }

    /// Connects two nodes, which exchange a frame and part. Returns how many of them find that they
    /// repeat a run.
    fn meet(mut nodes: [&mut Sessions; 2]) -> usize {
        let now = Time::ZERO;
        let mut repeated_runs = 0;
        let mut frames = 0;
        for node in &mut nodes {
            node.handle_connected(now, 0, None);
        }
        for side in [0, 1].repeat(5) {
            while nodes[side].read(now, 0) {}
            nodes[side].flush(now);
            while let Some(output) = nodes[side].poll_output() {
                repeated_runs += usize::from(matches!(output, SessionOutput::RepeatedRun(_)));
                frames += usize::from(matches!(output, SessionOutput::Frame(..)));
                if let SessionOutput::Write(_, bytes) = output {
                    nodes[1 - side].receive(0, &bytes);
                } else if let SessionOutput::Opened(peer) = output {
                    nodes[side].send(&peer, Lane::Control, "frame".into());
                }
            }
        }
        for node in nodes {
            node.handle_disconnected(now, 0);
        }
        assert_eq!(frames == 2, repeated_runs == 0, "only a repeated run prevents a session");
        repeated_runs
    }

    #[test]
    fn peer_beyond_the_limit_gets_sessions_but_its_repeated_run_is_not_noticed() {
        for (met, noticed) in [(MET_MAX - 1, 1), (MET_MAX, 0)] {
            let mut old = node(0, met);
            let mut peer = node(1, 0);
            // The second time, the peer knows the run of a node that may not remember the peer.
            for _ in 0..2 {
                assert_eq!(meet([&mut old, &mut peer]), 0);
            }
            assert_eq!(old.met.len(), MET_MAX);
            assert_eq!(meet([&mut old, &mut node(1, 0)]), noticed);
        }
    }

    #[test]
    fn golden_handshake_keeps_its_bytes() {
        let mut samples = Samples::default();
        samples.add_variants("handshake", encode::<Handshake>);
        samples.assert_golden("protocol-1/driver-handshake.txt");
    }
}
