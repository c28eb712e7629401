//! The state that the tasks of a transport share.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use ordu_core::internal::Map;
use ordu_core::internal::connection::{ConnectError, Endpoint, Entropy, Identity};
use ordu_core::transport::TransportEvent;
use ordu_core::{Address, Blob, NodeId, Time};
use tokio::sync::{Mutex as AsyncMutex, OwnedSemaphorePermit, Semaphore, mpsc};

use crate::config::Limits;
use crate::net::Net;
use crate::session::Session;
use crate::signal::Signal;

/// The capacity of the event queue. Tasks wait while the queue is full.
pub(crate) const EVENTS_MAX: usize = 1_024;

/// The maximum number of running tasks, which [`Shared::running`] counts.
const RUNNING_MAX: u32 = 1 << 20;

/// How many ended connections may still hold a socket before new second connections are refused.
const ENDED_MAX: usize = 64;

/// How long the first connection carries the messages after the second one has stalled.
const SUSPENSION: Duration = Duration::from_secs(30);

pub(crate) struct Shared<N: Net> {
    pub(crate) net: Arc<N>,
    pub(crate) limits: Limits,
    events: mpsc::Sender<Delivery>,
    pub(crate) messages: OnceLock<Messages<N>>,
    /// This signal is raised, under the lock of the state, when the transport starts to close. No
    /// dial, connection or session may start while the signal is raised.
    pub(crate) closing: Signal,
    /// This signal is raised when the transport is closed. A closed transport queues no new event.
    pub(crate) closed: Signal,
    running: Arc<Semaphore>,
    state: Mutex<TransportState>,
    /// The sessions that were reported to the caller.
    routes: Mutex<Map<NodeId, Arc<Session>>>,
}

pub(crate) struct TransportState {
    pub(crate) address: Address,
    /// The error of the listener, if its last attempt to accept a connection has failed.
    pub(crate) accept_error: Option<String>,
    pub(crate) endpoint: Endpoint<Arc<Session>>,
    pub(crate) dials: Map<Address, Arc<Signal>>,
    /// A session holds the lock of its peer from its `Connected` event to its `Disconnected` event.
    report_locks: Map<NodeId, Arc<AsyncMutex<()>>>,
    /// Until when each peer gets no second connection.
    suspensions: Map<NodeId, Time>,
}

/// The arguments of [`Tcp::separate_messages`](crate::Tcp::separate_messages).
pub(crate) struct Messages<N> {
    pub(crate) net: Arc<N>,
    pub(crate) receive: Box<Receive>,
}

type Receive = dyn Fn(&NodeId, &Blob) -> bool + Send + Sync;

/// An event in the queue for [`Transport::next`](ordu_core::transport::Transport::next). The caller
/// can send frames to a session between its two events. `room` is the part of the peer's budget
/// that a frame occupies until it is delivered.
pub(crate) enum Delivery {
    Connected(Arc<Session>),
    Disconnected(Arc<Session>),
    Frame {
        peer: NodeId,
        frame: Blob,
        room: OwnedSemaphorePermit,
    },
    /// Follows the last message that the first connection of the session has carried.
    Switched(Arc<Session>),
    Other(TransportEvent),
}

impl<N: Net> Shared<N> {
    pub(crate) fn new(
        net: Arc<N>,
        identity: Identity,
        address: Address,
        limits: Limits,
        events: mpsc::Sender<Delivery>,
    ) -> Self {
        let endpoint = Endpoint::new(identity, limits.sessions);
        let dials = Map::new();
        let report_locks = Map::new();
        Self {
            net,
            limits,
            events,
            messages: OnceLock::new(),
            closing: Signal::default(),
            closed: Signal::default(),
            running: Arc::new(Semaphore::new(RUNNING_MAX as usize)),
            state: Mutex::new(TransportState {
                address,
                accept_error: None,
                endpoint,
                dials,
                report_locks,
                suspensions: Map::new(),
            }),
            routes: Mutex::default(),
        }
    }

    pub(crate) fn second_net(&self) -> &N {
        self.messages.get().map_or(&self.net, |messages| &messages.net)
    }

    /// Keeps the messages of `peer` on the first connection for a while.
    pub(crate) fn suspend_second(&self, peer: &NodeId) {
        let now = self.net.now();
        let suspensions = &mut self.state().suspensions;
        suspensions.retain(|_, until| now < *until);
        suspensions.insert(peer.clone(), now + SUSPENSION);
    }

    pub(crate) fn second_suspended_until(&self, peer: &NodeId) -> Option<Time> {
        self.state().suspensions.get(peer).copied().filter(|until| self.net.now() < *until)
    }

    /// Returns the identity with the current credentials.
    pub(crate) fn identity(&self) -> Arc<Identity> {
        self.state().endpoint.identity()
    }

    /// Locks the state to admit a connection. Fails if the transport is closing.
    pub(crate) fn open_state(&self) -> Result<MutexGuard<'_, TransportState>, ConnectError> {
        let state = self.state();
        if self.closing.is_raised() { Err(ConnectError::Closing) } else { Ok(state) }
    }

    /// Locks the state. The lock must not be held across an `await`.
    pub(crate) fn state(&self) -> MutexGuard<'_, TransportState> {
        self.state.lock().expect("the lock is not poisoned")
    }

    fn routes(&self) -> MutexGuard<'_, Map<NodeId, Arc<Session>>> {
        self.routes.lock().expect("no panic while the routes are locked")
    }

    /// Returns the session with `peer` that was reported to the caller.
    pub(crate) fn route(&self, peer: &NodeId) -> Option<Arc<Session>> {
        self.routes().get(peer).map(Arc::clone)
    }

    /// Reports an event to the caller. Waits while the event queue is full. Returns `false` if the
    /// transport was dropped.
    pub(crate) async fn report(&self, delivery: Delivery) -> bool {
        self.events.send(delivery).await.is_ok()
    }

    /// Updates the sessions that [`Shared::route`] returns, and returns the event, if any. The
    /// caller of the transport must have handled all earlier events.
    pub(crate) fn handle_delivery(&self, delivery: Delivery) -> Option<TransportEvent> {
        match delivery {
            Delivery::Connected(session) => {
                let peer = session.peer.clone();
                let before = self.routes().insert(peer.clone(), session);
                assert!(before.is_none(), "a session started before the last one ended");
                Some(TransportEvent::Connected { peer })
            }
            Delivery::Disconnected(session) => {
                let peer = session.peer.clone();
                let before = self.routes().remove(&peer);
                assert!(
                    before.is_some_and(|route| route.id == session.id),
                    "the session was reported"
                );
                Some(TransportEvent::Disconnected { peer })
            }
            Delivery::Frame { peer, frame, room } => {
                drop(room);
                Some(TransportEvent::Frame { peer, frame })
            }
            Delivery::Switched(session) => {
                session.second.is_expected.raise();
                None
            }
            Delivery::Other(event) => Some(event),
        }
    }

    pub(crate) fn entropy(&self) -> Entropy {
        let mut key = [0; 32];
        self.net.fill_random(&mut key);
        Entropy { key, nonce: self.random() }
    }

    pub(crate) fn random(&self) -> u64 {
        let mut bytes = [0; 8];
        self.net.fill_random(&mut bytes);
        u64::from_le_bytes(bytes)
    }

    /// Returns a permit that a task holds while it runs. [`Shared::idle`] waits until all permits
    /// are released.
    pub(crate) fn run(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.running).try_acquire_owned().expect("fewer than a million tasks run")
    }

    /// Returns whether many ended connections still occupy a socket, because user code blocks the
    /// runtime on which they run.
    pub(crate) fn has_backlog(&self, state: &TransportState) -> bool {
        let running = RUNNING_MAX as usize - self.running.available_permits();
        state.endpoint.sessions().flat_map(|session| session.proofs()).count() + ENDED_MAX < running
    }

    /// Waits until all tasks have ended. No new task may start during the wait.
    pub(crate) async fn idle(&self) {
        assert!(self.closing.is_raised(), "the transport is closing");
        let all = self.running.acquire_many(RUNNING_MAX).await;
        drop(all.expect("the semaphore is never closed"));
    }

    /// Returns the lock that a session with `peer` must hold while it reports events.
    pub(crate) fn report_lock(&self, peer: &NodeId) -> Arc<AsyncMutex<()>> {
        let mut state = self.state();
        state.report_locks.retain(|_, lock| 1 < Arc::strong_count(lock));
        Arc::clone(state.report_locks.get_or_default(peer.clone()))
    }

    /// Removes `session` from the table and ends it.
    pub(crate) fn end(&self, session: &Session) {
        self.state().endpoint.end(&session.peer, session.id);
        session.end.raise();
    }

    /// Reports a failed incoming connection, unless the endpoint filters or rate-limits the event.
    pub(crate) fn report_rejection(&self, from: IpAddr, error: &ConnectError) {
        tracing::debug!(%from, error = error.to_string(), "an incoming connection failed");
        let event = self.state().endpoint.accept_event(self.net.now(), Some(from), error);
        if let Some(event) = event {
            // Drop the report if the queue is full, because the queued events are more important.
            let _ = self.events.try_send(Delivery::Other(event));
        }
    }
}
