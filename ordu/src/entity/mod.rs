//! Entities: processes that always exist, and keep their state in a [`Store`].
//!
//! Each kind has its shards, which are children. No journal mentions an entity.

mod agenda;
pub(crate) mod copy;
mod lanes;
mod ledger;
mod peers;
pub(crate) mod placement;
mod record;
mod roster;
mod shard;
mod site;
mod tenure;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join};
use ordu_core::transport::Runtime;
use ordu_core::{Blob, NodeId, WallTime};
use serde::{Deserialize, Serialize};
use tokio::sync::SetOnce;

use crate::call::entity::SHARD_METHOD;
use crate::encoding::EncodingError;
use crate::entity::copy::is_unfinished_copy;
use crate::entity::lanes::Lanes;
use crate::entity::peers::NodePeers;
use crate::entity::site::Site;
use crate::instance::inspection::NoState;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::node::entity_store::EntityStore;
use crate::process::entity::Entity;
use crate::process::entity::config::EntityConfig;
use crate::process::kind_of;
use crate::process::runner::ProcessFn;
use crate::store::{Manifest, Store, StoreError};

pub(crate) use crate::entity::placement::shard_kind;

const PREPARE_TIMEOUT: Duration = Duration::from_secs(30);

/// An entity as operators see it, from
/// [`Admin::inspect_entity`](crate::admin::Admin::inspect_entity).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EntityView {
    /// The node that owns its shard.
    pub node: NodeId,
    /// The number of its shard.
    pub shard: u32,
    /// Whether its value is in memory.
    pub is_awake: bool,
    /// The size of its record.
    pub bytes: usize,
    /// The due time and the name of each durable timer.
    pub timers: Vec<(WallTime, String)>,
    /// The result of [`Entity::inspect`].
    pub state: Result<String, NoState>,
}

#[derive(Clone, Copy)]
pub(crate) struct EntitySettings {
    pub(crate) shards: u32,
    pub(crate) max_awake_bytes: usize,
}

/// The entities of a node that has not started yet.
pub(crate) struct EntitySetup {
    pub(crate) settings: EntitySettings,
    pub(crate) store: Option<Arc<dyn Store>>,
    /// Known from the start of the node, unless the store is embedded.
    store_id: Arc<SetOnce<u64>>,
    sites: Vec<Arc<Site>>,
}

impl EntitySetup {
    pub(crate) fn new() -> Self {
        let max_awake_bytes = 256 << 20;
        let settings = EntitySettings { shards: 64, max_awake_bytes };
        Self { settings, store: None, store_id: Arc::default(), sites: Vec::new() }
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
        let advice = || EncodingError::of::<P>("an entity needs a state; set `Actor::STATE`");
        let blank = P::STATE.ok_or_else(advice)?.encode(&P::default())?;
        let site = Arc::new(Site::new(kind_of::<P>(env), config, blank));
        self.sites.push(Arc::clone(&site));
        Ok((Kind::new(&shard_kind(P::KIND), vec![SHARD_METHOD], ()), shard::code::<P>(site)))
    }

    fn has_kinds(&self) -> bool {
        !self.sites.is_empty()
    }

    pub(crate) fn entity_store(&self) -> EntityStore {
        let embedded = self.store.as_ref().and_then(|store| store.embedded());
        EntityStore::new(Arc::clone(&self.store_id), self.has_kinds(), embedded)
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
        let (mut id, shards) = ([0; 8], self.settings.shards);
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

    /// Must precede the first start of a child.
    pub(crate) fn start(self, node: &Node) {
        let Some(store) = self.store.clone() else { return };
        node.entity_store().set_shards(self.settings.shards);
        let (lanes, node) = (Lanes::start(node, store), node.clone());
        self.sites.iter().for_each(|site| site.start(&lanes, self.settings));
        let embedded = node.entity_store().embedded().cloned();
        let run_store = embedded.map(|store| store.run(Arc::new(NodePeers(node.clone()))));
        Arc::clone(node.runtime()).spawn(Box::pin(async move {
            let run_shards = async {
                if node.entity_store().embedded().is_some() && self.has_kinds() {
                    let proposed = self.propose(node.cluster(), &**node.runtime());
                    lanes.persist(|store| self.admit(store, &proposed)).await;
                }
                let kinds = Vec::from_iter(self.sites.iter().map(|site| site.methods.name()));
                let store_id = *self.store_id.wait().await;
                placement::ensure_shards(&node, &kinds, self.settings.shards, store_id).await;
            };
            node.until_stopped(join(OptionFuture::from(run_store), run_shards)).await;
        }));
    }
}

/// Returns the packed state in the record of an entity; `None` if the entity is deleted.
pub fn state_in_record(record: &[u8]) -> Option<Blob> {
    record::Stored::decode(record).ok()?.state
}
