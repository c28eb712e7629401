//! The long-lived tasks that take batches from the machine, and run them on the store.
//!
//! A worker flushes the machine itself, so a batch takes turns until the last moment, and passes no
//! other task. Workers start on demand. The machine's limit on operations in flight bounds their
//! number.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use ordu_shards::Input;
use ordu_shards::store::Attempt;
use tokio::select;

use crate::entity::driver::ShardDriver;
use crate::entity::store_calls;
use crate::links::open_calls::FollowUp;
use crate::node::Node;
use crate::util::locks::lock;

#[derive(Default)]
pub(super) struct StoreWorkers {
    /// The attempts that no worker has taken yet. One flush can return several.
    attempts: VecDeque<(Attempt, Option<FollowUp>)>,
    idle: usize,
    /// Whether a worker is about to flush and to take an attempt, so that no other one is needed.
    is_summoned: bool,
}

/// Which worker must look for work.
#[must_use]
pub(super) enum Summons {
    Nobody,
    Idle,
    New,
}

impl StoreWorkers {
    pub(super) fn push(&mut self, node: &Node, attempt: Attempt) {
        // A leave waits for the effects of these turns.
        let writes = 0 < store_calls::written_records(&attempt);
        self.attempts.push_back((attempt, writes.then(|| node.open_calls().open_anyway())));
    }

    pub(super) fn summon(&mut self, needs_flush: bool) -> Summons {
        if self.is_summoned || !needs_flush && self.attempts.is_empty() {
            return Summons::Nobody;
        }
        self.is_summoned = true;
        if self.idle == 0 {
            return Summons::New;
        }
        self.idle -= 1;
        Summons::Idle
    }
}

/// Carries out `summons`. The state of the driver must not be locked.
pub(super) fn summon(driver: &Arc<ShardDriver>, summons: Summons) {
    match summons {
        Summons::Nobody => (),
        Summons::Idle => driver.has_store_work.notify_one(),
        Summons::New => driver.node.runtime().spawn(Box::pin(work(Arc::clone(driver)))),
    }
}

async fn work(driver: Arc<ShardDriver>) {
    let mut stopped = pin!(driver.node.lifecycle().stopped());
    loop {
        if lock(&driver.state).workers.attempts.is_empty() {
            // The tasks that are ready add their requests to the same operations.
            tokio::task::yield_now().await;
            driver.handle(Input::Flush);
        }
        if let Some((attempt, _follow_up)) = take_attempt(&driver) {
            let result = store_calls::run(&driver.node, &*driver.store, &attempt).await;
            // The answer often makes room for the next batch, which must not start a new worker.
            lock(&driver.state).workers.idle += 1;
            driver.handle(Input::Stored { attempt: attempt.id, result });
        }
        select! {
            biased;
            () = driver.has_store_work.notified() => (),
            _ = &mut stopped => return,
        }
    }
}

/// Summons the next worker if more work waits. Without an attempt, the caller counts as idle.
fn take_attempt(driver: &Arc<ShardDriver>) -> Option<(Attempt, Option<FollowUp>)> {
    let mut state = lock(&driver.state);
    let attempt = state.workers.attempts.pop_front();
    state.workers.is_summoned = false;
    state.workers.idle += usize::from(attempt.is_none());
    let summons = state.summon_worker();
    drop(state);
    summon(driver, summons);
    attempt
}
