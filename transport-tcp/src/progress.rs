//! Detects a [second connection](crate::second) that silently drops its packets, as after a
//! firewall has forgotten it. TCP needs a minute to notice that, and heartbeats take another path.
//!
//! Each side tells the other, over the first connection, how many bytes it has written to the
//! second. The connection has stalled if announced bytes are missing, and none arrives for a while.
//!
//! A timeout on pings would be simpler, but it could not tell the network from a node whose runtime
//! is busy or blocked, and a new session would not help that node. Here, a sender announces only
//! what its kernel has accepted, and a receiver counts only the time in which it tries to read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ordu_core::internal::connection::Notice;

use crate::net::Net;
use crate::writer_queue::WriterQueue;

/// How many checks in a row must find a stall.
const CHECKS: u32 = 5;

/// Counts the bytes of one connection.
#[derive(Default)]
pub(crate) struct Progress {
    written: AtomicU64,
    received: AtomicU64,
    /// What the peer has announced.
    expected: AtomicU64,
    /// Whether the reader waits for the socket, rather than for room for its frames.
    is_reading: AtomicBool,
}

impl Progress {
    pub(crate) fn add_written(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn expect(&self, bytes: u64) {
        self.expected.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn begin_read(&self) {
        self.is_reading.store(true, Ordering::Relaxed);
    }

    pub(crate) fn end_read(&self, bytes: usize) {
        self.is_reading.store(false, Ordering::Relaxed);
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Announces the written bytes through `first`, and completes once the connection has stalled
    /// for `timeout`.
    ///
    /// The task of the reader must poll this, and it counts checks instead of time. So the reader
    /// has had a chance before each check, however late that comes.
    pub(crate) async fn stalled(&self, net: &impl Net, timeout: Duration, first: &WriterQueue) {
        let mut announced = 0;
        let mut received_before = 0;
        let mut idle_checks = 0;
        while idle_checks < CHECKS {
            net.sleep_until(net.now() + timeout / CHECKS).await;
            let written = self.written.load(Ordering::Relaxed);
            if announced < written {
                announced = written;
                first.post(Notice::Written(written));
            }
            let received = self.received.load(Ordering::Relaxed);
            let is_idle = received == received_before
                && received < self.expected.load(Ordering::Relaxed)
                && self.is_reading.load(Ordering::Relaxed);
            idle_checks = if is_idle { idle_checks + 1 } else { 0 };
            received_before = received;
        }
    }
}
