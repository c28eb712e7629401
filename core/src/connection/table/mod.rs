//! Decides which connection between two nodes becomes the session.
//!
//! Both nodes must keep the same connection, even if both dial at the same time. A peer that has
//! lost its session, for example because it restarted, must be able to connect while this node
//! still holds the old session. The acceptor decides on each connection once, from the *statement*
//! of the dialer. A statement contains a sequence number, and the sessions that the dialer holds or
//! awaits. The sequence number shows whether the statement is newer than the session that the
//! acceptor holds. The rules are:
//!
//! 1. If the statement contains the session that the acceptor holds, both nodes still have the
//!    session. The acceptor refuses the new connection.
//! 2. If the statement comes from the same incarnation of the dialer, but is older than the session
//!    that the acceptor holds, the statement is outdated. The acceptor refuses the new connection.
//! 3. If rules 1 and 2 do not apply, the dialer has lost the session that the acceptor holds. The
//!    new session replaces the lost session.
//! 4. If both nodes have dialled each other, the connection that was dialled by the node with the
//!    smaller name survives. The node with the smaller name refuses the connection that its peer
//!    has dialled. The peer admits the surviving connection, unless the statement shows that the
//!    peer's own connection was already admitted.
//!
//! A refused dialer without a session tries again with a newer statement. The retries end, because
//! a node awaits a verdict for a few seconds at most.

use crate::connection::handshake::{Peer, SessionId, Statement, Verdict};
use crate::types::Map;
use crate::types::NodeId;

/// The maximum number of sessions in a statement. Further sessions are omitted.
const KNOWN_SESSIONS_MAX: usize = 16;

/// The sessions of a node, at most one with each peer. `S` is the caller's type of a session.
///
/// Invariant: the table contains a peer exactly while the node holds a session with it or awaits a
/// verdict from it.
pub(crate) struct SessionTable<S> {
    us: NodeId,
    sequence: u64,
    peers: Map<NodeId, PeerSessions<S>>,
}

struct PeerSessions<S> {
    held: Option<HeldSession<S>>,
    /// The dials that await a verdict, with the incarnation of the peer that each one reached.
    awaited: Map<SessionId, u64>,
}

struct HeldSession<S> {
    id: SessionId,
    incarnation: u64,
    /// The sequence number of the peer's statement or verdict that created the session.
    sequence: u64,
    session: S,
}

/// Whether a connection has become the session with its peer. The caller must end a `replaced` one.
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Outcome<S> {
    Admitted { replaced: Option<S> },
    Refused,
}

impl<S> SessionTable<S> {
    pub(crate) fn new(us: NodeId) -> Self {
        Self { us, sequence: 0, peers: Map::new() }
    }

    /// Returns the statement for a connection to `peer` that this node has dialled. The table
    /// awaits the verdict until [`SessionTable::apply_verdict`] or [`SessionTable::abandon`] is
    /// called.
    pub(crate) fn state(&mut self, peer: &Peer) -> Statement {
        self.sequence = self.sequence.saturating_add(1);
        let peer_sessions = self.peer_sessions(&peer.node);
        let held = peer_sessions.held.as_ref().map(|held| held.id);
        let known = held.into_iter().chain(peer_sessions.awaited.keys().copied());
        let known_sessions = known.take(KNOWN_SESSIONS_MAX).collect();
        let before = peer_sessions.awaited.insert(peer.session, peer.incarnation);
        assert!(before.is_none(), "session ids are unique");
        Statement { sequence: self.sequence, known_sessions, ..Statement::default() }
    }

    /// Decides on a connection that `peer` has dialled. If the connection is admitted, stores
    /// `session` as the session with the peer.
    pub(crate) fn decide(
        &mut self,
        peer: &Peer,
        statement: &Statement,
        session: S,
    ) -> (Verdict, Outcome<S>) {
        self.sequence = self.sequence.saturating_add(1);
        let sequence = self.sequence;
        let ours_preferred = self.us < peer.node;
        let peer_sessions = self.peer_sessions(&peer.node);
        let outcome = if peer_sessions.refuses(peer, statement, ours_preferred) {
            Outcome::Refused
        } else {
            peer_sessions.hold(peer, statement.sequence, session)
        };
        self.prune(&peer.node);
        let admitted = matches!(outcome, Outcome::Admitted { .. });
        (Verdict { admitted, sequence, ..Verdict::default() }, outcome)
    }

    /// Applies the verdict on a connection that this node has dialled.
    pub(crate) fn apply_verdict(
        &mut self,
        peer: &Peer,
        verdict: &Verdict,
        session: S,
    ) -> Outcome<S> {
        let peer_sessions = self.peer_sessions(&peer.node);
        let awaited = peer_sessions.awaited.remove(&peer.session);
        assert!(awaited == Some(peer.incarnation), "a verdict belongs to a statement");
        let overtaken = peer_sessions.held.as_ref().is_some_and(|held| {
            held.incarnation == peer.incarnation && verdict.sequence < held.sequence
        });
        let outcome = if verdict.admitted && !overtaken {
            peer_sessions.hold(peer, verdict.sequence, session)
        } else {
            Outcome::Refused
        };
        self.prune(&peer.node);
        outcome
    }

    /// Abandons a connection that this node has dialled. Has no effect if the connection awaits no
    /// verdict.
    pub(crate) fn abandon(&mut self, peer: &Peer) {
        if let Some(peer_sessions) = self.peers.get_mut(&peer.node) {
            peer_sessions.awaited.remove(&peer.session);
        }
        self.prune(&peer.node);
    }

    /// Removes the session `id` with `node`, if the table holds it.
    pub(crate) fn end(&mut self, node: &NodeId, id: SessionId) {
        if let Some(peer_sessions) = self.peers.get_mut(node) {
            peer_sessions.held.take_if(|held| held.id == id);
        }
        self.prune(node);
    }

    /// Returns whether `node` is a new peer, and the table already contains `max` peers.
    pub(crate) fn is_full_for(&self, node: &NodeId, max: usize) -> bool {
        max <= self.peers.len() && !self.peers.contains_key(node)
    }

    /// Returns the sessions, sorted by the names of the peers.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = &S> {
        self.peers.values().filter_map(|peer_sessions| Some(&peer_sessions.held.as_ref()?.session))
    }

    pub(crate) fn held_id(&self, node: &NodeId) -> Option<SessionId> {
        Some(self.peers.get(node)?.held.as_ref()?.id)
    }

    pub(crate) fn held(&self, node: &NodeId) -> Option<&S> {
        Some(&self.peers.get(node)?.held.as_ref()?.session)
    }

    fn peer_sessions(&mut self, node: &NodeId) -> &mut PeerSessions<S> {
        assert!(*node != self.us, "a node accepted a session with itself");
        let none = || PeerSessions { held: None, awaited: Map::new() };
        self.peers.get_or_insert_with(node.clone(), none)
    }

    fn prune(&mut self, node: &NodeId) {
        let empty = |peer_sessions: &PeerSessions<S>| {
            peer_sessions.held.is_none() && peer_sessions.awaited.is_empty()
        };
        if self.peers.get(node).is_some_and(empty) {
            self.peers.remove(node);
        }
    }
}

impl<S> PeerSessions<S> {
    fn refuses(&self, peer: &Peer, statement: &Statement, ours_preferred: bool) -> bool {
        if let Some(held) = &self.held {
            if statement.known_sessions.contains(&held.id) {
                return true;
            }
            if held.incarnation == peer.incarnation && statement.sequence < held.sequence {
                return true;
            }
        }
        let mut awaited =
            self.awaited.iter().filter(|&(_, &incarnation)| incarnation == peer.incarnation);
        awaited.any(|(id, _)| ours_preferred || statement.known_sessions.contains(id))
    }

    fn hold(&mut self, peer: &Peer, sequence: u64, session: S) -> Outcome<S> {
        let held =
            HeldSession { id: peer.session, incarnation: peer.incarnation, sequence, session };
        let replaced = self.held.replace(held).map(|before| before.session);
        Outcome::Admitted { replaced }
    }
}

#[cfg(test)]
mod tests;
