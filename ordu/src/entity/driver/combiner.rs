//! Passes the inputs of calls to the machine, without making threads wait for each other.
//!
//! A thread that waits for the lock of the machine goes to sleep, and waking it costs more than the
//! input itself. So a thread that finds the machine busy leaves its input in a queue, and goes on
//! with other tasks. The thread that runs the machine handles that input too. This is flat
//! combining (Hendler, Incze, Shavit and Tzafrir, 2010).
//!
//! The queue is bounded by the open calls, the running turns and the operations of the store.

use std::mem;
use std::sync::{Arc, Mutex};

use ordu_shards::Input;

use crate::entity::driver::{Duties, ShardDriver};
use crate::entity::execution::turn::NodeShell;
use crate::util::locks::lock;

/// How many times one task drains the queue before a new task takes over. Its own outputs have to
/// wait in the meantime.
const PASSES_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Combiner(Mutex<InputQueue>);

#[derive(Default)]
struct InputQueue {
    inputs: Vec<Input<NodeShell>>,
    /// The buffer that replaces `inputs` during a pass.
    spare: Vec<Input<NodeShell>>,
    is_busy: bool,
}

/// Queues `input`, and runs the machine unless another thread does. The returned outputs can follow
/// from the inputs of other threads too.
pub(super) fn submit(driver: &Arc<ShardDriver>, input: Option<Input<NodeShell>>) -> Duties {
    let mut duties = Duties::new();
    let mut queue = lock(&driver.combiner.0);
    queue.inputs.extend(input);
    if queue.inputs.is_empty() || mem::replace(&mut queue.is_busy, true) {
        return duties;
    }
    for _ in 0..PASSES_MAX {
        let spare = mem::take(&mut queue.spare);
        let mut batch = mem::replace(&mut queue.inputs, spare);
        drop(queue);
        driver.step(batch.drain(..), &mut duties);
        queue = lock(&driver.combiner.0);
        queue.spare = batch;
        if queue.inputs.is_empty() {
            queue.is_busy = false;
            return duties;
        }
    }
    queue.is_busy = false;
    drop(queue);
    let own = Arc::clone(driver);
    driver.node.runtime().spawn(Box::pin(async move { own.carry_out_all(submit(&own, None)) }));
    duties
}
