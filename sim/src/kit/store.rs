//! The store of one run, and the kit's view of what it has committed.
//!
//! Expectations read the committed rows at any moment, without waiting. The store in memory allows
//! that, but a store such as Raft answers only through a node, and only while it has a majority.
//! For such a store the kit keeps a *mirror* in memory, and applies each commit to it once that
//! commit is known to have taken effect.
//!
//! If the answer to a commit is lost, the kit asks the store for the last commit of that shard
//! before anything can build on it: when the shard gets a new owner, and before another shard
//! changes one of its rows. So the mirror may lag, but it never shows an effect without its cause,
//! such as a payment that has arrived but was never sent.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures_util::FutureExt;
use ordu::NodeBuilder;
use ordu::internal::store::{
    Commit, CommitId, DueQuery, DueRow, Embedded, HeartbeatUpdate, Key, Manifest, Page,
    Partitioned, Read, Row, RowId, Shard,
};
use ordu::internal::{StagedCommit, has_committed, with_shard_bounds};
use ordu::store::{MemoryStore, Store, StoreError};
use ordu_core::Blob;
use ordu_shards::internal::Bounds;
use ordu_shards::{CallRole, CallView, EntityName};

use crate::base::host::Host;
use crate::base::locks::locked;
use crate::shell::{MemoryStorage, Storage};

/// A few shards on each node keep a run short.
const SHARDS: u32 = 6;

/// Creates a user's storage for one run, with its mirror in the given store.
pub(super) type MakeStore = Arc<dyn Fn(MemoryStore) -> RunStore + Send + Sync>;

/// The committed rows of a run: the store in memory itself, or the mirror of another store.
#[derive(Clone, Default)]
pub(super) struct Committed(MemoryStorage);

impl Committed {
    /// Creates the store whose commits appear here.
    pub(super) fn open(&self, make_store: Option<&MakeStore>) -> RunStore {
        match make_store {
            Some(make_store) => make_store(self.content()),
            None => RunStore::in_memory(self.0.clone()),
        }
    }

    pub(super) fn content(&self) -> MemoryStore {
        self.0.content()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.0.has_failed()
    }

    pub(super) fn contains(&self, commit: &StagedCommit) -> bool {
        has_committed(&self.content(), commit)
    }

    /// Returns whether any message or job is still pending.
    pub(super) fn has_open_work(&self) -> bool {
        self.rows()
            .iter()
            .any(|(id, _)| matches!(CallRole::of(&id.row), Some(CallRole::Message | CallRole::Job)))
    }

    /// Returns the jobs that have no outcome.
    pub(super) fn jobs(&self) -> Vec<CallView> {
        let jobs =
            self.rows().into_iter().filter(|(id, _)| CallRole::of(&id.row) == Some(CallRole::Job));
        jobs.map(|(id, row)| {
            CallView::decode(EntityName { kind: id.kind, key: id.key }, id.row, &row.bytes)
        })
        .collect()
    }

    fn rows(&self) -> Vec<(RowId, Row)> {
        let rows = self.0.content().export(None, usize::MAX).now_or_never().and_then(Result::ok);
        rows.expect("a store without faults answers at once")
    }
}

pub(super) fn with_tiny_shard_bounds(builder: NodeBuilder, seed: u64) -> NodeBuilder {
    with_shard_bounds(builder, Bounds::tiny(seed))
}

/// A type-erased [`Storage`].
pub(super) struct RunStore {
    storage: Arc<dyn Storage>,
    /// Gives a starting node its store.
    connect: Box<Connect>,
}

type Connect = dyn Fn(Host, NodeBuilder) -> NodeBuilder + Send + Sync;

impl RunStore {
    pub(super) fn storage(&self) -> Option<Arc<dyn Storage>> {
        Some(Arc::clone(&self.storage))
    }

    pub(super) fn install(&self, host: Host, builder: NodeBuilder) -> NodeBuilder {
        (self.connect)(host, builder).shards(SHARDS)
    }

    fn in_memory(storage: MemoryStorage) -> Self {
        Self {
            storage: Arc::new(storage.clone()),
            connect: Box::new(move |host, builder| builder.store(storage.connect(host))),
        }
    }

    pub(super) fn mirrored(storage: impl Storage, committed: MemoryStore) -> Self {
        let storage = Arc::new(storage);
        let mirror = Arc::new(Mutex::new(Mirror { committed, in_doubt: BTreeMap::new() }));
        Self {
            storage: storage.clone(),
            connect: Box::new(move |host, builder| {
                let inner = Box::new(storage.connect(host));
                builder.store(MirroredStore { inner, mirror: Arc::clone(&mirror) })
            }),
        }
    }
}

struct Mirror {
    committed: MemoryStore,
    /// The commits with writes that have been sent, and whose outcome is unknown.
    in_doubt: BTreeMap<Shard, BTreeMap<CommitId, Commit>>,
}

impl Mirror {
    /// Applies the commit `last` of `shard`, and the earlier ones of its epoch.
    fn confirm(&mut self, shard: &Shard, last: CommitId) {
        let Some(commits) = self.in_doubt.get_mut(shard) else { return };
        commits.retain(|id, commit| {
            let has_committed = id.epoch == last.epoch && *id <= last;
            if has_committed {
                let applied = apply(&self.committed, commit).now_or_never().and_then(Result::ok);
                applied.expect("a store without faults answers at once");
            }
            !has_committed
        });
    }

    /// Learns from a page of `shard`. The remaining commits of older epochs are fenced for good.
    fn observe(&mut self, shard: &Shard, page: &Page) {
        self.confirm(shard, page.last);
        if let Some(commits) = self.in_doubt.get_mut(shard) {
            commits.retain(|id, _| page.epoch <= id.epoch);
        }
    }

    /// Returns the other shards with a commit in doubt that writes one of the rows of `commit`.
    fn possible_causes(&self, commit: &Commit) -> Vec<Shard> {
        let rows = BTreeSet::from_iter(commit.writes.iter().map(|(id, _)| id));
        let overlaps = |other: &&Commit| {
            other.shard != commit.shard && other.writes.iter().any(|(id, _)| rows.contains(id))
        };
        let in_doubt = self.in_doubt.values().flat_map(BTreeMap::values);
        in_doubt.filter(overlaps).map(|other| other.shard.clone()).collect()
    }
}

/// Raises the epoch in `store` to that of `commit`, and commits. The store ignores a duplicate.
async fn apply(store: &MemoryStore, commit: &Commit) -> Result<(), StoreError> {
    let epoch = store.read(&[fence_read(&commit.shard)]).await?[0].epoch;
    if epoch < commit.epoch {
        store.open(slice::from_ref(&commit.shard), commit.epoch - epoch).await?;
    }
    store.commit(slice::from_ref(commit)).await.map(drop)
}

/// Every page has the epoch and the last commit of its shard, so the key doesn't matter.
fn fence_read(shard: &Shard) -> Read {
    Read::record(shard.clone(), Key::new("any"))
}

/// The store of one node. It reports to the mirror that all nodes share.
struct MirroredStore {
    inner: Box<dyn Store>,
    mirror: Arc<Mutex<Mirror>>,
}

impl MirroredStore {
    /// Finds out which commits of `shards` have taken effect, if any are in doubt.
    async fn resolve(&self, shards: &[Shard]) -> Result<(), StoreError> {
        let has_doubts = |shard: &&Shard| {
            locked(&self.mirror).in_doubt.get(shard).is_some_and(|commits| !commits.is_empty())
        };
        let reads = Vec::from_iter(shards.iter().filter(has_doubts).map(fence_read));
        if !reads.is_empty() {
            self.read(&reads).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl Store for MirroredStore {
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        self.inner.prepare(proposed).await
    }

    async fn open(&self, shards: &[Shard], step: u64) -> Result<Vec<u64>, StoreError> {
        let epochs = self.inner.open(shards, step).await?;
        self.resolve(shards).await?;
        Ok(epochs)
    }

    async fn read(&self, reads: &[Read]) -> Result<Vec<Page>, StoreError> {
        let pages = self.inner.read(reads).await?;
        for (read, page) in reads.iter().zip(&pages) {
            locked(&self.mirror).observe(&read.shard, page);
        }
        Ok(pages)
    }

    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        let causes = |commit| locked(&self.mirror).possible_causes(commit);
        let causes = Vec::from_iter(commits.iter().flat_map(causes));
        self.resolve(&causes).await?;
        for commit in commits.iter().filter(|commit| !commit.writes.is_empty()) {
            let in_doubt = &mut locked(&self.mirror).in_doubt;
            in_doubt.entry(commit.shard.clone()).or_default().insert(commit.id(), commit.clone());
        }
        let accepted = self.inner.commit(commits).await?;
        for (commit, &is_accepted) in commits.iter().zip(&accepted) {
            if is_accepted && !commit.writes.is_empty() {
                locked(&self.mirror).confirm(&commit.shard, commit.id());
            }
        }
        Ok(accepted)
    }

    async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError> {
        self.inner.due(queries).await
    }

    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        self.inner.scan(kind, after, limit).await
    }

    async fn kinds(&self) -> Result<Vec<String>, StoreError> {
        self.inner.kinds().await
    }

    async fn export(
        &self,
        after: Option<&RowId>,
        limit: usize,
    ) -> Result<Vec<(RowId, Row)>, StoreError> {
        self.inner.export(after, limit).await
    }

    async fn heartbeat(&self, heartbeat: &HeartbeatUpdate) -> Result<Vec<(u64, Blob)>, StoreError> {
        self.inner.heartbeat(heartbeat).await
    }

    fn embedded(&self) -> Option<Arc<dyn Embedded>> {
        self.inner.embedded()
    }

    fn partitioned(&self) -> Option<&dyn Partitioned> {
        self.inner.partitioned()
    }
}

/// Returns whether a client has ended with the error of a call, which a fault can explain.
pub(super) fn is_failed_call(error: &(dyn std::error::Error + 'static)) -> bool {
    error.is::<ordu::CallError>() || error.is::<ordu::EntityError>()
}
