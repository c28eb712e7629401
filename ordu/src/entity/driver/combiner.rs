//! Passes all inputs to the machine, in their order, without making threads wait for each other.
//!
//! A thread that waits for the lock of the machine goes to sleep, and waking it costs more than the
//! input itself. So a thread that finds the machine busy leaves its input in a queue, and goes on
//! with other tasks. The thread that runs the machine handles that input too. This is flat
//! combining (Hendler, Incze, Shavit and Tzafrir, 2010).
//!
//! A dedicated task that owns the machine and takes its inputs in batches is no faster. Several
//! machines on one node would use more cores, but they would have to share budgets, permits and
//! batches, and both real stores are far slower than one machine.
//!
//! The queue is bounded by the open calls, the running turns and the operations of the store.

use std::mem;
use std::ops::DerefMut;
use std::vec::Drain;

/// How many times one task drains the queue before a new task takes over. Its own outputs have to
/// wait in the meantime.
const PASSES_MAX: usize = if cfg!(test) { 2 } else { 4 };

pub(super) struct InputQueue<T> {
    inputs: Vec<T>,
    /// The buffer that replaces `inputs` during a pass.
    spare: Vec<T>,
    is_busy: bool,
}

impl<T> Default for InputQueue<T> {
    fn default() -> Self {
        Self { inputs: Vec::new(), spare: Vec::new(), is_busy: false }
    }
}

/// Queues `input`, and passes all queued inputs to `step`, unless another thread is doing that.
/// Returns `true` if inputs remain, so that a new task must call this again.
#[must_use]
#[inline]
pub(super) fn combine<T, Guard: DerefMut<Target = InputQueue<T>>>(
    lock: impl Fn() -> Guard,
    input: Option<T>,
    mut step: impl FnMut(Drain<'_, T>),
) -> bool {
    let mut queue = lock();
    if let Some(input) = input {
        queue.inputs.push(input);
    }
    if queue.inputs.is_empty() || mem::replace(&mut queue.is_busy, true) {
        return false;
    }
    for _ in 0..PASSES_MAX {
        let spare = mem::take(&mut queue.spare);
        let mut batch = mem::replace(&mut queue.inputs, spare);
        drop(queue);
        step(batch.drain(..));
        queue = lock();
        queue.spare = batch;
        if queue.inputs.is_empty() {
            break;
        }
    }
    // The check and the release share one lock, or an input could arrive between them and be left.
    queue.is_busy = false;
    !queue.inputs.is_empty()
}
