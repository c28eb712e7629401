//! Turns an authenticated connection into a session, unless the peer already has one.
//!
//! ```text
//! acceptor  ── greeting ─────────▶  dialer
//! acceptor  ◀───────── greeting ──  dialer
//! follower  ── has a session? ───▶  leader    the node with the smaller name
//! follower  ◀───────── admitted ──  leader    or it closes the connection
//! ```
//!
//! Two nodes can dial each other at the same time, and must keep the same connection. Therefore
//! only the leader decides, and the follower asks about one connection at a time. The leader admits
//! a connection unless both nodes have a session. So a restarted node replaces its old session.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::transport::RejectionKind;
use ordu_core::wire::{self, Greeting};
use ordu_core::{Address, NodeId};
use quinn::{Connection, ConnectionError, Endpoint, RecvStream, SendStream, VarInt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::session::{Delivery, SessionTask, read_frame, write_frame};
use crate::{lock, tls};

/// The code with which a node closes a connection that it rejects.
const REJECTED: VarInt = VarInt::from_u32(1);

/// The error codes of QUIC that carry a TLS alert (RFC 9000, section 20.1).
const TLS_ALERTS: std::ops::Range<u64> = 0x100..0x200;

const GREETING_BYTES_MAX: usize = 1 << 10;

/// The state that the tasks of a transport share.
pub(crate) struct Shared {
    pub(crate) endpoint: Endpoint,
    /// The node calls `dial` from the threads of its callers, which may have no runtime.
    pub(crate) runtime: Handle,
    pub(crate) greeting: Greeting,
    /// A random number, which tells this transport from another one with the same node name.
    pub(crate) instance: u64,
    pub(crate) drain_timeout: Duration,
    pub(crate) events: mpsc::Sender<Delivery>,
    pub(crate) closing: CancellationToken,
    /// The dialled addresses, each with the token that stops its task.
    pub(crate) dials: Mutex<BTreeMap<Address, CancellationToken>>,
    pub(crate) peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
}

#[derive(Default)]
pub(crate) struct Peer {
    /// The follower holds this lock from its question to the leader's answer.
    question: AsyncMutex<()>,
    latest: Mutex<LatestSession>,
}

/// The token that ends the latest session with a peer, and the task of that session.
#[derive(Default)]
struct LatestSession(Option<(CancellationToken, JoinHandle<()>)>);

impl LatestSession {
    fn is_open(&self) -> bool {
        self.0.as_ref().is_some_and(|(end, _)| !end.is_cancelled())
    }

    fn replace(&mut self, shared: &Shared, peer: &NodeId, connection: &Connection) {
        let previous = self.0.take().map(|(end, task)| {
            end.cancel();
            task
        });
        let end = CancellationToken::new();
        let task = SessionTask {
            peer: peer.clone(),
            connection: connection.clone(),
            events: shared.events.clone(),
            end: end.clone(),
            closing: shared.closing.clone(),
            drain_timeout: shared.drain_timeout,
        };
        self.0 = Some((end, tokio::spawn(task.run(previous))));
    }
}

/// Why a connection did not become a session.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("no process listens at the address")]
    Refused,
    #[error("the node has dialled itself")]
    OwnAddress,
    #[error("{1}")]
    Rejected(RejectionKind, String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<ConnectionError> for Failure {
    fn from(error: ConnectionError) -> Self {
        let is_alert = |code| TLS_ALERTS.contains(&u64::from(code));
        let kind = match &error {
            ConnectionError::TransportError(error) if is_alert(error.code) => {
                RejectionKind::WrongCertificate
            }
            ConnectionError::ConnectionClosed(close) if is_alert(close.error_code) => {
                RejectionKind::WrongCertificate
            }
            // The dialer has checked the greetings first, so usually only its certificate is left.
            ConnectionError::ApplicationClosed(close) if close.error_code == REJECTED => {
                RejectionKind::WrongCertificate
            }
            ConnectionError::VersionMismatch => RejectionKind::Incompatible,
            ConnectionError::TransportError(_)
            | ConnectionError::ConnectionClosed(_)
            | ConnectionError::ApplicationClosed(_)
            | ConnectionError::Reset
            | ConnectionError::TimedOut
            | ConnectionError::LocallyClosed
            | ConnectionError::CidsExhausted => return Self::Io(error.into()),
        };
        Self::Rejected(kind, error.to_string())
    }
}

impl Shared {
    /// Performs the handshake, and returns the name of the peer. [`Shared::has_session`] tells
    /// whether this connection or another one has become the session.
    pub(crate) async fn handshake(&self, connection: &Connection) -> Result<NodeId, Failure> {
        let greeted = match self.greet(connection).await {
            Ok((peer, send, receive)) => {
                // This fails if the leader prefers another connection, which is no error.
                let _ = self.admit(&peer, connection, send, receive).await;
                Ok(peer)
            }
            Err(failure) => Err(failure),
        };
        // The error of a stream does not tell why the peer has closed the connection.
        match connection.close_reason().map(Failure::from) {
            Some(rejected @ Failure::Rejected(..)) => Err(rejected),
            _ => greeted,
        }
    }

    pub(crate) fn has_session(&self, node: &NodeId) -> bool {
        lock(&self.peers).get(node).is_some_and(|peer| lock(&peer.latest).is_open())
    }

    async fn greet(
        &self,
        connection: &Connection,
    ) -> Result<(NodeId, SendStream, RecvStream), Failure> {
        let ours = wire::encode(&(&self.greeting, self.instance));
        if connection.side().is_server() {
            let (mut send, mut receive) = connection.open_bi().await?;
            write_frame(&mut send, &ours).await?;
            Ok((self.read_greeting(connection, &mut receive).await?, send, receive))
        } else {
            let (mut send, mut receive) = connection.accept_bi().await?;
            let peer = self.read_greeting(connection, &mut receive).await?;
            write_frame(&mut send, &ours).await?;
            Ok((peer, send, receive))
        }
    }

    async fn read_greeting(
        &self,
        connection: &Connection,
        stream: &mut RecvStream,
    ) -> Result<NodeId, Failure> {
        let reject = |kind, reason: String| {
            connection.close(REJECTED, reason.as_bytes());
            Failure::Rejected(kind, reason)
        };
        let bytes = read_frame(stream, GREETING_BYTES_MAX).await?;
        let (theirs, instance): (Greeting, u64) = wire::decode(&bytes)
            .map_err(|error| reject(RejectionKind::Other, format!("invalid greeting: {error}")))?;
        if instance == self.instance {
            return Err(Failure::OwnAddress);
        }
        self.greeting.agree(&theirs).map_err(|error| reject((&error).into(), error.to_string()))?;
        if !tls::is_certified(connection, &theirs.node) {
            let reason = format!("the certificate is not for node {}", theirs.node);
            return Err(reject(RejectionKind::WrongCertificate, reason));
        }
        Ok(theirs.node)
    }

    async fn admit(
        &self,
        node: &NodeId,
        connection: &Connection,
        mut send: SendStream,
        mut receive: RecvStream,
    ) -> io::Result<()> {
        let peer = Arc::clone(lock(&self.peers).entry(node.clone()).or_default());
        if self.greeting.node < *node {
            let follower_has_session = receive.read_u8().await? == 1;
            {
                let mut latest = lock(&peer.latest);
                if follower_has_session && latest.is_open() {
                    return Ok(());
                }
                latest.replace(self, node, connection);
            }
            send.write_u8(1).await
        } else {
            let _question = peer.question.lock().await;
            send.write_u8(self.has_session(node).into()).await?;
            receive.read_u8().await?;
            lock(&peer.latest).replace(self, node, connection);
            Ok(())
        }
    }
}
