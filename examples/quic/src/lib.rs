//! An example of a custom [`Transport`]: sessions over QUIC, authenticated by certificates.
//!
//! Pass a [`Quic`] to `NodeBuilder::transport`, as `tests.rs` does. Read the modules in this order:
//!
//! | module | content |
//! |---|---|
//! | `tls` | Mutual authentication, and the node name in a certificate. |
//! | `handshake` | The greeting, and the choice of one session for each peer. |
//! | `connect` | Dials and accepts connections. |
//! | `session` | One stream and one bounded queue for each lane. |
//!
//! Any transport has to do six things:
//!
//! 1. **Authenticate the peer and its node name**, because the node trusts every session that it
//!    gets. Here, both ends present a certificate that contains their name.
//! 2. **Reject other clusters, duplicate names and unknown versions.** Exchange a `wire::Greeting`,
//!    and let `Greeting::agree` decide.
//! 3. **Keep one session per peer**, even if both nodes dial at once or one restarts. Here, the
//!    node whose name sorts first chooses which connection to keep.
//! 4. **Let control frames overtake bulk data**, so that a large transfer doesn't delay heartbeats.
//!    Each frame belongs to a *lane*, and frames must stay in order only within their lane. Here,
//!    each lane is a QUIC stream with its own priority.
//! 5. **Bound its memory.** When a queue is full, `send` must fail rather than wait. The example
//!    queues 4 MiB per lane, and checks the length of an incoming frame before it allocates.
//! 6. **Report a closed port as `Refused`.** The cluster then takes over a crashed node's work
//!    without waiting for the failure timeout, and a starting node learns that no cluster exists.
//!    The QUIC library ignores closed ports, so the example probes the port with a UDP socket.
//!
//! A custom transport carries calls between processes in the same session as the cluster's own
//! traffic, whereas the default transport opens a second connection for them.
//!
//! The example omits three things that the TCP transport has. It does not rotate certificates. It
//! logs rejected incoming connections, but reports no event for them. It keeps a small entry for
//! each node name that has ever authenticated.

mod connect;
mod handshake;
mod session;
#[cfg(test)]
mod tests;
mod tls;

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::transport::{Lane, SendError, Transport, TransportEvent};
use ordu_core::wire::Greeting;
use ordu_core::{Address, Blob, Credentials, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::handshake::Shared;
use crate::session::{Delivery, Session};

/// The capacity of the event queue. While it is full, flow control slows down the peers.
const EVENTS_MAX: usize = 64;

/// How long [`Transport::close`] waits until the peers know that their sessions have ended.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(100);

/// The configuration of a [`Quic`] transport.
#[derive(Debug)]
pub struct Config {
    /// The name of the cluster. Nodes of other clusters are rejected.
    pub cluster: String,
    /// The name of this node, which must be a DNS name in lower case.
    pub node: NodeId,
    /// The UDP address that this node listens on, and that peers dial.
    pub listen: SocketAddr,
    /// The certificates and the key, from [`Credentials::tls`].
    pub credentials: Credentials,
    /// How long a closing transport sends queued frames. A node expects about a second.
    pub drain_timeout: Duration,
}

/// A transport over QUIC. Dropping it closes it in the background.
pub struct Quic {
    address: Address,
    /// The tasks own this state. The socket closes and the events end with the last task.
    shared: Weak<Shared>,
    closing: CancellationToken,
    events: AsyncMutex<mpsc::Receiver<Delivery>>,
    /// The sessions that `next` has reported. A frame must not enter a newer session, because the
    /// node has written it for the session that it knows.
    reported: Mutex<BTreeMap<NodeId, Session>>,
}

impl Quic {
    /// Creates a transport that listens as configured, and dials no peers.
    ///
    /// # Errors
    ///
    /// Fails if the credentials are secrets, or if the transport cannot listen at the address.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    pub fn bind(config: Config) -> Result<Self, Box<dyn Error + Send + Sync>> {
        let settings = config.credentials.to_rustls().ok_or("QUIC needs a certificate")?;
        let endpoint = tls::endpoint(config.listen, settings)?;
        let address = Address::new(endpoint.local_addr()?.to_string())?;
        let (sender, receiver) = mpsc::channel(EVENTS_MAX);
        let closing = CancellationToken::new();
        let shared = Arc::new(Shared {
            endpoint,
            runtime: Handle::current(),
            greeting: Greeting::new(config.cluster, config.node),
            instance: getrandom::u64().map_err(|error| error.to_string())?,
            drain_timeout: config.drain_timeout,
            events: sender,
            closing: closing.clone(),
            dials: Mutex::default(),
            peers: Mutex::default(),
        });
        let events = AsyncMutex::new(receiver);
        let reported = Mutex::default();
        let quic = Self { address, shared: Arc::downgrade(&shared), closing, events, reported };
        tokio::spawn(quic.closing.clone().run_until_cancelled_owned(connect::accept(shared)));
        Ok(quic)
    }
}

#[async_trait]
impl Transport for Quic {
    fn local_address(&self) -> Address {
        self.address.clone()
    }

    fn dial(&self, address: &Address) {
        if let Some(shared) = self.shared.upgrade() {
            connect::start_dial(&shared, address);
        }
    }

    fn hang_up(&self, address: &Address) {
        if let Some(shared) = self.shared.upgrade()
            && let Some(stop) = lock(&shared.dials).remove(address)
        {
            stop.cancel();
        }
    }

    fn disconnect(&self, peer: &NodeId) {
        if let Some(session) = lock(&self.reported).get(peer) {
            session.end.cancel();
        }
    }

    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        if frame.len() > FRAME_BYTES_MAX {
            return Err(SendError::TooLong { bytes: frame.len(), max: FRAME_BYTES_MAX });
        }
        match lock(&self.reported).get(peer) {
            Some(session) if !self.closing.is_cancelled() => session.send(lane, frame),
            _ => Err(SendError::NoSession { peer: peer.clone() }),
        }
    }

    async fn next(&self) -> Option<TransportEvent> {
        Some(match self.events.lock().await.recv().await? {
            Delivery::Connected(session) => {
                let peer = session.peer.clone();
                lock(&self.reported).insert(peer.clone(), session);
                TransportEvent::Connected { peer }
            }
            Delivery::Disconnected(peer) => {
                lock(&self.reported).remove(&peer);
                TransportEvent::Disconnected { peer }
            }
            Delivery::Other(event) => event,
        })
    }

    async fn close(&self) {
        let Some(shared) = self.shared.upgrade() else { return };
        self.closing.cancel();
        let _ = timeout(shared.drain_timeout + NOTICE_TIMEOUT, shared.endpoint.wait_idle()).await;
    }
}

impl Drop for Quic {
    fn drop(&mut self) {
        self.closing.cancel();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds a lock")
}
