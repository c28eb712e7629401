//! Runs scenarios of complete nodes on several seeds.

use std::time::Duration;

use madsim::rand::{Rng, thread_rng};
use madsim::time::TimeHandle;
use ordu::NodeBuilder;
use ordu_sim::shell::{Cluster, Log, Medium, simulate};
use ordu_sim::{Host, seeds};

/// The time in which a cluster of these tests converges, including the delay of a reconnection.
pub(crate) const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);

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
) -> Cluster {
    let cluster = Cluster::boot(log, medium, hosts, move |_: Host, node| describe(node));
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
