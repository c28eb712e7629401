//! The file of this node, and the replica on it. The host founds or joins a store, and opens the
//! file again after a full disk.

use std::collections::VecDeque;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all};
use ordu::NodeId;
use ordu::config::Runtime;
use ordu::store::{Manifest, StoreError, StoreErrorKind};
use tokio::sync::SetOnce;

use crate::disk::{Disk, Place, read, write};
use crate::lock;
use crate::log::Log;
use crate::machine::Machine;
use crate::protocol::{Answer, Holding, Identity, Names, Presence, Request, list};
use crate::replica::Replica;
use crate::runtime::{Scope, random, sleep, within};
use crate::steward::{shorten_log, tend_voters};
use crate::wire::Wire;

const TICK: Duration = Duration::from_millis(100);

/// A disk hangs if one job takes so many ticks. A frozen node misses its ticks.
const HANG_TICKS: u32 = 15;

const REOPEN_PAUSE: Duration = Duration::from_secs(2);
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Host {
    node: NodeId,
    proposed: Manifest,
    place: Option<Place>,
    named: Names,
    runtime: Arc<dyn Runtime>,
    state: Mutex<HostState>,
}

#[derive(Default)]
struct HostState {
    file: Option<Arc<Mounted>>,
    replica: Option<Arc<Replica>>,
    /// Why this node has no working replica.
    trouble: Option<String>,
    /// Why this node founds no store.
    obstacle: Option<String>,
}

struct Mounted {
    disk: Disk,
    log: Log,
    segment_ends: VecDeque<u64>,
    machine: Machine,
    identity: Option<Identity>,
    /// The lineage that an empty file joins.
    invitation: SetOnce<u64>,
}

/// Ends the replica and closes the file, also if the node drops the task.
struct Tenancy<'a>(&'a Host, Arc<Scope>);

impl Drop for Tenancy<'_> {
    fn drop(&mut self) {
        self.1.end();
        let mut state = lock(&self.0.state);
        state.replica = None;
        drop(state.file.take().map(|file| file.disk.close()));
    }
}

impl Host {
    pub(crate) async fn mount(
        (node, proposed): (&NodeId, &Manifest),
        place: Option<Place>,
        named: Names,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, StoreError> {
        let (node, proposed, state) = (node.clone(), proposed.clone(), Mutex::default());
        let host = Self { node, proposed, place, named, runtime, state };
        host.open().await.map(|()| host)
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
        let (owner, identity): (Option<(String, NodeId)>, _) =
            disk.run(|from| Ok((read(from, "owner")?, read(from, "identity")?))).await?;
        if let Some((cluster, node)) = owner.filter(|owner| *owner != own) {
            let reason = format!(
                "its directory belongs to node {node} of cluster {cluster:?}; give each node its own"
            );
            return Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason));
        }
        let (log, machine) = (Log::open(disk.clone()).await?, Machine::open(disk.clone()).await?);
        machine
            .with_head(|head| head.manifest.iter().try_for_each(|of| of.admit(&self.proposed)))?;
        disk.transact(move |to| write(to, "owner", &own)).await?;
        let (segment_ends, invitation) = (log.segment_ends().await?, SetOnce::new());
        let file = Mounted { disk, log, segment_ends, machine, identity, invitation };
        lock(&self.state).file = Some(Arc::new(file));
        Ok(())
    }

    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        lock(&self.state).replica.clone()
    }

    /// Returns the lineage of the file, also before its replica runs.
    pub(crate) fn lineage(&self) -> Option<u64> {
        let state = lock(&self.state);
        let stored = state.file.as_ref().and_then(|file| file.identity);
        stored.or(state.replica.as_ref().map(|of| of.identity())).map(|of| of.lineage)
    }

    /// Returns whether this node may begin to use a store. A named node first binds its file to it.
    /// Otherwise it could use that store today, and found an empty one when it is alone tomorrow.
    pub(crate) fn may_use(&self, lineage: u64) -> bool {
        if self.place.is_some() && self.named.contains(&self.node) {
            self.invite(lineage);
            return self.lineage() == Some(lineage);
        }
        true
    }

    /// Lets an empty file join a store.
    fn invite(&self, lineage: u64) {
        if let (Holding::Empty, Some(file)) = (self.holding(), &lock(&self.state).file) {
            file.invitation.set(lineage).ok();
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
            let tenancy = Tenancy(self, Scope::new(Arc::clone(&self.runtime)));
            let mut error = tokio::select! {
                biased;
                error = self.watch(&file.disk) => error,
                Err(error) = self.serve(&file, wire, &tenancy.1) => error,
            };
            drop(tenancy);
            // After a failed sync, the cache of the system can show data that the disk lacks.
            let may_reopen = file.disk.failure().is_none_or(|of| of.kind() == StoreErrorKind::Full);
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
        let (mut job, mut ticks) = (None, 0);
        loop {
            let last = std::mem::replace(&mut job, disk.current_job());
            ticks = if job.is_some() && job == last { HANG_TICKS.min(ticks + 1) } else { 0 };
            let hangs = ticks == HANG_TICKS;
            lock(&self.state).trouble = hangs.then(|| "the disk of this node hangs".into());
            if let Some(error) = disk.failure() {
                return error.clone();
            }
            if let Some(replica) = self.replica() {
                replica.network().set_muted(hangs);
                replica.expire_backups();
                if let Err(error) = replica.with_metrics(|of| of.running_state.clone()) {
                    return StoreError::new(error.to_string());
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
                let lineage = tokio::select! {
                    biased;
                    lineage = file.invitation.wait() => *lineage,
                    () = self.wait_until_founder(wire) => replica,
                };
                let identity = Identity { lineage, replica };
                file.disk.transact(move |to| write(to, "identity", &identity)).await?;
                if lineage == replica {
                    let has_backup = file.machine.with_head(|head| head.manifest.is_some());
                    tracing::info!(has_backup, "this node founds a new store");
                }
                identity
            }
        };
        let (runtime, storage) = (&self.runtime, (file.log.clone(), file.machine.clone()));
        let who = (&self.node, identity, self.named.clone());
        let tasks = (Arc::clone(runtime), Arc::clone(scope));
        let replica = Replica::start(who, storage, Arc::clone(wire), tasks).await?;
        {
            let mut state = lock(&self.state);
            (state.replica, state.obstacle) = (Some(Arc::clone(&replica)), None);
        }
        let shorten = shorten_log(&replica, file.segment_ends.clone(), &**runtime);
        scope.enter(join(shorten, tend_voters(&replica, wire, &**runtime))).await;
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
                let found = Vec::from_iter(answers.into_iter().flatten());
                let Err(obstacle) = check_founder(&self.node, &self.named, &found) else { return };
                lock(&self.state).obstacle = obstacle;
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
            (Request::Enroll(lineage), _) => {
                let presence = self.presence().await;
                self.invite(lineage);
                Some(Answer::Presence(presence))
            }
            (Request::Lead(lineage, operation), Some(of)) if of.identity().lineage == lineage => {
                of.lead(operation).await
            }
            (Request::Replica(id, rpc), Some(of)) if of.identity().replica == id => {
                of.follow(rpc).await
            }
            (Request::Lead(..) | Request::Replica(..), _) => None,
        };
        answer.unwrap_or(Answer::Unavailable)
    }

    async fn presence(&self) -> Presence {
        let (holding, replica) = (self.holding(), self.replica());
        let leads = if let Some(replica) = replica { replica.leads().await } else { false };
        Presence { holding, named: self.named.clone(), leads }
    }

    fn holding(&self) -> Holding {
        let identity = self.replica().map(|of| of.identity());
        let file = lock(&self.state).file.clone();
        match (identity.or(file.as_ref().and_then(|file| file.identity)), file) {
            _ if self.trouble().is_some() => Holding::Nothing,
            (Some(identity), _) => Holding::Replica(identity),
            (None, Some(file)) if file.invitation.initialized() => Holding::Nothing,
            (None, Some(file)) if file.machine.with_head(|of| of.manifest.is_some()) => {
                Holding::Seed
            }
            (None, Some(_)) => Holding::Empty,
            (None, None) => Holding::Nothing,
        }
    }
}

/// Succeeds if `own` must found the store: all named nodes agree on their names and have no
/// replica, and `own` has the backup or else the first name. The error says what is in the way.
fn check_founder(
    own: &NodeId,
    named: &Names,
    found: &[(NodeId, Presence)],
) -> Result<(), Option<String>> {
    let with = |is_it: &dyn Fn(&Presence) -> bool| -> Names {
        found.iter().filter(|(_, of)| is_it(of)).map(|(node, _)| node.clone()).collect()
    };
    let replicas = with(&|of| matches!(of.holding, Holding::Replica(_)));
    let seeds = with(&|of| matches!(of.holding, Holding::Seed));
    let missing = &(named - &with(&|of| matches!(of.holding, Holding::Empty))) - &seeds;
    let dissenters = named & &with(&|of| of.named != *named);
    let obstacle = if !replicas.is_empty() && seeds.contains(own) {
        format!("this node has a backup, but {} have a replica; empty one side", list(&replicas))
    } else if !replicas.is_empty() {
        return Err(None);
    } else if !missing.is_empty() {
        format!("a new store needs all of {}; start {}", list(named), list(&missing))
    } else if !dissenters.is_empty() {
        let nodes = list(&dissenters);
        format!("the names of the replicas differ on {nodes}; give all nodes the same names")
    } else if 1 < seeds.len() || !seeds.is_subset(named) {
        format!("{} have a backup; restore it on one of {}", list(&seeds), list(named))
    } else {
        return if seeds.first().or(named.first()) == Some(own) { Ok(()) } else { Err(None) };
    };
    Err(Some(obstacle))
}
