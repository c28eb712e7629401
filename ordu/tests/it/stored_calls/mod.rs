//! Messages between entities, jobs and schedules.

mod jobs;
mod messages;
mod operators;
mod refusals;
mod schedules;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::store::{Fault, MemoryStore, Store};
use ordu::{Node, NodeBuilder};

use crate::harness::{Network, pass, started};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// Nodes on one store, whose operations take 4 ms.
struct World {
    network: Network,
    store: MemoryStore,
    fault: Arc<Mutex<Fault>>,
}

impl World {
    const USUAL_DELAY: Fault = Fault::Delay(Duration::from_millis(2));

    fn new() -> Self {
        let fault = Arc::new(Mutex::new(Self::USUAL_DELAY));
        Self { network: Network::new(), store: MemoryStore::new(), fault }
    }

    fn node(&self, name: &str) -> NodeBuilder {
        self.with_store(self.network.node(name))
    }

    fn with_store(&self, builder: NodeBuilder) -> NodeBuilder {
        let fault = Arc::clone(&self.fault);
        let next = move || Some(*fault.lock().unwrap());
        builder.store(self.store.with_faults(self.network.runtime(), next)).shards(4)
    }

    /// Returns the nodes `a` and `b` once their shards have spread.
    async fn pair(&self, add: impl Fn(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
        let a = started(add(self.node("a"))).await;
        let b = started(add(self.node("b")).seeds(["a"])).await;
        pass(30).await;
        [a, b]
    }

    fn set_fault(&self, fault: Fault) {
        *self.fault.lock().unwrap() = fault;
    }

    /// Returns the number of rows other than records.
    async fn rows(&self) -> usize {
        let rows = self.store.export(None, usize::MAX).await.unwrap();
        rows.iter().filter(|(id, _)| !id.is_record()).count()
    }
}

/// Returns the node that runs the entity `key` of `kind` first.
async fn owner_first(mut nodes: [Node; 2], kind: &str, key: &str) -> [Node; 2] {
    let owner = nodes[0].admin().entities(kind).locate(key).await.unwrap().node;
    nodes.sort_by_key(|node| *node.id() != owner);
    nodes
}
