//! What a node knows about the store of the entities. A node without a store learns it from the
//! shards that it calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use ordu_core::Time;
use tokio::sync::SetOnce;

use crate::store::Embedded;
use crate::telemetry::entity_gauges::EntityGauges;
use crate::telemetry::problem::Problem;
use crate::telemetry::queues::Queues;

/// The store to which the entities of this node belong, and the entities that the node calls.
pub(crate) struct EntityStore {
    /// The number of shards of each kind.
    shards: AtomicU32,
    /// This node calls only shards of this store. A node without entities takes the first one.
    id: Arc<SetOnce<u64>>,
    has_entities: bool,
    embedded: Option<Arc<dyn Embedded>>,
    gauges: EntityGauges,
}

impl EntityStore {
    /// If the node has entities, its check of the store sets `id`.
    pub(crate) fn new(
        id: Arc<SetOnce<u64>>,
        has_entities: bool,
        embedded: Option<Arc<dyn Embedded>>,
    ) -> Self {
        Self { shards: AtomicU32::new(1), id, has_entities, embedded, gauges: <_>::default() }
    }

    pub(crate) fn shards(&self) -> u32 {
        self.shards.load(Ordering::Relaxed)
    }

    pub(crate) fn set_shards(&self, shards: u32) {
        self.shards.store(shards.max(1), Ordering::Relaxed);
    }

    pub(crate) fn id(&self) -> Option<u64> {
        self.id.get().copied()
    }

    pub(crate) async fn wait_for_id(&self) -> u64 {
        *self.id.wait().await
    }

    /// Records that a shard belongs to the store `id`. Fails if the node knows another store.
    pub(crate) fn meet(&self, id: u64) -> Result<(), String> {
        if !self.has_entities {
            self.id.set(id).ok();
        }
        if self.id().is_some_and(|own| own != id) {
            return Err(self.gauges.meet_other_store());
        }
        Ok(())
    }

    pub(crate) fn embedded(&self) -> Option<&Arc<dyn Embedded>> {
        self.embedded.as_ref()
    }

    pub(crate) fn gauges(&self) -> &EntityGauges {
        &self.gauges
    }

    /// Returns why the embedded store keeps this node from being ready.
    pub(crate) fn delay(&self, now: Time) -> Option<String> {
        self.embedded()?.delay().or_else(|| {
            let trouble = || self.gauges.store_trouble(now);
            let is_unchecked = self.has_entities && !self.id.initialized();
            is_unchecked.then(|| trouble().unwrap_or_else(|| "this node still checks it".into()))
        })
    }

    /// Returns the requests that wait for the entities of this node.
    pub(crate) fn queues(&self, _now: Time) -> Queues {
        Queues::default()
    }

    pub(crate) fn problems(&self, now: Time) -> impl Iterator<Item = Problem> {
        let degradation = self.embedded().and_then(|of| of.problem().or_else(|| of.delay()));
        self.gauges.problems(now).chain(degradation.map(|reason| Problem::StoreDegraded { reason }))
    }
}
