//! Where [entities](crate::Node::entity) keep their records.
//!
//! The cluster proposes an owner for each shard, and the store decides. An owner begins with
//! [`Store::open`], which raises the epoch of the shard. The store refuses each commit of an older
//! epoch, so safety needs no lease and no clock. Temporal fences its history shards in this way.

pub mod conformance;
mod embedded;
mod memory;

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
pub use ordu_core::entity::store::{Commit, DueQuery, Key, Record, Shard};
pub use ordu_core::messages::Payload;
use ordu_core::{Blob, WallTime};
use serde::{Deserialize, Serialize};

pub use crate::store::embedded::{Embedded, PEER_BYTES_MAX, Peers};
pub use crate::store::memory::{Fault, MemoryStore};

/// Durable records, which only the latest owner of their shard can change.
///
/// Each operation must be linearizable for each shard. It can fail or hang at any point, and can
/// still take effect after its future was dropped. The node repeats it until it succeeds.
///
/// A batch has up to 4,096 items, and should cost one round trip. Batches of several nodes can name
/// the same shards in any order, and must not deadlock.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Creates or migrates the store. A new store keeps `proposed` forever. Returns what the store
    /// keeps. Many nodes can do this at the same moment.
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError>;

    /// Raises the epoch of each shard durably, and returns the new epochs in order. Each shard
    /// occurs once. The first epoch is 1. Each commit of an older epoch takes effect before this
    /// operation returns, or never.
    async fn open(&self, shards: &[Shard]) -> Result<Vec<u64>, StoreError>;

    /// Returns for each key, in order, the epoch of its shard and the bytes of its record. Both are
    /// of one moment. A shard that was never opened has the epoch 0.
    async fn load(&self, keys: &[(Shard, Key)]) -> Result<Vec<(u64, Option<Blob>)>, StoreError>;

    /// Returns for each commit, in order, whether its epoch is the current one of its shard.
    ///
    /// If so, its writes are durable. They take effect all at once, and only if no commit with
    /// writes, the same epoch and the same or a higher sequence has taken effect. So a commit can
    /// be repeated. A shard can occur several times, with different epochs.
    ///
    /// An idle node checks all its epochs by commits without writes. Such a commit should write
    /// nothing, and wait for no lock.
    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError>;

    /// Returns for each query, in order, a page of keys with their [due times](Record::due). A page
    /// is sorted, and is shorter than its limit only if no further record matches.
    async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<(WallTime, Key)>>, StoreError>;

    /// Returns the first `limit` keys of `kind` that [are listed](Record::is_listed) and follow
    /// `after`, in their order.
    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError>;

    /// Returns up to `limit` records of all kinds, also unlisted ones, in a fixed order of the
    /// store's choice. `after` has the kind and the key of the last record of the previous page,
    /// which may be gone. A page can be short to bound its bytes. Only an empty page is the end.
    ///
    /// A store that was never prepared returns no records, and stays unprepared.
    async fn export(
        &self,
        after: Option<&(String, Key)>,
        limit: usize,
    ) -> Result<Vec<(String, Key, Record)>, StoreError>;

    /// Returns the part that runs inside the node, for a store without a server. Default: `None`.
    fn embedded(&self) -> Option<Arc<dyn Embedded>> {
        None
    }
}

/// An operation of a [`Store`] has failed, and may have taken effect.
///
/// Errors are equal if their kinds and their texts are.
#[derive(Clone, Debug)]
pub struct StoreError {
    kind: StoreErrorKind,
    reason: String,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

/// The class of a [`StoreError`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// The data belongs to another cluster or node, or has another number of shards or format.
    Mismatch,
    /// A file is damaged.
    Damaged,
    /// Another program has opened the file.
    InUse,
    /// The disk has no room.
    Full,
    /// Any other failure, such as a store that does not answer.
    Other,
}

impl StoreError {
    /// `reason` says what is wrong and what to do. Callers and health reports show it.
    pub fn new(reason: impl Into<String>) -> Self {
        Self::with_kind(StoreErrorKind::Other, reason)
    }

    /// Like [`StoreError::new`], for an error that a program can tell apart.
    pub fn with_kind(kind: StoreErrorKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), source: None }
    }

    /// Attaches the cause, which [`Error::source`] returns. Callers and health reports do not show
    /// it, so the reason must be complete without it.
    #[must_use]
    pub fn with_source(self, source: impl Error + Send + Sync + 'static) -> Self {
        Self { source: Some(Arc::new(source)), ..self }
    }

    /// Returns the class of the error.
    pub fn kind(&self) -> StoreErrorKind {
        self.kind
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.source.as_deref()?)
    }
}

impl PartialEq for StoreError {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind && self.reason == other.reason
    }
}

impl Eq for StoreError {}

/// What all users of a store must agree on.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// The name of the cluster.
    pub cluster: String,
    /// The number of shards of each kind.
    pub shards: u32,
    /// A random number, by which nodes detect that they use different stores.
    pub id: u64,
}

impl Manifest {
    /// Checks that a node which proposes `own` can use the store of this manifest.
    ///
    /// # Errors
    ///
    /// Fails if the cluster or the number of shards differs.
    pub fn admit(&self, own: &Self) -> Result<(), StoreError> {
        let Self { cluster, shards, .. } = self;
        let reason = if *cluster != own.cluster {
            format!("it belongs to cluster {cluster:?}; give {:?} its own store", own.cluster)
        } else if *shards != own.shards {
            format!("it has {shards} shards, not {}; set `.shards({shards})`", own.shards)
        } else {
            return Ok(());
        };
        Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason))
    }
}
