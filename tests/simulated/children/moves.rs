//! Moves keep the states of children, or report that they have not.

use std::sync::Arc;
use std::time::Duration;

use ordu::admin::{DrainError, EvictError};
use ordu::error::LeaveError;
use ordu::placement::Rebalance;
use ordu::{Context, Node, NodeBuilder, StopReason};
use ordu_core::internal::Tuning;
use ordu_sim::internal::spawn;
use ordu_sim::{Cluster, N1, N2, Simulation};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::harness::{nodes, script};

const MEBIBYTE: usize = 1 << 20;

#[derive(Default, Serialize, Deserialize)]
struct Document(String);

#[ordu::child(kind = "document")]
impl Document {
    fn grow(&mut self, bytes: usize) -> usize {
        self.0.push_str(&"x".repeat(bytes));
        self.0.len()
    }

    /// Outlasts a leave, and then panics.
    async fn hang(&mut self, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_secs(60)).await;
        std::panic::resume_unwind(Box::new("the method has failed"));
    }
}

/// Counts its completed stops. Each occupies one of the threads in the environment for 60 ms.
#[derive(Default, Serialize, Deserialize)]
struct Table {
    stops: u64,
}

#[ordu::child(kind = "table", env = Arc<Semaphore>)]
impl Table {
    fn stops(&self) -> u64 {
        self.stops
    }

    #[ordu(stop)]
    async fn stop(&mut self, _reason: StopReason, cx: &mut Context<Self>) {
        let _thread = cx.env().acquire().await.expect("the semaphore stays open");
        cx.sleep(Duration::from_millis(60)).await;
        self.stops += 1;
    }
}

fn two_nodes() -> Simulation {
    two_nodes_that_carry(Tuning::default().handover_bytes_max)
}

fn two_nodes_that_carry(state_bytes: usize) -> Simulation {
    struct Threads(Arc<Semaphore>);

    impl Default for Threads {
        fn default() -> Self {
            Self(Arc::new(Semaphore::new(2)))
        }
    }

    let configure = move |node: NodeBuilder| {
        let node = node.configure(|config| config.tuning.handover_bytes_max = state_bytes);
        node.child::<Document>(()).rebalance(Rebalance::ACTIVE)
    };
    nodes(2, configure).child::<Table>(|testbed| Arc::clone(&testbed.shared::<Threads>().0))
}

/// Cordons `n2`, so that children start on `n1`.
async fn cordon(cluster: &Cluster) {
    cluster.node(N1).admin().cordon(&N2.id()).await.expect("n2 is a member");
    cluster.wait_converged().await;
}

async fn uncordon(cluster: &Cluster) {
    cluster.node(N1).admin().uncordon(&N2.id()).await.expect("n1 is ready");
    cluster.sleep(Duration::from_secs(1)).await;
}

async fn grow(node: &Node, name: &str, bytes: usize) -> usize {
    let document = node.supervisor().ensure::<Document>(name, ()).await;
    document.expect("the child starts").grow(bytes).await.expect("the child answers")
}

/// All stops together take 9 s. That exceeds the grace period, and the timeout of the leave.
///
/// Covers B30 in `tests/BEHAVIOURS.md`.
#[test]
fn leave_with_many_states() {
    script(two_nodes(), 1, async |cluster| {
        cordon(&cluster).await;
        let a = cluster.node(N1);
        let b = cluster.node(N2);
        let start = |_| a.supervisor().start::<Table>(()).pinned().into_future();
        let mut tables = Vec::new();
        for started in Vec::from_iter((0..300).map(start).map(spawn)) {
            tables.push(b.handle::<Table>(&started.await.unwrap().unwrap()));
        }
        grow(&a, "last", 2).await;
        uncordon(&cluster).await;

        let leave = spawn(a.leave().timeout(Duration::from_secs(4)).into_future());
        cluster.sleep(Duration::from_secs(1)).await;
        let last = b.supervisor().lookup("last").and_then(|found| found.process);
        assert_eq!(grow(&b, "last", 2).await, 4);
        let left = leave.await.unwrap();
        cluster.sleep(Duration::from_secs(1)).await;

        let mut continued = 0;
        for table in tables {
            continued += usize::from(table.stops().await == Ok(1));
        }
        assert_eq!((continued, left, a.stats().totals.lost_states), (300, Ok(()), 0));
        assert_eq!(last.unwrap().node(), a.id(), "a child runs until its turn");
    });
}

/// Starts a child on `n1` that never finishes its message.
async fn start_busy_child(cluster: &Cluster) {
    cordon(cluster).await;
    let start = cluster.node(N1).supervisor().ensure::<Document>("busy", ());
    start
        .pinned()
        .await
        .expect("the child starts")
        .hang()
        .send_at_most_once()
        .await
        .expect("there is room");
    uncordon(cluster).await;
}

#[test]
fn drain_reports_a_state_that_another_node_loses() {
    script(two_nodes(), 1, async |cluster| {
        start_busy_child(&cluster).await;
        let admin = cluster.node(N2).admin();
        for _ in 0..2 {
            assert_eq!(admin.drain(&N1.id()).await, Err(DrainError::StateLost { children: 1 }));
        }
        admin.uncordon(&N1.id()).await.unwrap();
        cluster.sleep(Duration::from_secs(1)).await;
        assert_eq!(admin.drain(&N1.id()).await, Ok(()));
    });
}

#[test]
fn drain_reports_that_its_node_goes_down() {
    script(two_nodes(), 1, async |cluster| {
        start_busy_child(&cluster).await;
        cluster.freeze(N1);
        let drained = cluster.node(N2).admin().drain(&N1.id()).await;
        assert_eq!(drained, Err(DrainError::MemberStopped));
    });
}

#[test]
fn eviction_reports_a_lost_state() {
    for host in [N1, N2] {
        script(two_nodes(), 1, async move |cluster| {
            start_busy_child(&cluster).await;
            let evicted = cluster.node(host).admin().evict(&N1.id()).await;
            assert_eq!(evicted, Err(EvictError::StateLost { children: 1 }));
        });
    }
}

/// Starts four children with 17 MiB each on `n1`, and gives rebalancing the time to move them.
async fn start_large_children(cluster: &Cluster) -> Vec<String> {
    cordon(cluster).await;
    let a = cluster.node(N1);
    let names: Vec<String> = (0..4).map(|number| format!("n/{number}")).collect();
    for name in &names {
        grow(&a, name, 17 * MEBIBYTE).await;
    }
    // The ring prefers `n2` for some of the children, and a drain moves the others.
    uncordon(cluster).await;
    cluster.sleep(Duration::from_secs(20)).await;
    names
}

#[test]
fn large_state_moves_in_a_drain_but_not_in_rebalancing() {
    script(two_nodes(), 1, async |cluster| {
        let names = start_large_children(&cluster).await;
        let a = cluster.node(N1);
        let hosts = || {
            let children = a.supervisor().children();
            Vec::from_iter(children.iter().map(|it| it.process.as_ref().unwrap().node().clone()))
        };
        assert_eq!(hosts(), [(); 4].map(|()| N1.id()));
        assert_eq!(a.health().await.problems, []);

        assert_eq!(a.admin().drain(a.id()).await, Ok(()));
        for name in &names {
            assert_eq!(grow(&a, name, 0).await, 17 * MEBIBYTE);
        }
        assert_eq!(hosts(), [(); 4].map(|()| N2.id()));
    });
}

#[test]
fn oversized_state_rebalanced() {
    script(two_nodes_that_carry(16 * MEBIBYTE), 1, async |cluster| {
        let names = start_large_children(&cluster).await;
        let a = cluster.node(N1);
        let drained = a.admin().drain(a.id()).timeout(Duration::from_secs(5)).await;
        for name in &names {
            assert_eq!(grow(&a, name, 0).await, 17 * MEBIBYTE);
        }
        assert_eq!(drained, Err(DrainError::TimedOut { remaining: 4 }));

        let problems = a.health().await.problems;
        let [problem] = &problems[..] else { panic!("{problems:?}") };
        assert_eq!(problem.code(), "state-too-large");
        assert!(problem.to_string().contains("4 of its children off this node, such as n/"));
        for _ in 0..2 {
            assert_eq!(a.leave().await, Err(LeaveError::StateLost { children: 4 }));
        }
        assert_eq!(a.stats().totals.lost_states, 4);
    });
}
