//! The entity layer: the shell of [`ordu_shards`], which makes all decisions about entities.
//!
//! Each kind is divided into shards, which the cluster places as ordinary children. Individual
//! entities never appear in the cluster's journals. This module builds on the rest of the crate,
//! which reaches it only through the [seam](crate::node::layer).
//!
//! | module | content |
//! |---|---|
//! | `store`, `store_calls` | The trait `Store`, a store in memory, and calls with deadlines. |
//! | `collections` | `Map` and `Log`. |
//! | `redaction` | The marks of secrets, which the history and support do not get. |
//! | `history` | The entries that record what has happened to an entity. |
//! | `telemetry` | Gauges, rates, and stuck calls. |
//! | `protocol` | The requests to shards, and their replies. |
//! | `node_state` | What one node knows about its store, its clock and its open calls. |
//! | `call` | The way from a handle to an entity. Subscribers of logs. |
//! | `api` | What users write against: `Entity`, `Turn`, `Job` and handles. |
//! | `execution` | Runs users' code for a turn or a job. |
//! | `cluster` | Placement of shards, clock rounds, lost writes and stranded messages. |
//! | `driver` | Feeds the shard machine, and carries out its outputs. |
//! | `ownership` | The child of a shard, and the checks of a node's fitness. |
//! | `admin` | What operators read and repair. |
//! | `setup`, `layer` | The builder's settings, and the implementation of the seam. |
//! | `testing` | Runs an entity without a cluster, for tests and simulations. |
//!
//! # The path of a call
//!
//! This is `cart.add(item).await`, from the handle to the disk and back. "Machine" stands for
//! `entities/shards/src`.
//!
//! ```text
//! shell  handle ──▶ admission          user's method           Store::commit        reply
//!                       │ Request    Run ▲   │ TurnEnded    Store ▲   │ Stored       ▲ Respond
//! shards Retries        └──▶ mailbox ────┘   └─▶ commit queue ────┘   └──▶ gate ─────┘
//! ```
//!
//! 1. `call/route.rs` waits for admission and gives the call an id. `call/shard.rs` finds the
//!    owner, and sends the request there if that is another node.
//! 2. `ownership/requests.rs` passes the request to the machine, still in the task of the caller or
//!    of the connection.
//! 3. Machine: `epoch/queueing.rs` queues the request, and loads the entity if it is not in memory.
//!    `epoch/dispatch.rs` answers a retried call from the dedup table, and refuses a late one.
//!    Otherwise it wakes the entity if it sleeps, and returns `Run`.
//! 4. On the task of `driver/turn_task.rs`, `execution/turn.rs` runs the method, and encodes the
//!    state and the reply.
//! 5. Machine: `epoch/staging.rs` stages the record with the id of the call and the rows of the
//!    turn. It holds the reply in the same batch.
//! 6. Machine: `commits/store_client.rs` joins the batches of all shards in one operation, and
//!    retries it until the store responds.
//! 7. A task of `driver/store_workers.rs` calls `Store::commit`. The store checks the epoch, and
//!    writes to its disks.
//! 8. Machine: `epoch/mod.rs` lets the reply and the effects pass the gate. If the store has
//!    refused, the epoch ends instead.
//! 9. Machine: `calls/caller.rs` returns the reply on the caller's node, or retries from step 1
//!    under the same id.
//!
//! # The path of a message
//!
//! This is `cx.send(bob.deposit(5))`:
//!
//! 1. `api/turn.rs` encodes the call, and keeps it until the turn ends.
//! 2. Machine: `epoch/staging.rs` stamps the message, and stages it as a row of Bob, in the batch
//!    of the sender.
//! 3. Machine: `shards.rs` hints Bob's shard after the commit. If another node has that shard, the
//!    shell's `call/shard.rs` carries the hint.
//! 4. Machine: `stored_calls/inbox_scheduler.rs` opens Bob's inbox, which reads a page. A poll
//!    finds the messages of a lost hint.
//! 5. Machine: `epoch/delivery.rs` runs the message as a turn. Its batch removes the row, and
//!    inserts the reply if the sender wants one.
//!
//! # Sick nodes
//!
//! The machine's `StoreWatch` judges whether its node reaches the store, and which side of a
//! network partition keeps the shards. `heartbeats.rs` drives it, and `preflight.rs` decodes a
//! sample of each kind at the start. Both write into the node's `ServiceStatus`, which readiness
//! and health read. The node announces the result as its `Fitness` for each kind of shard, and
//! ordinary placement then moves the shards. Safety depends on none of this.

pub(crate) mod admin;
pub(crate) mod api;
pub(crate) mod call;
mod cluster;
pub mod collections;
mod driver;
pub(crate) mod execution;
pub(crate) mod history;
mod layer;
pub(crate) mod node_state;
mod ownership;
pub(crate) mod protocol;
pub(crate) mod redaction;
pub(crate) mod setup;
pub mod store;
mod store_calls;
mod telemetry;
pub(crate) mod testing;

use std::sync::Arc;

use ordu_core::{Name, NameError, WallTime};
use ordu_shards::EntityError;

use crate::entity::api::Entity;
use crate::entity::api::handle::EntityHandle;
use crate::entity::call::origin;
use crate::entity::call::route::Query;
use crate::entity::node_state::EntityStore;
use crate::entity::protocol::KeysQuery;
use crate::node::Node;
use crate::node::operation::Operation;

impl Node {
    /// Returns a handle to the entity `key`, which has up to 512 bytes. Any node can call it, also
    /// one without a store. [`NodeBuilder::entity`](crate::NodeBuilder::entity) lets a node run it.
    ///
    /// You don't have to create or start the entity: a call wakes it, and it goes back to sleep
    /// when it is idle. Calls are linearizable, and no acknowledged change is lost as long as the
    /// store keeps its data.
    ///
    /// ```
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Cart(u64);
    /// # #[ordu::entity(kind = "cart")]
    /// # impl Cart { fn add(&mut self, more: u64) -> u64 { self.0 += more; self.0 } }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = ordu::store::MemoryStore::new();
    /// let node = ordu::test::node().store(store).entity::<Cart>(()).start().await?;
    /// assert_eq!(node.entity::<Cart>("7").add(2).await?, 2);
    /// # Ok(())
    /// # }
    /// ```
    pub fn entity<E: Entity>(&self, key: impl TryInto<Name, Error: Into<NameError>>) -> E::Handle {
        EntityHandle::new(self, Name::new(key)).into()
    }

    /// Returns keys of the entities that have a stored state, in a fixed but arbitrary order. Pass
    /// the last key of a page as `after` until a page is empty. A page has at most `limit` keys,
    /// and at most 1,000. Default timeout: 5 s.
    pub fn entity_keys<E: Entity>(
        &self,
        after: Option<Name>,
        limit: usize,
    ) -> Operation<Result<Vec<Name>, EntityError>> {
        origin::operation(
            self,
            E::KIND,
            Name::new(E::KIND),
            Query::Keys(KeysQuery { after, limit }),
        )
    }

    /// Returns the layer of this node. A node without a store creates it on first use.
    fn entity_store(&self) -> &EntityStore {
        self.layer_slot()
            .get_or_init(|| EntityStore::new(self.id().clone(), Arc::default(), false, None))
    }

    /// Returns the date and time for entities, which one wrong wall clock does not change.
    fn cluster_time(&self) -> WallTime {
        self.layer().wall_time(&**self.runtime())
    }
}

#[cfg(test)]
mod tests;
