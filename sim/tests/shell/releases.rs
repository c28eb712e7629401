//! A bad release, what the health report says about it, and its rollback.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordu::{Budget, ChildSpec, Context, Copies, Process, StartError, State};
use ordu_sim::shell::{Cluster, Log, Medium, simulate};
use ordu_sim::{N1, N2, N3, seeds};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::counter::{CONVERGENCE_TIMEOUT, counter_name};

const CHILDREN: usize = 30;

/// A counter with a second field in its state. Releases differ in the type of that field.
struct Counter<T>((u64, T));

type Good = Counter<()>;
/// It cannot read the state of the good release.
type Bad = Counter<Option<String>>;

impl<T: Default + Serialize + DeserializeOwned + Send + Sync + 'static> Process for Counter<T> {
    const KIND: &'static str = "counter";
    const COPIES: Option<Copies> = Some(Copies::BEFORE_EACH_REPLY);
    type Args = ();
    type Message = u64;
    type Reply = u64;

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self(Default::default()))
    }

    async fn handle(&mut self, more: u64, _: &mut Context<Self>) -> u64 {
        self.0.0 += more;
        self.0.0
    }

    fn state(&mut self) -> State<'_> {
        State::new(&mut self.0)
    }
}

struct Deployment {
    cluster: Cluster,
    /// Whether the next node starts with the bad release.
    is_bad: Arc<AtomicBool>,
}

impl Deployment {
    /// Boots three nodes of the good release, with counters that have counted to 1,000.
    async fn boot(log: &Log, budget: Option<Budget>) -> Self {
        let is_bad = Arc::new(AtomicBool::new(false));
        let release = Arc::clone(&is_bad);
        let cluster = Cluster::boot(log, Medium::Mem, 3, move |_, builder| {
            if release.load(Ordering::Relaxed) {
                builder.kind::<Bad>()
            } else {
                builder.kind::<Good>()
            }
        });
        cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
        for number in 0..CHILDREN {
            let spec = ChildSpec::new::<Good>(&()).named(counter_name(number)).budget(budget);
            let child = cluster.node(N1).supervisor("default").start_child(spec).await;
            assert_eq!(child.expect("the child starts").call(&1_000).await, Ok(1_000));
        }
        Self { cluster, is_bad }
    }

    /// Replaces one node after the other.
    async fn roll_out(&mut self, is_bad: bool) {
        self.is_bad.store(is_bad, Ordering::Relaxed);
        for host in [N1, N2, N3] {
            // The totals at the end show whether a leave has lost a state.
            drop(self.cluster.node(host).leave().await);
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
        let registry = self.cluster.node(N1).registry("default");
        for name in (0..CHILDREN).map(counter_name) {
            assert_eq!(registry.call::<Good>(name.as_str(), &0).await, Ok(1_000), "{name}");
        }
    }
}

#[test]
fn rollback_brings_quarantined_children_back_with_their_states() {
    for seed in seeds(4) {
        simulate(seed, async move |log| {
            let mut deployment = Deployment::boot(&log, Some(Budget::default())).await;
            deployment.roll_out(true).await;
            deployment.cluster.pass(Duration::from_secs(20)).await;
            let supervisor = deployment.cluster.node(N1).supervisor("default");
            assert_eq!(supervisor.quarantined().await.len(), CHILDREN);

            deployment.roll_out(false).await;
            deployment.assert_totals_are_kept().await;
            assert_eq!(deployment.problems().await, [Value::Null; 0]);
        });
    }
}

#[test]
fn children_without_a_budget_are_a_problem_while_they_keep_failing() {
    for seed in seeds(4) {
        simulate(seed, async move |log| {
            let mut deployment = Deployment::boot(&log, None).await;
            deployment.roll_out(true).await;
            for _ in 0..20 {
                let problems = deployment.problems().await;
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
}

/// Rebalancing tries the bad node, and one node is the whole budget.
#[test]
fn children_return_from_a_bad_node_instead_of_going_into_quarantine() {
    for seed in seeds(2) {
        simulate(seed, async move |log| {
            let budget = Budget { nodes: 1, ..Budget::default() };
            let mut deployment = Deployment::boot(&log, Some(budget)).await;
            deployment.is_bad.store(true, Ordering::Relaxed);
            deployment.cluster.leave(N3).await;
            deployment.cluster.restart(N3);
            deployment.cluster.pass(Duration::from_secs(25)).await;
            deployment.assert_totals_are_kept().await;

            // The children have not run for long since their last failure.
            let problems = deployment.problems().await;
            assert!(problems.iter().any(|problem| problem["code"] == "failing"), "{problems:?}");
            deployment.cluster.pass(Duration::from_secs(30)).await;
            assert_eq!(deployment.problems().await, [Value::Null; 0]);
        });
    }
}
