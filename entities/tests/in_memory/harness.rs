//! The in-memory harness of all tests, with a store.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex};

use ordu::internal::store::{Row, RowId};
use ordu::store::{Fault, MemoryStore, Store};
use ordu::{Node, NodeBuilder};
use ordu_tests::harness::in_memory;
pub(crate) use ordu_tests::harness::in_memory::{
    Counter, CounterHandle, cluster, codes, pass, problems, started, wait_until,
};

/// Adds a store that can fail to the network and the clocks of [`in_memory::Rig`].
pub(crate) struct Rig {
    machines: in_memory::Rig,
    /// The content of the store, without its faults.
    pub(crate) store: MemoryStore,
    shards: u32,
    store_access: Arc<Mutex<StoreAccess>>,
}

#[derive(Default)]
struct StoreAccess {
    fault_of_all: Option<Fault>,
    fault_by_node: BTreeMap<String, Option<Fault>>,
    operations: usize,
}

impl Deref for Rig {
    type Target = in_memory::Rig;

    fn deref(&self) -> &Self::Target {
        &self.machines
    }
}

impl Rig {
    pub(crate) fn new() -> Self {
        Self::with_shards(1)
    }

    pub(crate) fn with_shards(shards: u32) -> Self {
        let machines = in_memory::Rig::new();
        Self { machines, store: MemoryStore::new(), shards, store_access: Arc::default() }
    }

    /// Returns a node that has the store.
    pub(crate) fn store_node(&self, name: &str) -> NodeBuilder {
        self.add_store(name, self.node(name))
    }

    pub(crate) fn add_store(&self, name: &str, builder: NodeBuilder) -> NodeBuilder {
        let name = name.to_owned();
        let access = Arc::clone(&self.store_access);
        let next_fault = move || {
            let mut access = access.lock().unwrap();
            access.operations += 1;
            access.fault_by_node.get(&name).copied().unwrap_or(access.fault_of_all)
        };
        builder.store(self.store.with_faults(self.runtime(), next_fault)).shards(self.shards)
    }

    /// Starts the nodes `a` and `b` with the store, and waits until their shards have spread.
    pub(crate) async fn store_pair(&self, add: impl Fn(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
        let a = started(add(self.store_node("a"))).await;
        let b = started(add(self.store_node("b")).seeds(["a"])).await;
        pass(30).await;
        [a, b]
    }

    /// Sets what happens to each further operation of the store.
    pub(crate) fn set_fault(&self, fault: impl Into<Option<Fault>>) {
        self.store_access.lock().unwrap().fault_of_all = fault.into();
    }

    /// Overrides [`Rig::set_fault`] for one node.
    pub(crate) fn set_fault_of(&self, node: &Node, fault: Option<Fault>) {
        self.store_access.lock().unwrap().fault_by_node.insert(node.id().to_string(), fault);
    }

    /// Returns how many operations of the store the nodes have begun.
    pub(crate) fn operations(&self) -> usize {
        self.store_access.lock().unwrap().operations
    }

    /// Returns the rows of all entities, with their records.
    pub(crate) async fn rows(&self) -> Vec<(RowId, Row)> {
        let mut rows = self.store.export(None, usize::MAX).await.unwrap();
        rows.retain(|(id, _)| !id.key.bytes().is_empty());
        rows
    }

    pub(crate) async fn rows_besides_records(&self) -> usize {
        let rows = self.store.export(None, usize::MAX).await.unwrap();
        rows.iter().filter(|(id, _)| !id.is_record()).count()
    }

    pub(crate) async fn stores_text(&self, text: &str) -> bool {
        let has_text = |bytes: &[u8]| bytes.windows(text.len()).any(|part| part == text.as_bytes());
        self.rows().await.iter().any(|(id, row)| has_text(&id.row) || has_text(&row.bytes))
    }
}
