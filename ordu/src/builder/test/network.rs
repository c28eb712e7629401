//! Several nodes in one test.

use std::fmt;
use std::sync::Arc;

use ordu_core::Address;
use ordu_core::transport::Runtime;
use ordu_transport_mem::{Config, Hub, Mem};

use crate::builder::NodeBuilder;
use crate::builder::test::clock::TokioClock;
use crate::node::Node;

/// A network in memory, which a test can partition and heal. Clones refer to the same network.
///
/// The nodes run on the tokio runtime of the test, and end with it. They use its clock, so a wait
/// takes no real time while that clock is paused.
///
/// ```test_harness
/// #[tokio::test(start_paused = true)]
/// async fn cluster_survives_a_partition() {
///     let network = ordu::test::Network::new();
///     let [a, b, c] = network.cluster(["a", "b", "c"], |node| node).await;
///     network.partition(&[&a], &[&b, &c]);
///     tokio::time::sleep(std::time::Duration::from_secs(10)).await;
///     assert_eq!(a.health().await.findings()[0].code, "members-down");
///     network.heal();
///     tokio::time::sleep(std::time::Duration::from_secs(10)).await;
///     assert!(a.health().await.findings().is_empty());
/// }
/// ```
#[derive(Clone)]
pub struct Network {
    hub: Hub,
    runtime: Arc<dyn Runtime>,
}

impl Network {
    /// Creates a network without nodes and without faults.
    pub fn new() -> Self {
        Self { hub: Hub::new(1), runtime: Arc::new(TokioClock::new()) }
    }

    /// Returns the builder of a node without seeds. Its address is its name.
    ///
    /// The network checks neither credentials nor the name of the cluster. The start fails while
    /// another node or builder of this network has the name. A stopped node frees its name.
    pub fn node(&self, name: &str) -> NodeBuilder {
        let mut builder = Node::builder(name).runtime(self.runtime());
        let Some(address) = builder.valid("node name", Address::new(name)) else { return builder };
        let cluster = builder.tcp.cluster.clone();
        let config = Config { cluster, node: builder.config.id.clone(), address };
        match builder.valid("node name", Mem::bind(&self.hub, self.runtime(), config)) {
            Some(transport) => builder.transport(Arc::new(transport)),
            None => builder,
        }
    }

    /// Starts a node for each name, and waits until all are ready and have converged. The first
    /// node is the seed of the others. `configure` adds kinds and settings to each node.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the nodes that have started keep running, and keep their names.
    ///
    /// # Panics
    ///
    /// Panics if a node does not start or a wait times out, and outside a tokio runtime.
    pub async fn cluster<const N: usize>(
        &self,
        names: [&str; N],
        mut configure: impl FnMut(NodeBuilder) -> NodeBuilder,
    ) -> [Node; N] {
        let mut nodes = Vec::new();
        for name in names {
            let builder = self.node(name).seeds(nodes.first().map(Node::local_addr));
            nodes.push(configure(builder).start().await.expect("the node of the test starts"));
        }
        for node in &nodes {
            node.wait_ready().await.expect("the node of the test becomes ready");
        }
        for node in &nodes {
            node.wait_converged().await.expect("the cluster of the test converges");
        }
        nodes.try_into().expect("each name has a node")
    }

    /// Drops all frames between the nodes of `one` side and those of the `other`, until
    /// [`Network::heal`]. The nodes notice this after their failure timeout.
    pub fn partition(&self, one: &[&Node], other: &[&Node]) {
        for node in one {
            for peer in other {
                self.hub.cut(node.id(), peer.id());
            }
        }
    }

    /// Ends all partitions, and all faults of the [hub](Self::hub). The nodes need a few seconds to
    /// find each other again.
    pub fn heal(&self) {
        self.hub.heal();
    }

    /// Returns the hub, which can also delay frames, lose some, or cut one direction of a link.
    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Returns the runtime of the nodes, for a test that [binds](Mem::bind) a transport itself.
    /// Its random numbers are the same in each run, so they are not secure.
    pub fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::clone(&self.runtime)
    }
}

impl Default for Network {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}
