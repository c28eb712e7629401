//! A child runs wherever it can start.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use ordu::error::StartChildError;
use ordu::internal::inspect::Problem;
use ordu::test::Network;
use ordu::{Context, Event, Node, Restart, StartError};

use crate::harness::{pass, problems};

/// The disk of one node.
#[derive(Default)]
struct Disk {
    is_full: AtomicBool,
    starts: AtomicU64,
}

struct Worker;

#[ordu::child(kind = "worker", env = Arc<Disk>, stateless)]
impl Worker {
    /// Takes `seconds`, which must not be 13.
    async fn new(seconds: u64, cx: &mut Context<Self>) -> Result<Self, StartError> {
        cx.env().starts.fetch_add(1, SeqCst);
        if seconds == 13 {
            return Err(StartError::new("the argument is wrong"));
        }
        if cx.env().is_full.load(SeqCst) {
            return Err(StartError::new("the disk is full"));
        }
        pass(seconds).await;
        Ok(Self)
    }

    fn fail(&self, cx: &mut Context<Self>) {
        cx.fail("the worker fails on purpose");
    }
}

async fn cluster() -> ([Node; 3], [Arc<Disk>; 3]) {
    let disks: [Arc<Disk>; 3] = Default::default();
    let mut next = disks.iter().cloned();
    let with_disk = |node: ordu::NodeBuilder| node.child::<Worker>(next.next().unwrap());
    (Network::new().cluster(["a", "b", "c"], with_disk).await, disks)
}

async fn workers(node: &Node, restart: Restart) -> Vec<WorkerHandle> {
    let mut workers = Vec::new();
    for number in 0..60 {
        let start = node.supervisor().ensure::<Worker>(format!("worker/{number}"), 0);
        workers.push(start.restart(restart).await.unwrap());
    }
    workers
}

fn running(node: &Node) -> usize {
    node.supervisor().children().iter().filter(|child| child.process.is_some()).count()
}

#[tokio::test(start_paused = true)]
async fn new_children_avoid_a_broken_node_whose_health_names_it() {
    for restart in [Restart::Permanent, Restart::Temporary] {
        let ([a, _b, c], disks) = cluster().await;
        disks[2].is_full.store(true, SeqCst);
        workers(&a, restart).await;
        pass(1).await;
        assert_eq!((running(&a), problems(&a).await), (60, vec![]));
        let reason = "the disk is full".into();
        let problem = Problem::StartsFail { node: c.id().clone(), kind: "worker".into(), reason };
        assert_eq!(problems(&c).await, [problem]);

        disks[2].is_full.store(false, SeqCst);
        a.supervisor().start::<Worker>(0).needs_node(c.id().clone()).await.unwrap();
        assert_eq!(problems(&c).await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn children_of_a_node_that_goes_reach_the_healthy_one() {
    for is_crash in [false, true] {
        let ([a, b, _c], disks) = cluster().await;
        workers(&a, Restart::Permanent).await;
        disks[2].is_full.store(true, SeqCst);
        if is_crash {
            b.abort().await;
        } else {
            b.leave().await.unwrap();
        }
        pass(15).await;
        assert_eq!(running(&a), 60);
    }
}

#[tokio::test(start_paused = true)]
async fn children_that_cannot_restart_on_their_node_move_on() {
    let ([a, _b, _c], disks) = cluster().await;
    let workers = workers(&a, Restart::Permanent).await;
    disks[2].is_full.store(true, SeqCst);
    for worker in &workers {
        worker.fail().await.unwrap();
    }
    pass(15).await;
    assert_eq!(running(&a), 60);
}

#[tokio::test(start_paused = true)]
async fn wrong_argument_gets_its_error_at_once_and_blames_no_node() {
    let (nodes, disks) = cluster().await;
    let began = tokio::time::Instant::now();
    for number in 0..20 {
        let start = nodes[0].supervisor().ensure::<Worker>(format!("wrong/{number}"), 13).await;
        assert_matches!(start, Err(StartChildError::Failed { reason }) if reason.contains("wrong"));
    }
    assert!(began.elapsed().as_millis() < 1_000, "it took {:?}", began.elapsed());
    assert_eq!(disks.iter().map(|disk| disk.starts.load(SeqCst)).sum::<u64>(), 2 * 20);
    for node in &nodes {
        assert_eq!((problems(node).await, node.supervisor().count()), (vec![], 0));
    }
}

#[tokio::test(start_paused = true)]
async fn corrected_argument_that_starts_elsewhere_blames_no_node() {
    for target in 0..3 {
        let (nodes, _disks) = cluster().await;
        let supervisor = nodes[0].supervisor();
        supervisor.ensure::<Worker>("only", 13).await.unwrap_err();
        supervisor
            .ensure::<Worker>("only", 0)
            .needs_node(nodes[target].id().clone())
            .await
            .unwrap();
        pass(1).await;
        for node in &nodes {
            assert_eq!(problems(node).await, []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn children_reach_whichever_node_is_repaired_after_an_outage() {
    for repaired in 0..3 {
        let (nodes, disks) = cluster().await;
        let workers = workers(&nodes[0], Restart::Permanent).await;
        disks.iter().for_each(|disk| disk.is_full.store(true, SeqCst));
        for worker in &workers {
            worker.fail().await.unwrap();
        }
        pass(600).await;
        disks[repaired].is_full.store(false, SeqCst);
        pass(300).await;
        assert_eq!(running(&nodes[0]), 60, "with the node {repaired}");
    }
}

#[tokio::test(start_paused = true)]
async fn probe_that_starts_after_an_outage_blames_no_node() {
    let (nodes, disks) = cluster().await;
    let worker = nodes[0].supervisor().ensure::<Worker>("only", 0).await.unwrap();
    disks.iter().for_each(|disk| disk.is_full.store(true, SeqCst));
    worker.fail().await.unwrap();
    pass(20).await;
    disks.iter().for_each(|disk| disk.is_full.store(false, SeqCst));
    pass(90).await;
    assert_eq!(running(&nodes[0]), 1);
    for node in &nodes {
        assert_eq!(problems(node).await, []);
    }
}

/// Each node sends one probe away for each longest backoff, which is 30 s.
#[tokio::test(start_paused = true)]
async fn outage_of_all_nodes_starts_no_storm_of_moves() {
    let (nodes, disks) = cluster().await;
    let workers = workers(&nodes[0], Restart::Permanent).await;
    let mut events = nodes.each_ref().map(Node::events);
    disks.iter().for_each(|disk| disk.is_full.store(true, SeqCst));
    for worker in &workers {
        worker.fail().await.unwrap();
    }
    pass(100).await;
    disks.iter().for_each(|disk| disk.is_full.store(false, SeqCst));
    pass(40).await;
    assert_eq!(running(&nodes[0]), 60);
    let mut moves = 0;
    for events in &mut events {
        while let Some(Some(event)) = futures_util::FutureExt::now_or_never(events.next()) {
            moves += usize::from(matches!(event.unwrap(), Event::ChildGivenUp { .. }));
        }
    }
    assert!((1..=3 * 4).contains(&moves), "{moves} children have moved");
}

#[tokio::test(start_paused = true)]
async fn child_ends_if_its_first_start_hangs() {
    let [a] = Network::new().cluster(["a"], |node| node.child::<Worker>(Arc::default())).await;
    let start = || a.supervisor().ensure::<Worker>("slow", 60);
    assert_matches!(start().await, Err(StartChildError::Failed { reason }) if reason.contains("10s"));
    assert_eq!(a.supervisor().count(), 0);

    let impatient = start().timeout(std::time::Duration::from_secs(1)).await;
    assert_matches!(impatient, Err(StartChildError::TimedOut { .. }));
    pass(10).await;
    assert_eq!(a.supervisor().count(), 0);
}
