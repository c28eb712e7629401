//! The long-lived tasks that take batches from the machine, and run them on the store.
//!
//! A worker flushes the machine itself, so turns can join a batch until the last moment, and the
//! batch needs no hop through another task. Workers start on demand. The machine's limit on
//! operations in flight bounds their number.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ordu_shards::Input;
use ordu_shards::store::{Attempt, Operation};
use tokio::select;

use crate::entity::driver::ShardDriver;
use crate::entity::store_calls;
use crate::util::locks::lock;

#[derive(Default)]
pub(super) struct StoreWorkers {
    /// The attempts that no worker has taken yet. One flush can return several.
    attempts: VecDeque<Attempt>,
    idle: usize,
    /// Whether a worker is about to flush and to take an attempt, so that no other one is needed.
    is_summoned: bool,
    /// What the machine has said after its last input.
    needs_flush: bool,
    /// Whether a flush waits for the machine, so that no second one is needed.
    is_flushing: bool,
    /// Whether the last attempt had several requests.
    is_batching: bool,
}

/// Which worker must look for work.
#[must_use]
pub(super) enum Wakeup {
    Nobody,
    Idle,
    New,
}

impl StoreWorkers {
    pub(super) fn push(&mut self, attempt: Attempt) {
        self.is_batching = match &attempt.operation {
            Operation::Commit(commits) => !matches!(&commits[..], [only] if only.writes.len() <= 1),
            Operation::Read(reads) => 1 < reads.len(),
            Operation::Open(..) | Operation::Due(_) => true,
        };
        self.attempts.push_back(attempt);
    }

    /// Follows a step of the machine, whose lock keeps these updates in order.
    pub(super) fn update(&mut self, has_flushed: bool, needs_flush: bool) -> Wakeup {
        self.is_flushing &= !has_flushed;
        self.needs_flush = needs_flush;
        self.summon()
    }

    fn summon(&mut self) -> Wakeup {
        let needs_flush = self.needs_flush && !self.is_flushing;
        if self.is_summoned || !needs_flush && self.attempts.is_empty() {
            return Wakeup::Nobody;
        }
        self.is_summoned = true;
        if self.idle == 0 {
            return Wakeup::New;
        }
        self.idle -= 1;
        Wakeup::Idle
    }
}

/// Carries out `wakeup`. The state of the driver must not be locked.
pub(super) fn summon(driver: &Arc<ShardDriver>, wakeup: Wakeup) {
    match wakeup {
        Wakeup::Nobody => return,
        Wakeup::Idle => driver.has_store_work.notify_one(),
        Wakeup::New => driver.node.runtime().spawn(Box::pin(work(Arc::clone(driver)))),
    }
    driver.summonses.fetch_add(1, Ordering::Relaxed);
}

async fn work(driver: Arc<ShardDriver>) {
    let mut stopped = pin!(driver.node.lifecycle().stopped());
    loop {
        if lock(&driver.store_workers).attempts.is_empty() {
            // The tasks that are ready add their requests to the same operations. A lone call would
            // only pay for the yield, which polls the sockets and wakes another thread.
            if lock(&driver.store_workers).is_batching {
                tokio::task::yield_now().await;
            }
            lock(&driver.store_workers).is_flushing = true;
            driver.handle_request(Input::Flush);
        }
        if let Some(attempt) = take_attempt(&driver) {
            let result = store_calls::run(&driver.node, &*driver.store, &attempt).await;
            driver.follow_store_capacity();
            // The answer often makes room for the next batch, which must not start a new worker.
            lock(&driver.store_workers).idle += 1;
            let answer = Input::Stored { attempt: attempt.id, result };
            driver.handle_request(answer);
        }
        select! {
            biased;
            () = driver.has_store_work.notified() => (),
            _ = &mut stopped => return,
        }
    }
}

/// Summons the next worker if more work waits. Without an attempt, the caller counts as idle.
fn take_attempt(driver: &Arc<ShardDriver>) -> Option<Attempt> {
    let mut workers = lock(&driver.store_workers);
    let attempt = workers.attempts.pop_front();
    workers.is_summoned = false;
    workers.idle += usize::from(attempt.is_none());
    let wakeup = workers.summon();
    drop(workers);
    summon(driver, wakeup);
    attempt
}
