//! Maps, logs, idempotency keys and deletions, on a store in memory.

mod cleanup;
mod followers;
mod limits;
mod model;
mod states;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::collections::PositionError;
use ordu::store::{Fault, MemoryStore, Row, RowId, Store};
use ordu::{Entity, Log, Map, Node, NodeBuilder, Position, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{Network, started};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default, Serialize, Deserialize)]
struct Room {
    messages: Log<String>,
    members: Map<String, String>,
}

#[ordu::entity(kind = "room")]
impl Room {
    fn post(&mut self, message: String) -> Position {
        self.messages.append(message)
    }

    /// Each message is its own number, padded to `bytes`.
    fn fill(&mut self, count: u64, bytes: usize) -> Position {
        let first = self.messages.end().number() + 1;
        self.messages.extend((first..first + count).map(|number| numbered(number, bytes)));
        self.messages.end()
    }

    fn post_and_fail(&mut self, message: String, cx: &mut Turn<Self>) {
        self.messages.append(message);
        cx.fail("on demand");
    }

    fn keep_last(&mut self, count: u64) {
        self.messages.keep_last(count);
    }

    async fn read(&self, after: Position) -> Result<Vec<(Position, String)>, PositionError> {
        self.messages.read(after, 10).await
    }

    fn messages(&self) -> &Log<String> {
        &self.messages
    }

    async fn join(&mut self, name: String, secret: String) -> String {
        self.members.insert(name, secret.clone()).await;
        secret
    }

    fn sizes(&self) -> (u64, u64) {
        (self.messages.len(), self.members.len())
    }

    fn close(&mut self, farewell: String, cx: &mut Turn<Self>) -> String {
        cx.delete();
        farewell
    }
}

fn numbered(number: u64, bytes: usize) -> String {
    let digits = number.to_string();
    "0".repeat(bytes.saturating_sub(digits.len())) + &digits
}

struct World {
    network: Network,
    store: MemoryStore,
    fault: Arc<Mutex<Option<Fault>>>,
    /// How many operations the nodes have begun.
    operations: Arc<Mutex<usize>>,
}

impl World {
    fn new() -> Self {
        let (store, fault, operations) = Default::default();
        Self { network: Network::new(), store, fault, operations }
    }

    fn with_store(&self, builder: NodeBuilder) -> NodeBuilder {
        let fault = Arc::clone(&self.fault);
        let operations = Arc::clone(&self.operations);
        let next = move || {
            *operations.lock().unwrap() += 1;
            *fault.lock().unwrap()
        };
        builder.store(self.store.with_faults(self.network.runtime(), next)).shards(1)
    }

    fn node<E: Entity<Env = ()>>(&self, name: &str) -> NodeBuilder {
        self.with_store(self.network.node(name)).entity::<E>(())
    }

    /// Also returns the node `a`, and its room `7`.
    async fn with_room() -> (Self, Node, RoomHandle) {
        let world = Self::new();
        let node = started(world.node::<Room>("a")).await;
        let room = node.entity::<Room>("7");
        (world, node, room)
    }

    fn set_fault(&self, fault: impl Into<Option<Fault>>) {
        *self.fault.lock().unwrap() = fault.into();
    }

    fn operations(&self) -> usize {
        *self.operations.lock().unwrap()
    }

    /// Returns the rows of all entities, with their records.
    async fn rows(&self) -> Vec<(RowId, Row)> {
        let mut rows = self.store.export(None, usize::MAX).await.unwrap();
        rows.retain(|(id, _)| !id.key.bytes().is_empty());
        rows
    }

    async fn contains(&self, text: &str) -> bool {
        let has_text = |bytes: &[u8]| bytes.windows(text.len()).any(|part| part == text.as_bytes());
        self.rows().await.iter().any(|(id, row)| has_text(&id.row) || has_text(&row.bytes))
    }
}
