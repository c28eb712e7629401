//! The store for tests and simulations.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use ordu_core::transport::Runtime;
use ordu_core::{Blob, Map, WallTime};

use crate::store::{Commit, DueQuery, Key, Manifest, Record, Shard, Store, StoreError};
use crate::util::locks::lock;

/// A [`Store`] in the memory of one program. Clones share their records, so give each node of a
/// test a clone. It panics if a batch opens a shard twice, or writes a key of another shard.
#[derive(Clone, Default)]
pub struct MemoryStore {
    content: Arc<Mutex<MemoryTables>>,
    faults: Option<FaultSource>,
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
pub enum Fault {
    /// The request and the answer each take this time.
    Delay(Duration),
    /// The operation fails without an effect.
    Refuse,
    /// The operation fails at once, and takes effect after this time.
    LoseAnswer(Duration),
}

#[derive(Default)]
struct MemoryTables {
    manifest: Option<Manifest>,
    /// For each shard, the last sequence of each epoch. The length is the current epoch.
    sequences: Map<Shard, Vec<u64>>,
    /// The records of each kind.
    kinds: Map<String, BTreeMap<Key, Record>>,
}

impl MemoryStore {
    /// Creates an empty store without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a store with the same records, which asks `next` for the fault of each operation.
    /// Delayed operations are tasks of `runtime`.
    pub fn with_faults(
        &self,
        runtime: Arc<dyn Runtime>,
        next: impl Fn() -> Option<Fault> + Send + Sync + 'static,
    ) -> Self {
        Self {
            content: Arc::clone(&self.content),
            faults: Some(FaultSource { runtime, next: Arc::new(next) }),
        }
    }

    /// Returns whether the writes of the commit with `epoch` and `sequence` have taken effect.
    #[doc(hidden)]
    pub fn has_committed(&self, shard: &Shard, epoch: u64, sequence: u64) -> bool {
        let content = lock(&self.content);
        let sequences = content.sequences.get(shard);
        let last = sequences.and_then(|sequences| sequences.get(epoch.checked_sub(1)? as usize));
        last.is_some_and(|last| sequence <= *last)
    }

    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&mut MemoryTables) -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let Some(FaultSource { runtime, next }) = &self.faults else {
            return Ok(operation(&mut lock(&self.content)));
        };
        let Some(fault) = next() else { return Ok(operation(&mut lock(&self.content))) };
        let (Fault::Delay(delay) | Fault::LoseAnswer(delay)) = fault else {
            return Err(StoreError::new("the test has refused the operation"));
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
        Err(StoreError::new("the test has lost the answer"))
    }
}

impl MemoryTables {
    fn records(&mut self, kind: &str) -> &mut BTreeMap<Key, Record> {
        self.kinds.get_or_default(kind.to_owned())
    }

    fn open(&mut self, shard: Shard) -> u64 {
        let sequences = self.sequences.get_or_default(shard);
        sequences.push(0);
        sequences.len() as u64
    }

    fn due(&mut self, query: &DueQuery) -> Vec<(WallTime, Key)> {
        let hashes = query.shard.hashes();
        let mut page: Vec<_> = self
            .records(query.shard.kind())
            .range(Key::from_parts(*hashes.start(), Blob::default())..)
            .take_while(|(key, _)| hashes.contains(&key.hash()))
            .filter_map(|(key, record)| Some((record.due?, key.clone())))
            .filter(|(due, _)| *due < query.until)
            .filter(|timer| query.after.as_ref().is_none_or(|after| after < timer))
            .collect();
        page.sort();
        page.truncate(query.limit);
        page
    }

    fn load(&mut self, (shard, key): &(Shard, Key)) -> (u64, Option<Blob>) {
        let epoch = self.sequences.get(shard).map_or(0, Vec::len) as u64;
        (epoch, self.records(shard.kind()).get(key).map(|record| record.bytes.clone()))
    }

    fn commit(&mut self, Commit { shard, epoch, sequence, writes }: Commit) -> bool {
        let Some(sequences) = self.sequences.get_mut(&shard) else { return false };
        if epoch != sequences.len() as u64 {
            return false;
        }
        let last = sequences.last_mut().expect("an opened shard has an epoch");
        if *last < sequence && !writes.is_empty() {
            *last = sequence;
            let records = self.records(shard.kind());
            for (key, record) in writes {
                assert!(shard.hashes().contains(&key.hash()), "{shard} writes only its own keys");
                match record {
                    Some(record) => records.insert(key, record),
                    None => records.remove(&key),
                };
            }
        }
        true
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        let proposed = proposed.clone();
        self.run(|content| content.manifest.get_or_insert(proposed).clone()).await
    }

    async fn open(&self, shards: &[Shard]) -> Result<Vec<u64>, StoreError> {
        assert_eq!(
            BTreeSet::from_iter(shards).len(),
            shards.len(),
            "a batch opens each shard once"
        );
        let shards = shards.to_vec();
        self.run(|content| shards.into_iter().map(|shard| content.open(shard)).collect()).await
    }

    async fn load(&self, keys: &[(Shard, Key)]) -> Result<Vec<(u64, Option<Blob>)>, StoreError> {
        let keys = keys.to_vec();
        self.run(move |content| keys.iter().map(|key| content.load(key)).collect()).await
    }

    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        let commits = commits.to_vec();
        self.run(|content| commits.into_iter().map(|commit| content.commit(commit)).collect()).await
    }

    async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<(WallTime, Key)>>, StoreError> {
        let queries = queries.to_vec();
        self.run(move |content| queries.iter().map(|query| content.due(query)).collect()).await
    }

    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        let kind = kind.to_owned();
        let after = after.cloned().map_or(Unbounded, Excluded);
        let find = move |content: &mut MemoryTables| {
            let records = content.records(&kind).range((after, Unbounded));
            let listed = records.filter(|(_, record)| record.is_listed);
            listed.map(|(key, _)| key.clone()).take(limit).collect()
        };
        self.run(find).await
    }

    async fn export(
        &self,
        after: Option<&(String, Key)>,
        limit: usize,
    ) -> Result<Vec<(String, Key, Record)>, StoreError> {
        let after = after.cloned();
        let find = move |content: &mut MemoryTables| {
            let first_kind = after.as_ref().map(|(kind, _)| kind.clone()).unwrap_or_default();
            let records = content.kinds.range(first_kind..).flat_map(|(kind, records)| {
                let start = match &after {
                    Some((last_kind, key)) if last_kind == kind => Excluded(key),
                    Some(_) | None => Unbounded,
                };
                records
                    .range((start, Unbounded))
                    .map(|(key, record)| (kind.clone(), key.clone(), record.clone()))
            });
            records.take(limit).collect()
        };
        self.run(find).await
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").finish_non_exhaustive()
    }
}
