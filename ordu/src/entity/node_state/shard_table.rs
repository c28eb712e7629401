//! What a node knows about each shard: where it runs, and its highest commit.

use std::sync::{Arc, OnceLock, RwLock};

use ordu_core::internal::Map;
use ordu_core::{ChildId, Scope, Time};

use crate::entity::protocol::{SeenCommit, ShardCaller, ShardRequest};
use crate::entity::store::{CommitId, Shard};
use crate::instance::Instance;
use crate::instance::current::Waiting;
use crate::util::locks::{read, write};

/// A shard that this node owns.
pub(crate) trait LocalShard: Send + Sync {
    /// Returns the child that holds the place of the shard in the cluster.
    fn instance(&self) -> &Instance;

    /// Passes a request to the machine, on the calling thread. No method of an entity runs here.
    fn receive(&self, now: Time, request: ShardRequest, waiting: Waiting, caller: ShardCaller);
}

/// Lists only shards that exist, so that calls to unknown kinds leave nothing behind.
#[derive(Default)]
pub(crate) struct ShardTable {
    by_kind: RwLock<Map<String, Entries>>,
    by_process: RwLock<Map<u64, Arc<dyn LocalShard>>>,
}

/// The shards of one kind, by their number and the number of shards.
type Entries = Map<(u32, u32), Arc<ShardEntry>>;

pub(crate) struct ShardEntry {
    shard: Shard,
    is_listed: bool,
    seen: SeenCommit,
    local: RwLock<Option<Arc<dyn LocalShard>>>,
    child: OnceLock<Option<(Scope, ChildId)>>,
}

/// Lets requests reach a local shard, until it is dropped.
pub(crate) struct Registration<'a> {
    table: &'a ShardTable,
    entry: Arc<ShardEntry>,
    process: u64,
}

impl ShardTable {
    /// Returns a temporary entry if the shard is not listed.
    pub(crate) fn find(&self, kind: &str, number: u32, count: u32) -> Arc<ShardEntry> {
        let listed = read(&self.by_kind)
            .get(kind)
            .and_then(|entries| entries.get(&(number, count)).cloned());
        listed.unwrap_or_else(|| ShardEntry::new(Shard::new(kind, number, count), false))
    }

    /// Returns the entry of a shard that is known to exist.
    pub(crate) fn entry(&self, shard: &Shard) -> Arc<ShardEntry> {
        let found = self.find(shard.kind(), shard.number(), shard.count());
        if found.is_listed {
            return found;
        }
        let mut kinds = write(&self.by_kind);
        let entries = kinds.get_or_default(shard.kind().to_owned());
        let new = || ShardEntry::new(shard.clone(), true);
        Arc::clone(entries.get_or_insert_with((shard.number(), shard.count()), new))
    }

    pub(crate) fn seen(&self, shard: &Shard) -> CommitId {
        self.find(shard.kind(), shard.number(), shard.count()).seen.get()
    }

    pub(crate) fn raise_seen(&self, entry: &ShardEntry, commit: CommitId) {
        if entry.is_listed {
            entry.seen.raise(commit);
        } else {
            self.entry(&entry.shard).seen.raise(commit);
        }
    }

    /// Returns the shards of which this node has seen a commit.
    pub(crate) fn written_shards(&self) -> Vec<Shard> {
        let kinds = read(&self.by_kind);
        let entries = kinds.values().flat_map(Map::values);
        let written = entries.filter(|entry| entry.seen.get() != CommitId::default());
        written.map(|entry| entry.shard.clone()).collect()
    }

    /// Returns the shard of a local process, if that still takes requests.
    pub(crate) fn local(&self, process: u64) -> Option<Arc<dyn LocalShard>> {
        let shard = read(&self.by_process).get(&process).cloned();
        shard.filter(|shard| shard.instance().may_serve())
    }

    pub(crate) fn register(&self, shard: &Shard, local: Arc<dyn LocalShard>) -> Registration<'_> {
        let entry = self.entry(shard);
        let process = local.instance().id().number;
        write(&self.by_process).insert(process, Arc::clone(&local));
        *write(&entry.local) = Some(local);
        Registration { table: self, entry, process }
    }
}

impl ShardEntry {
    fn new(shard: Shard, is_listed: bool) -> Arc<Self> {
        Arc::new(Self {
            shard,
            is_listed,
            seen: SeenCommit::default(),
            local: RwLock::default(),
            child: OnceLock::new(),
        })
    }

    pub(crate) fn shard(&self) -> &Shard {
        &self.shard
    }

    pub(crate) fn seen(&self) -> &SeenCommit {
        &self.seen
    }

    pub(crate) fn local(&self) -> Option<Arc<dyn LocalShard>> {
        read(&self.local).clone()
    }

    /// Returns the cache for the id of the shard's child, which is a hash of its name.
    pub(crate) fn child(&self) -> &OnceLock<Option<(Scope, ChildId)>> {
        &self.child
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        write(&self.table.by_process).remove(&self.process);
        // A later process of the same child can have replaced the entry.
        write(&self.entry.local).take_if(|local| local.instance().id().number == self.process);
    }
}
