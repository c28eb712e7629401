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
// * `client` brings an operation to the leader, and decides when the node is ready.
// * `host` owns the directory, founds or joins a store, and recovers from errors.
// * `maintenance` times the checkpoints, shortens the log, reclaims space and erases.
// * `space` decides without I/O how much a disk may hold.
// * `reconfiguration` changes the voters.
// * `replica_set` and `bootstrap` decide without I/O which replicas vote, and which node founds.
// * `health` decides without I/O when a replica is muted, hands over, or begins no election.
// * `followers` decides without I/O which follower has lost entries.
// * `term`: terms with a random part, so that equal ids mean equal entries.
// * `replica`, `network`, `runtime`: openraft, and its ways to other replicas and to the runtime.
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
use ordu::store::{Embedded, Manifest, Peers, StoreError};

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

/// A [`Store`](ordu::store::Store) on the disks of one, three or five nodes. It answers while a
/// majority of them does, and waits otherwise.
///
/// A value serves one node. Keep a clone to operate the store through that node.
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

    /// Uses the store of the other members. Such a node can run entities.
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

    /// Names the nodes on which a new store forms, once all of them are present and empty. Give all
    /// nodes the same names. Afterwards, only [`add_replica`](Self::add_replica) and
    /// [`remove_replica`](Self::remove_replica) change the replicas.
    #[must_use]
    pub fn replicas<S: Into<String>>(self, nodes: impl IntoIterator<Item = S>) -> Self {
        Self { named: Some(nodes.into_iter().map(Into::into).collect()), ..self }
    }

    /// Sets how often the replica of this node [erases](Self::erase) deleted data unasked. Default:
    /// 7 days. The period runs on through restarts, and `Duration::MAX` turns it off.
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
    /// Fails after about 2 s without a majority, and names the missing nodes. So do the other
    /// operations.
    pub async fn status(&self) -> Result<Status, StoreError> {
        self.client()?.status().await
    }

    /// Gives a replica to `node`, which must run with a directory. Returns once the replica has
    /// caught up and votes. That goes on if the future is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the node is no member, or is missing for 10 s. In that case it stays on the list.
    pub async fn add_replica(&self, node: &str) -> Result<(), StoreError> {
        let client = self.client()?;
        let node = name(node)?;
        if !client.wire().members().unwrap_or_default().contains(&node) {
            return Err(StoreError::new(format!("{node} is no member; start it first")));
        }
        client.call(Operation::Write(Command::Add(node.clone()))).await?;
        wait_for_state(&client, &node, Some(ReplicaState::Voting)).await
    }

    /// Takes the replica from `node`, which need not run. Returns once the store does not count it.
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

    /// Writes a [`Backup`] to the directory `path` on this machine, while calls are answered. It
    /// has all writes that were answered before. Returns the number of rows.
    ///
    /// # Errors
    ///
    /// Fails if `path` exists, or the leader changes. Nothing has that name then.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<u64, StoreError> {
        Backup::download(&*self.client()?, path.as_ref()).await
    }

    /// Removes all rows and values that have been deleted or overwritten from the files of all
    /// replicas, and returns when they are gone. That goes on if the future is dropped.
    ///
    /// Each replica drops its log and rewrites all its rows while it serves, which also verifies
    /// their checksums. It waits for a running backup to end. Earlier backups stay as they are, and
    /// so do the blocks that the file system has freed.
    ///
    /// The collections and replies of a deleted entity go in the background, within a few minutes.
    /// So wait for that time between the deletion and this call.
    ///
    /// # Errors
    ///
    /// Fails if a replica is missing, or has no room for a copy of its rows. It erases its data as
    /// soon as it can, and the others do so at once. Also fails while a node
    /// [keeps damaged files](ReplicaStatus::keeps_damaged_files).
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
        let advice = "it runs on no node; pass it to `store`, and wait until that node is ready";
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
            return Err(StoreError::new("this value serves another node; create one for each"));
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
        /// The parts refer to the node, which refers to them.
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
        let waiting = || self.problem().unwrap_or_else(|| "this node has not caught up yet".into());
        (!self.client().is_ok_and(|client| client.is_ready())).then(waiting)
    }

    fn problem(&self) -> Option<String> {
        let host = self.host()?;
        let problem = host.last_error().or_else(|| host.obstacle());
        let problem = problem.or_else(|| self.client().ok()?.problem());
        let space = self.client().ok().and_then(|client| client.space_warning());
        let problems = Vec::from_iter(problem.into_iter().chain(space).chain(host.warnings()));
        (!problems.is_empty()).then(|| problems.join("; also, "))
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
        f.debug_struct("Raft").field("place", &self.location).finish_non_exhaustive()
    }
}

fn name(node: &str) -> Result<NodeId, StoreError> {
    NodeId::new(node).map_err(|error| StoreError::new(format!("replica {node:?}: {error}")))
}
