//! Real nodes survive the faults of their machines, on both transports.

use std::assert_matches;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use ordu::inspect::{ExitReason, MemberStatus};
use ordu::{ChildId, Event};
use ordu_sim::{Cluster, Medium, N1, N2, N3, N4};

use crate::counter::{
    CHILD_COUNT, add, assert_each_runs_once, counter_name, running, start_children, three_nodes,
    wait_until_all_answer,
};
use crate::harness::{CONVERGENCE_TIMEOUT, leave, script, script_on_transports, statuses};

/// Starts the counters, and raises each to 5.
async fn counters_at_five(cluster: &Cluster) -> Vec<ChildId> {
    let children = start_children(cluster, N1).await;
    for number in 0..CHILD_COUNT {
        assert_eq!(add(cluster, N2, number, 5).await, Ok(5));
    }
    children
}

/// Returns the children that run on `n3`. Panics if there are none.
fn children_on_n3(children: &[ChildId]) -> Vec<ChildId> {
    let those = Vec::from_iter(children.iter().copied().filter(|&child| running(child) == [N3]));
    assert!(!those.is_empty(), "none of {CHILD_COUNT} children runs on n3");
    those
}

#[test]
fn children_of_killed_node_restart_elsewhere() {
    script_on_transports(three_nodes(), 5, async |cluster| {
        let children = counters_at_five(&cluster).await;
        let lost = children_on_n3(&children);
        let mut events = cluster.node(N1).events();

        // The child restarts, but its count is lost with the machine.
        cluster.kill(N3);
        wait_until_all_answer(&cluster, N1).await;
        cluster.wait_converged().await;
        let total = |child| if lost.contains(&child) { 0 } else { 5 };
        assert_each_runs_once(&cluster, &children, total).await;
        assert_eq!(statuses(&cluster, N1).get("n3"), Some(&MemberStatus::Down));
        let told = loop {
            if let Event::MemberDown { member_id, .. } = events.next().await.unwrap().unwrap() {
                break member_id;
            }
        };
        assert_eq!(*told.node(), N3.id());

        // After its restart the node is a member again.
        cluster.restart(N3).await;
        cluster.wait_converged().await;
        assert_eq!(statuses(&cluster, N1).get("n3"), Some(&MemberStatus::Alive));
        assert_each_runs_once(&cluster, &children, total).await;
    });
}

#[test]
fn resumed_node_merges_its_counts() {
    script_on_transports(three_nodes(), 5, async |cluster| {
        let children = counters_at_five(&cluster).await;
        let frozen = children_on_n3(&children);

        // The other nodes cannot tell a frozen node from a dead one, so its children run twice.
        cluster.freeze(N3);
        let judged = async || statuses(&cluster, N1).get("n3") == Some(&MemberStatus::Down);
        cluster.until("n3 to be declared dead", judged).await;
        wait_until_all_answer(&cluster, N1).await;
        for (number, child) in children.iter().enumerate() {
            let alone = !frozen.contains(child);
            assert_eq!(running(*child).len(), if alone { 1 } else { 2 }, "{child}");
            let total = add(&cluster, N1, number, 3).await;
            assert_eq!(total, Ok(if alone { 8 } else { 3 }), "{}", counter_name(number));
        }

        // After the node resumes, one process of each pair remains, with the counts of both.
        cluster.thaw(N3);
        cluster.wait_converged().await;
        assert_each_runs_once(&cluster, &children, |_| 8).await;
    });
}

/// A caller on another machine must not do the work of the frozen node.
#[test]
fn frozen_node_handles_no_request() {
    script_on_transports(three_nodes(), 5, async |cluster| {
        cluster.freeze(N3);
        let registry = cluster.node(N3).registry();
        let mut write = registry.put_meta("key", "value").into_future();
        for _ in 0..10 {
            let look = poll_fn(|context| Poll::Ready(write.as_mut().poll(context))).await;
            assert!(look.is_pending(), "{look:?}");
            cluster.sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(registry.meta("key"), None);
        cluster.thaw(N3);
        write.await.expect("the node handles the request after it resumes");
        assert!(registry.meta("key").is_some());
    });
}

/// Each side runs all children. One process of each remains after the heal, and all nodes agree on
/// it. The child survives the node that ran it.
///
/// Covers B100 to B102 in `tests/BEHAVIOURS.md`.
#[test]
fn counts_of_both_partition_sides_are_merged() {
    script_on_transports(three_nodes(), 5, async |cluster| {
        let children = counters_at_five(&cluster).await;

        // Each side declares the other dead, and runs all children.
        cluster.partition(&[N1, N2], &[N3]);
        for (host, others) in [(N1, vec![N3]), (N2, vec![N3]), (N3, vec![N1, N2])] {
            let down = async || {
                let members = statuses(&cluster, host);
                let status = |other: &_| members[&format!("{other}")];
                others.iter().all(|other| status(other) == MemberStatus::Down)
            };
            cluster.until("the other side to be declared dead", down).await;
        }
        for host in [N1, N3] {
            wait_until_all_answer(&cluster, host).await;
        }
        for (number, child) in children.iter().enumerate() {
            assert_eq!(running(*child).len(), 2, "{child} runs once on each side");
            add(&cluster, N1, number, 3).await.unwrap();
            add(&cluster, N3, number, 2).await.unwrap();
        }

        cluster.heal();
        cluster.wait_converged().await;
        assert_each_runs_once(&cluster, &children, |_| 10).await;
        leave(&cluster, N3).await;
        cluster.wait_converged().await;
        assert_each_runs_once(&cluster, &children, |_| 10).await;
    });
}

/// A second node starts with the id of a running node. It supersedes the older node, which stops at
/// once with a reason. No child runs twice in the meantime.
#[test]
fn newer_node_supersedes_older_with_same_id() {
    script(three_nodes().medium(Medium::Tcp), 5, async |cluster| {
        let children = start_children(&cluster, N1).await;
        let original = cluster.node(N3);

        cluster.change(|machines| machines.clone_machine(N3, N4));
        let before = cluster.now();
        let has_stopped = async || {
            assert!(children.iter().all(|&child| running(child).len() <= 1));
            original.wait_stopped().now_or_never().is_some()
        };
        cluster.until("the node to stop", has_stopped).await;
        let reason = original.wait_stopped().await;
        assert_matches!(reason, Some(ExitReason::Superseded { .. }));
        let took = cluster.now().since(before);
        assert!(took < Duration::from_secs(2), "the older node stopped only after {took:?}");

        cluster.sleep(CONVERGENCE_TIMEOUT).await;
        assert_eq!(statuses(&cluster, N1).get("n3"), Some(&MemberStatus::Alive));
        assert_eq!(statuses(&cluster, N4).len(), 3, "the copy has not joined");
        wait_until_all_answer(&cluster, N1).await;
        wait_until_all_answer(&cluster, N4).await;
        for &child in &children {
            assert_eq!(running(child).len(), 1, "{child} runs once");
        }
        let copy = cluster.node(N4).wait_converged().timeout(CONVERGENCE_TIMEOUT).await;
        assert_eq!(copy, Ok(()), "the cluster did not converge");
    });
}
