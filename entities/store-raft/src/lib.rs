//! Keeps the [entities](ordu::Node::entity) of a cluster on the disks of its nodes.
//!
//! ```
//! # fn with_store(builder: ordu::NodeBuilder) -> ordu::NodeBuilder {
//! builder.store(ordu_store_raft::Raft::new("data").replicas(["a", "b", "c"]))
//! # }
//! ```
//!
//! Consensus is Raft (Ongaro and Ousterhout, USENIX ATC 2014), by openraft. The rows are in
//! lsm-tree, the engine of fjall.

#![cfg_attr(docsrs, feature(doc_cfg))]

// The store has an embedded part, which the node mounts, runs, and connects to its peers
// (`ordu/src/entity/store/embedded.rs`). The modules, from the top down:
//
// * This file, `store`, `backup`: the public types. Each method becomes an operation.
// * `client` routes an operation to the leader, and decides when the node is ready.
// * `host` owns the directory, bootstraps or joins a store, and recovers from errors.
// * `maintenance` schedules checkpoints, truncates the log, reclaims space and erases.
// * `space` decides without I/O how much a disk may hold.
// * `reconfiguration` changes the voters.
// * `replica_set` and `bootstrap` decide without I/O which replicas vote, and which node creates a
//   new store.
// * `health` decides without I/O when a replica is muted, transfers leadership, or delays an
//   election.
// * `followers` decides without I/O which follower has lost entries.
// * `term`: terms with a random part, so that equal ids mean equal entries.
// * `replica`, `network`, `runtime`: openraft, and its adapters for the network and the runtime.
// * `wire`, `protocol`: messages of any size, over the sessions of the node.
// * `log`, `frame`: the log and the vote, in files of frames with checksums.
// * `machine`, `rows`: the epochs and the rows.
// * `disk`, `engine`: the threads, and the traits of files and trees.

mod backup;
mod bootstrap;
mod client;
mod disk;
mod engine;
mod followers;
mod frame;
mod health;
mod host;
mod locks;
mod log;
mod machine;
mod maintenance;
mod network;
mod protocol;
mod reconfiguration;
mod replica;
mod replica_set;
mod rows;
mod runtime;
mod space;
mod store;
mod term;
#[cfg(test)]
mod tests;
mod wire;

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join;
use ordu::NodeId;
use ordu::config::Runtime;
use ordu::internal::store::{Embedded, Manifest, Peers};
use ordu::store::StoreError;

pub use crate::backup::{Backup, Recovery};
use crate::client::Client;
use crate::disk::DiskLocation;
pub use crate::disk::SimulatedDisk;
use crate::host::ReplicaHost;
use crate::locks::lock;
use crate::protocol::{Command, NodeNames, Operation, Response, list, wrong_response};
pub use crate::protocol::{ReplicaState, ReplicaStatus, Status};
use crate::runtime::sleep;
pub use crate::space::DiskUsage;
use crate::space::Pressure;

const ERASURE_PERIOD: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A [`Store`](ordu::store::Store) that is replicated on the disks of one, three or five nodes. It
/// is available while a majority of them is up. Otherwise, operations wait.
///
/// Each node needs its own `Raft` value. Keep a clone if you want to check the status, take backups
/// or change the replicas through that node.
///
/// # Disk space and memory
///
/// A replica needs twice the size of its data, plus 192 MiB. Once one replica lacks that, the store
/// is full. It then refuses turns that add an entity, a message, a timer, a job or an idempotency
/// key, write an entry of a map or a log, or enlarge a state. A call that is already committing can
/// end with an unknown outcome instead. The store always accepts a turn that deletes its entity,
/// and the outcome of a running job. If another program fills a disk until less than 64 MiB remain,
/// that replica counts as failed, and the store keeps growing on the others.
///
/// A replica caches its files in 16 to 256 MiB of memory, depending on the number of cores.
///
/// # Failures
///
/// * **A slow disk.** A leader whose syncs keep taking 0.4 s or more transfers its leadership, if a
///   majority has fast disks.
/// * **I/O errors.** The replica closes its files, and keeps trying to reopen them.
/// * **A damaged file.** The replica stops when it reads or compacts the damaged part, and copies
///   the data from the others. It keeps its old files in a directory `set-aside-…`, so the disk
///   needs space for both. A single replica cannot repair itself. After a power loss, damage to the
///   last second of writes looks like an unfinished write, which only other replicas can supply.
/// * **Lost writes.** A replica loses writes that it has confirmed if you put an old copy of its
///   directory back, or if its disk ignores syncs. Usually the leader sends them again. But if that
///   replica forms a majority with others that lack the writes, they are lost. A replica that has
///   applied them sets its files aside, and [`Backup::recover`] can read those. If it has restarted
///   or received a full copy meanwhile, it can drop the writes without a report.
/// * **The wrong directory.** The node does not start if the directory is already open, or belongs
///   to another node or cluster.
/// * **Two stores in one cluster.** Stores that formed separately never merge. Stop all nodes, and
///   keep one of them.
///
/// When you stop the whole cluster, the last node has no majority, so it logs warnings and takes a
/// few seconds longer to shut down. No stored data is lost.
///
/// # Platforms
///
/// On Windows, the store doesn't know the size of the disk, so it neither warns nor refuses writes.
/// It does not restrict access to its files there, and a power loss can undo a backup that has just
/// finished. On macOS, a large store needs a higher `ulimit -n`.
#[derive(Clone)]
pub struct Raft {
    /// `None` on a node without a disk.
    location: Option<DiskLocation>,
    /// The replicas of a new store; `None` for this node alone.
    named: Option<Vec<String>>,
    erasure_period: Duration,
    parts: Arc<Mutex<Parts>>,
}

/// Empty unless the node runs.
#[derive(Clone, Default)]
struct Parts {
    host: Option<Arc<ReplicaHost>>,
    client: Option<Arc<Client>>,
}

impl Raft {
    /// Keeps a replica in `directory`, which is created if it is missing. Without
    /// [`replicas`](Self::replicas), the store has only this one.
    pub fn new(directory: impl AsRef<Path>) -> Self {
        Self::at(Some(DiskLocation::Directory(DiskLocation::store_in(directory.as_ref()))))
    }

    /// Creates a store without a local replica, which uses the replicas of other members. The node
    /// can still run entities.
    pub fn without_disk() -> Self {
        Self::at(None).replicas::<String>([])
    }

    /// Like [`Raft::new`], for a simulation.
    pub fn simulated(disk: &SimulatedDisk) -> Self {
        Self::at(Some(DiskLocation::Simulated(disk.clone())))
    }

    fn at(location: Option<DiskLocation>) -> Self {
        Self { location, named: None, erasure_period: ERASURE_PERIOD, parts: Arc::default() }
    }

    /// Sets the nodes that hold the initial replicas. A new store forms once all of them are
    /// running with empty directories.
    ///
    /// Give all nodes the same list. After the store has formed, only
    /// [`add_replica`](Self::add_replica) and [`remove_replica`](Self::remove_replica) change the
    /// replicas.
    #[must_use]
    pub fn replicas<S: Into<String>>(self, nodes: impl IntoIterator<Item = S>) -> Self {
        Self { named: Some(nodes.into_iter().map(Into::into).collect()), ..self }
    }

    /// Sets how often this node's replica automatically [erases](Self::erase) deleted data.
    /// Restarts don't reset the period, and `Duration::MAX` turns it off. Default: 7 days.
    ///
    /// Each erasure rewrites all rows. So with a period of a day, a store of 10 GB writes 10 GB a
    /// day on each replica.
    #[must_use]
    pub fn erase_every(self, period: Duration) -> Self {
        Self { erasure_period: period, ..self }
    }

    /// Asks the leader for the state of each replica.
    ///
    /// # Errors
    ///
    /// Without a majority, this and all other operations fail after about 2 s, and name the missing
    /// nodes.
    pub async fn status(&self) -> Result<Status, StoreError> {
        self.client()?.status().await
    }

    /// Adds a replica on `node`, which must be running with a directory. Returns once the replica
    /// has caught up and become a voter. The change continues if the future is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the node is not a member, or is unreachable for 10 s. An unreachable node stays on
    /// the list of replicas.
    pub async fn add_replica(&self, node: &str) -> Result<(), StoreError> {
        let client = self.client()?;
        let node = name(node)?;
        if !client.wire().members().unwrap_or_default().contains(&node) {
            return Err(StoreError::new(format!("{node} is not a member; start it first")));
        }
        client.call(Operation::Write(Command::Add(node.clone()))).await?;
        wait_for_state(&client, &node, Some(ReplicaState::Voting)).await
    }

    /// Removes the replica of `node`, which does not have to be running. Returns once it no longer
    /// counts towards the majority.
    ///
    /// # Errors
    ///
    /// Fails if the node has no replica or the last one, or if the others have no majority.
    pub async fn remove_replica(&self, node: &str) -> Result<(), StoreError> {
        let client = self.client()?;
        let node = name(node)?;
        if client.status().await?.replicas.iter().all(|replica| replica.node != node) {
            return Err(StoreError::new(format!("{node} has no replica; see the status")));
        }
        client.call(Operation::Write(Command::Remove(node.clone()))).await?;
        wait_for_state(&client, &node, None).await
    }

    /// Writes a [`Backup`] to the directory `path` on this machine, while the store keeps serving.
    /// The backup contains every write that was acknowledged before this call. Returns the number
    /// of rows.
    ///
    /// # Errors
    ///
    /// Fails if `path` exists or the leader changes. A failure leaves no partial backup at `path`.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<u64, StoreError> {
        Backup::download(&*self.client()?, path.as_ref()).await
    }

    /// Removes all rows and values that have been deleted or overwritten from the files of all
    /// replicas, and returns when they are gone. The erasure continues if the future is dropped.
    ///
    /// Each replica drops its log and rewrites all its rows while it serves, which also verifies
    /// their checksums. It waits for a running backup to end. Earlier backups stay as they are, and
    /// so do the blocks that the file system has freed.
    ///
    /// A deleted entity's collections and replies are removed in the background, which takes a few
    /// minutes. Wait that long after a deletion before you call this.
    ///
    /// # Errors
    ///
    /// Fails if a replica is missing, or has no space for a copy of its rows. That replica erases
    /// its data as soon as it can, and the others don't wait for it. Also fails while a node [keeps
    /// damaged files](ReplicaStatus::keeps_damaged_files).
    pub async fn erase(&self) -> Result<(), StoreError> {
        let client = self.client()?;
        let Response::Position(position) = client.call(Operation::Write(Command::Erase)).await?
        else {
            return Err(wrong_response());
        };
        loop {
            let mut replicas = client.status().await?.replicas;
            replicas.retain(|replica| replica.erased < position || replica.keeps_damaged_files);
            if replicas.is_empty() {
                return Ok(());
            }
            let is_stuck = |replica: &ReplicaStatus| {
                replica.state == ReplicaState::Missing
                    || replica.keeps_damaged_files
                    || replica.usage.pressure() == Pressure::Overrun
            };
            if replicas.iter().all(is_stuck) {
                let nodes = list(replicas.iter().map(|replica| &replica.node));
                return Err(StoreError::new(format!(
                    "the replicas of {nodes} still have the data, because they are missing, out \
                     of disk space, or keep damaged files; see their health, and try again"
                )));
            }
            sleep(client.runtime(), Duration::from_millis(100)).await;
        }
    }

    async fn call(&self, operation: Operation) -> Result<Response, StoreError> {
        self.client()?.call(operation).await
    }

    fn client(&self) -> Result<Arc<Client>, StoreError> {
        let advice = "it is not running on a node; pass it to `NodeBuilder::store`, and wait until that \
             node is ready";
        lock(&self.parts).client.clone().ok_or_else(|| StoreError::new(advice))
    }

    fn host(&self) -> Option<Arc<ReplicaHost>> {
        lock(&self.parts).host.clone()
    }
}

async fn wait_for_state(
    client: &Client,
    node: &NodeId,
    goal: Option<ReplicaState>,
) -> Result<(), StoreError> {
    let mut active = client.runtime().now();
    loop {
        let replicas = client.status().await?.replicas;
        let now = client.runtime().now();
        let state =
            replicas.iter().find(|replica| replica.node == *node).map(|replica| replica.state);
        if state == goal {
            return Ok(());
        } else if replicas.iter().any(|replica| replica.state == ReplicaState::CatchingUp) {
            active = now;
        } else if active + Duration::from_secs(10) < now {
            let advice = "the change waits for a missing replica; start it with a directory";
            return Err(StoreError::new(format!("{advice}, or remove it")));
        }
        sleep(client.runtime(), Duration::from_millis(100)).await;
    }
}

#[async_trait]
impl Embedded for Raft {
    async fn mount(
        &self,
        node: &NodeId,
        proposed: &Manifest,
        runtime: &Arc<dyn Runtime>,
    ) -> Result<(), StoreError> {
        if self.client().is_ok() {
            return Err(StoreError::new(
                "this `Raft` value already belongs to another node; create one for each node",
            ));
        }
        *lock(&self.parts) = Parts::default();
        let named: NodeNames = match &self.named {
            Some(nodes) => nodes.iter().map(|node| name(node)).collect::<Result<_, _>>()?,
            None => [node.clone()].into(),
        };
        let host = ReplicaHost::mount(
            node,
            proposed,
            self.location.clone(),
            named,
            self.erasure_period,
            Arc::clone(runtime),
        );
        let host = Arc::new(host.await?);
        lock(&self.parts).host = Some(host);
        Ok(())
    }

    fn run(self: Arc<Self>, peers: Arc<dyn Peers>) -> ordu::config::BoxFuture<()> {
        /// Breaks the reference cycle between the parts and the node when it is dropped.
        struct Running(Arc<Raft>);

        impl Drop for Running {
            fn drop(&mut self) {
                *lock(&self.0.parts) = Parts::default();
            }
        }

        let host = self.host().expect("`mount` has succeeded");
        let client = Arc::new(Client::new(Arc::clone(&host), peers));
        lock(&self.parts).client = Some(Arc::clone(&client));
        let running = Running(self);
        Box::pin(async move {
            let _running = running;
            join(host.run(client.wire()), client.watch()).await;
        })
    }

    async fn handle_request(&self, from: &NodeId, request: &[u8]) -> Vec<u8> {
        let Some(host) = self.host() else { return Vec::new() };
        let Ok(client) = self.client() else { return Vec::new() };
        client.wire().answer(from, request, |request| host.answer(request)).await
    }

    fn not_ready_reason(&self) -> Option<String> {
        let waiting = || {
            let first = self.problems().into_iter().next();
            first.unwrap_or_else(|| "this node has not caught up yet".into())
        };
        (!self.client().is_ok_and(|client| client.is_ready())).then(waiting)
    }

    fn problems(&self) -> Vec<String> {
        let Some(host) = self.host() else { return Vec::new() };
        let problem = host.last_error().or_else(|| host.obstacle());
        let problem = problem.or_else(|| self.client().ok()?.problem());
        let space = self.client().ok().and_then(|client| client.space_warning());
        problem.into_iter().chain(space).chain(host.warnings()).collect()
    }

    fn is_full(&self) -> bool {
        lock(&self.parts).client.as_ref().is_some_and(|client| client.is_full())
    }

    async fn transfer_leadership(&self) {
        if let Some(replica) = self.host().and_then(|host| host.replica()) {
            replica.transfer_leadership().await;
        }
    }
}

impl fmt::Debug for Raft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Raft").field("location", &self.location).finish_non_exhaustive()
    }
}

fn name(node: &str) -> Result<NodeId, StoreError> {
    NodeId::new(node).map_err(|error| StoreError::new(format!("replica {node:?}: {error}")))
}
