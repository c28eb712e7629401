//! Decides whether a connection that has passed its handshake becomes a session.
//!
//! The endpoint also detects a node that has restarted with the same random numbers as before, such
//! as a device with a fixed seed and no clock. Both runs would write to the same journal and
//! corrupt it. To prevent that, each node says in the handshake whether it has already received
//! frames from the other's incarnation. If a peer that this node has never met says so, it must
//! have talked to an earlier run, and this node refuses the session.

use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use core::net::IpAddr;
use core::time::Duration;

use crate::api::transport::{RejectionKind, TransportEvent};
#[cfg(feature = "secret")]
use crate::connection::crypto::{
    credentials::Credentials, error::CredentialsError, keyring::Keyring,
};
use crate::connection::handshake::{
    Handshake, HandshakeError, Identity, Peer, SessionId, Statement, Verdict,
};
use crate::connection::table::{Outcome, SessionTable};
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Address, Map, NodeId, Time};

/// How long a handshake may take by default.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The default limit of sessions. A peer with the secret could connect under any number of names.
pub const SESSIONS_MAX: usize = 2 * MEMBERS_MAX;

/// The maximum number of peers whose last incarnation a node remembers.
const MET_MAX: usize = 16 * MEMBERS_MAX;

/// The state that all connections of a node share. `S` is the caller's handle of a session.
pub struct Endpoint<S> {
    identity: Arc<Identity>,
    table: SessionTable<S>,
    sessions_max: usize,
    /// The peers that have ever had a session, each with its last incarnation that sent a record.
    met: Map<NodeId, Option<u64>>,
    rejection_limiter: RejectionLimiter,
    /// A separate rate limit for failures such as port scans and health checks, so that they cannot
    /// crowd out the report of a member with the wrong credentials.
    noise_limiter: RejectionLimiter,
}

/// The outcome of a successful handshake.
pub enum Admission<S> {
    /// The connection is now the session with its peer. The caller must end the `replaced` session.
    New { replaced: Option<S> },
    /// The peer has this session already. A dialer closes its connection. An acceptor gets this
    /// result only for the second connection of the session.
    Existing(S),
}

impl<S: Clone> Endpoint<S> {
    pub fn new(identity: Identity, sessions_max: usize) -> Self {
        Self {
            table: SessionTable::new(identity.greeting.node.clone()),
            identity: Arc::new(identity),
            sessions_max,
            met: Map::new(),
            rejection_limiter: RejectionLimiter::default(),
            noise_limiter: RejectionLimiter::default(),
        }
    }

    /// Returns the identity for a new handshake.
    pub fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.identity)
    }

    /// Replaces the credentials. Handshakes in progress must satisfy the new ones too.
    #[cfg(feature = "secret")]
    pub fn set_credentials(&mut self, credentials: &Credentials) -> Result<(), CredentialsError> {
        let greeting = self.identity.greeting.clone();
        let keyring = Keyring::new(credentials, &greeting)?;
        self.identity = Arc::new(Identity { greeting, keyring, ..*self.identity });
        Ok(())
    }

    /// Fails if a rotation during `handshake` has removed the credentials of its peer.
    pub fn check_credentials(&self, handshake: &Handshake) -> Result<(), ConnectError> {
        if handshake.is_outdated(&self.identity) { Err(ConnectError::Closing) } else { Ok(()) }
    }

    /// Returns the statement that a dialer sends to `peer`. Unless [`Self::apply_verdict`] succeeds
    /// later, the caller must call [`Self::abandon`].
    pub fn state(&mut self, peer: &Peer) -> Statement {
        Statement { knows_incarnation: self.knows(peer), ..self.table.state(peer) }
    }

    /// Decides on an accepted connection. The caller must send the output of `handshake`, also
    /// after an error. `address` tells the peer where to open a second connection.
    pub fn decide(
        &mut self,
        handshake: &mut Handshake,
        peer: &Peer,
        statement: &Statement,
        address: Option<Address>,
        session: S,
    ) -> Result<Admission<S>, ConnectError> {
        self.check_credentials(handshake)?;
        if let Some(id) = statement.second_of {
            let is_held = self.table.held_id(&peer.node) == Some(id);
            let first =
                self.session(&peer.node).filter(|_| is_held && handshake.terms().allows_second);
            let first = first.ok_or(ConnectError::NoSession)?.clone();
            handshake.decide(&Verdict { admitted: true, ..Verdict::default() });
            return Ok(Admission::Existing(first));
        }
        let max = self.sessions_max;
        if self.table.is_full_for(&peer.node, max) {
            return Err(ConnectError::TooManySessions { peer: peer.node.clone(), max });
        }
        self.meet(peer, statement.knows_incarnation)?;
        let (verdict, outcome) = self.table.decide(peer, statement, session);
        handshake.decide(&Verdict { address, knows_incarnation: self.knows(peer), ..verdict });
        match outcome {
            Outcome::Admitted { replaced } => Ok(Admission::New { replaced }),
            Outcome::Refused => Err(ConnectError::Superseded { peer: peer.node.clone() }),
        }
    }

    /// Completes a dial. After an error, the caller should retry.
    pub fn apply_verdict(
        &mut self,
        handshake: &Handshake,
        peer: &Peer,
        verdict: &Verdict,
        session: S,
    ) -> Result<Admission<S>, ConnectError> {
        self.check_credentials(handshake)?;
        self.meet(peer, verdict.knows_incarnation)?;
        if let Outcome::Admitted { replaced } = self.table.apply_verdict(peer, verdict, session) {
            return Ok(Admission::New { replaced });
        }
        let existing = self.session(&peer.node).cloned().map(Admission::Existing);
        existing.ok_or_else(|| ConnectError::Superseded { peer: peer.node.clone() })
    }

    /// Stops waiting for the verdict of `peer`, unless it has arrived.
    pub fn abandon(&mut self, peer: &Peer) {
        self.table.abandon(peer);
    }

    /// Notes that a record has arrived from `peer`, which proves that it completed the handshake.
    pub fn confirm(&mut self, peer: &Peer) {
        if let Some(incarnation) = self.met.get_mut(&peer.node) {
            *incarnation = Some(peer.incarnation);
        }
    }

    /// Removes the session `id`, unless another one has replaced it.
    pub fn end(&mut self, node: &NodeId, id: SessionId) {
        self.table.end(node, id);
    }

    pub fn session(&self, node: &NodeId) -> Option<&S> {
        self.table.held(node)
    }

    /// Returns the sessions, sorted by the names of the peers.
    pub fn sessions(&self) -> impl Iterator<Item = &S> {
        self.table.sessions()
    }

    /// Returns the event to report for a failed incoming connection, if any. The events are
    /// rate-limited, because unauthenticated clients can trigger them.
    pub fn accept_event(
        &mut self,
        now: Time,
        from: Option<IpAddr>,
        error: &ConnectError,
    ) -> Option<TransportEvent> {
        let kind = error.rejection()?;
        let is_noise = matches!(kind, RejectionKind::Other | RejectionKind::TimedOut);
        let limiter = if is_noise { &mut self.noise_limiter } else { &mut self.rejection_limiter };
        if !limiter.take(now) {
            return None;
        }
        Some(TransportEvent::Rejected { address: None, from, kind, reason: error.to_string() })
    }

    fn knows(&self, peer: &Peer) -> bool {
        self.met.get(&peer.node) == Some(&Some(peer.incarnation))
    }

    fn meet(&mut self, peer: &Peer, knows_us: bool) -> Result<(), ConnectError> {
        if self.met.len() < MET_MAX && !self.met.contains_key(&peer.node) {
            if knows_us {
                return Err(ConnectError::RepeatedRun { peer: peer.node.clone() });
            }
            self.met.insert(peer.node.clone(), None);
        }
        Ok(())
    }
}

/// The reason why a connection did not become a session.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("the handshake did not finish in time; check that the peer is a node of the cluster")]
    TimedOut,
    #[error("node {peer} exceeds the limit of {max} sessions; check for ids that are not nodes")]
    TooManySessions { peer: NodeId, max: usize },
    #[error("the connection failed: {0}")]
    Broken(String),
    #[error("the connection was refused")]
    Refused,
    #[error(
        "node {peer} knows an earlier start of this node with the same random numbers; give each \
         start a fresh random seed"
    )]
    RepeatedRun { peer: NodeId },
    /// Another connection is or will become the session with `peer`.
    #[error("another connection became the session with node {peer}")]
    Superseded { peer: NodeId },
    #[error("the second connection belongs to no session between these nodes")]
    NoSession,
    #[error("too many other connections are in their handshake")]
    Crowded,
    #[error(
        "the transport is closing, is too busy for a new session, or has other credentials now"
    )]
    Closing,
}

impl ConnectError {
    /// Returns what the node should learn about a failed attempt to dial `address`.
    pub fn dial_event(&self, address: Address) -> Option<TransportEvent> {
        if self.ends_dial() {
            return Some(TransportEvent::OwnAddress { address });
        }
        if matches!(self, Self::Refused) {
            return Some(TransportEvent::Refused { address });
        }
        let kind = self.rejection()?;
        let reason = self.to_string();
        Some(TransportEvent::Rejected { address: Some(address), from: None, kind, reason })
    }

    /// Returns whether a retry is pointless, because the node has dialled itself.
    pub fn ends_dial(&self) -> bool {
        matches!(self, Self::Handshake(HandshakeError::OwnAddress))
    }

    /// Returns `None` for the failures that also occur between healthy nodes.
    fn rejection(&self) -> Option<RejectionKind> {
        match self {
            Self::Handshake(HandshakeError::OwnAddress)
            | Self::Broken(_)
            | Self::Refused
            | Self::Superseded { .. }
            | Self::NoSession
            | Self::Crowded
            | Self::Closing => None,
            Self::Handshake(error) => Some(error.kind()),
            Self::TimedOut => Some(RejectionKind::TimedOut),
            Self::TooManySessions { .. } | Self::RepeatedRun { .. } => Some(RejectionKind::Other),
        }
    }
}

#[cfg(feature = "std")]
impl From<std::io::Error> for ConnectError {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::ConnectionRefused {
            return Self::Refused;
        }
        Self::Broken(error.to_string())
    }
}

/// Limits the reports of rejections to one per second, after an initial burst.
#[derive(Debug, Default)]
struct RejectionLimiter {
    /// Each report adds one second to `used_until`. A report is refused if `used_until` would be
    /// more than `BURST` seconds in the future.
    used_until: Time,
}

impl RejectionLimiter {
    const BURST: u32 = 8;
    const INTERVAL: Duration = Duration::from_secs(1);

    /// Returns whether a report is allowed at `now`.
    fn take(&mut self, now: Time) -> bool {
        let used_until = self.used_until.max(now) + Self::INTERVAL;
        let is_allowed = used_until.since(now) <= Self::INTERVAL * Self::BURST;
        if is_allowed {
            self.used_until = used_until;
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network::id;
    use crate::wire::Greeting;

    /// Returns a node that has met so many other peers. All its starts have the same incarnation.
    fn node(number: usize, met: usize) -> (Endpoint<()>, Peer) {
        let identity = Identity::new(Greeting::new("shop", id(number)), 7, Keyring::Plain);
        let mut endpoint = Endpoint::new(identity, SESSIONS_MAX);
        for other in 0..met {
            endpoint.met.insert(id(2 + other), None);
        }
        (endpoint, Peer { node: id(number), incarnation: 7, session: SessionId(0, 0) })
    }

    #[test]
    fn peer_beyond_the_limit_gets_sessions_but_its_repeated_run_is_not_noticed() {
        for (met, is_noticed) in [(MET_MAX - 1, true), (MET_MAX, false)] {
            let (mut old, old_peer) = node(0, met);
            let (mut new, new_peer) = node(1, 0);
            // The second time, `new` knows a node that may not remember it.
            for _ in 0..2 {
                old.meet(&new_peer, new.knows(&old_peer)).unwrap();
                new.meet(&old_peer, old.knows(&new_peer)).unwrap();
                old.confirm(&new_peer);
                new.confirm(&old_peer);
            }
            assert_eq!(old.met.len(), MET_MAX);
            let (mut restarted, _) = node(1, 0);
            assert_eq!(restarted.meet(&old_peer, old.knows(&new_peer)).is_err(), is_noticed);
        }
    }

    #[test]
    fn rejection_reports_are_limited_to_one_per_second() {
        let mut limiter = RejectionLimiter::default();
        let mut reports =
            |from, to| (from..to).filter(|&ms| limiter.take(Time::from_millis(ms))).count();
        assert_eq!(reports(0, 1_000), 8, "the burst");
        assert_eq!(reports(1_000, 11_000), 10, "one per second");
        assert_eq!(reports(100_000, 100_500), 8, "after a pause, a full burst is allowed");
    }
}
