//! A transport under test.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::transport::{Lane, Runtime, SendError, Transport, TransportEvent};
use ordu_core::{Address, Blob, NodeId};

use crate::conformance::Factory;

/// How long to wait for an expected event. The timeout is long, because test machines can be busy.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

/// A transport under test, and the peers that it reported as connected.
pub(super) struct TestNode {
    pub(super) node: NodeId,
    pub(super) transport: Box<dyn Transport>,
    runtime: Arc<dyn Runtime>,
    connected: BTreeSet<NodeId>,
}

impl TestNode {
    pub(super) async fn start(factory: &dyn Factory, cluster: &str, node: &str) -> Self {
        let node = NodeId::new(node).expect("the checks use valid names");
        let transport = factory.start(cluster, node.clone()).await;
        let runtime = factory.runtime();
        let connected = BTreeSet::new();
        Self { node, transport, runtime, connected }
    }

    /// Starts nodes `a` and `b` of one cluster, without a session.
    pub(super) async fn apart(factory: &dyn Factory) -> [Self; 2] {
        [Self::start(factory, "shop", "a").await, Self::start(factory, "shop", "b").await]
    }

    /// Starts nodes `a` and `b` of one cluster; `a` dials `b`.
    pub(super) async fn pair(factory: &dyn Factory) -> [Self; 2] {
        let [mut a, mut b] = Self::apart(factory).await;
        a.connect(&mut b).await;
        [a, b]
    }

    pub(super) fn address(&self) -> Address {
        self.transport.local_address()
    }

    pub(super) fn dial(&self, peer: &Self) {
        self.transport.dial(&peer.address());
    }

    pub(super) fn try_send(&self, peer: &Self, lane: Lane, frame: Blob) -> Result<(), SendError> {
        self.transport.send(&peer.node, lane, frame)
    }

    /// Sends `frame`; panics if the transport refuses it.
    pub(super) fn send(&self, peer: &Self, lane: Lane, frame: impl Into<Blob>) {
        if let Err(error) = self.try_send(peer, lane, frame.into()) {
            panic!("node {} cannot send to {}: {error}", self.node, peer.node);
        }
    }

    pub(super) fn expect_no_session(&self, peer: &Self) {
        let sent = self.try_send(peer, Lane::Control, Blob::from("none"));
        let no_session = SendError::NoSession { peer: peer.node.clone() };
        assert_eq!(sent, Err(no_session), "sending without a session must fail");
    }

    /// Sends `frame`, and retries while the queue is full.
    pub(super) async fn send_with_retry(&self, peer: &Self, lane: Lane, frame: Blob) {
        let deadline = self.runtime.now() + EVENT_TIMEOUT;
        loop {
            match self.try_send(peer, lane, frame.clone()) {
                Ok(()) => return,
                Err(SendError::QueueFull { .. }) => (),
                Err(error) => panic!("node {} cannot send: {error}", self.node),
            }
            assert!(self.runtime.now() < deadline, "the queue of node {} stays full", self.node);
            self.pause(Duration::from_millis(5)).await;
        }
    }

    pub(super) async fn pause(&self, duration: Duration) {
        self.runtime.sleep_until(self.runtime.now() + duration).await;
    }

    /// Returns the next event, or an error if no event arrives within `timeout`.
    pub(super) async fn event_within(
        &mut self,
        timeout: Duration,
    ) -> Result<Option<TransportEvent>, TimedOut> {
        let deadline = self.runtime.now() + timeout;
        let event = tokio::select! {
            biased;
            event = self.transport.next() => event,
            () = self.runtime.sleep_until(deadline) => return Err(TimedOut),
        };
        if let Some(event) = &event {
            self.check_session_order(event);
        }
        Ok(event)
    }

    /// Returns the next event, or `None` once the transport is closed. Panics after a timeout.
    pub(super) async fn event(&mut self, awaited: &str) -> Option<TransportEvent> {
        let event = self.event_within(EVENT_TIMEOUT).await;
        event.unwrap_or_else(|_| panic!("timeout: node {} never reported {awaited}", self.node))
    }

    pub(super) async fn expect_silence(&mut self, duration: Duration, after: &str) {
        if let Ok(event) = self.event_within(duration).await {
            panic!("unexpected event after {after}: {event:?}");
        }
    }

    pub(super) async fn connect(&mut self, peer: &mut Self) {
        self.dial(peer);
        self.wait_connected(peer).await;
    }

    /// Skips events until both nodes report that they are connected.
    pub(super) async fn wait_connected(&mut self, peer: &mut Self) {
        self.wait_for_session(peer, true).await;
        peer.wait_for_session(self, true).await;
    }

    /// Skips events until `peer` is disconnected.
    pub(super) async fn wait_disconnected(&mut self, peer: &Self) {
        self.wait_for_session(peer, false).await;
    }

    async fn wait_for_session(&mut self, peer: &Self, is_connected: bool) {
        while self.is_connected_to(peer) != is_connected {
            let event = self.event("the start or the end of a session").await;
            assert!(event.is_some(), "the transport of node {} closed unexpectedly", self.node);
        }
    }

    /// Returns the next frame. Panics if another peer sent the frame, or if the session ends first.
    pub(super) async fn frame_from(&mut self, peer: &Self) -> Blob {
        loop {
            match self.event("a frame").await {
                Some(TransportEvent::Frame { peer: from, frame }) => {
                    assert_eq!(from, peer.node, "a frame names the wrong sender");
                    return frame;
                }
                Some(TransportEvent::Refused { .. } | TransportEvent::Rejected { .. }) => (),
                other => panic!("node {} expected a frame, got {other:?}", self.node),
            }
        }
    }

    /// Skips events until no event has arrived for `pause`.
    pub(super) async fn skip_events(&mut self, pause: Duration) {
        while let Ok(event) = self.event_within(pause).await {
            assert!(event.is_some(), "the transport of node {} closed unexpectedly", self.node);
        }
    }

    pub(super) fn is_connected_to(&self, peer: &Self) -> bool {
        self.connected.contains(&peer.node)
    }

    fn check_session_order(&mut self, event: &TransportEvent) {
        let Self { node, connected, .. } = self;
        match event {
            TransportEvent::Connected { peer } => {
                assert!(peer != node, "node {node} is connected to itself");
                let new = connected.insert(peer.clone());
                assert!(new, "node {node} reported {peer} as connected twice");
            }
            TransportEvent::Disconnected { peer } => {
                let known = connected.remove(peer);
                assert!(known, "node {node} reported {peer} as disconnected without a session");
            }
            TransportEvent::Frame { peer, .. } => {
                assert!(connected.contains(peer), "a frame of {peer} arrived without a session");
            }
            TransportEvent::Refused { .. }
            | TransportEvent::Rejected { .. }
            | TransportEvent::OwnAddress { .. } => (),
        }
    }
}

#[derive(Debug)]
pub(super) struct TimedOut;
