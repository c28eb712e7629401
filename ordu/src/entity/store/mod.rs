//! The storage interface for [entities](crate::Node::entity).
//!
//! The cluster proposes an owner for each shard, and the store decides. An owner begins with
//! [`Store::open`], which raises the epoch of the shard. The store refuses each commit of an older
//! epoch, so safety needs no lease and no clock. Temporal fences its history shards in this way.

#[cfg(feature = "unstable-store")]
pub mod conformance;
mod embedded;
pub(crate) mod memory;
mod partitioned;

use std::num::NonZeroUsize;
use std::sync::Arc;

use async_trait::async_trait;
use ordu_core::Blob;
pub use ordu_core::messages::Payload;
use ordu_shards::store::DEFAULT_CONCURRENCY;
pub use ordu_shards::store::{
    Commit, CommitId, Due, DueQuery, DueRow, Fence, HeartbeatUpdate, Key, PAGE_BYTES, Page,
    ROW_KEY_BYTES_MAX, Read, Row, RowId, RowRange, Selection, Shard,
};
use serde::{Deserialize, Serialize};

pub use crate::entity::store::embedded::{Embedded, PEER_BYTES_MAX, Peers};
pub use crate::entity::store::memory::{Fault, MemoryStore};
pub use crate::entity::store::partitioned::Partitioned;
pub use crate::node::store_error::{StoreError, StoreErrorKind};

/// Durable, ordered rows, which only the latest owner of a shard can write.
///
/// Each row belongs to one entity, and has a key within it. The row with the empty key is the
/// record of the entity. One entity can have billions of rows, so operations must use an index
/// instead of scanning rows that they don't return.
///
/// Each operation must be linearizable for each shard. It can fail or hang at any point, and can
/// still take effect after its future was dropped. The node retries it until it succeeds.
///
/// A batch has up to 4,096 items, and should cost one round trip. Batches of several nodes can name
/// the same shards in any order, and must not deadlock. The commits of one batch have up to 16 MiB
/// together, in up to 200,000 writes.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Creates or migrates the store, and returns its manifest. A new store adopts `proposed`
    /// permanently. Several nodes may call this concurrently.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError>;

    /// Raises the epoch of each shard durably by `step`, and returns the new epochs in order. Each
    /// shard occurs once, and begins with the epoch 0. Each commit of an older epoch takes effect
    /// before this operation returns, or never.
    ///
    /// The step is at least 1. Nodes draw it at random, so that a store which has lost an open does
    /// not return that epoch again.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn open(&self, shards: &[Shard], step: u64) -> Result<Vec<u64>, StoreError>;

    /// Returns a page for each read, in order. Each page, including its epoch, must come from one
    /// consistent snapshot.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn read(&self, reads: &[Read]) -> Result<Vec<Page>, StoreError>;

    /// Applies `commits`, and returns for each one, in order, whether it was accepted. A commit is
    /// accepted if its epoch is the shard's current epoch and all lower sequence numbers of that
    /// epoch have been applied. [`Fence`] implements these rules.
    ///
    /// An accepted commit's writes must be atomic and durable. Skip the writes if a commit with
    /// writes, the same epoch and the same or a higher sequence number has already been applied,
    /// which makes retries idempotent. A batch can contain the same shard several times, with
    /// different epochs.
    ///
    /// A commit can write rows of other shards, and only its own epoch counts for them. Two commits
    /// that write to each other's shards must not deadlock. In a [`Partitioned`] store, those rows
    /// may appear later.
    ///
    /// A store that can lose commits under running nodes also refuses a new commit if an
    /// [expected](Commit::expected) row is missing. A store that [is full](Embedded::is_full) may
    /// refuse one that [grows](Commit::grows).
    ///
    /// An idle node checks all its epochs by commits without writes. Such a commit should write
    /// nothing, and wait for no lock.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError>;

    /// Returns for each query, in order, the rows of its queue that it
    /// [matches](DueQuery::matches). They are sorted, and fewer than the limit only if no further
    /// row matches.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError>;

    /// Returns the first `limit` keys of `kind` that [are listed](Row::is_listed) and follow
    /// `after`, in their order.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError>;

    /// Returns each kind of which a shard has ever been opened, once and in any order. A node asks
    /// this when it starts, to find the stored calls of a kind that its release has dropped.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn kinds(&self) -> Result<Vec<String>, StoreError>;

    /// Returns up to `limit` rows of all kinds, in a fixed order of the store's choice. `after` is
    /// the last row of the previous page, which may be gone. A page can be short to bound its
    /// bytes. Only an empty page marks the end.
    ///
    /// A store that was never prepared returns no rows, and stays unprepared.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn export(
        &self,
        after: Option<&RowId>,
        limit: usize,
    ) -> Result<Vec<(RowId, Row)>, StoreError>;

    /// Applies `heartbeat`, and then returns each member with its heartbeat record, in any order.
    /// Each node calls this twice a second, so it should be cheap.
    ///
    /// The records decide which side of a network partition keeps the shards. A store that only one
    /// side can reach, such as one based on Raft, may keep no records and return none. The call
    /// must still fail or hang while the node cannot reach the store.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    async fn heartbeat(&self, heartbeat: &HeartbeatUpdate) -> Result<Vec<(u64, Blob)>, StoreError>;

    /// Returns how many commits one node may have in flight. Reads have the same number again, so
    /// they never wait for a commit. A higher number gives smaller batches. Default: 2.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    fn concurrency(&self) -> NonZeroUsize {
        DEFAULT_CONCURRENCY
    }

    /// Returns the part that runs inside the node, for a store without a server. Default: `None`.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    fn embedded(&self) -> Option<Arc<dyn Embedded>> {
        None
    }

    /// Returns the additional interface of a store that spans several servers. A store that wraps
    /// another one must forward this method. Default: `None`.
    #[cfg_attr(not(feature = "unstable-store"), doc(hidden))]
    fn partitioned(&self) -> Option<&dyn Partitioned> {
        None
    }
}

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
