//! Another member carries the session of a broken link.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use ordu::Context;
use ordu::inspect::MemberStatus;
use ordu_sim::internal::spawn;
use ordu_sim::{Cluster, N1, N2, N3};
use serde::{Deserialize, Serialize};

use crate::children::deploys::keep_calling;
use crate::counter::{
    CHILD_COUNT, Counter, add, assert_each_runs_once, running, start_children, three_nodes,
};
use crate::harness::{BROKEN_LINKS, detours, leave, nodes, script, script_on_transports, statuses};

const SECOND: Duration = Duration::from_secs(1);

/// The time after which a tunnel has replaced a silent session.
const DETOUR: Duration = Duration::from_millis(2_600);

#[derive(Default, Serialize, Deserialize)]
struct Tape(Vec<u32>);

#[ordu::child(kind = "tape")]
impl Tape {
    fn push(&mut self, number: u32, _padding: String) {
        self.0.push(number);
    }

    fn end(&self, cx: &mut Context<Self>) -> Vec<u32> {
        cx.stop();
        self.0.clone()
    }
}

/// Breaks the link between `n1` and `n2`, and waits for its tunnel.
async fn break_link(cluster: &Cluster) {
    cluster.partition(&[N1], &[N2]);
    cluster.sleep(DETOUR).await;
}

async fn assert_all_answer_at_once(cluster: &Cluster) {
    for host in cluster.up() {
        let began = cluster.now();
        let answers = join_all((0..CHILD_COUNT).map(|number| add(cluster, host, number, 0))).await;
        assert!(answers.iter().all(Result::is_ok), "{host}: {answers:?}");
        assert!(cluster.now().since(began) < SECOND / 4, "{host} has waited");
    }
}

#[test]
fn children_answer_across_a_broken_link() {
    for fault in BROKEN_LINKS {
        script_on_transports(three_nodes(), 8, async move |cluster| {
            start_children(&cluster, N1).await;
            fault(&cluster);
            cluster.sleep(3 * SECOND).await;
            assert_all_answer_at_once(&cluster).await;
            assert_eq!(detours(cluster.node(N1)).await, [[N2, N3]]);
            assert_eq!(detours(cluster.node(N2)).await, [[N1, N3]]);
            assert_eq!(cluster.node(N3).health().await.problems, []);
            let links = cluster.node(N3).admin().links().await.unwrap();
            assert!(links.iter().any(|link| link.broken), "{links:?}");
        });
    }
}

#[test]
fn leave_fails_no_relayed_call() {
    script_on_transports(three_nodes(), 8, async |cluster| {
        let children = start_children(&cluster, N1).await;
        break_link(&cluster).await;
        let is_done = Arc::new(AtomicBool::new(false));
        let far = (0..CHILD_COUNT).filter(|number| running(children[*number]) == [N2]).take(3);
        let call = |number| keep_calling(cluster.node(N1), number, Arc::clone(&is_done));
        let callers = Vec::from_iter(far.map(call).map(spawn));
        assert!(!callers.is_empty());

        leave(&cluster, N2).await;
        cluster.sleep(SECOND / 4).await;
        is_done.store(true, Ordering::Relaxed);
        assert!(join_all(callers).await.iter().all(Result::is_ok));
        assert_eq!(cluster.node(N1).health().await.problems, []);
    });
}

#[test]
fn repair_restarts_no_child_and_interrupts_its_caller_only_briefly() {
    script_on_transports(three_nodes(), 8, async |cluster| {
        let children = start_children(&cluster, N1).await;
        break_link(&cluster).await;
        let far = children.iter().position(|child| running(*child) == [N2]).unwrap();
        add(&cluster, N1, far, 7).await.unwrap();

        cluster.heal();
        let end = cluster.now() + 10 * SECOND;
        let mut failures = 0;
        while cluster.now() < end {
            match add(&cluster, N1, far, 0).await {
                Ok(total) => assert_eq!(total, 7),
                Err(_) => failures += 1,
            }
            cluster.sleep(SECOND / 200).await;
        }
        assert!(failures <= 1, "{failures} calls have failed");
        let links = cluster.node(N3).admin().links().await.unwrap();
        assert!(links.iter().all(|link| !link.broken), "{links:?}");
        assert_eq!(cluster.node(N1).health().await.problems, []);
    });
}

#[test]
fn node_restarts_behind_a_broken_link_and_children_move_across_it() {
    script_on_transports(three_nodes(), 8, async |cluster| {
        break_link(&cluster).await;
        let children = start_children(&cluster, N1).await;
        cluster.restart(N2).await;
        cluster.sleep(5 * SECOND).await;
        assert_all_answer_at_once(&cluster).await;

        for number in 0..CHILD_COUNT {
            assert_eq!(add(&cluster, N1, number, 7).await, Ok(7));
        }
        for host in [N3, N1] {
            cluster.node(N1).admin().drain(&host.id()).await.unwrap();
        }
        cluster.wait_converged().await;
        assert!(children.iter().all(|child| running(*child) == [N2]));
        assert_each_runs_once(&cluster, &children, |_| 7).await;
    });
}

#[test]
fn node_joins_behind_a_broken_link_and_outlasts_its_carrier() {
    script_on_transports(nodes(4, |node| node.child::<Counter>(())), 8, async |cluster| {
        cluster.hosts().into_iter().for_each(|host| cluster.kill(host));
        cluster.partition(&[N1], &[N2]);
        let began = cluster.now();
        join_all(cluster.hosts().into_iter().map(|host| cluster.restart(host))).await;
        cluster.wait_converged().await;
        assert!(cluster.now().since(began) < 6 * SECOND);
        start_children(&cluster, N1).await;
        assert_all_answer_at_once(&cluster).await;

        let carrier = detours(cluster.node(N1)).await[0][1];
        leave(&cluster, carrier).await;
        cluster.sleep(SECOND).await;
        assert_all_answer_at_once(&cluster).await;
    });
}

#[test]
fn messages_publications_and_monitors_cross_a_broken_link() {
    script(nodes(3, |node| node.child::<Tape>(())), 8, async |cluster| {
        break_link(&cluster).await;
        let node = cluster.node(N1);
        for host in [N1, N3] {
            node.admin().cordon(&host.id()).await.unwrap();
        }
        let mut news = cluster.node(N2).groups().subscribe::<u8>("news").await.unwrap();
        cluster.wait_converged().await;
        node.groups().publish_at_most_once("news", &7_u8).await.unwrap();
        assert_eq!(news.next().await, Some(Ok(7)));

        let tape = node.supervisor().ensure::<Tape>("tape", ()).await.unwrap();
        let process = tape.as_handle().process_id().unwrap();
        assert_eq!(*process.node(), N2.id());
        let ended = spawn(async move { node.monitor(&process).await });
        // The messages fill the queue of the tunnel three times.
        for number in 0..48 {
            let padding = "x".repeat(if number % 2 == 0 { 1_000_000 } else { 0 });
            tape.push(number, padding).send_at_most_once().await.unwrap();
        }
        assert_eq!(tape.end().await, Ok(Vec::from_iter(0..48)));
        assert_eq!(ended.await.unwrap().reason, ordu::inspect::EndReason::Finished);
    });
}

#[test]
fn tunnel_does_not_delay_the_detection_of_a_crash() {
    script(three_nodes(), 32, async |cluster| {
        break_link(&cluster).await;
        cluster.sleep(SECOND).await;
        cluster.kill(N2);
        cluster.sleep(SECOND / 8).await;
        assert_eq!(statuses(&cluster, N3)["n2"], MemberStatus::Down);
        // No refusal crosses the broken link, so its other end waits for the failure timeout.
        cluster.sleep(3 * SECOND).await;
        assert_eq!(statuses(&cluster, N1)["n2"], MemberStatus::Down);
    });
}
