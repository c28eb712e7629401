//! The sessions of a node: those of its transport, and the tunnels of the core's [`Relay`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use ordu_core::internal::relay::{Relay, RelayCommand, RelayEvent};
use ordu_core::transport::{Lane, Runtime, SendError, Transport, TransportEvent};
use ordu_core::wire::{Plane, plane_of};
use ordu_core::{Address, Blob, MemberView, NodeId, Time};
use tokio::select;
use tokio::sync::Notify;

use crate::util::locks::lock;

/// How long a node that stops waits for the transport to take the last frames of the relay.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSE_PAUSE: Duration = Duration::from_millis(5);

/// Has the methods and the contract of a [`Transport`].
pub(crate) struct Sessions {
    transport: Arc<dyn Transport>,
    /// The runtime of the node itself, which processes cannot block.
    runtime: Arc<dyn Runtime>,
    relay: Mutex<Relay>,
    /// A copy of [`Relay::has_tunnels`], so that messages need no lock while all links work.
    has_tunnels: AtomicBool,
    /// Wakes the [`SessionEvents`].
    changed: Notify,
}

impl Sessions {
    pub(crate) fn new(
        transport: Arc<dyn Transport>,
        runtime: Arc<dyn Runtime>,
        relay: Relay,
    ) -> Self {
        Self {
            transport,
            runtime,
            relay: Mutex::new(relay),
            has_tunnels: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    pub(crate) fn dial(&self, address: &Address) {
        self.transport.dial(address);
    }

    pub(crate) fn hang_up(&self, address: &Address) {
        self.transport.hang_up(address);
    }

    pub(crate) fn disconnect(&self, peer: &NodeId) {
        let mut relay = lock(&self.relay);
        relay.disconnect(self.runtime.now(), peer);
        self.carry_out(&mut relay);
        self.changed.notify_one();
    }

    pub(crate) fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        let mut transmit = |to: &NodeId, lane, frame| self.transport.send(to, lane, frame);
        if !self.has_tunnels.load(Ordering::Acquire) {
            return transmit(peer, lane, frame);
        }
        let mut relay = lock(&self.relay);
        let sent = relay.send(peer, lane, frame, &mut transmit);
        self.carry_out(&mut relay);
        if relay.holds_frames() {
            self.changed.notify_one();
        }
        sent
    }

    pub(crate) fn broken_links(&self) -> Vec<(NodeId, Option<NodeId>)> {
        lock(&self.relay).broken_links(self.runtime.now())
    }

    pub(crate) fn handle_member(&self, node: &NodeId, view: Option<&MemberView>) {
        lock(&self.relay).handle_member(self.runtime.now(), node, view);
    }

    /// Only one task may read the events. That task also forwards the packets of other nodes.
    pub(crate) fn events(&self) -> SessionEvents<'_> {
        SessionEvents { sessions: self, arrival: None, timer: None, is_idle: true }
    }

    pub(crate) async fn close(&self) {
        let deadline = self.runtime.now() + CLOSE_TIMEOUT;
        while lock(&self.relay).holds_frames() && self.runtime.now() < deadline {
            self.runtime.sleep_until(self.runtime.now() + CLOSE_PAUSE).await;
        }
        self.transport.close().await;
    }

    fn carry_out(&self, relay: &mut Relay) {
        while let Some(command) = relay.poll_command() {
            match command {
                RelayCommand::Dial(address) => self.transport.dial(&address),
                RelayCommand::HangUp(address) => self.transport.hang_up(&address),
                RelayCommand::Disconnect(peer) => self.transport.disconnect(&peer),
            }
        }
        relay
            .flush(self.runtime.now(), &mut |to, lane, frame| self.transport.send(to, lane, frame));
        self.has_tunnels.store(relay.has_tunnels(), Ordering::Release);
    }
}

pub(crate) struct SessionEvents<'a> {
    sessions: &'a Sessions,
    /// Kept across other wakeups, because `Transport::next` may lose an event if it is cancelled.
    arrival: Option<BoxFuture<'a, Option<TransportEvent>>>,
    timer: Option<(Time, BoxFuture<'static, ()>)>,
    /// Whether only an event of the transport can give the relay work.
    is_idle: bool,
}

impl SessionEvents<'_> {
    /// Returns `None` once the transport is closed. The caller must have handled the last event.
    pub(crate) async fn next(&mut self) -> Option<RelayEvent> {
        let sessions = self.sessions;
        loop {
            if !self.is_idle
                && let Some(event) = self.poll_relay()
            {
                return Some(event);
            }
            let arrival = self.arrival.get_or_insert_with(|| sessions.transport.next());
            let event = match &mut self.timer {
                None => arrival.await,
                Some((_, timer)) => select! {
                    biased;
                    () = timer => {
                        self.timer = None;
                        continue;
                    }
                    event = arrival => event,
                    () = sessions.changed.notified() => continue,
                },
            }?;
            self.arrival = None;
            if let TransportEvent::Frame { frame, .. } = &event
                && self.is_idle
                && plane_of(frame) == Plane::Data
            {
                return Some(RelayEvent::Transport(event));
            }
            self.is_idle = false;
            let mut relay = lock(&sessions.relay);
            relay.handle_event(sessions.runtime.now(), event);
            sessions.carry_out(&mut relay);
        }
    }

    /// Returns the next event of the relay, or else sets the timer.
    fn poll_relay(&mut self) -> Option<RelayEvent> {
        let runtime = &self.sessions.runtime;
        let mut relay = lock(&self.sessions.relay);
        if let Some(event) = relay.poll_event() {
            return Some(event);
        }
        let now = runtime.now();
        relay.handle_tick(now);
        self.sessions.carry_out(&mut relay);
        self.timer = relay.poll_timeout(now).map(|due| {
            let early = self.timer.take().filter(|(at, _)| *at <= due);
            early.unwrap_or_else(|| (due, runtime.sleep_until(due)))
        });
        let event = relay.poll_event();
        self.is_idle = event.is_none() && self.timer.is_none();
        event
    }
}
