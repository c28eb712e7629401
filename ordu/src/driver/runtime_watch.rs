//! Detects a blocked runtime: one on which no task runs, for example because methods sleep on all
//! its threads, or wait for a mutex forever.
//!
//! Heartbeats have their own thread, so to its peers such a node looks healthy. That is right for
//! its children, whose state would be lost in a failover. But its shards can run anywhere.

use std::sync::Arc;
use std::time::Duration;

use ordu_core::transport::Runtime;

use crate::engine::mail::Mail;
use crate::node::Node;

/// How many checks fall into one failure timeout.
const CHECKS: u32 = 12;

/// Runs on `own_runtime`, and watches the runtime of the processes. Never completes.
///
/// It counts checks instead of time, because after a freeze of the whole program, both runtimes
/// resume together.
pub(crate) async fn watch(node: &Node, own_runtime: &dyn Runtime, failure_timeout: Duration) {
    let counters = node.reporter().counters();
    let mut idle_checks = 0;
    loop {
        // An idle runtime needs a task to show that it works. On a busy one, this task can wait for
        // long, but then the processes and the turns show it.
        if idle_checks == 0 {
            let counters = Arc::clone(counters);
            node.runtime().spawn(Box::pin(async move { counters.note_progress() }));
        }
        own_runtime.sleep_until(own_runtime.now() + failure_timeout / CHECKS).await;
        idle_checks = if counters.take_progress() { 0 } else { CHECKS.min(idle_checks + 1) };
        let is_blocked = idle_checks == CHECKS;
        if node.lifecycle().set_blocked(is_blocked) == is_blocked {
            continue;
        }
        node.layer().announce_fitness(node);
        if is_blocked {
            node.engine().post(Mail::RuntimeBlocked);
            tracing::warn!(?failure_timeout, "no task runs on the runtime; look for blocking code");
        } else {
            tracing::info!("tasks run on the runtime again");
        }
    }
}
