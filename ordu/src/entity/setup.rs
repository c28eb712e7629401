//! The builder's settings for entities, and the start of the layer.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{OptionFuture, join, join3};
use ordu_core::NodeId;
use ordu_core::transport::Runtime;
use ordu_shards::internal::{Bounds, set_bounds};
use ordu_shards::{Config, Input};
use tokio::sync::SetOnce;

use crate::builder::NodeBuilder;
use crate::encoding::EncodingError;
use crate::entity::admin::copy::seems_unfinished_copy;
use crate::entity::api::Entity;
use crate::entity::api::config::EntityConfig;
use crate::entity::cluster::peers::NodePeers;
use crate::entity::cluster::{backlogs, placement, stranded};
use crate::entity::driver::{ShardDriver, partitions};
use crate::entity::execution::kind::EntityKind;
use crate::entity::node_state::EntityStore;
use crate::entity::ownership::{heartbeats, preflight, shard};
use crate::entity::store::{Manifest, Store, StoreError, StoreErrorKind};
use crate::entity::store_calls;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::node::layer::LayerSetup;
use crate::node::shard_kind::ShardKind;
use crate::process::runner::ProcessFn;

/// How long `start` waits for an answer that could show the store to be a wrong one.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The bounds on the timeouts of the later checks, and the interval between them.
const CHECK_TIMEOUT_MIN: Duration = Duration::from_secs(3);
const CHECK_TIMEOUT_MAX: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl NodeBuilder {
    /// Lets the node run [entities](Node::entity) of type `E`, with the environment `env`. The node
    /// needs a [store](Self::store).
    ///
    /// A node that only calls entities needs neither this nor a store. Nodes without the Cargo
    /// feature `entities` can be members of the same cluster.
    ///
    /// A minute after the last node with a kind has left or is forgotten, the cluster stops that
    /// kind's shards. The data stays in the store, so entities, timers and messages continue when a
    /// node has the kind again.
    pub fn entity<E: Entity>(self, env: E::Env) -> Self {
        self.entity_with::<E>(env, EntityConfig::new())
    }

    /// Like [`entity`](Self::entity), with other settings than the default ones.
    pub fn entity_with<E: Entity>(mut self, env: E::Env, config: EntityConfig) -> Self {
        self.valid(format!("settings of entity {:?}", E::KIND), config.check());
        let added = self.entities().add::<E>(env, config);
        let Some((kind, code)) = self.valid(format!("entity {:?}", E::KIND), added) else {
            return self;
        };
        let version = (1 < E::VERSION).then(|| (kind.name().to_owned(), E::VERSION));
        self.configure(|config| config.versions.extend(version))
            .list_methods::<E>(kind.name().to_owned())
            .add_kind(kind, code)
    }

    /// Sets the store in which entities keep their data. All nodes that run entities need the same
    /// store. [`start`](Self::start) fails if the store is a wrong one, for example that of another
    /// cluster, or if it rejects the password. If the store is only away, the node starts, and is
    /// not [ready](Node::wait_ready) until the store is back. Its health says why.
    ///
    /// A node that joins with another store than its peers is not ready and gets no shards, so
    /// restart it with the right one. If nodes with different stores have started together, stop
    /// all of them first. A client node remembers which store the cluster used at first, so restart
    /// clients after a restore.
    pub fn store(mut self, store: impl Store) -> Self {
        self.entities().store = Some(Arc::new(store));
        self
    }

    /// Sets the number of shards per entity kind, from 1 to 1,024. The number is fixed when the
    /// store is first used, so plan ahead: choose about four per node of the largest cluster that
    /// you expect. Default: 64.
    ///
    /// To change the number later, stop all nodes, and copy the store with
    /// `ordu::admin::copy_store`. Make sure that they have really stopped: the copy cannot notice a
    /// node that is frozen or cut off, and would lack its later writes.
    ///
    /// A shard is a group of keys whose entities run on one node, its owner. A new owner increments
    /// the shard's epoch in the store, which then rejects the commits of older epochs.
    pub fn shards(mut self, shards: u32) -> Self {
        let is_valid = (1..=1_024).contains(&shards);
        self.valid("number of shards", is_valid.then_some(()).ok_or("use 1 to 1024"));
        self.entities().settings.shards = shards;
        self
    }

    /// Sets the memory budget for the idle entities of all kinds. When it is exceeded, the least
    /// recently used entities go to sleep early. An entity's size is estimated as twice its encoded
    /// record plus 768 bytes. Default: 256 MiB.
    pub fn max_awake_bytes(mut self, bytes: usize) -> Self {
        self.entities().settings.max_awake_bytes = bytes;
        self
    }

    /// Pauses the timers, messages and jobs of each shard that this node opens, before any of them
    /// runs. Calls still work. Default: `false`.
    ///
    /// Set it on all nodes after the restore of a backup, so that you can look at the work that
    /// would run again. Then call [`resume_calls`](crate::admin::Admin::resume_calls), and remove
    /// the setting, because it applies again at each start.
    pub fn start_paused(mut self, is_paused: bool) -> Self {
        self.entities().settings.starts_paused = is_paused;
        self
    }

    fn entities(&mut self) -> &mut EntitySetup {
        self.layer_setup(EntitySetup::new)
    }
}

/// Lets a simulation shrink the internal bounds of the shards.
pub fn with_shard_bounds(mut builder: NodeBuilder, bounds: Bounds) -> NodeBuilder {
    builder.entities().settings.bounds = bounds;
    builder
}

#[derive(Clone, Copy)]
struct EntitySettings {
    shards: u32,
    max_awake_bytes: usize,
    starts_paused: bool,
    bounds: Bounds,
}

/// The entities of a node that has not started yet.
struct EntitySetup {
    settings: EntitySettings,
    store: Option<Arc<dyn Store>>,
    /// Known once the store was admitted.
    store_id: Arc<SetOnce<u64>>,
    kinds: Vec<Arc<EntityKind>>,
    started: shard::Started,
}

impl EntitySetup {
    fn new() -> Self {
        let max_awake_bytes = 256 << 20;
        let settings = EntitySettings {
            shards: 64,
            max_awake_bytes,
            starts_paused: false,
            bounds: Bounds::default(),
        };
        Self {
            settings,
            store: None,
            store_id: Arc::default(),
            kinds: Vec::new(),
            started: Arc::default(),
        }
    }

    /// Returns the kind and the code of the shards of `P`.
    fn add<P>(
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
        Ok((Kind::of_layer(&ShardKind::of(P::KIND).to_string()), code))
    }

    fn has_kinds(&self) -> bool {
        !self.kinds.is_empty()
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
        if seems_unfinished_copy(store, found.shards).await? {
            return Err(StoreError::new("a copy into it has not finished; run that copy again"));
        }
        self.store_id.set(found.id).ok();
        Ok(())
    }

    /// Retries [`admit`](Self::admit) until it succeeds. Health shows its last error meanwhile.
    async fn admit_patiently(&self, node: &Node, store: &dyn Store) {
        let runtime = node.runtime();
        let proposed = self.propose(node.cluster(), &**runtime);
        let gauges = node.entity_store().gauges();
        let mut timeout = CHECK_TIMEOUT_MIN;
        while let Err(failure) =
            store_calls::limited(node, runtime.now() + timeout, self.admit(store, &proposed)).await
        {
            gauges.set_check_failure(Some(failure.to_string()));
            timeout = CHECK_TIMEOUT_MAX.min(2 * timeout);
            runtime.sleep_until(runtime.now() + CHECK_INTERVAL).await;
        }
        gauges.set_check_failure(None);
    }

    fn start_driver(&self, node: &Node, store: Arc<dyn Store>) {
        let mut config =
            Config::new(self.kinds.iter().map(|kind| kind.machine_config(node)).collect());
        config.mailbox_capacity = node.mailbox_capacity();
        config.store_concurrency = store.concurrency();
        config.max_awake_bytes = self.settings.max_awake_bytes;
        set_bounds(&mut config, self.settings.bounds);
        config.paused_since = self.settings.starts_paused.then(|| node.cluster_time());
        let driver = ShardDriver::new(node, store, &self.kinds, config);
        self.started.get_or_init(|| (Arc::downgrade(&driver), self.settings.shards));
        node.entity_store().set_local_shards(Arc::downgrade(&driver) as _);
        let own = node.clone();
        let has_kinds = self.has_kinds();
        node.runtime().spawn(Box::pin(async move {
            let store = &**driver.store();
            let watches = join(stranded::watch(&own, store), backlogs::watch(&own, store));
            let heartbeats = has_kinds.then(|| heartbeats::run(&own, &driver));
            let background =
                join3(partitions::run(&driver), watches, OptionFuture::from(heartbeats));
            own.until_stopped(join(driver.run(), background)).await;
            // A node that has panicked has not done this yet.
            driver.handle(Input::Stop);
        }));
    }
}

#[async_trait]
impl LayerSetup for EntitySetup {
    /// Fails for a store that is known to be wrong. An embedded store cannot answer before the node
    /// runs, so only its files are checked here.
    async fn prepare(
        &mut self,
        cluster: &str,
        node: &NodeId,
        runtime: &Arc<dyn Runtime>,
    ) -> Result<(), StoreError> {
        let refuse = |reason: &str| Err(StoreError::new(reason));
        let Some(store) = &self.store else {
            let advice = "none is configured; add `.store(..)` to the builder";
            return if self.has_kinds() { refuse(advice) } else { Ok(()) };
        };
        let proposed = self.propose(cluster, &**runtime);
        if let Some(embedded) = store.embedded() {
            return embedded.mount(node, &proposed, runtime).await;
        }
        tokio::select! {
            biased;
            admitted = self.admit(&**store, &proposed) => match admitted {
                Err(error) if error.kind() == StoreErrorKind::Unavailable => Ok(()),
                verdict => verdict,
            },
            () = runtime.sleep_until(runtime.now() + FIRST_CHECK_TIMEOUT) => Ok(()),
        }
    }

    fn attach(self: Box<Self>, node: &Node) {
        let Some(store) = self.store.clone() else { return };
        node.layer_slot().get_or_init(|| {
            let store_id = Arc::clone(&self.store_id);
            EntityStore::new(node.id().clone(), store_id, self.has_kinds(), store.embedded())
        });
        node.entity_store().set_shards(self.settings.shards);
        self.start_driver(node, Arc::clone(&store));
        let node = node.clone();
        let embedded = node.entity_store().embedded().cloned();
        let run_store = embedded.map(|store| store.run(Arc::new(NodePeers(node.clone()))));
        Arc::clone(node.runtime()).spawn(Box::pin(async move {
            let run_shards = async {
                // A mere replica takes the id of its store from the shards.
                let is_mere_replica = node.entity_store().embedded().is_some() && !self.has_kinds();
                if !is_mere_replica && !self.store_id.initialized() {
                    self.admit_patiently(&node, &*store).await;
                }
                let kinds = Vec::from_iter(self.kinds.iter().map(|kind| kind.name()));
                let store_id = *self.store_id.wait().await;
                let checks = async {
                    node.lifecycle().joined().await;
                    if self.has_kinds() {
                        placement::check_store(&node).await;
                        preflight::run(&node, &*store, &self.kinds).await;
                    }
                };
                let shards = self.settings.shards;
                join(placement::ensure_shards(&node, &kinds, shards, store_id), checks).await;
            };
            node.until_stopped(join(OptionFuture::from(run_store), run_shards)).await;
        }));
    }
}
