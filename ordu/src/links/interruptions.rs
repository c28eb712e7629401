//! Tells the subscribers on this node whenever publications of a peer may have been lost.
//!
//! Tokio's `watch` channel would do the same, but it wakes its receivers in a random order, so a
//! simulation could not be replayed from its seed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

#[derive(Default)]
pub(super) struct Interruptions {
    count: AtomicU64,
    reported: Notify,
}

impl Interruptions {
    pub(super) fn report(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.reported.notify_waiters();
    }

    /// Returns a listener that learns of all interruptions from now on.
    pub(super) fn listen(self: &Arc<Self>) -> InterruptionListener {
        InterruptionListener { source: Arc::clone(self), seen: self.count.load(Ordering::SeqCst) }
    }
}

pub(crate) struct InterruptionListener {
    source: Arc<Interruptions>,
    seen: u64,
}

impl InterruptionListener {
    /// Waits until there has been an interruption since the previous call returned. Several count
    /// as one. This method is cancel safe.
    pub(crate) async fn next(&mut self) {
        loop {
            // Subscribe before the check, so that no report between the two is missed.
            let reported = self.source.reported.notified();
            let count = self.source.count.load(Ordering::SeqCst);
            if count != self.seen {
                self.seen = count;
                return;
            }
            reported.await;
        }
    }
}
