//! A wrapper that simulates network partitions for any transport.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use ordu_core::transport::{Lane, ResolveError, SendError, Transport, TransportEvent};
use ordu_core::{Address, Blob, NodeId};

/// A transport that drops frames to and from the peers that its [`FaultControl`] cuts off.
///
/// Sessions stay open, and neither side reports an event, as if a switch had failed. Frames that
/// were sent before the cut and arrive during the cut are also lost.
#[derive(Debug)]
pub struct Faulty<T> {
    inner: T,
    control: FaultControl,
}

/// Cuts a [`Faulty`] transport off from peers. Clones control the same transport.
#[derive(Clone, Debug, Default)]
pub struct FaultControl {
    cut: Arc<Mutex<BTreeSet<NodeId>>>,
    sent_bytes: Arc<AtomicU64>,
}

impl<T: Transport> Faulty<T> {
    /// Wraps `inner`; no peer is cut off yet.
    pub fn new(inner: T) -> Self {
        Self { inner, control: FaultControl::default() }
    }

    /// Returns the control of this transport.
    pub fn control(&self) -> FaultControl {
        self.control.clone()
    }
}

impl FaultControl {
    /// Drops all frames to and from `peers` from now on. Peers of earlier calls stay cut off.
    pub fn cut(&self, peers: &[NodeId]) {
        self.lock().extend(peers.iter().cloned());
    }

    /// Ends all cuts. Dropped frames stay lost.
    pub fn heal(&self) {
        self.lock().clear();
    }

    /// Returns whether frames to and from `peer` are dropped.
    pub fn is_cut(&self, peer: &NodeId) -> bool {
        self.lock().contains(peer)
    }

    /// Returns the total size of the frames that the node has tried to send, including dropped
    /// ones.
    pub fn sent_bytes(&self) -> u64 {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.cut.lock().expect("no panic while the peers are locked")
    }
}

#[async_trait]
impl<T: Transport> Transport for Faulty<T> {
    fn local_address(&self) -> Address {
        self.inner.local_address()
    }

    fn has_stable_address(&self) -> bool {
        self.inner.has_stable_address()
    }

    async fn resolve(&self, address: &Address) -> Result<Vec<Address>, ResolveError> {
        self.inner.resolve(address).await
    }

    fn dial(&self, address: &Address) {
        self.inner.dial(address);
    }

    fn hang_up(&self, address: &Address) {
        self.inner.hang_up(address);
    }

    fn disconnect(&self, peer: &NodeId) {
        self.inner.disconnect(peer);
    }

    fn send(&self, peer: &NodeId, lane: Lane, frame: Blob) -> Result<(), SendError> {
        self.control.sent_bytes.fetch_add(frame.len() as u64, Ordering::Relaxed);
        if self.control.is_cut(peer) {
            return Ok(());
        }
        self.inner.send(peer, lane, frame)
    }

    async fn next(&self) -> Option<TransportEvent> {
        loop {
            let event = self.inner.next().await?;
            if !matches!(&event, TransportEvent::Frame { peer, .. } if self.control.is_cut(peer)) {
                return Some(event);
            }
        }
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}
