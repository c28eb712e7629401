//! The files of this node, and the replica on them. The host founds or joins a store, and opens the
//! files again after a full disk.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all};
use ordu::NodeId;
use ordu::config::Runtime;
use ordu::store::{Manifest, StoreError, StoreErrorKind};
use tokio::sync::SetOnce;

use crate::compaction::compact;
use crate::disk::{Directory, Disk, Label, Place, Worker};
use crate::founder::{Founding, check_founder};
use crate::locks::lock;
use crate::log::Log;
use crate::machine::Machine;
use crate::protocol::{Answer, DiskState, Identity, Names, Presence, Request};
use crate::reconfiguration::reconfigure;
use crate::replica::{Replica, ReplicaSetup, engine_error};
use crate::runtime::{Scope, random, sleep, within};
use crate::wire::Wire;

const TICK: Duration = Duration::from_millis(100);

/// A disk hangs if one job of a worker takes so many ticks. A frozen node misses its ticks.
const HANG_TICKS: [(Worker, u32); 3] =
    [(Worker::Log, 15), (Worker::Read, 15), (Worker::Write, 300)];

const REOPEN_PAUSE: Duration = Duration::from_secs(2);
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Host {
    node: NodeId,
    /// The manifest by the settings of this node. The file must agree with it.
    proposed: Manifest,
    /// `None` on a node without a disk.
    place: Option<Place>,
    /// The replicas of a new store.
    named: Names,
    runtime: Arc<dyn Runtime>,
    state: Mutex<HostState>,
}

#[derive(Default)]
struct HostState {
    /// `None` while the file is closed.
    file: Option<Arc<Mounted>>,
    /// `None` until the file belongs to a store, and after a failure.
    replica: Option<Arc<Replica>>,
    /// Why this node has no working replica.
    trouble: Option<String>,
    /// Why this node founds no store.
    obstacle: Option<String>,
}

/// An open directory.
struct Mounted {
    disk: Disk,
    log: Log,
    machine: Machine,
    /// `None` if the file was no replica as it was opened.
    identity: Option<Identity>,
    /// The group that an empty file joins.
    invitation: SetOnce<u64>,
}

/// Counts for how many ticks a worker has run the same job.
struct HangWatch {
    worker: Worker,
    job: Option<u64>,
    ticks: u32,
    limit: u32,
}

impl HangWatch {
    fn new(worker: Worker, limit: u32) -> Self {
        Self { worker, job: None, ticks: 0, limit }
    }

    /// Returns whether the worker hangs.
    fn tick(&mut self, disk: &Disk) -> bool {
        let last = std::mem::replace(&mut self.job, disk.current_job(self.worker));
        let is_same = self.job.is_some() && self.job == last;
        self.ticks = if is_same { self.limit.min(self.ticks + 1) } else { 0 };
        self.ticks == self.limit
    }
}

/// Ends the replica and closes the file, also if the node drops the task.
struct StopGuard<'a> {
    host: &'a Host,
    scope: Arc<Scope>,
}

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.scope.end();
        let mut state = lock(&self.host.state);
        state.replica = None;
        if let Some(file) = state.file.take() {
            drop(file.disk.close());
        }
    }
}

impl Host {
    pub(crate) async fn mount(
        node: &NodeId,
        proposed: &Manifest,
        place: Option<Place>,
        named: Names,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, StoreError> {
        let host = Self {
            node: node.clone(),
            proposed: proposed.clone(),
            place,
            named,
            runtime,
            state: Mutex::default(),
        };
        host.open().await?;
        Ok(host)
    }

    pub(crate) fn node(&self) -> &NodeId {
        &self.node
    }

    pub(crate) fn named(&self) -> &Names {
        &self.named
    }

    pub(crate) fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.runtime
    }

    async fn tick(&self) {
        sleep(&*self.runtime, TICK).await;
    }

    async fn open(&self) -> Result<(), StoreError> {
        let Some(place) = self.place.clone() else { return Ok(()) };
        let disk = Disk::open(place, Some(&self.runtime)).await?;
        let own = (self.proposed.cluster.clone(), self.node.clone());
        let Label { owner, identity, .. } =
            disk.run(Worker::Log, |directory| Ok(directory.label())).await?;
        if let Some((cluster, node)) = owner.filter(|owner| *owner != own) {
            let owner = format!("node {node} of cluster {cluster:?}");
            let reason = format!("its directory belongs to {owner}; give each node its own");
            return Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason));
        }
        let log = Log::open(disk.clone()).await?;
        let machine = Machine::open(disk.clone()).await?;
        if let Some(manifest) = machine.with_head(|head| head.manifest.clone()) {
            manifest.admit(&self.proposed)?;
        }
        let claim = move |directory: &Directory| directory.relabel(|label| label.owner = Some(own));
        disk.run(Worker::Log, claim).await?;
        let invitation = SetOnce::new();
        let file = Mounted { disk, log, machine, identity, invitation };
        lock(&self.state).file = Some(Arc::new(file));
        Ok(())
    }

    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        lock(&self.state).replica.clone()
    }

    /// Returns the group id of the file, also before its replica runs.
    pub(crate) fn group_id(&self) -> Option<u64> {
        let state = lock(&self.state);
        let stored = state.file.as_ref().and_then(|file| file.identity);
        let running = state.replica.as_ref().map(|replica| replica.identity());
        Some(stored.or(running)?.group_id)
    }

    /// Returns whether this node may begin to use a store. A named node first binds its file to it.
    /// Otherwise it could use that store today, and found an empty one when it is alone tomorrow.
    pub(crate) fn may_use(&self, group_id: u64) -> bool {
        if self.place.is_some() && self.named.contains(&self.node) {
            self.invite(group_id);
            return self.group_id() == Some(group_id);
        }
        true
    }

    /// Lets an empty file join a store.
    fn invite(&self, group_id: u64) {
        if let DiskState::Empty = self.disk_state()
            && let Some(file) = &lock(&self.state).file
        {
            file.invitation.set(group_id).ok();
        }
    }

    pub(crate) fn trouble(&self) -> Option<String> {
        lock(&self.state).trouble.clone()
    }

    pub(crate) fn obstacle(&self) -> Option<String> {
        lock(&self.state).obstacle.clone()
    }

    pub(crate) async fn run(&self, wire: &Arc<Wire>) {
        loop {
            let Some(file) = lock(&self.state).file.clone() else { return };
            let guard = StopGuard { host: self, scope: Scope::new(Arc::clone(&self.runtime)) };
            let mut error = tokio::select! {
                biased;
                error = self.watch(&file.disk) => error,
                Err(error) = self.serve(&file, wire, &guard.scope) => error,
            };
            drop(guard);
            // After a failed sync, the cache of the system can show data that the disk lacks.
            let may_reopen =
                file.disk.failure().is_none_or(|failure| failure.kind() == StoreErrorKind::Full);
            error = file.disk.failure().cloned().unwrap_or(error);
            tracing::error!(%error, "the replica of this node has stopped");
            drop(file);
            loop {
                lock(&self.state).trouble = Some(format!("this replica has stopped: {error}"));
                sleep(&*self.runtime, REOPEN_PAUSE).await;
                if may_reopen {
                    let Err(again) = self.open().await else { break };
                    error = again;
                }
            }
        }
    }

    /// Mutes the replica while its disk hangs. Returns when the disk or openraft has failed.
    async fn watch(&self, disk: &Disk) -> StoreError {
        let mut watches = HANG_TICKS.map(|(worker, limit)| HangWatch::new(worker, limit));
        loop {
            let hangs = watches.each_mut().map(|watch| watch.tick(disk)).contains(&true);
            lock(&self.state).trouble = hangs.then(|| "the disk of this node hangs".into());
            if let Some(error) = disk.failure() {
                return error.clone();
            }
            if let Some(replica) = self.replica() {
                replica.network().set_muted(hangs);
                replica.expire_backups();
                if let Err(error) = replica.with_metrics(|metrics| metrics.running_state.clone()) {
                    return engine_error(error);
                }
            }
            self.tick().await;
        }
    }

    async fn serve(
        &self,
        file: &Mounted,
        wire: &Arc<Wire>,
        scope: &Arc<Scope>,
    ) -> Result<(), StoreError> {
        let identity = match file.identity {
            Some(identity) => identity,
            None => {
                let replica = random(&*self.runtime);
                let group_id = tokio::select! {
                    biased;
                    group_id = file.invitation.wait() => *group_id,
                    () = self.wait_until_founder(wire) => replica,
                };
                let identity = Identity { group_id, replica };
                let enroll = move |label: &mut Label| label.identity = Some(identity);
                file.disk.run(Worker::Log, move |directory| directory.relabel(enroll)).await?;
                if group_id == replica {
                    let has_backup = file.machine.with_head(|head| head.manifest.is_some());
                    tracing::info!(has_backup, "this node founds a new store");
                }
                identity
            }
        };
        let setup = ReplicaSetup {
            node: self.node.clone(),
            identity,
            named: self.named.clone(),
            log: file.log.clone(),
            machine: file.machine.clone(),
        };
        let runtime = &self.runtime;
        let replica =
            Replica::start(setup, Arc::clone(wire), Arc::clone(runtime), Arc::clone(scope)).await?;
        {
            let mut state = lock(&self.state);
            assert!(state.replica.is_none(), "a file has one running replica");
            state.replica = Some(Arc::clone(&replica));
            state.obstacle = None;
        }
        let compaction = compact(&replica, &file.log, &**runtime);
        scope.enter(join(compaction, reconfigure(&replica, wire, &**runtime))).await;
        Ok(())
    }

    async fn wait_until_founder(&self, wire: &Wire) {
        if !self.named.contains(&self.node) {
            return pending().await;
        }
        loop {
            if let Some(members) = wire.members() {
                let probe = async |node| {
                    let answer = self.ask(wire, &node, Request::Probe, PROBE_TIMEOUT).await;
                    if let Answer::Presence(found) = answer { Some((node, found)) } else { None }
                };
                let nodes = &Names::from_iter(members) | &self.named;
                let answers = join_all(nodes.into_iter().map(probe)).await;
                let answers = BTreeMap::from_iter(answers.into_iter().flatten());
                lock(&self.state).obstacle = match check_founder(&self.node, &self.named, &answers)
                {
                    Founding::Found => return,
                    Founding::Wait => None,
                    Founding::Blocked(obstacle) => Some(obstacle),
                };
            }
            self.tick().await;
        }
    }

    pub(crate) async fn ask(
        &self,
        wire: &Wire,
        node: &NodeId,
        request: Request,
        timeout: Duration,
    ) -> Answer {
        if *node != self.node {
            return wire.call(node, &request, timeout).await;
        }
        within(&*self.runtime, timeout, self.answer(request)).await.unwrap_or(Answer::Unavailable)
    }

    pub(crate) async fn answer(&self, request: Request) -> Answer {
        let answer = match (request, self.replica()) {
            (Request::Probe, _) => Some(Answer::Presence(self.presence().await)),
            (Request::Enroll(group_id), _) => {
                let presence = self.presence().await;
                self.invite(group_id);
                Some(Answer::Presence(presence))
            }
            (Request::Lead(group_id, operation), Some(replica))
                if replica.identity().group_id == group_id =>
            {
                replica.lead(operation).await
            }
            (Request::Replica(id, rpc), Some(replica)) if replica.identity().replica == id => {
                replica.follow(rpc).await
            }
            (Request::Lead(..) | Request::Replica(..), _) => None,
        };
        answer.unwrap_or(Answer::Unavailable)
    }

    async fn presence(&self) -> Presence {
        let disk = self.disk_state();
        let replica = self.replica();
        let leads = if let Some(replica) = replica { replica.leads().await } else { false };
        Presence { disk, named: self.named.clone(), leads }
    }

    fn disk_state(&self) -> DiskState {
        let identity = self.replica().map(|replica| replica.identity());
        let file = lock(&self.state).file.clone();
        match (identity.or(file.as_ref().and_then(|file| file.identity)), file) {
            _ if self.trouble().is_some() => DiskState::Unusable,
            (Some(identity), _) => DiskState::Replica(identity),
            (None, Some(file)) if file.invitation.initialized() => DiskState::Unusable,
            (None, Some(file)) if file.machine.with_head(|head| head.manifest.is_some()) => {
                DiskState::Backup
            }
            (None, Some(_)) => DiskState::Empty,
            (None, None) => DiskState::Unusable,
        }
    }
}
