//! The store for tests and simulations.

mod partitions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::Blob;
use ordu_core::internal::Map;
use ordu_core::transport::Runtime;
use tokio::sync::Notify;

use crate::entity::store::memory::partitions::Partitions;
use crate::entity::store::{
    Commit, Due, DueQuery, DueRow, Fence, HeartbeatUpdate, Key, Manifest, Page, Partitioned, Read,
    Row, RowId, Selection, Shard, Store, StoreError,
};
use crate::telemetry::observer::StagedCommit;
use crate::util::locks::lock;

/// An in-memory [`Store`] for tests. Clones share their rows, so give each node of a test a clone.
/// It panics if a batch opens the same shard twice.
#[derive(Clone, Default)]
pub struct MemoryStore {
    content: Arc<Mutex<MemoryTables>>,
    faults: Option<FaultSource>,
    /// Wakes the delivery tasks of a partitioned store.
    has_entries: Arc<Notify>,
}

#[derive(Clone)]
struct FaultSource {
    /// Runs the delayed operations.
    runtime: Arc<dyn Runtime>,
    /// Returns the fault of the next operation.
    next: Arc<dyn Fn() -> Option<Fault> + Send + Sync>,
}

/// What happens to one operation of a [`MemoryStore`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Fault {
    /// The request and the answer each take this time.
    Delay(Duration),
    /// The operation fails without an effect.
    Refuse,
    /// Like `Refuse` if the operation writes. A read succeeds at once.
    ReadOnly,
    /// A commit that writes more than this many bytes never arrives, as on a network with a wrong
    /// MTU. All other operations succeed at once.
    DropAbove(usize),
    /// The operation fails at once, and takes effect after this time.
    LoseReply(Duration),
}

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Read,
    Write { bytes: usize },
}

#[derive(Clone, Default)]
struct MemoryTables {
    manifest: Option<Manifest>,
    fences: Map<Shard, Fence>,
    /// The last sequence of each epoch of each shard.
    sequences: Map<(Shard, u64), u64>,
    rows: BTreeMap<RowId, Row>,
    /// The rows with a due time, by their kind and the number of their shard.
    due: BTreeSet<(Arc<str>, u32, DueRow)>,
    /// The kind and the key of each listed record.
    listed: BTreeSet<(Arc<str>, Key)>,
    heartbeats: Map<u64, Blob>,
    partitions: Option<Partitions>,
}

impl MemoryStore {
    /// Creates an empty store without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a store with the same rows, which asks `next` for the fault of each operation.
    /// Delayed operations are tasks of `runtime`.
    pub fn with_faults(
        &self,
        runtime: Arc<dyn Runtime>,
        next: impl Fn() -> Option<Fault> + Send + Sync + 'static,
    ) -> Self {
        Self { faults: Some(FaultSource { runtime, next: Arc::new(next) }), ..self.clone() }
    }

    /// Returns a separate store with the content of this moment, and without faults.
    pub fn backup(&self) -> Self {
        Self { content: Arc::new(Mutex::new(lock(&self.content).clone())), ..Self::default() }
    }

    /// Gives this store and its clones the content of `backup`. To running nodes, that looks like
    /// a failover to a standby that lags.
    pub fn restore(&self, backup: &Self) {
        let content = lock(&backup.content).clone();
        *lock(&self.content) = content;
        self.has_entries.notify_waiters();
    }

    async fn run<T: Send + 'static>(
        &self,
        access: Access,
        operation: impl FnOnce(&mut MemoryTables) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let Some(FaultSource { runtime, next }) = &self.faults else {
            return Ok(operation(&mut lock(&self.content)));
        };
        let applies = |fault: &Fault| match (*fault, access) {
            (Fault::ReadOnly | Fault::DropAbove(_), Access::Read) => false,
            (Fault::DropAbove(limit), Access::Write { bytes }) => limit < bytes,
            _ => true,
        };
        let Some(fault) = next().filter(applies) else {
            return Ok(operation(&mut lock(&self.content)));
        };
        if let Fault::DropAbove(_) = fault {
            return std::future::pending().await;
        }
        let (Fault::Delay(delay) | Fault::LoseReply(delay)) = fault else {
            return Err(StoreError::unavailable("the test has refused the operation"));
        };
        let content = Arc::clone(&self.content);
        let (answer, answered) = oneshot::async_channel();
        let arrival = runtime.sleep_until(runtime.now() + delay);
        runtime.spawn(Box::pin(async move {
            arrival.await;
            drop(answer.send(operation(&mut lock(&content))));
        }));
        if fault == Fault::Delay(delay)
            && let Ok(result) = answered.await
        {
            runtime.sleep_until(runtime.now() + delay).await;
            return Ok(result);
        }
        Err(StoreError::unavailable("the test has lost the answer"))
    }
}

impl MemoryTables {
    fn commit_all(&mut self, commits: &[Commit], has_entries: &Notify) -> Vec<bool> {
        if self.partitions.is_some() {
            has_entries.notify_waiters();
        }
        commits.iter().map(|commit| self.commit(commit)).collect()
    }

    fn open(&mut self, shards: Vec<Shard>, step: u64) -> Vec<u64> {
        shards.into_iter().map(|shard| self.fences.get_or_default(shard).open(step)).collect()
    }

    fn read(&self, Read { shard, key, rows: selection }: &Read) -> Page {
        let id = |row: &Blob| shard.row_id(key.clone(), row.clone());
        let entry = |(id, row): (&RowId, &Row)| (id.row.clone(), row.bytes.clone());
        let rows = match selection {
            Selection::One(row) => Vec::from_iter(self.rows.get_key_value(&id(row)).map(entry)),
            Selection::Range { range, .. } if range.is_empty() => Vec::new(),
            Selection::Range { range, is_reversed, .. } => {
                let rows = self.rows.range(id(&range.start)..id(&range.end)).map(entry);
                if *is_reversed {
                    selection.take_page(rows.rev())
                } else {
                    selection.take_page(rows)
                }
            }
        };
        let fence = self.fences.get(shard).copied().unwrap_or_default();
        Page { epoch: fence.epoch(), last: fence.last(), rows }
    }

    fn commit(&mut self, commit: &Commit) -> bool {
        let Some(fence) = self.fences.get_mut(&commit.shard) else { return false };
        if fence.lacks_rows_for(commit, |id| self.rows.contains_key(id)) {
            return false;
        }
        if !fence.advance(commit) {
            return fence.accepts(commit);
        }
        let local = self.partitions.as_mut().map(|partitions| partitions.post(commit));
        for (id, row) in local.as_ref().unwrap_or(&commit.writes) {
            self.write(id.clone(), row.clone(), commit.shard.count());
        }
        self.sequences.insert((commit.shard.clone(), commit.epoch), commit.sequence);
        true
    }

    fn write(&mut self, id: RowId, row: Option<Row>, shards: u32) {
        let due = row.as_ref().and_then(|row| row.due);
        let is_listed = row.as_ref().is_some_and(|row| row.is_listed);
        let old = match row {
            Some(row) => self.rows.insert(id.clone(), row),
            None => self.rows.remove(&id),
        };
        let old_due = old.as_ref().and_then(|old| old.due);
        let due_entry = |due| {
            let row = DueRow { due, key: id.key.clone(), row: id.row.clone() };
            (Arc::clone(&id.kind), id.key.shard(shards), row)
        };
        if old_due != due {
            if let Some(old_due) = old_due {
                self.due.remove(&due_entry(old_due));
            }
            self.due.extend(due.map(due_entry));
        }
        let was_listed = old.is_some_and(|old| old.is_listed);
        if is_listed && !was_listed {
            self.listed.insert((id.kind, id.key));
        } else if was_listed && !is_listed {
            self.listed.remove(&(id.kind, id.key));
        }
    }

    fn due(&self, DueQuery { shard, after, until, limit }: &DueQuery) -> Vec<DueRow> {
        let entry = |row| (Arc::from(shard.kind()), shard.number(), row);
        let due = Due { queue: until.queue, ..Due::default() };
        let first = DueRow { due, key: lowest_key(), row: Blob::default() };
        let start = after.clone().map_or(Included(entry(first)), |row| Excluded(entry(row)));
        let matches = |(kind, number, row): &&(Arc<str>, u32, DueRow)| {
            **kind == *shard.kind() && *number == shard.number() && row.due < *until
        };
        let found = self.due.range((start, Unbounded)).take_while(matches);
        found.map(|(.., row)| row.clone()).take(*limit).collect()
    }

    fn heartbeat(
        &mut self,
        HeartbeatUpdate { record, removed }: HeartbeatUpdate,
    ) -> Vec<(u64, Blob)> {
        self.heartbeats.retain(|member, _| !removed.contains(member));
        if let Some((member, record)) = record {
            self.heartbeats.insert(member, record);
        }
        self.heartbeats.clone().into_iter().collect()
    }

    fn scan(&self, kind: &Arc<str>, after: Option<Key>, limit: usize) -> Vec<Key> {
        let entry = |key| (Arc::clone(kind), key);
        let start = after.map_or(Included(entry(lowest_key())), |key| Excluded(entry(key)));
        let found = self.listed.range((start, Unbounded)).take_while(|(own, _)| own == kind);
        found.map(|(_, key)| key.clone()).take(limit).collect()
    }
}

fn lowest_key() -> Key {
    Key::from_parts(0, Blob::default())
}

#[async_trait]
impl Store for MemoryStore {
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        let proposed = proposed.clone();
        self.run(Access::Write { bytes: 0 }, |content| {
            content.manifest.get_or_insert(proposed).clone()
        })
        .await
    }

    async fn open(&self, shards: &[Shard], step: u64) -> Result<Vec<u64>, StoreError> {
        assert_eq!(
            BTreeSet::from_iter(shards).len(),
            shards.len(),
            "a batch opens each shard once"
        );
        self.reach(shards).await;
        let shards = shards.to_vec();
        self.run(Access::Write { bytes: 0 }, move |content| content.open(shards, step)).await
    }

    async fn read(&self, reads: &[Read]) -> Result<Vec<Page>, StoreError> {
        self.reach(reads.iter().map(|read| &read.shard)).await;
        let reads = reads.to_vec();
        self.run(Access::Read, move |content| reads.iter().map(|read| content.read(read)).collect())
            .await
    }

    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        self.reach(commits.iter().map(|commit| &commit.shard)).await;
        if self.faults.is_none() {
            return Ok(lock(&self.content).commit_all(commits, &self.has_entries));
        }
        // A delayed operation can outlive this call, so it needs a copy.
        let commits = commits.to_vec();
        let only_checks = commits.iter().all(|commit| commit.writes.is_empty());
        let rows = commits.iter().flat_map(|commit| &commit.writes).flat_map(|(_, row)| row);
        let bytes = rows.map(|row| row.bytes.len()).sum();
        let access = if only_checks { Access::Read } else { Access::Write { bytes } };
        let has_entries = Arc::clone(&self.has_entries);
        self.run(access, move |content| content.commit_all(&commits, &has_entries)).await
    }

    async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError> {
        self.reach(queries.iter().map(|query| &query.shard)).await;
        let queries = queries.to_vec();
        self.run(Access::Read, move |content| {
            queries.iter().map(|query| content.due(query)).collect()
        })
        .await
    }

    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        let kind = Arc::from(kind);
        let after = after.cloned();
        self.run(Access::Read, move |content| content.scan(&kind, after, limit)).await
    }

    async fn kinds(&self) -> Result<Vec<String>, StoreError> {
        let find = |content: &mut MemoryTables| {
            BTreeSet::from_iter(content.fences.keys().map(|shard| shard.kind().to_owned()))
        };
        self.run(Access::Read, find).await.map(Vec::from_iter)
    }

    async fn export(
        &self,
        after: Option<&RowId>,
        limit: usize,
    ) -> Result<Vec<(RowId, Row)>, StoreError> {
        let start = after.cloned().map_or(Unbounded, Excluded);
        let find = move |content: &mut MemoryTables| {
            let rows = content.rows.range((start, Unbounded)).take(limit);
            rows.map(|(id, row)| (id.clone(), row.clone())).collect()
        };
        self.run(Access::Read, find).await
    }

    async fn heartbeat(&self, heartbeat: &HeartbeatUpdate) -> Result<Vec<(u64, Blob)>, StoreError> {
        let heartbeat = heartbeat.clone();
        self.run(Access::Write { bytes: 0 }, |content| content.heartbeat(heartbeat)).await
    }

    fn partitioned(&self) -> Option<&dyn Partitioned> {
        lock(&self.content).partitions.is_some().then_some(self)
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").finish_non_exhaustive()
    }
}

/// Returns whether the writes of `commit` have taken effect in `store`.
pub fn has_committed(store: &MemoryStore, commit: &StagedCommit) -> bool {
    let shard = Shard::new(&commit.kind, commit.shard_number, commit.shard_count);
    let content = lock(&store.content);
    content.sequences.get(&(shard, commit.epoch)).is_some_and(|last| commit.sequence <= *last)
}
