//! Copies all rows from one store to another.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use ordu_core::internal::{Map, hash64};
use ordu_core::{Blob, wire};
use ordu_shards::ShardRecord;

use crate::entity::store::{Commit, Manifest, Read, Row, RowId, Shard, Store, StoreError};

/// The kind of the record that marks an unfinished copy.
pub(crate) const MARK: &str = "ordu/copy";

const PAGE: usize = 1_000;

/// Once a batch of commits reaches this size, no more rows are added.
const BATCH_BYTES: usize = 4 << 20;

type Write = (RowId, Option<Row>);

/// How long a running service may need to take a fenced shard back.
const WATCH: Duration = Duration::from_secs(10);

/// What [`copy_store`] has put into its target.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct CopyReport {
    /// The name of the cluster, which the nodes must use.
    pub cluster: String,
    /// The number of shards, which the nodes must now use.
    pub shards: u32,
    /// The number of entities, without the deleted ones.
    pub entities: u64,
}

/// Why [`copy_store`] has failed. No node starts on a target that has only a part of the records.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The requested number of shards is not within 1 to 1024.
    #[error("{0} is not a valid number of shards; use 1 to 1024")]
    InvalidShards(u32),
    /// An operation of the source has failed. Repair that store, and run the copy again.
    #[error("the source has failed: {0}")]
    Source(StoreError),
    /// The source has no records, so its address is probably wrong.
    #[error("the source has no records; check its address")]
    SourceEmpty,
    /// The source is the target of a copy that has not ended. Copy from the original.
    #[error("the source is an unfinished copy; copy from the original")]
    SourceUnfinished,
    /// A node still uses the source. Stop all nodes, and run the copy again.
    #[error("a node still uses the source; stop all nodes, and run the copy again")]
    SourceInUse,
    /// The record that a shard keeps about itself cannot be decoded. Use the version of Ordu that
    /// wrote it, or copy from a backup.
    #[error("a shard of kind {kind:?} cannot read its own record: {reason}")]
    SourceUnreadable {
        /// The kind of the shard's entities.
        kind: String,
        /// Why the record cannot be decoded.
        reason: String,
    },
    /// An operation of the target has failed. Repair that store, and run the copy again.
    #[error("the target has failed: {0}")]
    Target(StoreError),
    /// The target already has records. Copy into a new store.
    #[error("the target already has records; copy into a new store")]
    TargetNotEmpty,
    /// The target has another cluster name or number of shards. Copy into a new store.
    #[error("the target belongs to cluster {cluster:?} with {shards} shards; use a new store")]
    TargetDiffers {
        /// The name of the cluster in the target's manifest.
        cluster: String,
        /// The number of shards in the target's manifest.
        shards: u32,
    },
    /// A node or another copy uses the target. Stop it, and run the copy again.
    #[error("a node or another copy uses the target; stop it, and run the copy again")]
    TargetInUse,
}

/// Copies all states, maps, logs, timers, messages, jobs and idempotency keys into an empty store,
/// while the service is stopped.
///
/// The target takes the source's cluster name, and its number of shards unless you pass `shards`.
/// The source's rows are not changed. If a copy is interrupted, run it again.
///
/// To detect a node that is still running, the copy fences all shards of the source, waits 10 s at
/// the end, and fails if a shard has been taken back. It waits by calling `sleep`, for which you
/// can pass `tokio::time::sleep`.
///
/// So the copy needs write access to the source too. It cannot notice a node that is frozen or cut
/// off for those 10 s, and that node's later writes would be missing from the target.
///
/// If a shard of the source has halted because of lost writes, all shards of its kind are halted in
/// the target.
///
/// # Cancel safety
///
/// Dropping the future interrupts the copy. The source keeps all its rows, and no node starts on a
/// target that has only a part of them. Run the copy again, which starts from the beginning.
///
/// # Errors
///
/// See [`CopyError`].
pub async fn copy_store<F: Future<Output = ()>>(
    from: &dyn Store,
    to: &dyn Store,
    shards: Option<u32>,
    sleep: impl FnOnce(Duration) -> F,
) -> Result<CopyReport, CopyError> {
    if let Some(shards) = shards.filter(|shards| !(1..=1_024).contains(shards)) {
        return Err(CopyError::InvalidShards(shards));
    }
    // A store with records has a manifest, so the source never keeps this proposal.
    if from.export(None, 1).await.map_err(CopyError::Source)?.is_empty() {
        return Err(CopyError::SourceEmpty);
    }
    let unused = Manifest { cluster: String::new(), shards: 1, id: 0 };
    let old = from.prepare(&unused).await.map_err(CopyError::Source)?;
    if is_unfinished_copy(from, old.shards).await.map_err(CopyError::Source)? {
        return Err(CopyError::SourceUnfinished);
    }
    let mut source = CopyEnd::new(from, old.shards, CopyError::Source, CopyError::SourceInUse);
    // The epoch gives each copy of a source its own id.
    let epoch =
        from.open(&[Shard::new(MARK, 0, old.shards)], 1).await.map_err(CopyError::Source)?[0];
    let id = hash64(&wire::encode(&(old.id, epoch)));
    let shards = shards.unwrap_or(old.shards);
    let proposed = Manifest { cluster: old.cluster, shards, id };
    let manifest = to.prepare(&proposed).await.map_err(CopyError::Target)?;
    if manifest.cluster != proposed.cluster || manifest.shards != shards {
        let Manifest { cluster, shards, .. } = manifest;
        return Err(CopyError::TargetDiffers { cluster, shards });
    }
    let mut target = CopyEnd::new(to, shards, CopyError::Target, CopyError::TargetInUse);
    target.mark_and_clear().await?;
    if let Some(partitioned) = from.partitioned() {
        // The fences keep further messages out of the outboxes.
        for kind in from.kinds().await.map_err(CopyError::Source)? {
            source.fence(&kind).await?;
        }
        partitioned.flush().await.map_err(CopyError::Source)?;
    }
    // Only an export tells the kinds, and the one that is copied must follow all fences.
    let mut after = None;
    while let Some(page) = source.next_page(&mut after).await? {
        for (id, _) in page {
            source.fence(&id.kind).await?;
        }
    }
    let entities = transfer(&source, &mut target).await?;
    sleep(WATCH).await;
    source.check_epochs().await?;
    target.check_epochs().await?;
    target.set_mark(false).await?;
    Ok(CopyReport { cluster: manifest.cluster, shards: manifest.shards, entities })
}

/// Returns whether `store` has only a part of the records of a [`copy_store`].
async fn is_unfinished_copy(store: &dyn Store, shards: u32) -> Result<bool, StoreError> {
    has_mark(store, mark_shards(store, shards)).await
}

/// Like [`is_unfinished_copy`], but trusts the first server that responds, so that an unhealthy
/// server cannot keep nodes from starting.
pub(crate) async fn seems_unfinished_copy(
    store: &dyn Store,
    shards: u32,
) -> Result<bool, StoreError> {
    let servers = store.partitioned().map(|store| store.servers()).unwrap_or_default();
    let mut by_server = Map::<_, Vec<_>>::new();
    for shard in mark_shards(store, shards) {
        by_server.get_or_default(servers.get(shard.number() as usize).copied()).push(shard);
    }
    let checks =
        Vec::from_iter(by_server.into_iter().map(|(_, shards)| Box::pin(has_mark(store, shards))));
    Ok(select_ok(checks).await?.0)
}

async fn has_mark(store: &dyn Store, shards: Vec<Shard>) -> Result<bool, StoreError> {
    let reads =
        Vec::from_iter(shards.iter().map(|shard| Read::record(shard.clone(), shard.own_key())));
    Ok(store.read(&reads).await?.iter().any(|page| !page.rows.is_empty()))
}

/// Returns the shards that have the mark as their own record: one, or one in each partition.
fn mark_shards(store: &dyn Store, shards: u32) -> Vec<Shard> {
    let used = if store.partitioned().is_some() { shards } else { 1 };
    (0..used).map(|number| Shard::new(MARK, number, shards)).collect()
}

/// Returns the number of entities. The own record of each new shard covers those of all old shards
/// of its kind, because any of them can have had its entities.
async fn transfer(source: &CopyEnd<'_>, target: &mut CopyEnd<'_>) -> Result<u64, CopyError> {
    let mut after = None;
    let mut own_records = Map::<Arc<str>, ShardRecord>::new();
    let mut entities = 0;
    while let Some(page) = source.next_page(&mut after).await? {
        let mut writes = Vec::new();
        for (id, row) in page {
            if source.epochs.get(&*id.kind).is_none() {
                return Err(CopyError::SourceInUse);
            }
            if id.key.bytes().is_empty() {
                let own = ShardRecord::decode(&row.bytes).map_err(|reason| {
                    CopyError::SourceUnreadable { kind: id.kind.to_string(), reason }
                })?;
                let merged = own_records.get_or_default(id.kind);
                *merged = merged.merge(&own);
            } else {
                entities += u64::from(row.is_listed);
                writes.push((id, Some(row)));
            }
        }
        target.write(writes).await?;
    }
    for (kind, record) in own_records {
        let own = |shard: Shard| (shard.record_id(shard.own_key()), Some(record.encode()));
        target.write(Vec::from_iter(target.shards_of(&kind).map(own))).await?;
    }
    Ok(entities)
}

/// Returns the first writes that one batch of commits can hold.
fn take_batch(writes: &mut impl Iterator<Item = Write>) -> Vec<Write> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < BATCH_BYTES
        && let Some((id, row)) = writes.next()
    {
        bytes += id.row.len() + row.as_ref().map_or(0, |row| row.bytes.len());
        batch.push((id, row));
    }
    batch
}

/// The source or the target of a copy.
struct CopyEnd<'a> {
    store: &'a dyn Store,
    shards: u32,
    /// The epoch of each shard of each fenced kind.
    epochs: Map<String, Vec<u64>>,
    /// The sequence of the last write to each shard.
    sequences: Map<Shard, u64>,
    /// Wraps an error of this store.
    failed: fn(StoreError) -> CopyError,
    /// The error after another owner has opened a shard of this store.
    in_use: CopyError,
}

impl<'a> CopyEnd<'a> {
    fn new(
        store: &'a dyn Store,
        shards: u32,
        failed: fn(StoreError) -> CopyError,
        in_use: CopyError,
    ) -> Self {
        Self { store, shards, epochs: Map::new(), sequences: Map::new(), failed, in_use }
    }

    fn shards_of(&self, kind: &str) -> std::vec::IntoIter<Shard> {
        let all = || (0..self.shards).map(|number| Shard::new(kind, number, self.shards)).collect();
        let shards = if kind == MARK { mark_shards(self.store, self.shards) } else { all() };
        shards.into_iter()
    }

    async fn set_mark(&mut self, is_unfinished: bool) -> Result<(), CopyError> {
        let row = is_unfinished.then(|| Row::plain(Blob::default()));
        let writes = Vec::from_iter(
            self.shards_of(MARK).map(|shard| (shard.record_id(shard.own_key()), row.clone())),
        );
        self.write(writes).await
    }

    async fn next_page(
        &self,
        after: &mut Option<RowId>,
    ) -> Result<Option<Vec<(RowId, Row)>>, CopyError> {
        let page = self.store.export(after.as_ref(), PAGE).await.map_err(self.failed)?;
        *after = page.last().map(|(id, _)| id.clone());
        Ok(after.is_some().then_some(page))
    }

    async fn fence(&mut self, kind: &str) -> Result<(), CopyError> {
        if self.epochs.get(kind).is_none() {
            let shards = Vec::from_iter(self.shards_of(kind));
            let epochs = self.store.open(&shards, 1).await.map_err(self.failed)?;
            self.epochs.insert(kind.to_owned(), epochs);
        }
        Ok(())
    }

    /// Removes what an interrupted copy has left, because the source may have changed since.
    async fn mark_and_clear(&mut self) -> Result<(), CopyError> {
        self.fence(MARK).await?;
        if !is_unfinished_copy(self.store, self.shards).await.map_err(self.failed)?
            && self.next_page(&mut None).await?.is_some()
        {
            return Err(CopyError::TargetNotEmpty);
        }
        self.set_mark(true).await?;
        let mut after = None;
        while let Some(mut page) = self.next_page(&mut after).await? {
            page.retain(|(id, _)| &*id.kind != MARK);
            let removals = Vec::from_iter(page.into_iter().map(|(id, _)| (id, None)));
            self.write(removals).await?;
        }
        Ok(())
    }

    async fn write(&mut self, writes: impl IntoIterator<Item = Write>) -> Result<(), CopyError> {
        let mut writes = writes.into_iter();
        loop {
            let batch = take_batch(&mut writes);
            if batch.is_empty() {
                return Ok(());
            }
            self.write_batch(batch).await?;
        }
    }

    async fn write_batch(&mut self, writes: Vec<Write>) -> Result<(), CopyError> {
        let mut commits = Map::new();
        for (id, row) in writes {
            self.fence(&id.kind).await?;
            let shard = Shard::new(&id.kind, id.key.shard(self.shards), self.shards);
            let epochs = self.epochs.get(&*id.kind).expect("the kind is fenced");
            let epoch = epochs[shard.number() as usize];
            let sequence = self.next_sequence(&shard);
            let commit = Commit::new(shard.clone(), epoch, sequence, Vec::new());
            commits.get_or_insert_with(shard, || commit).writes.push((id, row));
        }
        for (shard, commit) in &commits {
            self.sequences.insert(shard.clone(), commit.sequence);
        }
        self.commit(&Vec::from_iter(commits.into_iter().map(|(_, commit)| commit))).await
    }

    fn next_sequence(&self, shard: &Shard) -> u64 {
        self.sequences.get(shard).map_or(1, |last| last + 1)
    }

    async fn check_epochs(&self) -> Result<(), CopyError> {
        for (kind, epochs) in &self.epochs {
            let check = |(shard, &epoch)| {
                let sequence = self.next_sequence(&shard);
                Commit::new(shard, epoch, sequence, Vec::new())
            };
            let checks = Vec::from_iter(self.shards_of(kind).zip(epochs).map(check));
            self.commit(&checks).await?;
        }
        Ok(())
    }

    async fn commit(&self, commits: &[Commit]) -> Result<(), CopyError> {
        let accepted = self.store.commit(commits).await.map_err(self.failed)?;
        assert_eq!(accepted.len(), commits.len(), "a store answers each commit");
        if accepted.contains(&false) { Err(self.in_use.clone()) } else { Ok(()) }
    }
}
