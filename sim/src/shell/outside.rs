//! The machine that no fault hits, on which the tasks of the simulation itself run.

use madsim::runtime::{Handle, NodeHandle};
use madsim::task::JoinHandle;

/// The name of the machine that no fault hits.
pub(super) const OUTSIDE: &str = "outside";

/// Runs `task` outside all machines of the cluster, at most until the end of the simulation.
///
/// A task that the body of a simulation spawns with madsim is never freed unless it finishes.
///
/// # Panics
///
/// Panics outside a simulation.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(task: F) -> JoinHandle<F::Output> {
    outside_node().spawn(task)
}

pub(super) fn outside_node() -> NodeHandle {
    Handle::current().get_node(OUTSIDE).expect("each simulation has this machine")
}
