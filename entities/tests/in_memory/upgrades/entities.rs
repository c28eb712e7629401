//! The order as an entity.

use ordu::store::MemoryStore;
use ordu::{Entity as Flavor, entity as actor};

include!("orders.rs");

const ROLLOUT_KIND: &str = "order/shard";

struct Releases {
    rig: Rig,
    store: MemoryStore,
}

impl Releases {
    fn new() -> Self {
        Self { rig: Rig::new(), store: MemoryStore::new() }
    }

    async fn start<E: Flavor<Env = ()>>(&self, node: NodeBuilder) -> (Node, E::Handle) {
        let node = started(node.store(self.store.clone()).shards(1).entity::<E>(())).await;
        pass(2).await;
        let order = node.entity::<E>("order/7");
        (node, order)
    }

    async fn start_old(&self, node: NodeBuilder) -> (Node, OldHandle) {
        self.start::<Old>(node).await
    }

    /// The state of an entity survives a crash.
    async fn stop(&self, node: Node) {
        node.abort().await;
        pass(30).await;
    }
}

async fn add_euro(order: &InCentsHandle) {
    order.add(1).await.unwrap();
}
