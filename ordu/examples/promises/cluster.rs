//! Starts the nodes of a scenario, and waits for their effects.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use ordu::{ChildSpec, Node, NodeBuilder, NodeId, Secret, Supervisor};

use crate::Failure;
use crate::worker::{Child, Worker, WorkerRequest};

/// The maximum duration of a step, after which the scenario fails.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The name of the supervisor and the registry that the scenarios use.
pub(crate) const SCOPE: &str = "default";
/// The interval between two checks of an awaited condition.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The nodes of one scenario.
pub(crate) struct Cluster {
    secret: [u8; Secret::BYTES_MIN],
    nodes: Vec<Node>,
}

impl Cluster {
    /// Creates a cluster without nodes, with a random secret.
    pub(crate) fn new() -> Self {
        let mut secret = [0; Secret::BYTES_MIN];
        getrandom::fill(&mut secret).expect("every supported system has random bytes");
        Self { secret, nodes: Vec::new() }
    }

    /// Starts the node `name` with the settings that `configure` changes, and waits until it has
    /// joined the other nodes.
    pub(crate) async fn join(
        &mut self,
        name: &str,
        configure: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> Result<Node, Failure> {
        // Only a stopped node has no members.
        let live = self.nodes.iter().filter(|node| !node.members().is_empty());
        let seeds: Vec<String> = live.map(|node| node.local_addr().to_string()).collect();
        let builder = Node::builder(name)
            .cluster("promises")
            .kind::<Worker>()
            // Some scenarios count restarts, and moves would add to them.
            .rebalance(ordu::placement::Rebalance::Passive)
            .secret(Secret::from_bytes(self.secret)?)
            .listen((Ipv4Addr::LOCALHOST, 0))
            .seeds(seeds);
        let node = configure(builder).start().await?;
        self.nodes.push(node.clone());
        node.wait_ready().timeout(STEP_TIMEOUT).await?;
        Ok(node)
    }

    /// Starts three nodes, and waits until the cluster has converged.
    pub(crate) async fn start_three(
        &mut self,
        configure: impl Fn(NodeBuilder) -> NodeBuilder,
    ) -> Result<[Node; 3], Failure> {
        let a = self.join("a", &configure).await?;
        let b = self.join("b", &configure).await?;
        let c = self.join("c", &configure).await?;
        a.wait_converged().timeout(STEP_TIMEOUT).await?;
        Ok([a, b, c])
    }

    /// Aborts all nodes. This has no effect on nodes that have already stopped.
    pub(crate) async fn abort_all(self) {
        for node in self.nodes {
            node.abort().await;
        }
    }
}

/// Keeps the default settings.
pub(crate) fn default_settings(builder: NodeBuilder) -> NodeBuilder {
    builder
}

/// Starts a child for each of `specs`, and fails if one of them does not start.
pub(crate) async fn start_all(
    supervisor: &Supervisor,
    specs: impl IntoIterator<Item = ChildSpec<Worker>>,
) -> Result<Vec<Child>, Failure> {
    let started = supervisor.start_children(specs).timeout(STEP_TIMEOUT).await;
    started.into_iter().map(|child| child.map_err(Failure::from)).collect()
}

/// Returns how many children run on each node, according to `supervisor`.
pub(crate) fn children_per_node(supervisor: &Supervisor) -> BTreeMap<NodeId, usize> {
    let mut children_per_node = BTreeMap::new();
    for process in supervisor.children().into_iter().filter_map(|child| child.process) {
        *children_per_node.entry(process.node().clone()).or_default() += 1;
    }
    children_per_node
}

/// Formats the result of [`children_per_node`] as text.
pub(crate) fn format_counts(children_per_node: &BTreeMap<NodeId, usize>) -> String {
    let each: Vec<String> =
        children_per_node.iter().map(|(node, count)| format!("{node}: {count}")).collect();
    each.join(", ")
}

/// Returns how many of `children` answer a call from the process that their handle names.
pub(crate) async fn count_answering(children: &[Child]) -> usize {
    let mut count_answering = 0;
    for child in children {
        let answer = child.call(&WorkerRequest::GetProcessId).await;
        count_answering += usize::from(answer.is_ok_and(|process| process == child.process()));
    }
    count_answering
}

/// Calls `look` repeatedly until it returns a value, and returns that.
pub(crate) async fn wait_until<T>(
    what: &str,
    mut look: impl AsyncFnMut() -> Option<T>,
) -> Result<T, Failure> {
    let looking = async {
        loop {
            match look().await {
                Some(found) => return found,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    let found = tokio::time::timeout(STEP_TIMEOUT, looking).await;
    found.map_err(|_| format!("timed out after {STEP_TIMEOUT:?} waiting {what}").into())
}
