//! The inputs that have found the machine busy.
//!
//! A thread that waits for the lock of the machine goes to sleep, and waking it costs more than the
//! input itself. So the two inputs of each call, its request and the end of its turn, join a queue
//! instead. One task feeds them to the machine, while the other threads keep running callers and
//! turns. The queue is bounded by the open calls and the running turns.

use std::mem;
use std::sync::{Arc, Mutex};

use ordu_shards::Input;

use crate::entity::driver::{Duty, ShardDriver};
use crate::entity::execution::turn::NodeShell;
use crate::util::locks::lock;

/// `Some` while a task drains the queue.
#[derive(Default)]
pub(super) struct DeferredInputs(Mutex<Option<Vec<Input<NodeShell>>>>);

/// Runs the machine if it is free and no earlier input waits. Otherwise returns no duties.
pub(super) fn step_or_defer(driver: &Arc<ShardDriver>, input: Input<NodeShell>) -> Vec<Duty> {
    let mut deferred = lock(&driver.deferred.0);
    if let Some(inputs) = &mut *deferred {
        inputs.push(input);
    } else if let Ok(state) = driver.state.try_lock() {
        drop(deferred);
        return driver.step(state, input);
    } else {
        *deferred = Some(vec![input]);
        drop(deferred);
        driver.node.runtime().spawn(Box::pin(drain(Arc::clone(driver))));
    }
    Vec::new()
}

async fn drain(driver: Arc<ShardDriver>) {
    let mut batch = Vec::new();
    loop {
        {
            let mut deferred = lock(&driver.deferred.0);
            deferred.take_if(|inputs| inputs.is_empty());
            let Some(inputs) = &mut *deferred else { return };
            mem::swap(inputs, &mut batch);
        }
        for input in batch.drain(..) {
            driver.carry_out_safely(driver.step(lock(&driver.state), input));
        }
        tokio::task::coop::consume_budget().await;
    }
}
