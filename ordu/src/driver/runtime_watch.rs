//! Detects a blocked runtime: one on which no task runs, for example because methods sleep on all
//! its threads, or wait for a mutex forever.
//!
//! Heartbeats have their own thread, so to its peers such a node looks healthy. That is right for
//! its children, whose state would be lost in a failover. Its shards can run anywhere, but they too
//! stay until their turn timeout has passed. A slow method would otherwise never commit, and would
//! block each next owner in turn.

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
    let period = failure_timeout / CHECKS;
    let mut idle_checks = 0_u32;
    loop {
        // An idle runtime needs a task to show that it works. On a busy one, this task can wait for
        // long, but then the processes and the turns show it.
        if idle_checks == 0 {
            let counters = Arc::clone(counters);
            node.runtime().spawn(Box::pin(async move { counters.note_progress() }));
        }
        own_runtime.sleep_until(own_runtime.now() + period).await;
        let was_blocked = CHECKS <= idle_checks;
        idle_checks = if counters.take_progress() { 0 } else { idle_checks.saturating_add(1) };
        let is_blocked = CHECKS <= idle_checks;
        if !is_blocked && !was_blocked {
            continue;
        }
        node.lifecycle().set_blocked_for(is_blocked.then(|| period.saturating_mul(idle_checks)));
        node.layer().announce_fitness(node);
        if !is_blocked {
            tracing::info!("tasks run on the runtime again");
            continue;
        }
        node.engine().post(Mail::RuntimeBlocked);
        if !was_blocked {
            tracing::warn!(?failure_timeout, "no task runs on the runtime; look for blocking code");
        }
    }
}
