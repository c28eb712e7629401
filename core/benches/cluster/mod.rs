//! The cluster of several benchmarks. Its network has no delay.

use std::time::Duration;

use ordu_core::internal::hosts::{Host, Tap};
use ordu_core::internal::network::{Network, address, id};
use ordu_core::resolution::Precedence;
use ordu_core::{Command, Config, ProcessId, Reply};

pub(crate) type Cluster<P> = Network<Host<P>>;

/// Returns the configuration of a node that joins the nodes with lower numbers.
pub(crate) fn config(number: usize) -> Config {
    let mut config = Config::new(id(number), address(number));
    config.kinds = vec!["cart".into()];
    config.seeds = (0..number).map(address).collect();
    config.tuning.starts_at_once = usize::MAX;
    config
}

/// Starts a cluster, and waits until all members have joined.
pub(crate) fn start<P: Tap>(members: usize, tap: impl Fn(usize) -> P) -> Cluster<P> {
    let mut cluster = Network::new(0);
    (0..members).for_each(|number| cluster.boot(number, config(number), tap(number)));
    cluster.run_for(Duration::from_secs(5));
    cluster
}

/// Passes a request to a node, and handles all resulting inputs.
pub(crate) fn request<P: Tap>(cluster: &mut Cluster<P>, node: usize, command: Command) -> Reply {
    let reply = cluster.request(node, command);
    cluster.deliver_all();
    reply
}

/// Starts an unsupervised process.
pub(crate) fn spawn<P: Tap>(cluster: &mut Cluster<P>, node: usize) -> ProcessId {
    let reply = request(cluster, node, Command::Spawn { precedence: Precedence::default() });
    let Reply::Spawn(Ok(process)) = reply else { panic!("{reply:?}") };
    process
}
