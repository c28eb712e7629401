//! Another member carries the session of a broken link.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use ordu::inspect::MemberStatus;
use ordu::internal::inspect::Problem;
use ordu::store::MemoryStore;
use ordu::{Context, Node};
use ordu_sim::shell::{Cluster, Medium, spawn};
use ordu_sim::{Host, N1, N2, N3, N4, N5};
use ordu_store_raft::{Raft, SimulatedDisk};
use serde::{Deserialize, Serialize};

use crate::children::deploys::keep_calling;
use crate::counter::{
    CHILD_COUNT, Counter, add, assert_each_runs_once, boot_three_nodes, running, start_children,
};
use crate::harness::{CONVERGENCE_TIMEOUT, converged, on_seeds, on_transports};

const SECOND: Duration = Duration::from_secs(1);

/// The time after which a tunnel has replaced a silent session.
const DETOUR: Duration = Duration::from_millis(2_600);

#[derive(Default, Serialize, Deserialize)]
struct Tally(u64);

#[ordu::entity(kind = "tally")]
impl Tally {
    fn raise(&mut self) -> u64 {
        self.0 += 1;
        self.0
    }
}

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

/// Returns each peer with a broken link, followed by the node that carries its session.
async fn detours(node: Node) -> Vec<Vec<Host>> {
    let route = |problem: &Problem| {
        let Problem::BrokenLink { peer, via } = problem else { return None };
        [peer].into_iter().chain(via).map(Host::of).collect()
    };
    node.health().await.problems.iter().filter_map(route).collect()
}

/// Breaks the link between `n1` and `n2`, and waits for its tunnel.
async fn break_link(cluster: &mut Cluster) {
    cluster.partition(&[N1], &[N2]);
    cluster.pass(DETOUR).await;
}

async fn assert_all_answer_at_once(cluster: &Cluster) {
    for host in cluster.up() {
        let began = cluster.now();
        let answers = join_all((0..CHILD_COUNT).map(|number| add(cluster, host, number, 0))).await;
        assert!(answers.iter().all(Result::is_ok), "{host}: {answers:?}");
        assert!(cluster.now().since(began) < SECOND / 4, "{host} has waited");
    }
}

/// Calls entities through all nodes in `rounds`, and returns the longest wait.
async fn raise_tallies(cluster: &Cluster, rounds: std::ops::Range<u64>) -> Duration {
    let mut longest = Duration::ZERO;
    for round in rounds {
        let began = cluster.now();
        let calls = cluster.up().into_iter().flat_map(|host| (0..8).map(move |key| (host, key)));
        join_all(calls.map(|(host, key)| async move {
            let tally = cluster.node(host).entity::<Tally>(format!("{host}/{key}"));
            assert_eq!(tally.raise().await, Ok(round + 1), "{host}");
        }))
        .await;
        longest = longest.max(cluster.now().since(began));
        cluster.pass(SECOND / 2).await;
    }
    longest
}

#[test]
fn children_and_entities_answer_across_a_broken_link() {
    let faults: [fn(&mut Cluster); 3] = [
        |cluster| cluster.partition(&[N1], &[N2]),
        |cluster| cluster.cut_one_way(N1, N2),
        |cluster| cluster.cut_one_way(N2, N1),
    ];
    for fault in faults {
        on_transports(8, move |log, medium| async move {
            let store = MemoryStore::new();
            let mut cluster = converged(&log, medium, 3, move |node| {
                node.child::<Counter>(()).entity::<Tally>(()).store(store.clone()).shards(12)
            })
            .await;
            start_children(&cluster, N1).await;
            raise_tallies(&cluster, 0..1).await;

            fault(&mut cluster);
            let longest = raise_tallies(&cluster, 1..2).await;
            assert!((SECOND..3 * SECOND).contains(&longest), "{longest:?}");
            assert_all_answer_at_once(&cluster).await;
            assert!(raise_tallies(&cluster, 2..12).await < SECOND / 4);
            assert_eq!(detours(cluster.node(N1)).await, [[N2, N3]]);
            assert_eq!(detours(cluster.node(N2)).await, [[N1, N3]]);
            assert_eq!(cluster.node(N3).health().await.problems, []);
            let links = cluster.node(N3).admin().links().await.unwrap();
            assert!(links.iter().any(|link| link.broken), "{links:?}");
        });
    }
}

#[test]
fn leader_with_one_link_fails_no_call() {
    on_transports(8, async |log, medium| {
        let hosts = [N1, N2, N3, N4, N5];
        let names = hosts.map(|host| host.to_string());
        let stores = hosts.map(|_| Raft::simulated(&SimulatedDisk::new()).replicas(names.clone()));
        let first = stores[0].clone();
        let mut cluster = Cluster::boot(&log, medium, 5, move |host, node| {
            let store = stores[usize::from(host.number()) - 1].clone();
            node.entity::<Tally>(()).store(store).shards(12)
        });
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
        for host in hosts {
            cluster.node(host).wait_ready().await.unwrap();
        }
        raise_tallies(&cluster, 0..2).await;

        let leader = Host::of(&first.status().await.unwrap().leader).unwrap();
        let others = Vec::from_iter(hosts.into_iter().filter(|host| *host != leader));
        cluster.partition(&[leader], &others[1..]);
        raise_tallies(&cluster, 2..4).await;
        assert!(raise_tallies(&cluster, 4..12).await < SECOND);
        let expected = Vec::from_iter(others[1..].iter().map(|peer| [*peer, others[0]]));
        assert_eq!(detours(cluster.node(leader)).await, expected);
    });
}

#[test]
fn leave_fails_no_relayed_call() {
    on_transports(8, async |log, medium| {
        let mut cluster = boot_three_nodes(&log, medium).await;
        let children = start_children(&cluster, N1).await;
        break_link(&mut cluster).await;
        let is_done = Arc::new(AtomicBool::new(false));
        let far = (0..CHILD_COUNT).filter(|number| running(children[*number]) == [N2]).take(3);
        let call = |number| keep_calling(cluster.node(N1), number, Arc::clone(&is_done));
        let callers = Vec::from_iter(far.map(call).map(spawn));
        assert!(!callers.is_empty());

        cluster.leave(N2).await;
        cluster.pass(SECOND / 4).await;
        is_done.store(true, Ordering::Relaxed);
        assert!(join_all(callers).await.iter().all(Result::is_ok));
        assert_eq!(cluster.node(N1).health().await.problems, []);
    });
}

#[test]
fn repair_restarts_no_child_and_interrupts_its_caller_only_briefly() {
    on_transports(8, async |log, medium| {
        let mut cluster = boot_three_nodes(&log, medium).await;
        let children = start_children(&cluster, N1).await;
        break_link(&mut cluster).await;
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
            cluster.pass(SECOND / 200).await;
        }
        assert!(failures <= 1, "{failures} calls have failed");
        let links = cluster.node(N3).admin().links().await.unwrap();
        assert!(links.iter().all(|link| !link.broken), "{links:?}");
        assert_eq!(cluster.node(N1).health().await.problems, []);
    });
}

#[test]
fn node_restarts_behind_a_broken_link_and_children_move_across_it() {
    on_transports(8, async |log, medium| {
        let mut cluster = boot_three_nodes(&log, medium).await;
        break_link(&mut cluster).await;
        let children = start_children(&cluster, N1).await;
        cluster.restart(N2);
        cluster.pass(5 * SECOND).await;
        assert_all_answer_at_once(&cluster).await;

        for number in 0..CHILD_COUNT {
            assert_eq!(add(&cluster, N1, number, 7).await, Ok(7));
        }
        for host in [N3, N1] {
            cluster.node(N1).admin().drain(&host.id()).await.unwrap();
        }
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
        assert!(children.iter().all(|child| running(*child) == [N2]));
        assert_each_runs_once(&cluster, &children, |_| 7).await;
    });
}

#[test]
fn node_joins_behind_a_broken_link_and_outlasts_its_carrier() {
    on_transports(8, async |log, medium| {
        let mut cluster = Cluster::boot(&log, medium, 4, |_, node| node.child::<Counter>(()));
        cluster.partition(&[N1], &[N2]);
        cluster.wait_converged(6 * SECOND).await;
        start_children(&cluster, N1).await;
        assert_all_answer_at_once(&cluster).await;

        let carrier = detours(cluster.node(N1)).await[0][1];
        cluster.leave(carrier).await;
        cluster.pass(SECOND).await;
        assert_all_answer_at_once(&cluster).await;
    });
}

#[test]
fn messages_publications_and_monitors_cross_a_broken_link() {
    on_seeds(8, async |log| {
        let mut cluster = converged(&log, Medium::Mem, 3, |node| node.child::<Tape>(())).await;
        break_link(&mut cluster).await;
        let node = cluster.node(N1);
        for host in [N1, N3] {
            node.admin().cordon(&host.id()).await.unwrap();
        }
        let mut news = cluster.node(N2).groups().subscribe::<u8>("news").await.unwrap();
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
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
    on_seeds(32, async |log| {
        let mut cluster = boot_three_nodes(&log, Medium::Mem).await;
        break_link(&mut cluster).await;
        cluster.pass(SECOND).await;
        cluster.kill(N2);
        cluster.pass(SECOND / 8).await;
        assert_eq!(cluster.members(N3)["n2"], MemberStatus::Down);
        // No refusal crosses the broken link, so its other end waits for the failure timeout.
        cluster.pass(3 * SECOND).await;
        assert_eq!(cluster.members(N1)["n2"], MemberStatus::Down);
    });
}
