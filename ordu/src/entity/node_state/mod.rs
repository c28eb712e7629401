//! What a node knows about the store of the entities. A node without a store learns it from the
//! shards that it calls.

pub(crate) mod awaited_reads;
pub(crate) mod call_ids;
pub(crate) mod clock;
pub(crate) mod service_status;
pub(crate) mod shard_table;
pub(crate) mod tails;

use std::any::Any;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Once, OnceLock, Weak};
use std::time::Duration;

use ordu_core::internal::Sort as _;
use ordu_core::{NodeId, Time, WallTime};
use ordu_shards::{
    Admission, CallIds, CallState, CallView, Report, STORED_BYTES_MAX, UnavailableReason,
};
use tokio::sync::SetOnce;

use crate::entity::node_state::awaited_reads::AwaitedReads;
use crate::entity::node_state::clock::NodeClock;
use crate::entity::node_state::service_status::ServiceStatus;
use crate::entity::node_state::shard_table::ShardTable;
use crate::entity::node_state::tails::Tails;
use crate::entity::store::{Embedded, Partitioned, Store};
use crate::entity::telemetry::gauges::EntityGauges;
use crate::entity::telemetry::stuck_call;
use crate::telemetry::entity_reports::{KindStats, StuckCall};
use crate::telemetry::problem::Problem;
use crate::telemetry::queues::Queues;

/// The shards that run on a node.
pub(crate) trait LocalShards: Any + Send + Sync {
    fn store(&self) -> Arc<dyn Store>;

    fn report(&self) -> Report;

    /// Returns `None` if the node has no entities of `kind`.
    fn turn_timeout(&self, kind: &str) -> Option<Duration>;

    fn kind_stats(&self) -> Vec<(String, KindStats)>;

    fn queues(&self, now: Time) -> Queues;

    fn store_error(&self, now: Time) -> Option<String>;

    fn store_delay(&self, now: Time) -> Duration;

    /// Begins no further job, and lets the running ones stop by `end`.
    fn stop_jobs(self: Arc<Self>, end: Time);

    /// Returns whether an attempt of a job runs, or has not reported its end.
    fn has_jobs(&self) -> bool;

    /// Lets the shards that already move away end within `grace`.
    fn shorten_releases(self: Arc<Self>, grace: Duration);

    /// Ends all shards, and reports what they lose.
    fn stop(self: Arc<Self>);
}

#[derive(Default)]
pub(crate) struct AdmissionState {
    pub(crate) machine: Admission<oneshot::Sender<()>>,
    /// Whether a task passes the ticks to the machine.
    pub(crate) is_ticking: bool,
}

/// The store to which the entities of this node belong, and the entities that the node calls.
pub(crate) struct EntityStore {
    /// The number of shards of each kind.
    shards: AtomicU32,
    /// This node calls only shards of this store. A node without entities takes the first one.
    id: Arc<SetOnce<u64>>,
    has_entities: bool,
    embedded: Option<Arc<dyn Embedded>>,
    gauges: EntityGauges,
    service_status: ServiceStatus,
    awaited_reads: AwaitedReads,
    shard_table: ShardTable,
    clock: NodeClock,
    /// Set when the node has tried once to create each missing shard of its entities.
    shards_created: SetOnce<()>,
    call_ids: Mutex<CallIds>,
    admission: Mutex<AdmissionState>,
    tails: Tails,
    /// Guards the start of the tasks that both owners and callers need.
    tasks: Once,
    local_shards: OnceLock<Weak<dyn LocalShards>>,
}

impl EntityStore {
    /// If the node has entities, its check of the store sets `id`.
    pub(crate) fn new(
        node: NodeId,
        id: Arc<SetOnce<u64>>,
        has_entities: bool,
        embedded: Option<Arc<dyn Embedded>>,
    ) -> Self {
        Self {
            shards: AtomicU32::new(1),
            id,
            has_entities,
            embedded,
            gauges: EntityGauges::default(),
            service_status: ServiceStatus::new(node),
            awaited_reads: AwaitedReads::default(),
            shard_table: ShardTable::default(),
            clock: NodeClock::default(),
            shards_created: SetOnce::new(),
            call_ids: Mutex::default(),
            admission: Mutex::default(),
            tails: Tails::default(),
            tasks: Once::new(),
            local_shards: OnceLock::new(),
        }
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
            return Err(self.service_status.meet_other_store());
        }
        Ok(())
    }

    /// Returns the store, once this node has checked it.
    pub(crate) fn store(&self) -> Option<Arc<dyn Store>> {
        self.id().and(self.local_shards()).map(|shards| shards.store())
    }

    pub(crate) fn embedded(&self) -> Option<&Arc<dyn Embedded>> {
        self.embedded.as_ref()
    }

    pub(crate) fn gauges(&self) -> &EntityGauges {
        &self.gauges
    }

    pub(crate) fn clock(&self) -> &NodeClock {
        &self.clock
    }

    pub(crate) fn shard_table(&self) -> &ShardTable {
        &self.shard_table
    }

    pub(crate) fn awaited_reads(&self) -> &AwaitedReads {
        &self.awaited_reads
    }

    pub(crate) fn set_shards_created(&self) {
        self.shards_created.set(()).ok();
    }

    pub(crate) fn has_created_shards(&self) -> bool {
        self.shards_created.initialized()
    }

    pub(crate) async fn shards_created(&self) {
        self.shards_created.wait().await;
    }

    pub(crate) fn call_ids(&self) -> &Mutex<CallIds> {
        &self.call_ids
    }

    pub(crate) fn admission(&self) -> &Mutex<AdmissionState> {
        &self.admission
    }

    pub(crate) fn tails(&self) -> &Tails {
        &self.tails
    }

    pub(crate) fn tasks(&self) -> &Once {
        &self.tasks
    }

    pub(crate) fn service_status(&self) -> &ServiceStatus {
        &self.service_status
    }

    /// Returns whether the node has no entities, but has called some.
    pub(crate) fn only_calls(&self) -> bool {
        !self.has_entities && self.id().is_some() && self.local_shards().is_none()
    }

    /// Returns why the store keeps this node from being ready.
    pub(crate) fn delay(&self, now: Time) -> Option<String> {
        let embedded = self.embedded().and_then(|store| store.not_ready_reason());
        // A node with entities may also call a shard of a misconfigured node, which must not make
        // this node unready.
        let is_own_fault = !self.has_entities || self.service_status.has_wrong_store();
        embedded
            .or(self.service_status.store_mismatch().filter(|_| is_own_fault))
            .or_else(|| self.unavailable_reason(now))
    }

    /// Returns why this node cannot run its shards, with the words of the store if it has some.
    fn unavailable_reason(&self, now: Time) -> Option<String> {
        let reason = self.service_status.unavailable_reason().filter(|_| self.has_entities)?;
        Some(match self.store_error(now) {
            Some(error) if reason == UnavailableReason::FailsAlone => format!("{error}; {reason}"),
            Some(error) => error,
            None => reason.to_string(),
        })
    }

    /// Returns why the release keeps this node from being ready.
    pub(crate) fn decoding_doubt(&self) -> Option<String> {
        self.service_status.decoding_doubt().filter(|_| self.has_entities)
    }

    /// Returns why an operation of the store does not finish.
    pub(crate) fn store_error(&self, now: Time) -> Option<String> {
        self.local_shards()?.store_error(now).or_else(|| self.gauges.check_failure())
    }

    /// Returns the kinds to which the shards of this node have sent messages.
    pub(crate) fn receivers(&self) -> Vec<Arc<str>> {
        self.report().receivers
    }

    /// Paused calls come first, then failed ones, and then those that are only late. Within each
    /// group, the oldest is first.
    pub(crate) fn stuck_calls(&self, wall: WallTime) -> Vec<StuckCall> {
        self.with_stranded(self.report().stuck, wall)
    }

    fn with_stranded(&self, mut stuck: Vec<CallView>, wall: WallTime) -> Vec<StuckCall> {
        stuck.extend(self.gauges.stranded());
        stuck.order_by_key(|call| {
            (call.state != CallState::Paused, call.last_error.is_none(), call.due)
        });
        stuck.iter().map(|call| stuck_call::describe(call, wall, &self.gauges)).collect()
    }

    pub(crate) fn store_problems(
        &self,
        now: Time,
        wall: WallTime,
    ) -> impl Iterator<Item = Problem> {
        let error =
            self.store_error(now).map(|error| self.unavailable_reason(now).unwrap_or(error));
        let error = error.or_else(|| self.service_status.store_mismatch());
        let error = error
            .or_else(|| self.unavailable_reason(now))
            .or(self.service_status.preflight_failure());
        let report = self.report();
        let stuck = self.with_stranded(report.stuck, wall);
        let mut degradations = self.embedded().map(|store| store.problems()).unwrap_or_default();
        if degradations.is_empty() {
            degradations.extend(self.embedded().and_then(|store| store.not_ready_reason()));
        }
        let store = self.store();
        let partitioned = store.as_deref().and_then(Store::partitioned);
        degradations.extend(partitioned.and_then(Partitioned::problem));
        let mut halted = Vec::from_iter(report.halted.iter().map(ToString::to_string));
        halted.extend(partitioned.into_iter().flat_map(|store| store.losses()));
        let problems = [
            error.map(|reason| Problem::StoreUnavailable { reason }),
            stuck.first().map(|first| Problem::CallsStuck {
                count: stuck.len(),
                backlog: stuck.iter().map(|call| call.backlog).sum(),
                first: Box::new(first.clone()),
            }),
            report.paused.first().map(|(kind, key)| Problem::CallsPaused {
                count: report.paused.len(),
                first: key
                    .as_ref()
                    .map_or_else(|| format!("the kind {kind:?}"), |key| format!("{kind} {key}")),
            }),
            (!halted.is_empty()).then_some(Problem::WritesLost { shards: halted }),
            report.largest.map(|entity| Problem::EntityNearLimit {
                kind: entity.shard.kind().to_owned(),
                key: entity.key.to_string(),
                bytes: entity.bytes,
                limit: STORED_BYTES_MAX,
            }),
        ];
        let degraded = degradations.into_iter().map(|reason| Problem::StoreDegraded { reason });
        self.service_status
            .problems()
            .into_iter()
            .chain(problems.into_iter().flatten())
            .chain(degraded)
    }

    pub(crate) fn set_local_shards(&self, shards: Weak<dyn LocalShards>) {
        self.local_shards.get_or_init(|| shards);
    }

    /// See [`LocalShards::stop_jobs`].
    pub(crate) fn stop_jobs(&self, end: Time) {
        if let Some(shards) = self.local_shards() {
            shards.stop_jobs(end);
        }
    }

    pub(crate) fn report(&self) -> Report {
        self.local_shards().map(|shards| shards.report()).unwrap_or_default()
    }

    pub(crate) fn local_shards(&self) -> Option<Arc<dyn LocalShards>> {
        self.local_shards.get()?.upgrade()
    }
}
