//! Moves keep the states of children, or report that they have not.

use std::sync::Arc;
use std::time::Duration;

use madsim::time::sleep;
use ordu::placement::Rebalance;
use ordu::{ChildSpec, Context, DrainError, LeaveError, Node, Process, StartError, State};
use ordu_sim::shell::{Cluster, Log, Medium, simulate};
use ordu_sim::{N1, N2, seeds};
use tokio::sync::Semaphore;

use crate::counter::CONVERGENCE_TIMEOUT;

const MEBIBYTE: usize = 1 << 20;

/// A text that grows by the number of bytes in a message. The message 1 never completes.
struct Document(String);

impl Process for Document {
    const KIND: &'static str = "document";
    type Args = ();
    type Message = usize;
    type Reply = usize;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self(String::new()))
    }

    async fn handle(&mut self, bytes: usize, _: &mut Context<Self>) -> usize {
        if bytes == 1 {
            std::future::pending::<()>().await;
        }
        self.0.push_str(&"x".repeat(bytes));
        self.0.len()
    }

    fn state(&mut self) -> State<'_> {
        State::new(&mut self.0)
    }
}

/// Boots two nodes, and cordons `n2`, so that children start on `n1`.
async fn boot(log: &Log) -> Cluster {
    let threads = Arc::new(Semaphore::new(2));
    let cluster = Cluster::boot(log, Medium::Mem, 2, move |_, builder| {
        let threads = Arc::clone(&threads);
        // Counts its runs. Encoding the state occupies one of two threads for 60 ms.
        let table = move |context: Context| {
            let threads = Arc::clone(&threads);
            async move {
                let runs =
                    context.take_state::<u64>().expect("the state is a number").unwrap_or(0) + 1;
                let node = context.node().clone();
                let name = format!("{runs}/{}", context.child_id().expect("a table is a child"));
                node.registry("default")
                    .register(name, context.process_id().clone())
                    .await
                    .expect("the name is free");
                context.stopped().await;
                let _thread = threads.acquire().await.expect("the semaphore stays open");
                sleep(Duration::from_millis(60)).await;
                context.set_state(&runs);
            }
        };
        builder.kind::<Document>().kind_fn("table", table).rebalance(Rebalance::ACTIVE)
    });
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    cluster.node(N1).cordon(&N2.id()).await.expect("n2 is a member");
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    cluster
}

async fn uncordon(cluster: &Cluster) {
    cluster.node(N1).uncordon(&N2.id()).await.expect("n1 is ready");
    cluster.pass(Duration::from_secs(1)).await;
}

async fn grow(node: &Node, name: &str, bytes: usize) -> usize {
    let spec = ChildSpec::new::<Document>(&());
    let document = node.supervisor("default").ensure(name, spec).await.expect("the child starts");
    document.call(&bytes).await.expect("the child answers")
}

/// All stops together take 9 s. That exceeds the grace period, and the timeout of the leave.
#[test]
fn leave_with_many_states() {
    for seed in seeds(1) {
        simulate(seed, async move |log| {
            let cluster = boot(&log).await;
            let (a, b) = (cluster.node(N1), cluster.node(N2));
            let specs = vec![ChildSpec::of_kind("table", &()).stays(); 300];
            let started = a.supervisor("default").start_children(specs).await;
            assert!(started.iter().all(Result::is_ok));
            grow(&a, "last", 2).await;
            uncordon(&cluster).await;

            let leave =
                madsim::task::spawn(a.leave().timeout(Duration::from_secs(4)).into_future());
            cluster.pass(Duration::from_secs(1)).await;
            let last = b.registry("default").lookup("last").map(|found| found.process);
            assert_eq!(grow(&b, "last", 2).await, 4);
            let left = leave.await.unwrap();
            cluster.pass(Duration::from_secs(1)).await;

            let continued = b.registry("default").select().prefix("2/").entries().unwrap().len();
            assert_eq!((continued, left, a.stats().totals.lost_states), (300, Ok(()), 0));
            assert_eq!(last.unwrap().node(), a.id(), "a child runs until its turn");
        });
    }
}

#[test]
fn leave_reports_a_process_that_outlasts_its_grace_period() {
    for seed in seeds(1) {
        simulate(seed, async move |log| {
            let cluster = boot(&log).await;
            let a = cluster.node(N1);
            grow(&a, "busy", 2).await;
            a.registry("default").send::<Document>("busy", &1).await.unwrap();
            uncordon(&cluster).await;
            assert_eq!(a.leave().await, Err(LeaveError::StateLost { children: 1 }));
            assert_eq!(a.leave().await, Err(LeaveError::StateLost { children: 1 }), "again");
            assert_eq!(a.stats().totals.lost_states, 1);
        });
    }
}

#[test]
fn oversized_state_rebalanced() {
    for seed in seeds(1) {
        simulate(seed, async move |log| {
            let cluster = boot(&log).await;
            let a = cluster.node(N1);
            let names: Vec<String> = (0..4).map(|number| format!("n/{number}")).collect();
            for name in &names {
                grow(&a, name, 17 * MEBIBYTE).await;
            }
            // The ring prefers `n2` for some of the children, and a drain moves the others.
            uncordon(&cluster).await;
            cluster.pass(Duration::from_secs(20)).await;
            let drained = a.drain(a.id()).timeout(Duration::from_secs(5)).await;
            for name in &names {
                assert_eq!(grow(&a, name, 0).await, 17 * MEBIBYTE);
            }
            assert_eq!(drained, Err(DrainError::TimedOut { remaining: 4 }));

            let problems = a.health().await.problems;
            let [problem] = &problems[..] else { panic!("{problems:?}") };
            assert_eq!(problem.code(), "state-too-large");
            assert!(problem.to_string().contains("4 of its children off this node, such as n/"));
            assert_eq!(a.leave().await, Err(LeaveError::StateLost { children: 4 }));
        });
    }
}
