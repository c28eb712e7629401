//! The transport over TCP.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::internal::connection::{Identity, Keyring, Notice};
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::transport::{Lane, ResolveError, SendError, Transport, TransportEvent};
use ordu_core::wire::{Greeting, Plane, plane_of};
use ordu_core::{Address, Blob, Credentials, CredentialsError, NodeId};
use tokio::sync::{Mutex as AsyncMutex, mpsc};

use crate::config::{BindError, Config};
use crate::dial::Dial;
use crate::hosts::is_one_host;
use crate::net::{Net, within};
use crate::session::Session;
use crate::shared::{Delivery, EVENTS_MAX, Messages, Shared};
use crate::signal::Signal;
use crate::writer_queue::PushError;
use crate::{accept, user_secret};

/// How long [`Transport::close`] waits until queued frames are sent.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`Transport::close`] waits until the sessions that it has ended report their end.
const END_REPORT_TIMEOUT: Duration = Duration::from_millis(100);

/// A transport over TCP. Dropping the transport ends all sessions at once. [`Transport::close`]
/// sends queued frames before the sessions end.
///
/// [`Transport::send`] uses the session that was last reported as `Connected`.
pub struct Tcp<N: Net> {
    shared: Arc<Shared<N>>,
    events: AsyncMutex<mpsc::Receiver<Delivery>>,
    has_fixed_port: bool,
}

impl<N: Net> Tcp<N> {
    /// Creates a transport that listens as configured, and dials no peers.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid or insecure, or if the transport cannot listen at the
    /// address.
    pub async fn bind(net: Arc<N>, config: Config) -> Result<Self, BindError> {
        config.check()?;
        let listen = config.listen;
        let (listener, bound) = net.bind(listen).await.map_err(|source| {
            if source.kind() == io::ErrorKind::AddrInUse {
                BindError::AddrInUse { listen }
            } else {
                BindError::Io { listen, source }
            }
        })?;
        let address = config.address(bound)?;

        let mut incarnation = [0; 8];
        net.fill_random(&mut incarnation);
        let greeting = Greeting::new(config.cluster, config.node);
        // The machines of a simulation have no files, and no other users.
        let default = || (!net.is_simulated()).then(user_secret::load);
        let secret = || config.secret.or_else(default).map(Credentials::from);
        let keyring = match config.credentials.or_else(secret) {
            Some(credentials) => Keyring::new(&credentials, &greeting)
                .map_err(|source| BindError::Credentials { source })?,
            None => Keyring::Plain,
        };
        let identity = Identity::new(greeting, u64::from_le_bytes(incarnation), keyring);
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let shared = Arc::new(Shared::new(net, identity, address, config.limits, sender));
        let own = Arc::clone(&shared);
        let running = shared.run();
        shared.net.spawn(Box::pin(async move {
            own.closing.cancels(accept::accept_all(&own, listener)).await;
            drop(running);
        }));
        Ok(Self { shared, events: AsyncMutex::new(events), has_fixed_port: listen.port() != 0 })
    }

    /// Replaces [`Transport::local_address`], which new sessions tell their peers.
    pub fn advertise(&self, address: Address) {
        self.shared.state().address = address;
    }

    /// Replaces the credentials for new connections. Open sessions continue until
    /// [`Tcp::end_outdated_sessions`].
    ///
    /// # Errors
    ///
    /// Fails if a certificate does not contain the name of the node. The old credentials then stay.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), CredentialsError> {
        self.shared.state().endpoint.set_credentials(credentials)
    }

    /// Ends each session that the current credentials would not admit, and returns their peers.
    ///
    /// A session is outdated if its secret or the authority of the peer was removed, or if the
    /// certificate that the peer has shown has expired. A renewal under the same authority ends no
    /// session. With certificates, the call verifies the chain of each session.
    pub fn end_outdated_sessions(&self) -> BTreeSet<NodeId> {
        // Handshakes check their credentials under the state lock, so no session with outdated
        // credentials can start after this point.
        let identity = self.shared.identity();
        let mut sessions: Vec<_> = self.shared.state().endpoint.sessions().cloned().collect();
        sessions.retain(|session| !session.proofs().all(|proof| identity.keyring.accepts(proof)));
        sessions.iter().for_each(|session| self.shared.end(session));
        sessions.iter().map(|session| session.peer.clone()).collect()
    }

    /// Sends the frames of the [data plane](Plane::Data) on a second connection of their session,
    /// so that they delay no other frames. That connection runs on `net`, which can be another
    /// runtime. Call this method before [`Transport::next`].
    ///
    /// The connection opens when either node sends its first data frame. If opening takes more than
    /// 250 ms, the frames use the first connection until then, and `next` returns them. The session
    /// ends if either connection breaks. [`Transport::close`] does not wait for the second. A
    /// session with an embedded node has no second connection.
    ///
    /// The session also ends if the second connection [stalls](crate::Limits::read_stall). For the
    /// next 30 s, frames then use the first connection.
    ///
    /// The task that reads the second connection calls `receive` directly for each frame, which
    /// avoids a task switch. To preserve order, these calls start only once `next` has returned all
    /// earlier data frames and is called again. They stop before `Disconnected`, or when `receive`
    /// calls [`Transport::disconnect`].
    ///
    /// Return `true` from `receive` to apply backpressure: the peer's next frame then waits 20 µs
    /// on average. `receive` can run concurrently for different peers.
    ///
    /// # Panics
    ///
    /// Panics if this method was called before.
    pub fn separate_messages(
        &self,
        net: Arc<N>,
        receive: impl Fn(&NodeId, &Blob) -> bool + Send + Sync + 'static,
    ) {
        let messages = Messages { net, receive: Box::new(receive) };
        assert!(self.shared.messages.set(messages).is_ok(), "the messages are already separate");
    }

    /// Returns each peer whose [second connection](Tcp::separate_messages) fails to open or has
    /// stalled, with the reason.
    ///
    /// The node that dialled the session lists its peer after the first failed attempt. The other
    /// node does so after the handshake timeout.
    pub fn shared_connections(&self) -> Vec<(NodeId, String)> {
        let state = self.shared.state();
        let failure = |session: &Arc<Session>| {
            let mut reason = session.second.failure()?;
            if let Some(error) = &state.accept_error {
                reason = format!("{reason}, and this node accepts no connections: {error}");
            }
            Some((session.peer.clone(), reason))
        };
        state.endpoint.sessions().filter_map(failure).collect()
    }

    /// Prevents new dials and sessions. Returns the current sessions.
    fn stop(&self) -> Vec<Arc<Session>> {
        let mut state = self.shared.state();
        state.dials.clear();
        self.shared.closing.raise();
        state.endpoint.sessions().cloned().collect()
    }
}

#[async_trait]
impl<N: Net> Transport for Tcp<N> {
    fn local_address(&self) -> Address {
        self.shared.state().address.clone()
    }

    fn has_stable_address(&self) -> bool {
        self.has_fixed_port
    }

    async fn resolve(&self, address: &Address) -> Result<Vec<Address>, ResolveError> {
        let mut found = match self.shared.net.resolve(address.as_str()).await {
            Ok(found) if is_one_host(&found) => return Ok(vec![address.clone()]),
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        // Name servers return the addresses in changing order.
        found.sort_unstable();
        found.into_iter().map(|address| Ok(Address::new(address)?)).collect()
    }

    fn dial(&self, address: &Address) {
        let stop = Arc::new(Signal::default());
        {
            let mut state = self.shared.state();
            if self.shared.closing.is_raised() || state.dials.contains_key(address) {
                return;
            }
            state.dials.insert(address.clone(), Arc::clone(&stop));
        }
        let dial = Dial { shared: Arc::clone(&self.shared), address: address.clone(), stop };
        self.shared.net.spawn(Box::pin(dial.run()));
    }

    fn hang_up(&self, address: &Address) {
        if let Some(stop) = self.shared.state().dials.remove(address) {
            stop.raise();
        }
    }

    fn disconnect(&self, peer: &NodeId) {
        if let Some(session) = self.shared.route(peer) {
            self.shared.end(&session);
        }
    }

    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        if frame.len() > FRAME_BYTES_MAX {
            return Err(SendError::TooLong { bytes: frame.len(), max: FRAME_BYTES_MAX });
        }
        let no_session = || SendError::NoSession { peer: peer.clone() };
        let session = self.shared.route(peer).ok_or_else(no_session)?;
        let mut writer_queue = &session.writer_queue;
        if session.allows_second
            && self.shared.messages.get().is_some()
            && plane_of(&frame) == Plane::Data
        {
            session.second.request();
            writer_queue = &session.second.writer_queue;
        }
        writer_queue.push(lane, frame).map_err(|error| match error {
            PushError::Full => SendError::QueueFull { peer: peer.clone() },
            PushError::Closed => no_session(),
        })
    }

    async fn next(&self) -> Option<TransportEvent> {
        let mut events = self.events.lock().await;
        loop {
            let delivery = tokio::select! {
                biased;
                delivery = events.recv() => delivery.expect("the transport holds a sender"),
                () = self.shared.closed.raised() => return None,
            };
            if let Some(event) = self.shared.handle_delivery(delivery) {
                return Some(event);
            }
        }
    }

    async fn close(&self) {
        for session in self.stop() {
            session.writer_queue.post(Notice::Finished);
        }
        let shared = &self.shared;
        if within(&*shared.net, DRAIN_TIMEOUT, shared.idle()).await.is_none() {
            for session in self.stop() {
                shared.end(&session);
            }
            // The sessions now report their end, if there is space in the event queue.
            within(&*shared.net, END_REPORT_TIMEOUT, shared.idle()).await;
        }
        shared.closed.raise();
    }
}

impl<N: Net> Drop for Tcp<N> {
    fn drop(&mut self) {
        for session in self.stop() {
            session.end.raise();
        }
        self.shared.closed.raise();
    }
}
