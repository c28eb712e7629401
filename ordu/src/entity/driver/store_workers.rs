//! The long-lived tasks that take batches from the machine, and run them on the store.
//!
//! A worker flushes the machine itself, so turns can join a batch until the last moment, and the
//! batch needs no hop through another task. Workers start on demand. The machine's limit on
//! operations in flight bounds their number.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ordu_shards::Input;
use ordu_shards::store::{Attempt, Operation};
use tokio::select;

use crate::entity::driver::ShardDriver;
use crate::entity::store_calls;
use crate::util::locks::lock;

/// Tokio keeps a task that has yielded on its thread, where no other thread can steal it. If a
/// method then blocks that thread, all commits of the node would wait. After this time, the node
/// wakes it.
const YIELD_MAX: Duration = Duration::from_millis(50);

pub(super) struct StoreWorkers<A> {
    /// The attempts that no worker has taken yet. One flush can return several.
    attempts: VecDeque<A>,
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

impl<A> Default for StoreWorkers<A> {
    fn default() -> Self {
        Self {
            attempts: VecDeque::new(),
            idle: 0,
            is_summoned: false,
            needs_flush: false,
            is_flushing: false,
            is_batching: false,
        }
    }
}

impl<A> StoreWorkers<A> {
    pub(super) fn push(&mut self, attempt: A, is_batch: bool) {
        self.is_batching = is_batch;
        self.attempts.push_back(attempt);
    }

    /// Returns whether the summoned worker must flush the machine to get an attempt.
    pub(super) fn begin_flush(&mut self) -> bool {
        self.is_flushing |= self.attempts.is_empty();
        self.attempts.is_empty()
    }

    /// Also summons the next worker if more work waits. Without an attempt, the caller is idle.
    pub(super) fn take_attempt(&mut self) -> (Option<A>, Wakeup) {
        let attempt = self.attempts.pop_front();
        self.is_summoned = false;
        self.idle += usize::from(attempt.is_none());
        (attempt, self.summon())
    }

    /// A worker counts as idle before it passes its answer on. That often makes room for the next
    /// batch, which must not start a new worker.
    pub(super) fn end_attempt(&mut self) {
        self.idle += 1;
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

/// Returns whether `attempt` has several requests.
pub(super) fn is_batch(attempt: &Attempt) -> bool {
    match &attempt.operation {
        Operation::Commit(commits) => !matches!(&commits[..], [only] if only.writes.len() <= 1),
        Operation::Read(reads) => 1 < reads.len(),
        Operation::Open(..) | Operation::Due(_) => true,
    }
}

/// Carries out `wakeup`. The state of the driver must not be locked.
pub(super) fn summon(driver: &Arc<ShardDriver>, wakeup: Wakeup) {
    match wakeup {
        Wakeup::Nobody => (),
        Wakeup::Idle => driver.has_store_work.notify_one(),
        Wakeup::New => driver.node.runtime().spawn(Box::pin(work(Arc::clone(driver)))),
    }
}

async fn work(driver: Arc<ShardDriver>) {
    let mut stopped = pin!(driver.node.lifecycle().stopped());
    loop {
        // The tasks that are ready add their requests to the same operations. A lone call would
        // only pay for the yield, which polls the sockets and wakes another thread.
        let must_yield = {
            let workers = lock(&driver.store_workers);
            workers.is_batching && workers.attempts.is_empty()
        };
        if must_yield {
            let deadline = driver.node.runtime().now() + YIELD_MAX;
            driver.node.scheduler().limit(deadline, pin!(tokio::task::yield_now())).await;
        }
        if lock(&driver.store_workers).begin_flush() {
            driver.handle_request(Input::Flush);
        }
        let (attempt, wakeup) = lock(&driver.store_workers).take_attempt();
        summon(&driver, wakeup);
        if let Some(attempt) = attempt {
            let result = store_calls::run(&driver.node, &*driver.store, &attempt).await;
            driver.follow_store_capacity();
            lock(&driver.store_workers).end_attempt();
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
