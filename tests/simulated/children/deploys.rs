//! Callers do not notice when children move, and notice a failover only as a delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordu::{CallError, Node};
use ordu_sim::internal::spawn;
use ordu_sim::{Medium, N1, N2, N3};

use crate::counter::{
    CHILD_COUNT, Counter, add, assert_each_runs_once, counter_name, running, start_children,
    three_nodes,
};
use crate::harness::{leave, script, script_on_transports};

/// Adds 1 to a counter until `is_done` is set. Returns the number of calls.
pub(crate) async fn keep_calling(node: Node, number: usize, is_done: Arc<AtomicBool>) -> u64 {
    let mut calls = 0;
    while !is_done.load(Ordering::Relaxed) {
        calls += 1;
        let total = node.supervisor().get::<Counter>(counter_name(number)).add(1).await;
        assert_eq!(total, Ok(calls), "{}", counter_name(number));
        madsim::time::sleep(Duration::from_millis(5)).await;
    }
    calls
}

#[test]
fn leaves_under_load_fail_no_call_and_lose_no_update() {
    script_on_transports(three_nodes(), 4, async |cluster| {
        let children = start_children(&cluster, N1).await;
        let is_done = Arc::new(AtomicBool::new(false));
        let call = |number| keep_calling(cluster.node(N1), number, Arc::clone(&is_done));
        let callers: Vec<_> = (0..CHILD_COUNT).map(call).map(spawn).collect();
        for host in [N3, N2] {
            cluster.sleep(Duration::from_millis(50)).await;
            leave(&cluster, host).await;
        }
        cluster.sleep(Duration::from_millis(50)).await;
        is_done.store(true, Ordering::Relaxed);
        let mut totals = std::collections::BTreeMap::new();
        for (&child, caller) in children.iter().zip(callers) {
            totals.insert(child, caller.await.expect("no call fails"));
        }
        assert_each_runs_once(&cluster, &children, |child| totals[&child]).await;
    });
}

#[test]
fn call_waits_for_a_failover_unless_it_fails_fast() {
    script(three_nodes().medium(Medium::Tcp), 2, async |cluster| {
        let children = start_children(&cluster, N1).await;
        let number = children.iter().position(|&child| running(child) == [N3]);
        let number = number.expect("a child runs on n3");
        let supervisor = cluster.node(N1).supervisor();
        cluster.kill(N3);
        // A call that is sent before the session has ended may have been delivered.
        let call = || supervisor.get::<Counter>(counter_name(number)).add(1);
        let is_undelivered = async || {
            let result = call().fail_fast().await;
            matches!(result, Err(CallError::Unreachable { .. } | CallError::NotFound))
        };
        cluster.until("the session to end", is_undelivered).await;
        assert_eq!(add(&cluster, N1, number, 1).await, Ok(1));

        let began = cluster.now();
        assert_eq!(add(&cluster, N1, CHILD_COUNT, 1).await, Err(CallError::NotFound));
        assert!(cluster.now().since(began) < Duration::from_millis(100), "no child has the name");
    });
}
