//! A node without peers: tokio's clock, and a transport that connects to no other node.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use ordu::config::{BoxFuture, Runtime, Transport};
use ordu::{Address, Blob, Node, NodeBuilder, NodeId, Time, WallTime};
use ordu_core::transport::{Lane, SendError, TransportEvent};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Returns the builder of a node that waits forever for an unreachable seed.
pub(crate) fn isolated_node() -> NodeBuilder {
    Node::builder("a")
        .transport(Arc::new(DisconnectedTransport::default()))
        .runtime(runtime())
        .seeds(["unreachable:1"])
}

/// Returns a runtime that uses tokio's clock.
pub(crate) fn runtime() -> Arc<dyn Runtime> {
    Arc::new(TokioRuntime { origin: Instant::now() })
}

struct TokioRuntime {
    origin: Instant,
}

impl Runtime for TokioRuntime {
    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(1_000_000 + u64::try_from(self.origin.elapsed().as_millis()).unwrap())
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        let wait = at.since(self.now());
        Box::pin(async move { tokio::time::sleep(wait.max(Duration::from_micros(1))).await })
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

/// A transport that connects to no other node.
#[derive(Default)]
struct DisconnectedTransport {
    closed: Notify,
}

#[async_trait]
impl Transport for DisconnectedTransport {
    fn local_address(&self) -> Address {
        Address::new("here:1").unwrap()
    }

    fn dial(&self, _: &Address) {}

    fn hang_up(&self, _: &Address) {}

    fn disconnect(&self, _: &NodeId) {}

    fn send(&self, peer: &NodeId, _: Lane, _: Blob) -> Result<(), SendError> {
        Err(SendError::NoSession { peer: peer.clone() })
    }

    async fn next(&self) -> Option<TransportEvent> {
        self.closed.notified().await;
        None
    }

    async fn close(&self) {
        self.closed.notify_one();
    }
}
