//! Simulates a store on several servers, whose messages between partitions arrive late.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::OptionFuture;

use crate::entity::store::memory::{Access, FaultSource, MemoryStore, MemoryTables};
use crate::entity::store::{Commit, Partitioned, Row, RowId, Shard, StoreError};
use crate::util::locks::lock;

const RETRY_BACKOFF: Duration = Duration::from_millis(100);

type Writes = Vec<(RowId, Option<Row>)>;

#[derive(Clone, Default)]
pub(super) struct Partitions {
    servers: u32,
    frozen: BTreeSet<u32>,
    /// The pending writes of each commit, by their sender and their receiving partition.
    outboxes: BTreeMap<(Shard, u32), VecDeque<Writes>>,
}

impl Partitions {
    /// Keeps the writes of `commit` to other partitions for later, and returns the rest.
    pub(super) fn post(&mut self, Commit { shard, writes, .. }: &Commit) -> Writes {
        let mut entries = BTreeMap::<u32, Writes>::new();
        for write @ (id, _) in writes {
            entries.entry(id.key.shard(shard.count())).or_default().push(write.clone());
        }
        let local = entries.remove(&shard.number()).unwrap_or_default();
        for (receiver, entry) in entries {
            self.outboxes.entry((shard.clone(), receiver)).or_default().push_back(entry);
        }
        local
    }

    fn is_frozen(&self, partition: u32) -> bool {
        self.frozen.contains(&(partition % self.servers))
    }

    fn open_channels(&self) -> Vec<(Shard, u32)> {
        let is_open = |(sender, receiver): &&(Shard, u32)| {
            !self.is_frozen(sender.number()) && !self.is_frozen(*receiver)
        };
        self.outboxes.keys().filter(is_open).cloned().collect()
    }

    /// Takes the older half of an outbox, so that a busy channel falls behind the others.
    fn take(&mut self, channel: &(Shard, u32)) -> Writes {
        let Some(mut entries) = self.outboxes.remove(channel) else { return Vec::new() };
        let later = entries.split_off(entries.len().div_ceil(2));
        if !later.is_empty() {
            self.outboxes.insert(channel.clone(), later);
        }
        entries.into_iter().flatten().collect()
    }
}

impl MemoryTables {
    fn open_channels(&self) -> Vec<(Shard, u32)> {
        self.partitions.as_ref().map(Partitions::open_channels).unwrap_or_default()
    }

    fn deliver(&mut self) -> Vec<RowId> {
        let mut arrived = Vec::new();
        for channel in self.open_channels() {
            let writes = self.partitions.as_mut().map(|partitions| partitions.take(&channel));
            for (id, row) in writes.unwrap_or_default() {
                arrived.push(id.clone());
                self.write(id, row, channel.0.count());
            }
        }
        arrived
    }
}

impl MemoryStore {
    /// Creates an empty store that behaves as if it had the given number of `servers`, at least
    /// one. The shards with the number `n` are on the server `n % servers`. A message between
    /// different numbers arrives by a further operation after its commit, as it does on Citus.
    pub fn with_servers(servers: u32) -> Self {
        let partitions = Some(Partitions { servers: servers.max(1), ..Partitions::default() });
        let content = MemoryTables { partitions, ..MemoryTables::default() };
        Self { content: Arc::new(Mutex::new(content)), ..Self::default() }
    }

    /// Freezes exactly these servers of a store [with several](Self::with_servers). Operations that
    /// begin on their shards hang, and messages from and to them wait.
    ///
    /// # Panics
    ///
    /// Panics if the store was created by [`new`](Self::new).
    pub fn freeze_servers(&self, servers: impl IntoIterator<Item = u32>) {
        let frozen = servers.into_iter().collect();
        lock(&self.content).partitions.as_mut().expect("use `MemoryStore::with_servers`").frozen =
            frozen;
        self.has_entries.notify_waiters();
    }

    /// Never completes if one of `shards` lies on a frozen server.
    pub(super) fn reach<'a>(
        &self,
        shards: impl IntoIterator<Item = &'a Shard>,
    ) -> OptionFuture<std::future::Pending<()>> {
        let content = lock(&self.content);
        let is_frozen = content.partitions.as_ref().is_some_and(|partitions| {
            shards.into_iter().any(|shard| partitions.is_frozen(shard.number()))
        });
        is_frozen.then(pending).into()
    }
}

#[async_trait]
impl Partitioned for MemoryStore {
    fn servers(&self) -> Vec<u32> {
        let content = lock(&self.content);
        let shards = content.manifest.as_ref().map_or(0, |manifest| manifest.shards);
        let servers = content.partitions.as_ref().map_or(1, |partitions| partitions.servers);
        (0..shards).map(|number| number % servers).collect()
    }

    async fn deliver(&self, arrived: &(dyn Fn(Vec<RowId>) + Sync)) {
        loop {
            let posted = self.has_entries.notified();
            if lock(&self.content).open_channels().is_empty() {
                posted.await;
            } else if let Ok(rows) =
                self.run(Access::Write { bytes: 0 }, MemoryTables::deliver).await
            {
                arrived(rows);
            } else if let Some(FaultSource { runtime, .. }) = &self.faults {
                runtime.sleep_until(runtime.now() + RETRY_BACKOFF).await;
            }
        }
    }

    async fn flush(&self) -> Result<(), StoreError> {
        while !self.run(Access::Write { bytes: 0 }, MemoryTables::deliver).await?.is_empty() {}
        self.problem().map_or(Ok(()), |problem| Err(StoreError::unavailable(problem)))
    }

    /// A restore takes all servers back to the same moment, so they never disagree.
    fn losses(&self) -> Vec<String> {
        Vec::new()
    }

    async fn accept_losses(&self, _: u32) -> Result<(), StoreError> {
        Ok(())
    }

    fn problem(&self) -> Option<String> {
        let content = lock(&self.content);
        let server = content.partitions.as_ref()?.frozen.first()?;
        Some(format!("the test has frozen server {server}"))
    }
}
