//! The clusters that the behaviour tests run on: real sockets, and simulated machines over either
//! transport.

use std::time::Duration;

use ordu::{Context, Node, NodeBuilder, NodeId, ProcessId};
use ordu_sim::Cluster;

use crate::harness::simulated::{nodes, script_on_transports};

/// The limit of every wait. It includes the reconnect delay after a partition on simulated
/// machines.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Adds up the numbers that it receives.
pub struct Clerk(u64);

#[ordu::child(kind = "clerk", stateless)]
impl Clerk {
    fn new(first: u64) -> Self {
        Self(first)
    }

    pub fn add(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }

    pub fn digits(&self) -> String {
        self.0.to_string()
    }

    pub fn finish(&self, cx: &mut Context<Self>) -> u64 {
        cx.stop();
        self.0
    }
}

/// Lets a behaviour wait, on real sockets or on simulated machines.
pub enum Harness {
    Sockets(Vec<Node>),
    Machines(Cluster),
}

/// Runs `behaviour` on the connected nodes `n1`, `n2` and so on: on real sockets, and on simulated
/// machines over TCP and in memory.
pub fn on_all_transports<const N: usize, F: Future<Output = ()>>(
    behaviour: impl Fn(Harness, [Node; N]) -> F + Copy + Send + Sync + 'static,
) {
    on_machines(move |cluster, nodes| behaviour(Harness::Machines(cluster), nodes));
    eprintln!("on real sockets");
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.unwrap().block_on(async {
        let mut nodes = Vec::new();
        for name in (1..=N).map(|number| format!("n{number}")) {
            let builder = Node::builder(name.as_str()).seeds(nodes.first().map(Node::local_addr));
            let node = describe(builder, &name).start().await.unwrap();
            node.wait_ready().timeout(TIMEOUT).await.unwrap();
            nodes.push(node);
        }
        let harness = Harness::Sockets(nodes.clone());
        harness.wait_converged().await;
        behaviour(harness, nodes.clone().try_into().unwrap()).await;
        for node in nodes {
            node.abort().await;
        }
    });
}

/// Runs `behaviour` on simulated machines only, where links can be cut.
pub fn on_machines<const N: usize, F: Future<Output = ()>>(
    behaviour: impl Fn(Cluster, [Node; N]) -> F + Copy + Send + Sync + 'static,
) {
    let simulation =
        nodes(N as u16, |node| node).configure_each(|host, node| describe(node, &host.to_string()));
    script_on_transports(simulation, 2, async move |cluster| {
        let nodes = cluster.nodes();
        behaviour(cluster, nodes).await;
    });
}

/// Configures the node `name`. Each node proposes different metadata for the registry `rules`.
fn describe(builder: NodeBuilder, name: &str) -> NodeBuilder {
    let builder = builder.child::<Clerk>(()).registry("carts").registry("rules");
    builder.metadata("rules", "made-by", name).metadata("rules", "version", "1")
}

impl Harness {
    pub async fn wait_converged(&self) {
        match self {
            Self::Sockets(nodes) => {
                for node in nodes {
                    node.wait_converged().timeout(TIMEOUT).await.unwrap();
                }
            }
            Self::Machines(cluster) => cluster.wait_converged().await,
        }
    }

    pub async fn until(&self, what: &str, mut is_so: impl AsyncFnMut() -> bool) {
        if let Self::Machines(cluster) = self {
            return cluster.until(what, is_so).await;
        }
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !is_so().await {
            assert!(tokio::time::Instant::now() < deadline, "timed out waiting for {what}");
            self.pass(Duration::from_millis(5)).await;
        }
    }

    pub async fn pass(&self, duration: Duration) {
        match self {
            Self::Sockets(_) => tokio::time::sleep(duration).await,
            Self::Machines(cluster) => cluster.sleep(duration).await,
        }
    }
}

#[ordu::child]
pub async fn waiter(cx: Context) {
    cx.stopped().await;
}

/// Spawns a process on `node` that does nothing until it is told to stop.
pub async fn spawn_idle(node: &Node) -> ProcessId {
    node.spawn::<waiter>((), ()).await.unwrap().process_id().unwrap()
}

/// Returns the members in the view of `node`, in order.
pub fn members(node: &Node) -> Vec<String> {
    node.members().into_iter().map(|member| member.node.to_string()).collect()
}

pub fn id(node: &str) -> NodeId {
    NodeId::new(node).unwrap()
}
