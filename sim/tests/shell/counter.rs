//! A counter that survives conflicts, and a record of where each counter really runs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use ordu::{
    CallError, ChildId, ChildSpec, Context, NodeBuilder, Process, ProcessId, StartError, State,
};
use ordu_sim::Host;
use ordu_sim::shell::{Cluster, Log, Medium};

/// The time in which a cluster of these tests converges, including the delay of a reconnection.
pub(crate) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of children, which is large enough for each of three nodes to run some.
pub(crate) const CHILD_COUNT: usize = 24;

thread_local! {
    /// The counters in memory, including those of frozen machines. Each simulation has its own
    /// thread, so a thread-local variable belongs to one simulation.
    static RUNNING: RefCell<BTreeMap<ProcessId, ChildId>> = const { RefCell::new(BTreeMap::new()) };
}

/// Adds the numbers that it receives. After a conflict the winner adds the total of the loser.
pub(crate) struct Counter {
    process: ProcessId,
    total: u64,
}

impl Process for Counter {
    const KIND: &'static str = "counter";
    type Args = ();
    type Message = u64;
    type Reply = u64;

    async fn start((): (), context: &mut Context<Self>) -> Result<Self, StartError> {
        let process = context.process_id().clone();
        let child = context.child_id().expect("a counter is always a child");
        RUNNING.with_borrow_mut(|running| running.insert(process.clone(), child));
        Ok(Self { process, total: 0 })
    }

    async fn handle(&mut self, more: u64, _: &mut Context<Self>) -> u64 {
        self.total += more;
        self.total
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.total, |total, other| *total += other)
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        // At the end of a simulation the thread-local variable may already be destroyed.
        let _ = RUNNING.try_with(|running| running.borrow_mut().remove(&self.process));
    }
}

/// Returns the machines that really run `child`, regardless of what the nodes report.
pub(crate) fn running(child: ChildId) -> Vec<Host> {
    RUNNING.with_borrow(|running| {
        let of_child = running.iter().filter(|&(_, &of)| of == child);
        let host = |process: &ProcessId| Host::of(process.node());
        of_child
            .map(|(process, _)| host(process).expect("the node id is the name of a host"))
            .collect()
    })
}

pub(crate) fn add_counter_kind(_: Host, builder: NodeBuilder) -> NodeBuilder {
    builder.kind::<Counter>()
}

/// Boots three nodes, and waits until they have converged.
pub(crate) async fn boot_three_nodes(log: &Log, medium: Medium) -> Cluster {
    let cluster = Cluster::boot(log, medium, 3, add_counter_kind);
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    cluster
}

/// Starts the children `counter/0` and so on from `host`, and waits until the cluster converges.
pub(crate) async fn start_children(cluster: &Cluster, host: Host) -> Vec<ChildId> {
    let supervisor = cluster.node(host).supervisor("default");
    let mut children = Vec::new();
    for number in 0..CHILD_COUNT {
        let spec = ChildSpec::new::<Counter>(&()).named(counter_name(number));
        let child = supervisor.start_child(spec).await.expect("its name is free");
        cluster.note(format_args!("{host} started {child:?}"));
        children.push(child.id());
    }
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    for &child in &children {
        assert_eq!(running(child).len(), 1, "{child} runs once");
    }
    children
}

pub(crate) fn counter_name(number: usize) -> String {
    format!("counter/{number}")
}

/// Calls the counter `number` from `host`, and returns its new total.
pub(crate) async fn add(
    cluster: &Cluster,
    host: Host,
    number: usize,
    more: u64,
) -> Result<u64, CallError> {
    let registry = cluster.node(host).registry("default");
    let total = registry.call::<Counter>(counter_name(number), &more).await;
    cluster.note(format_args!("{host} adds {more} to {}: {total:?}", counter_name(number)));
    total
}

pub(crate) async fn wait_until_all_answer(cluster: &Cluster, host: Host) {
    for number in 0..CHILD_COUNT {
        let what = format!("{} to answer {host}", counter_name(number));
        let answers = async || add(cluster, host, number, 0).await.is_ok();
        cluster.until(&what, CONVERGENCE_TIMEOUT, answers).await;
    }
}

/// Asserts that each child runs exactly once, on a machine that is up. Also asserts that all nodes
/// show the same children and names, and that calls from each node return the expected `total`.
pub(crate) async fn assert_each_runs_once(
    cluster: &Cluster,
    children: &[ChildId],
    total: impl Fn(ChildId) -> u64,
) {
    for (number, &child) in children.iter().enumerate() {
        let hosts = running(child);
        assert_eq!(hosts.len(), 1, "{child} runs on {hosts:?}");
        assert!(cluster.up().contains(&hosts[0]), "{child} runs on {hosts:?}");
        for host in cluster.up() {
            let found = cluster.node(host).registry("default").lookup(counter_name(number));
            assert_eq!(
                found.and_then(|found| found.child),
                Some(child),
                "{host} shows another child or none"
            );
            let told = add(cluster, host, number, 0).await;
            assert_eq!(told, Ok(total(child)), "call from {host} to {}", counter_name(number));
        }
    }
    for host in cluster.up() {
        assert_eq!(cluster.node(host).supervisor("default").count(), children.len(), "{host}");
        assert_eq!(cluster.node(host).registry("default").count(), children.len(), "{host}");
    }
}
