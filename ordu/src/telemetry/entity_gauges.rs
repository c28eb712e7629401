//! What the shards of a node report about themselves and their store.

use std::sync::Mutex;
use std::time::Duration;

use ordu_core::{Map, Time};

use crate::telemetry::counters::Histogram;
use crate::telemetry::problem::Problem;
use crate::util::locks::lock;

/// An operation of the store counts as a problem after this time.
const SLOW: Duration = Duration::from_secs(1);

const OTHER_STORE: &str =
    "a shard belongs to another store; stop all nodes, and start them with the same one";

/// The entities on one node. The numbers of shards are up to a second old.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct EntityStats {
    /// The shards that this node owns.
    pub shards: usize,
    /// The entities in memory.
    pub awake: usize,
    /// The estimated memory of those that wait for a message.
    pub awake_bytes: usize,
    /// The entities with a timer that has failed, or is more than 10 s late.
    pub overdue_timers: usize,
    /// The duration of each batch with writes, including repetitions.
    pub commit_latency: Histogram,
    /// The records in these batches.
    pub committed_records: u64,
    /// How often another node has taken a shard that this node still ran.
    pub fences: u64,
}

#[derive(Default)]
pub(crate) struct ShardReport {
    pub(crate) awake: usize,
    pub(crate) awake_bytes: usize,
    /// The number of entities with an overdue timer, and the reason for one of them.
    pub(crate) overdue: Option<(usize, String)>,
}

#[derive(Default)]
pub(crate) struct EntityGauges(Mutex<Readings>);

#[derive(Default)]
struct Readings {
    totals: EntityStats,
    /// Only a restart of all nodes mends that.
    has_met_other_store: bool,
    /// By the number of the process.
    shards: Map<u64, ShardReport>,
    /// The unfinished operations of the store, oldest first: the start, and the last error.
    operations: Map<u64, (Time, Option<String>)>,
    operations_begun: u64,
}

/// Counts an operation of the store as unfinished until it is dropped.
pub(crate) struct Unfinished<'a>(&'a EntityGauges, u64);

impl EntityGauges {
    pub(crate) fn begin_operation(&self, now: Time) -> Unfinished<'_> {
        let mut state = lock(&self.0);
        let number = state.operations_begun;
        state.operations_begun += 1;
        state.operations.insert(number, (now, None));
        Unfinished(self, number)
    }

    /// Records that a shard belongs to another store than this node. Returns the advice.
    pub(crate) fn meet_other_store(&self) -> String {
        lock(&self.0).has_met_other_store = true;
        OTHER_STORE.into()
    }

    pub(crate) fn store_mismatch(&self) -> Option<String> {
        lock(&self.0).has_met_other_store.then(|| OTHER_STORE.into())
    }

    /// Returns why an operation of the store does not finish.
    pub(crate) fn store_trouble(&self, now: Time) -> Option<String> {
        let operations = &lock(&self.0).operations;
        operations.values().find_map(|(_, error)| error.clone()).or_else(|| {
            let waited = now.since(operations.values().next()?.0);
            (SLOW <= waited).then(|| format!("it has not answered for {} s", waited.as_secs()))
        })
    }

    pub(crate) fn add_shard(&self, process: u64) {
        lock(&self.0).shards.insert(process, ShardReport::default());
    }

    pub(crate) fn remove_shard(&self, process: u64) {
        lock(&self.0).shards.remove(&process);
    }

    /// Returns the number of shards on this node, and at least 1.
    pub(crate) fn update_shard(&self, process: u64, report: ShardReport) -> usize {
        let shards = &mut lock(&self.0).shards;
        if let Some(last) = shards.get_mut(&process) {
            *last = report;
        }
        shards.len().max(1)
    }

    pub(crate) fn count_commit(&self, latency: Duration, records: usize) {
        let totals = &mut lock(&self.0).totals;
        totals.commit_latency.add(latency);
        totals.committed_records += records as u64;
    }

    pub(crate) fn count_fence(&self) {
        lock(&self.0).totals.fences += 1;
    }

    pub(crate) fn stats(&self) -> EntityStats {
        let Readings { totals, shards, .. } = &*lock(&self.0);
        EntityStats {
            shards: shards.len(),
            awake: shards.values().map(|shard| shard.awake).sum(),
            awake_bytes: shards.values().map(|shard| shard.awake_bytes).sum(),
            overdue_timers: shards.values().flat_map(|of| &of.overdue).map(|of| of.0).sum(),
            ..totals.clone()
        }
    }

    pub(crate) fn problems(&self, now: Time) -> impl Iterator<Item = Problem> {
        let store = self.store_trouble(now).or_else(|| self.store_mismatch());
        let store = store.map(|reason| Problem::StoreUnavailable { reason });
        let count = self.stats().overdue_timers;
        let overdue = lock(&self.0).shards.values().find_map(|shard| shard.overdue.clone());
        store.into_iter().chain(overdue.map(|(_, reason)| Problem::TimersOverdue { count, reason }))
    }
}

impl Unfinished<'_> {
    /// Returns whether this is the first failure of the operation.
    pub(crate) fn fail(&self, error: String) -> bool {
        let operations = &mut lock(&self.0.0).operations;
        operations.get_mut(&self.1).is_some_and(|(_, last)| last.replace(error).is_none())
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        lock(&self.0.0).operations.remove(&self.1);
    }
}
