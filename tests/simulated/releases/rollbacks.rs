//! A bad release, what the health report says about it, and its rollback.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordu::NodeBuilder;
use ordu::config::Budget;
use ordu_sim::Medium;
use ordu_sim::internal::{BareCluster, Log};
use ordu_sim::{N1, N2, N3};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::counter::{Counter, counter_name};
use crate::harness::{converged, on_seeds};

const CHILDREN: usize = 30;

/// It cannot read the state of a [`Counter`], which lacks a field.
#[derive(Default, Serialize, Deserialize)]
struct Bad {
    total: u64,
    unit: String,
}

#[ordu::child(kind = "counter")]
impl Bad {
    fn add(&mut self, more: u64) -> u64 {
        self.total += more;
        self.total
    }
}

struct Deployment {
    cluster: BareCluster,
    /// Whether the next node starts with the bad release.
    is_bad: Arc<AtomicBool>,
}

impl Deployment {
    /// Boots three nodes of the good release, with counters that have counted to 1,000.
    async fn boot(log: &Log, budget: Option<Budget>) -> Self {
        let is_bad = Arc::new(AtomicBool::new(false));
        let release = Arc::clone(&is_bad);
        let describe = move |node: NodeBuilder| match release.load(Ordering::Relaxed) {
            true => node.child::<Bad>(()),
            false => node.child::<Counter>(()),
        };
        let cluster = converged(log, Medium::Mem, 3, describe).await;
        for number in 0..CHILDREN {
            let supervisor = cluster.node(N1).supervisor();
            let child = supervisor.ensure::<Counter>(counter_name(number), ());
            let child = match budget {
                Some(budget) => child.budget(budget).await,
                None => child.await,
            };
            assert_eq!(child.expect("the child starts").add(1_000).await, Ok(1_000));
        }
        Self { cluster, is_bad }
    }

    /// Replaces one node after the other.
    async fn roll_out(&mut self, is_bad: bool) {
        self.is_bad.store(is_bad, Ordering::Relaxed);
        for host in [N1, N2, N3] {
            assert_eq!(self.cluster.node(host).leave().await, Ok(()), "{host}");
            self.cluster.restart(host);
            self.cluster.pass(Duration::from_secs(8)).await;
        }
    }

    /// Returns the problems of all nodes, in their serialized form.
    async fn problems(&self) -> Vec<Value> {
        let mut all = Vec::new();
        for host in self.cluster.up() {
            let problems = self.cluster.node(host).health().await.problems;
            all.extend(problems.iter().map(|of| serde_json::to_value(of).expect("it is data")));
        }
        all
    }

    async fn assert_totals_are_kept(&self) {
        let supervisor = self.cluster.node(N1).supervisor();
        for name in (0..CHILDREN).map(counter_name) {
            assert_eq!(supervisor.get::<Counter>(name.as_str()).add(0).await, Ok(1_000), "{name}");
        }
    }
}

#[test]
fn rollback_brings_quarantined_children_back_with_their_states() {
    on_seeds(4, async |log| {
        let mut deployment = Deployment::boot(&log, Some(Budget::default())).await;
        deployment.roll_out(true).await;
        deployment.cluster.pass(Duration::from_secs(20)).await;
        let supervisor = deployment.cluster.node(N1).supervisor();
        assert_eq!(supervisor.quarantined().await.unwrap().len(), CHILDREN);

        deployment.roll_out(false).await;
        deployment.assert_totals_are_kept().await;
        assert_eq!(deployment.problems().await, [Value::Null; 0]);
    });
}

#[test]
fn children_without_a_budget_are_a_problem_while_they_keep_failing() {
    on_seeds(4, async |log| {
        let mut deployment = Deployment::boot(&log, None).await;
        deployment.roll_out(true).await;
        for _ in 0..20 {
            // A node saw children start on the old release, which it has passed on.
            let all = deployment.problems().await.into_iter();
            let all = all.filter(|problem| problem["code"] != "starts-fail");
            let (undecodable, problems): (Vec<_>, Vec<_>) =
                all.partition(|problem| problem["code"] == "undecodable");
            assert!(!undecodable.is_empty());
            for problem in &problems {
                assert!(problem["code"] == "failing" && problem["kind"] == "counter");
                let reason = problem["reason"].as_str();
                assert!(reason.is_some_and(|reason| reason.contains("state")), "{problem}");
            }
            let counts = problems.iter().filter_map(|problem| problem["count"].as_u64());
            assert_eq!(counts.sum::<u64>(), CHILDREN as u64, "{problems:?}");
            deployment.cluster.pass(Duration::from_secs(7)).await;
        }

        deployment.roll_out(false).await;
        deployment.assert_totals_are_kept().await;
        assert_eq!(deployment.problems().await, [Value::Null; 0]);
    });
}

/// Rebalancing tries the bad node, and one node is the whole budget.
#[test]
fn children_return_from_a_bad_node_instead_of_going_into_quarantine() {
    on_seeds(2, async |log| {
        let budget = Budget { nodes: 1, ..Budget::default() };
        let mut deployment = Deployment::boot(&log, Some(budget)).await;
        deployment.is_bad.store(true, Ordering::Relaxed);
        deployment.cluster.leave(N3).await;
        deployment.cluster.restart(N3);
        deployment.cluster.pass(Duration::from_secs(25)).await;
        deployment.assert_totals_are_kept().await;

        // The children are well, and the report names the node instead.
        let problems = deployment.problems().await;
        let mut others = problems.iter().filter(|problem| problem["code"] != "undecodable");
        let problem = others.next().expect("the bad node is a problem");
        assert!(problem["code"] == "starts-fail" && problem["node"] == "n3", "{problem}");
        assert_eq!(others.next(), None);
        deployment.cluster.pass(Duration::from_secs(300)).await;
        assert_eq!(deployment.problems().await, [Value::Null; 0]);
    });
}
