//! The shell of [`ordu_core::entity`], which makes all decisions about entities.
//!
//! Each kind has its shards, which are children. No journal mentions an entity.
//!
//! # The path of a call
//!
//! This is `cart.add(item).await`, from the handle to the disk and back. "Core" stands for
//! `entities/shards/src`.
//!
//! ```text
//! shell  handle ──▶ shard (a child)    user's method           Store::commit        reply
//!                       │ Request    Run ▲   │ TurnEnded    Store ▲   │ Stored       ▲ Respond
//! core   Retries        └──▶ mailbox ────┘   └─▶ commit queue ────┘   └──▶ gate ─────┘
//! ```
//!
//! 1. `call/entity.rs` gives the call an id, and calls the shard of its key like any child.
//! 2. `shard.rs` passes the request to the machine, through `driver/mod.rs`.
//! 3. Core: `epoch/dispatch.rs` queues the request, and loads and wakes the entity if it sleeps. It
//!    answers a repeated call from the dedup table, refuses a late one, and otherwise returns
//!    `Run`.
//! 4. `turn.rs` runs the method, and encodes the state and the reply.
//! 5. Core: `epoch/staging.rs` stages the record with the id of the call and the rows of the turn.
//!    It holds the reply in the same batch.
//! 6. Core: `store_client.rs` joins the batches of all shards in one operation, and repeats it
//!    until it has an answer.
//! 7. `store_calls.rs` calls `Store::commit`. The store checks the epoch, and writes to its disks.
//! 8. Core: `epoch/mod.rs` lets the reply and the effects pass the gate. If the store has refused,
//!    the epoch ends instead.
//! 9. Core: `caller.rs` returns the reply on the caller's node, or repeats from step 1 under the
//!    same id.
//!
//! # The path of a message
//!
//! This is `cx.send(bob.deposit(5))`:
//!
//! 1. `process/entity/turn.rs` encodes the call, and keeps it until the turn ends.
//! 2. Core: `epoch/staging.rs` stamps the message, and stages it as a row of Bob, in the batch of
//!    the sender.
//! 3. Core: `shards.rs` hints Bob's shard after the commit. If another node has that shard, the
//!    shell's `call/shard.rs` carries the hint.
//! 4. Core: `inboxes.rs` opens Bob's inbox, which reads a page. A poll finds the messages of a lost
//!    hint.
//! 5. Core: `epoch/dispatch.rs` runs the message as a turn. Its batch removes the row, and inserts
//!    the reply if the sender wants one.
//!
//! # Sick nodes
//!
//! The core's `StoreWatch` judges whether its node reaches the store, and which side of a split
//! keeps the shards. `heartbeats.rs` drives it, and `trial.rs` decodes a sample of each kind at the
//! start. Both write into the node's `Standing`, which readiness and health read. The node
//! announces the result as its `Fitness` for each kind of shard, and ordinary placement then moves
//! the shards. Safety depends on none of this.

pub(crate) mod admin;
pub(crate) mod clock_rounds;
pub(crate) mod copy;
mod decoded;
mod driver;
pub(crate) mod edit;
mod events;
pub(crate) mod heartbeats;
mod job;
mod kind;
pub(crate) mod lost_writes;
mod peers;
pub(crate) mod placement;
mod shard;
mod store_calls;
pub(crate) mod stranded;
pub(crate) mod sweep;
mod trial;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join, join3};
use ordu_core::NodeId;
use ordu_core::transport::Runtime;
use ordu_shards::internal::Bounds;
use ordu_shards::{Config, Input};
use tokio::sync::SetOnce;

use crate::call::shard::SHARD_METHOD;
use crate::encoding::EncodingError;
use crate::entity::copy::is_unfinished_copy;
use crate::entity::driver::ShardDriver;
use crate::entity::kind::EntityKind;
use crate::entity::peers::NodePeers;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::node::entity_store::EntityStore;
use crate::process::entity::Entity;
use crate::process::entity::config::EntityConfig;
use crate::process::runner::ProcessFn;
use crate::store::{Manifest, Store, StoreError};
use crate::telemetry::entity_trace::EntityTrace;

pub(crate) use crate::entity::placement::shard_kind;

const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long one check of an embedded store may take at first, and the pause before the next one.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
pub(crate) struct EntitySettings {
    pub(crate) shards: u32,
    pub(crate) max_awake_bytes: usize,
    pub(crate) bounds: Bounds,
}

/// The entities of a node that has not started yet.
pub(crate) struct EntitySetup {
    pub(crate) settings: EntitySettings,
    pub(crate) store: Option<Arc<dyn Store>>,
    /// Known from the start of the node, unless the store is embedded.
    store_id: Arc<SetOnce<u64>>,
    kinds: Vec<Arc<EntityKind>>,
    started: shard::Started,
}

impl EntitySetup {
    pub(crate) fn new() -> Self {
        let max_awake_bytes = 256 << 20;
        let settings = EntitySettings { shards: 64, max_awake_bytes, bounds: Bounds::default() };
        Self {
            settings,
            store: None,
            store_id: Arc::default(),
            kinds: Vec::new(),
            started: Arc::default(),
        }
    }

    /// Returns the kind and the code of the shards of `P`.
    pub(crate) fn add<P>(
        &mut self,
        env: P::Env,
        config: EntityConfig,
    ) -> Result<(Arc<Kind>, Arc<ProcessFn>), EncodingError>
    where
        P: Entity,
    {
        let kind = Arc::new(EntityKind::new::<P>(env, config)?);
        self.kinds.push(Arc::clone(&kind));
        let code = shard::code(kind, Arc::clone(&self.started));
        Ok((Kind::new(&shard_kind(P::KIND), vec![SHARD_METHOD], ()), code))
    }

    fn has_kinds(&self) -> bool {
        !self.kinds.is_empty()
    }

    pub(crate) fn entity_store(&self, node: NodeId) -> EntityStore {
        let embedded = self.store.as_ref().and_then(|store| store.embedded());
        EntityStore::new(node, Arc::clone(&self.store_id), self.has_kinds(), embedded)
    }

    /// Checks that the store is there, and belongs to this cluster. Of an embedded store, it checks
    /// only the files of this node.
    pub(crate) async fn prepare(
        &mut self,
        cluster: &str,
        node: &NodeId,
        runtime: &Arc<dyn Runtime>,
    ) -> Result<(), StoreError> {
        let refuse = |reason: &str| Err(StoreError::new(reason));
        let Some(store) = &self.store else {
            let advice = "there is none; add `.store(..)` to the builder";
            return if self.has_kinds() { refuse(advice) } else { Ok(()) };
        };
        let proposed = self.propose(cluster, &**runtime);
        if let Some(embedded) = store.embedded() {
            return embedded.mount(node, &proposed, runtime).await;
        }
        tokio::select! {
            biased;
            admitted = self.admit(&**store, &proposed) => admitted,
            () = runtime.sleep_until(runtime.now() + PREPARE_TIMEOUT) => {
                refuse("it does not answer; check its address and its load")
            }
        }
    }

    fn propose(&self, cluster: &str, runtime: &dyn Runtime) -> Manifest {
        let shards = self.settings.shards;
        let mut id = [0; 8];
        runtime.fill_random(&mut id);
        Manifest { cluster: cluster.to_owned(), shards, id: u64::from_le_bytes(id) }
    }

    /// Lets the shards of this node use the store, if it fits.
    async fn admit(&self, store: &dyn Store, proposed: &Manifest) -> Result<(), StoreError> {
        let found = store.prepare(proposed).await?;
        found.admit(proposed)?;
        if is_unfinished_copy(store, found.shards).await? {
            return Err(StoreError::new("a copy into it has not finished; repeat that copy"));
        }
        self.store_id.set(found.id).ok();
        Ok(())
    }

    /// Repeats [`admit`](Self::admit) until it succeeds. Health shows its last error meanwhile.
    async fn admit_embedded(&self, node: &Node, store: &dyn Store) {
        let runtime = node.runtime();
        let proposed = self.propose(node.cluster(), &**runtime);
        let gauges = node.entity_store().gauges();
        let mut timeout = CHECK_TIMEOUT;
        while let Err(failure) =
            store_calls::limited(node, runtime.now() + timeout, self.admit(store, &proposed)).await
        {
            gauges.set_check_failure(Some(failure.to_string()));
            timeout = PREPARE_TIMEOUT.min(2 * timeout);
            runtime.sleep_until(runtime.now() + CHECK_PAUSE).await;
        }
        gauges.set_check_failure(None);
    }

    fn start_driver(&self, node: &Node, store: Arc<dyn Store>, trace: Option<Arc<EntityTrace>>) {
        let mut config =
            Config::new(self.kinds.iter().map(|kind| kind.machine_config(node)).collect());
        config.mailbox_capacity = node.mailbox_capacity();
        config.max_awake_bytes = self.settings.max_awake_bytes;
        config.bounds = self.settings.bounds;
        let driver = ShardDriver::new(node, store, &self.kinds, config, trace);
        self.started.get_or_init(|| (Arc::downgrade(&driver), self.settings.shards));
        node.entity_store().set_local_shards(Arc::downgrade(&driver) as _);
        let own = node.clone();
        let kinds = Vec::from_iter(self.kinds.iter().map(|kind| kind.name()));
        node.runtime().spawn(Box::pin(async move {
            let stranded = stranded::watch(&own, &**driver.store());
            let heartbeats = (!kinds.is_empty()).then(|| heartbeats::run(&own, &driver, &kinds));
            own.until_stopped(join3(driver.run(), stranded, OptionFuture::from(heartbeats))).await;
            // A node that has panicked has not done this yet.
            driver.handle(Input::Stop);
        }));
    }

    /// Must precede the first start of a child.
    pub(crate) fn start(self, node: &Node, trace: Option<Arc<EntityTrace>>) {
        let Some(store) = self.store.clone() else { return };
        node.entity_store().set_shards(self.settings.shards);
        self.start_driver(node, Arc::clone(&store), trace);
        let node = node.clone();
        let embedded = node.entity_store().embedded().cloned();
        let run_store = embedded.map(|store| store.run(Arc::new(NodePeers(node.clone()))));
        Arc::clone(node.runtime()).spawn(Box::pin(async move {
            let run_shards = async {
                if node.entity_store().embedded().is_some() && self.has_kinds() {
                    self.admit_embedded(&node, &*store).await;
                }
                let kinds = Vec::from_iter(self.kinds.iter().map(|kind| kind.name()));
                let store_id = *self.store_id.wait().await;
                let checks = async {
                    node.lifecycle().joined().await;
                    if self.has_kinds() {
                        placement::check_store(&node).await;
                        trial::run(&node, &*store, &self.kinds).await;
                    }
                };
                let shards = self.settings.shards;
                join(placement::ensure_shards(&node, &kinds, shards, store_id), checks).await;
            };
            node.until_stopped(join(OptionFuture::from(run_store), run_shards)).await;
        }));
    }
}
