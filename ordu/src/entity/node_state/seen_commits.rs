//! The highest commit of each shard that this node has seen, as its owner or as a caller. A store
//! that lacks such a commit has lost it.

use std::sync::{Arc, Mutex, RwLock};

use ordu_core::internal::Map;

use crate::entity::store::{CommitId, Shard};
use crate::util::locks::{lock, read, write};

/// Has an entry only for shards that exist.
#[derive(Default)]
pub(crate) struct SeenCommits(RwLock<Map<Shard, SeenCommit>>);

/// The entry of one shard. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct SeenCommit(Arc<Mutex<CommitId>>);

impl SeenCommits {
    pub(crate) fn get(&self, shard: &Shard) -> CommitId {
        read(&self.0).get(shard).map(SeenCommit::get).unwrap_or_default()
    }

    pub(crate) fn entry(&self, shard: &Shard) -> SeenCommit {
        let known = read(&self.0).get(shard).cloned();
        known.unwrap_or_else(|| write(&self.0).get_or_default(shard.clone()).clone())
    }

    pub(crate) fn raise(&self, shard: &Shard, commit: CommitId) {
        let entry = self.entry(shard);
        let mut seen = lock(&entry.0);
        *seen = commit.max(*seen);
    }

    /// Returns the shards of which this node has seen a commit.
    pub(crate) fn shards(&self) -> Vec<Shard> {
        let entries = read(&self.0);
        let written = entries.iter().filter(|(_, seen)| seen.get() != CommitId::default());
        written.map(|(shard, _)| shard.clone()).collect()
    }
}

impl SeenCommit {
    pub(crate) fn get(&self) -> CommitId {
        *lock(&self.0)
    }
}
