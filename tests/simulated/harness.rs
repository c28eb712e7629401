//! Runs scenarios of complete nodes on several seeds.

use std::collections::BTreeMap;
use std::time::Duration;

use madsim::rand::{Rng, thread_rng};
use madsim::time::TimeHandle;
use ordu::NodeBuilder;
use ordu::inspect::MemberStatus;
use ordu_sim::internal::{BareCluster, Log, simulate};
use ordu_sim::{Cluster, Host, Medium, Simulation, seeds};

/// The time in which a cluster of these tests converges, including the delay of a reconnection.
pub(crate) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a simulation of `hosts` nodes whose processes use none of tokio's timers.
pub(crate) fn nodes(
    hosts: u16,
    describe: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
) -> Simulation {
    Simulation::new(hosts).configure(describe).tokio_tick(Duration::from_secs(10))
}

/// Runs a script that fails by a panic, on `count` seeds.
pub(crate) fn script(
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
pub(crate) fn script_on_transports(
    simulation: Simulation,
    count: u64,
    steps: impl AsyncFn(Cluster) + Copy + Send + Sync + 'static,
) {
    for medium in Medium::ALL {
        script(simulation.clone().medium(medium), count, steps);
    }
}

/// Makes the node on `host` leave without an error, and waits until its machine is down.
pub(crate) async fn leave(cluster: &Cluster, host: Host) {
    assert_eq!(cluster.node(host).leave().await, Ok(()), "{host} failed to leave");
    cluster.until("the machine to stop", async || !cluster.up().contains(&host)).await;
}

/// Returns the members that `host` knows, with their status.
pub(crate) fn statuses(cluster: &Cluster, host: Host) -> BTreeMap<String, MemberStatus> {
    let members = cluster.node(host).members().into_iter();
    members.map(|member| (member.node.to_string(), member.status)).collect()
}

/// Runs a scenario that no [`Simulation`] can express, on `count` seeds.
pub(crate) fn on_seeds<F>(count: u64, scenario: impl Fn(Log) -> F + Copy + Send + 'static)
where
    F: Future<Output = ()>,
{
    for seed in seeds(count) {
        simulate(seed, scenario);
    }
}

/// Like [`on_seeds`], on each transport.
pub(crate) fn on_transports<F: Future<Output = ()>>(
    count: u64,
    scenario: impl Fn(Log, Medium) -> F + Copy + Send + 'static,
) {
    for medium in Medium::ALL {
        on_seeds(count, move |log| scenario(log, medium));
    }
}

/// Boots `hosts` nodes, and waits until they have converged.
pub(crate) async fn converged(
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
pub(crate) fn below(end: u64) -> u64 {
    thread_rng().gen_range(0..end)
}

pub(crate) fn one_of<T: Copy>(choices: &[T]) -> T {
    choices[below(choices.len() as u64) as usize]
}

pub(crate) fn up_to(ms: u64) -> Duration {
    Duration::from_micros(below(1_000 * ms))
}

/// Returns `n1` for the index 0, and so on.
pub(crate) fn host(index: usize) -> Host {
    Host::new(index as u16 + 1)
}

pub(crate) fn now() -> Duration {
    TimeHandle::current().elapsed()
}
