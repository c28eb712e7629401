//! Credit-based flow control for the one-way messages to one process of a peer.
//!
//! Each message takes one credit. After a batch of messages, the sender asks the mailbox for
//! capacity, and the response returns their credits. So a slow process delays only its own senders.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use ordu_core::ProcessId;
use ordu_core::internal::Map;
use ordu_core::internal::services::{CREDIT_BATCH, CREDITS};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::links::call_limit::CallLimit;
use crate::util::locks::lock;

/// The credits that are in use.
#[derive(Clone, Default)]
pub(crate) struct Credits(Arc<Mutex<Map<ProcessId, Weak<Credit>>>>);

impl Credits {
    pub(crate) fn of(&self, process: &ProcessId) -> Arc<Credit> {
        let mut all = lock(&self.0);
        let known = all.get_or_default(process.clone());
        known.upgrade().unwrap_or_else(|| {
            let left = Semaphore::new(CREDITS);
            let all = self.clone();
            let process = process.clone();
            let credit = Arc::new(Credit {
                all,
                process,
                left,
                batch: AtomicUsize::default(),
                is_full: Notify::default(),
                calls: CallLimit::default(),
            });
            *known = Arc::downgrade(&credit);
            credit
        })
    }
}

pub(crate) struct Credit {
    all: Credits,
    process: ProcessId,
    left: Semaphore,
    /// The number of messages sent since the last request for capacity.
    batch: AtomicUsize,
    is_full: Notify,
    calls: CallLimit,
}

impl Credit {
    /// Returns the limit on calls to the same process. They need no credits.
    pub(crate) fn calls(&self) -> &CallLimit {
        &self.calls
    }

    /// Waits for a credit, in the order of the senders. Returns `None` after [`Credit::close`].
    pub(crate) async fn take(&self) -> Option<SemaphorePermit<'_>> {
        self.left.acquire().await.ok()
    }

    pub(crate) fn try_take(&self) -> Option<SemaphorePermit<'_>> {
        self.left.try_acquire().ok()
    }

    pub(crate) fn is_scarce(&self) -> bool {
        self.left.available_permits() < CREDIT_BATCH
    }

    /// Records a sent message. Returns whether it begins a batch, which the caller must end.
    pub(crate) fn spend(&self, credit: SemaphorePermit<'_>) -> bool {
        credit.forget();
        let before = self.batch.fetch_add(1, Ordering::AcqRel);
        if before + 1 == CREDIT_BATCH {
            self.is_full.notify_one();
        }
        before == 0
    }

    pub(crate) async fn batch_filled(&self) {
        self.is_full.notified().await;
    }

    /// Returns the number of messages in the batch.
    pub(crate) fn end_batch(&self) -> usize {
        self.batch.swap(0, Ordering::AcqRel)
    }

    pub(crate) fn refund(&self, count: usize) {
        self.left.add_permits(count);
    }

    /// Records that the process reads no more messages.
    pub(crate) fn close(&self) {
        self.left.close();
    }
}

impl Drop for Credit {
    fn drop(&mut self) {
        let mut all = lock(&self.all.0);
        // Another thread can have replaced the entry.
        if all.get(&self.process).is_some_and(|known| known.strong_count() == 0) {
            all.remove(&self.process);
        }
    }
}
