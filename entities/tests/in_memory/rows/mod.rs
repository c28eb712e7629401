//! Maps, logs, idempotency keys and deletions, on a store in memory.

mod cleanup;
mod limits;
mod live;
mod model;
mod states;
mod subscribers;

use std::time::Duration;

use ordu::collections::PositionError;
use ordu::{Log, Map, Node, Position, Turn};
use serde::{Deserialize, Serialize};

use crate::harness::{Rig, started};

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

/// Returns a rig with the node `a`, and its room `7`.
async fn lone_room() -> (Rig, Node, RoomHandle) {
    let rig = Rig::new();
    let node = started(rig.store_node("a").entity::<Room>(())).await;
    let room = node.entity::<Room>("7");
    (rig, node, room)
}
