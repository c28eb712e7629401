//! A counter that survives conflicts, and a record of where each counter really runs.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ordu::{CallError, ChildId, Context, ProcessId};
use ordu_sim::{Cluster, Host, Simulation};
use serde::{Deserialize, Serialize};

use crate::harness::simulated::nodes;

/// The number of children, which is large enough for each of three nodes to run some.
pub const CHILD_COUNT: usize = 24;

thread_local! {
    /// The counters in memory, including those of frozen machines. Each simulation has its own
    /// thread, so a thread-local variable belongs to one simulation.
    static RUNNING: RefCell<BTreeMap<ProcessId, ChildId>> = const { RefCell::new(BTreeMap::new()) };
}

/// Adds the numbers that it receives. After a conflict the winner adds the total of the loser.
#[derive(Default, Serialize, Deserialize)]
pub struct Counter {
    #[serde(skip)]
    process: Option<ProcessId>,
    total: u64,
}

#[ordu::child(kind = "counter")]
impl Counter {
    #[ordu(start)]
    fn start(&mut self, cx: &mut Context<Self>) {
        let child = cx.child_id().expect("a counter is always a child");
        RUNNING.with_borrow_mut(|running| running.insert(cx.process_id().clone(), child));
        self.process = Some(cx.process_id().clone());
    }

    pub fn add(&mut self, more: u64) -> u64 {
        self.total += more;
        self.total
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.total += other.total;
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        let Some(process) = &self.process else { return };
        // At the end of a simulation the thread-local variable may already be destroyed.
        let _ = RUNNING.try_with(|running| running.borrow_mut().remove(process));
    }
}

/// Returns the machines that really run `child`, regardless of what the nodes report.
pub fn running(child: ChildId) -> Vec<Host> {
    RUNNING.with_borrow(|running| {
        let of_child = running.iter().filter(|&(_, &of)| of == child);
        of_child.map(|(process, _)| Host::of(process.node()).expect("it is a host")).collect()
    })
}

pub fn three_nodes() -> Simulation {
    nodes(3, |node| node.child::<Counter>(()))
}

/// Starts the children `counter/0` and so on from `host`, and waits until the cluster converges.
pub async fn start_children(cluster: &Cluster, host: Host) -> Vec<ChildId> {
    let supervisor = cluster.node(host).supervisor();
    let mut children = Vec::new();
    for number in 0..CHILD_COUNT {
        let child =
            supervisor.ensure::<Counter>(counter_name(number), ()).await.expect("it starts");
        children.push(child.as_handle().child_id().expect("a counter is always a child"));
    }
    cluster.wait_converged().await;
    for &child in &children {
        assert_eq!(running(child).len(), 1, "{child} runs once");
    }
    children
}

pub fn counter_name(number: usize) -> String {
    format!("counter/{number}")
}

/// Calls the counter `number` from `host`, and returns its new total.
pub async fn add(
    cluster: &Cluster,
    host: Host,
    number: usize,
    more: u64,
) -> Result<u64, CallError> {
    let supervisor = cluster.node(host).supervisor();
    supervisor.get::<Counter>(counter_name(number)).add(more).await
}

pub async fn wait_until_all_answer(cluster: &Cluster, host: Host) {
    for number in 0..CHILD_COUNT {
        let what = format!("{} to answer {host}", counter_name(number));
        let answers = async || add(cluster, host, number, 0).await.is_ok();
        cluster.until(&what, answers).await;
    }
}

/// Asserts that each child runs exactly once, on a machine that is up. Also asserts that all nodes
/// show the same children and names, and that calls from each node return the expected `total`.
pub async fn assert_each_runs_once(
    cluster: &Cluster,
    children: &[ChildId],
    total: impl Fn(ChildId) -> u64,
) {
    for (number, &child) in children.iter().enumerate() {
        let hosts = running(child);
        assert_eq!(hosts.len(), 1, "{child} runs on {hosts:?}");
        assert!(cluster.up().contains(&hosts[0]), "{child} runs on {hosts:?}");
        for host in cluster.up() {
            let found = cluster.node(host).supervisor().lookup(counter_name(number));
            let found = found.and_then(|found| Some((found.id, Host::of(found.process?.node())?)));
            assert_eq!(found, Some((child, hosts[0])), "{host} shows another child or none");
            let told = add(cluster, host, number, 0).await;
            assert_eq!(told, Ok(total(child)), "call from {host} to {}", counter_name(number));
        }
    }
    for host in cluster.up() {
        assert_eq!(cluster.node(host).supervisor().count(), children.len(), "{host}");
    }
}
