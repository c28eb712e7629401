//! A transport that counts the bytes that it sends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use ordu::config::Transport;
use ordu::{Address, Blob, NodeId};
use ordu_core::transport::{Lane, SendError, TransportEvent};

/// A transport that counts the bytes of the frames that it is given, without encryption and
/// headers.
pub(crate) struct CountingTransport<T> {
    inner: T,
    counter: ByteCounter,
}

/// The byte counter of a [`CountingTransport`].
#[derive(Clone, Default)]
pub(crate) struct ByteCounter(Arc<AtomicU64>);

impl<T> CountingTransport<T> {
    /// Counts the bytes that are sent through `inner`.
    pub(crate) fn new(inner: T) -> Self {
        Self { inner, counter: ByteCounter::default() }
    }

    /// Returns the counter.
    pub(crate) fn counter(&self) -> ByteCounter {
        self.counter.clone()
    }
}

impl ByteCounter {
    /// Returns the number of bytes that were sent so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl<T: Transport> Transport for CountingTransport<T> {
    fn local_address(&self) -> Address {
        self.inner.local_address()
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
        self.counter.0.fetch_add(frame.len() as u64, Ordering::Relaxed);
        self.inner.send(peer, lane, frame)
    }

    async fn next(&self) -> Option<TransportEvent> {
        self.inner.next().await
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}
