//! Credit-based flow control for the one-way messages to one process of a peer.
//!
//! Each message takes a credit for each of its slots. After a batch, the sender asks the mailbox
//! for capacity, and the response returns the credits. So a slow process delays only its senders.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use ordu_core::ProcessId;
use ordu_core::internal::Map;
use ordu_core::internal::services::{CREDIT_BATCH, CREDITS, slots_of};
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
    /// The number of credits spent since the last request for capacity.
    batch: AtomicUsize,
    is_full: Notify,
    calls: CallLimit,
}

impl Credit {
    /// Returns the limit on calls to the same process. They need no credits.
    pub(crate) fn calls(&self) -> &CallLimit {
        &self.calls
    }

    /// Waits for the credits of `message`, in the order of the senders. Returns `None` after
    /// [`Credit::close`].
    pub(crate) async fn take(&self, message: &[u8]) -> Option<SemaphorePermit<'_>> {
        self.left.acquire_many(slots_of(message) as u32).await.ok()
    }

    pub(crate) fn try_take(&self, message: &[u8]) -> Option<SemaphorePermit<'_>> {
        self.left.try_acquire_many(slots_of(message) as u32).ok()
    }

    pub(crate) fn is_scarce(&self) -> bool {
        self.left.available_permits() < CREDIT_BATCH
    }

    /// Records a sent message. Returns whether it begins a batch, which the caller must end.
    pub(crate) fn spend(&self, credit: SemaphorePermit<'_>) -> bool {
        let slots = credit.num_permits();
        credit.forget();
        let before = self.batch.fetch_add(slots, Ordering::AcqRel);
        if (before + 1..=before + slots).contains(&CREDIT_BATCH) {
            self.is_full.notify_one();
        }
        before == 0
    }

    pub(crate) async fn batch_filled(&self) {
        self.is_full.notified().await;
    }

    /// Returns the number of credits in the batch.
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
