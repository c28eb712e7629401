//! A store whose rows are spread over several servers.

use async_trait::async_trait;

use crate::entity::store::{RowId, StoreError};

/// The additional interface of a [`Store`](crate::store::Store) that spans several servers. You
/// only need it if you implement a store.
///
/// The shards of all kinds that have the same number form a **partition**, which is stored on one
/// server. A commit is atomic within its partition. Its writes to each other partition may take
/// effect later, but they do so exactly once, together, and in the order of that shard's commits.
#[async_trait]
pub trait Partitioned: Send + Sync {
    /// Returns a number for the server of each partition, or nothing before the store is prepared.
    ///
    /// A node asks often, so this must not do any I/O. It gives each server its own queue, and
    /// prefers shards that share a server. A stale answer may only cost time: the store must accept
    /// any batch.
    fn servers(&self) -> Vec<u32>;

    /// Delivers the pending writes of the shards that this node opens, and passes their rows to
    /// `arrived`. It retries after failures, and never completes. The node drops it when it stops.
    async fn deliver(&self, arrived: &(dyn Fn(Vec<RowId>) + Sync));

    /// Delivers the pending writes of all shards. Call it before an
    /// [export](crate::store::Store::export), which shows only the rows that have arrived.
    ///
    /// # Errors
    ///
    /// Fails if a server does, or if a [loss](Self::losses) blocks a delivery.
    async fn flush(&self) -> Result<(), StoreError>;

    /// Describes each pair of partitions that disagree about what was delivered, because one of
    /// them has lost writes. Further writes between them wait until the loss is accepted.
    fn losses(&self) -> Vec<String>;

    /// Resumes the deliveries from `partition` that [`losses`](Self::losses) has listed, without
    /// skipping a write that was committed after the loss.
    ///
    /// # Errors
    ///
    /// Fails if a server fails. It is safe to retry.
    async fn accept_losses(&self, partition: u32) -> Result<(), StoreError>;

    /// Names the servers that this node cannot use, and says why.
    fn problem(&self) -> Option<String>;
}
