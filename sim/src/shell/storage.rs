//! The store of a simulated cluster, and its reactions to faults.

use crate::base::host::Host;
use crate::plan::StoreCondition;

/// Whatever keeps the entities of one simulated cluster: a model of a database server, or a
/// simulated disk on each machine. It outlives the nodes, and the cluster passes faults on to it.
///
/// Like all simulated code, it can't use threads or real sockets.
pub trait Storage: Send + Sync + 'static {
    /// The store that a node uses.
    #[cfg(feature = "entities")]
    type Store: ordu::store::Store
    where
        Self: Sized;

    /// Returns the store for a node that is about to start on `host`.
    #[cfg(feature = "entities")]
    fn connect(&self, host: Host) -> Self::Store
    where
        Self: Sized;

    /// Changes how the store works for `host`. Choose the closest fault that your store can have:
    /// for example, a disk can be full where a server would be down.
    fn set_condition(&self, host: Host, condition: StoreCondition);

    /// Discards what `host` hasn't synced, because it was killed. Does nothing by default.
    fn crash(&self, _host: Host) {}

    /// Gives `host`, which is down, an empty disk. Does nothing by default.
    fn erase_disk(&self, _host: Host) {}
}
