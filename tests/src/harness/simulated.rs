//! Runs scenarios of complete nodes on several seeds.

use std::collections::BTreeMap;
use std::time::Duration;

use madsim::rand::{Rng, thread_rng};
use madsim::time::TimeHandle;
use ordu::inspect::MemberStatus;
use ordu::internal::inspect::Problem;
use ordu::{Node, NodeBuilder};
use ordu_sim::internal::{BareCluster, Log, simulate};
use ordu_sim::{Class, Cluster, Fault, Host, Medium, N1, N2, Simulation, Topology, seeds};

/// The time in which a cluster of these tests converges, including the delay of a reconnection.
pub const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a simulation of `hosts` nodes whose processes use none of tokio's timers.
pub fn nodes(
    hosts: u16,
    describe: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
) -> Simulation {
    Simulation::new(hosts).configure(describe).tokio_tick(Duration::from_secs(10))
}

/// Runs a script that fails by a panic, on `count` seeds.
pub fn script(
    simulation: Simulation,
    count: u64,
    steps: impl AsyncFn(Cluster) + Copy + Send + Sync + 'static,
) {
    let steps = async move |cluster| {
        steps(cluster).await;
        Ok(())
    };
    simulation.script(steps).seeds(count).run();
}

/// Like [`script`], on each transport.
pub fn script_on_transports(
    simulation: Simulation,
    count: u64,
    steps: impl AsyncFn(Cluster) + Copy + Send + Sync + 'static,
) {
    for medium in Medium::ALL {
        script(simulation.clone().medium(medium), count, steps);
    }
}

/// Makes the node on `host` leave without an error, and waits until its machine is down.
pub async fn leave(cluster: &Cluster, host: Host) {
    assert_eq!(cluster.node(host).leave().await, Ok(()), "{host} failed to leave");
    cluster.until("the machine to stop", async || !cluster.up().contains(&host)).await;
}

/// Returns the members that `host` knows, with their status.
pub fn statuses(cluster: &Cluster, host: Host) -> BTreeMap<String, MemberStatus> {
    let members = cluster.node(host).members().into_iter();
    members.map(|member| (member.node.to_string(), member.status)).collect()
}

/// Runs a scenario that no [`Simulation`] can express, on `count` seeds.
pub fn on_seeds<F>(count: u64, scenario: impl Fn(Log) -> F + Copy + Send + 'static)
where
    F: Future<Output = ()>,
{
    for seed in seeds(count) {
        simulate(seed, scenario);
    }
}

/// Like [`on_seeds`], on each transport.
pub fn on_transports<F: Future<Output = ()>>(
    count: u64,
    scenario: impl Fn(Log, Medium) -> F + Copy + Send + 'static,
) {
    for medium in Medium::ALL {
        on_seeds(count, move |log| scenario(log, medium));
    }
}

/// Boots `hosts` nodes, and waits until they have converged.
pub async fn converged(
    log: &Log,
    medium: Medium,
    hosts: u16,
    describe: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
) -> BareCluster {
    let cluster = BareCluster::boot(log, medium, hosts, move |_: Host, node| describe(node));
    cluster.wait_converged(CONVERGENCE_TIMEOUT).await;
    cluster
}

/// Draws a number from the randomness of the simulation.
pub fn below(end: u64) -> u64 {
    thread_rng().gen_range(0..end)
}

pub fn one_of<T: Copy>(choices: &[T]) -> T {
    choices[below(choices.len() as u64) as usize]
}

pub fn up_to(ms: u64) -> Duration {
    Duration::from_micros(below(1_000 * ms))
}

/// Returns `n1` for the index 0, and so on.
pub fn host(index: usize) -> Host {
    Host::new(index as u16 + 1)
}

pub fn now() -> Duration {
    TimeHandle::current().elapsed()
}

/// Causes each of `faults` at its second.
pub fn under(simulation: Simulation, faults: impl Into<Vec<(u32, Fault)>>) -> Simulation {
    let faults = faults.into();
    simulation.script(async move |cluster| {
        for (second, fault) in faults.clone() {
            cluster
                .sleep((ordu::Time::ZERO + second * Duration::from_secs(1)).since(cluster.now()))
                .await;
            cluster.inject(fault);
        }
        Ok(())
    })
}

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[track_caller]
pub fn assert_fails(simulation: Simulation, class: Class, words: &str) {
    let counterexample = simulation.check().expect_err("the simulation fails");
    assert_eq!(counterexample.violation().class, class, "{counterexample}");
    assert!(counterexample.to_string().contains(words), "{counterexample}");
}

/// The ways in which the link between `n1` and `n2` can break.
pub const BROKEN_LINKS: [fn(&Cluster); 3] = [
    |cluster| cluster.partition(&[N1], &[N2]),
    |cluster| cluster.inject(Fault::Cut(Topology::OneWay { from: vec![N1], to: vec![N2] })),
    |cluster| cluster.inject(Fault::Cut(Topology::OneWay { from: vec![N2], to: vec![N1] })),
];

/// Returns each peer with a broken link, followed by the node that carries its session.
pub async fn detours(node: Node) -> Vec<Vec<Host>> {
    let route = |problem: &Problem| {
        let Problem::BrokenLink { peer, via } = problem else { return None };
        [peer].into_iter().chain(via).map(Host::of).collect()
    };
    node.health().await.problems.iter().filter_map(route).collect()
}
