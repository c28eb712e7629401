//! Manages this node's files and the replica that runs on them. The host bootstraps or joins a
//! store, reopens the files after an error, and replaces them if they are unusable.
//!
//! All errors take one path: the replica closes its files, waits with backoff, and opens them as it
//! would after a crash. No code has to undo a half-finished write, and the tests of power losses
//! also cover this recovery.
//!
//! A **replica** is one directory with a random id. So an empty disk is a new replica, and never a
//! voter that has forgotten its votes. The host sets aside a replica that is damaged, or that
//! contradicts its leader.
//!
//! There is only one way for a node to get a replica: the leader enrolls its disk, sends a
//! snapshot, and lets it vote once it has caught up. A new store, a replaced disk, an added node
//! and a restored backup all take that path.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join_all, join3};
use ordu::NodeId;
use ordu::config::Runtime;
use ordu::internal::store::Manifest;
use ordu::internal::{Backoff, Random};
use ordu::store::{StoreError, StoreErrorKind};
use tokio::sync::SetOnce;

use crate::bootstrap::{BootstrapStep, next_step};
use crate::disk::{Directory, Disk, DiskLocation, Label, Worker};
use crate::health::{DiskSpeed, Jobs, RaftRole, ReplicaHealth};
use crate::locks::lock;
use crate::log::RaftLog;
use crate::machine::StateMachine;
use crate::maintenance::Maintenance;
use crate::protocol::{DiskState, NodeNames, NodeReport, ReplicaIdentity, Request, Response};
use crate::reconfiguration::reconfigure;
use crate::replica::{CONFIRMATION, Replica, ReplicaSetup, engine_error};
use crate::replica_set::ReplicaSet;
use crate::runtime::{TaskScope, random, sleep, within};
use crate::wire::Wire;

const TICK: Duration = Duration::from_millis(100);

const DIVERGENCE: &str = "it has committed writes that a majority has lost; it is refilled once \
                          the others have a leader, and otherwise you must recover a backup";

/// The first backoff of 1 to 2 s gives the other replicas time to elect a leader with a healthy
/// disk.
const REOPEN_BACKOFF: Backoff =
    Backoff { min: Duration::from_secs(2), max: Duration::from_secs(4) };

/// How many times a damaged replica looks for a leader that can refill it, before it reopens its
/// own files.
const LEADER_SEARCHES: u32 = 3;

pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct ReplicaHost {
    node: NodeId,
    /// The manifest derived from this node's settings. The stored one must be compatible with it.
    proposed: Manifest,
    /// `None` on a node without a disk.
    location: Option<DiskLocation>,
    /// The replicas of a new store.
    named: NodeNames,
    erasure_period: Duration,
    runtime: Arc<dyn Runtime>,
    state: Mutex<HostState>,
}

#[derive(Default)]
struct HostState {
    /// `None` while the directory is closed.
    file: Option<Arc<Mounted>>,
    /// `None` until the directory belongs to a store, and after a failure.
    replica: Option<Arc<Replica>>,
    /// Why this node has no working replica.
    last_error: Option<String>,
    /// Why this node cannot bootstrap a store.
    obstacle: Option<String>,
    /// The store to which the files have belonged in this run.
    group_id: Option<u64>,
    /// Why the files could not be opened at startup.
    start_error: Option<StoreError>,
    /// Known damage in the files, until a leader refills them.
    damage: Option<StoreError>,
    /// Where the files of an earlier replica lie.
    set_aside: Option<String>,
}

/// An open directory.
struct Mounted {
    disk: Disk,
    log: RaftLog,
    machine: StateMachine,
    /// `None` if the directory was not yet a replica when it was opened.
    identity: Option<ReplicaIdentity>,
    /// The Raft group that an empty directory has been invited to join.
    invitation: SetOnce<u64>,
}

/// Stops the replica and closes the directory, even if the node drops the task.
struct StopGuard<'a> {
    host: &'a ReplicaHost,
    scope: Arc<TaskScope>,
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

impl ReplicaHost {
    pub(crate) async fn mount(
        node: &NodeId,
        proposed: &Manifest,
        location: Option<DiskLocation>,
        named: NodeNames,
        erasure_period: Duration,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Self, StoreError> {
        let host = Self {
            node: node.clone(),
            proposed: proposed.clone(),
            location,
            named,
            erasure_period,
            runtime,
            state: Mutex::default(),
        };
        if let Err(error) = host.open().await {
            let has_other_copies = 1 < host.named.len() && host.group_id().is_some();
            let is_misconfigured =
                matches!(error.kind(), StoreErrorKind::Mismatch | StoreErrorKind::InUse);
            if is_misconfigured || !has_other_copies {
                return Err(error);
            }
            lock(&host.state).start_error = Some(error);
        }
        Ok(host)
    }

    pub(crate) fn node(&self) -> &NodeId {
        &self.node
    }

    pub(crate) fn named(&self) -> &NodeNames {
        &self.named
    }

    pub(crate) fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.runtime
    }

    async fn tick(&self) {
        sleep(&*self.runtime, TICK).await;
    }

    async fn open(&self) -> Result<(), StoreError> {
        let Some(location) = self.location.clone() else { return Ok(()) };
        let disk = Disk::open(location, Some(&self.runtime)).await?;
        let own = (self.proposed.cluster.clone(), self.node.clone());
        let Label { owner, identity, has_diverged, .. } =
            disk.run(Worker::Log, |directory| Ok(directory.label())).await?;
        if let Some((cluster, node)) = owner.filter(|owner| *owner != own) {
            let owner = format!("node {node} of cluster {cluster:?}");
            let reason = format!("its directory belongs to {owner}; give each node its own");
            return Err(StoreError::with_kind(StoreErrorKind::Mismatch, reason));
        }
        if let Some(identity) = identity {
            lock(&self.state).group_id = Some(identity.group_id);
        }
        if has_diverged {
            return Err(StoreError::with_kind(StoreErrorKind::Damaged, DIVERGENCE));
        }
        // The machine removes the files of an unfinished compaction, whose space the log may need.
        let machine = StateMachine::open(disk.clone()).await?;
        let log = RaftLog::open(disk.clone()).await?;
        if let Some(manifest) = machine.with_head(|head| head.manifest.clone()) {
            manifest.admit(&self.proposed)?;
        }
        let now = self.runtime.wall();
        let claim = move |label: &mut Label| {
            label.owner = Some(own);
            label.erased_at.get_or_insert(now);
        };
        disk.run(Worker::Log, move |directory| directory.relabel(claim)).await?;
        if identity.is_some() && lock(&self.state).damage.is_none() {
            // After a failed sync, the page cache can show a checkpoint that never reached the
            // disk. Write a new checkpoint, which rewrites the file list, before the log can be
            // purged.
            machine.replace_head(machine.with_head(Clone::clone)).await?;
        }
        let invitation = SetOnce::new_with(self.group_id());
        let file = Mounted { disk, log, machine, identity, invitation };
        lock(&self.state).file = Some(Arc::new(file));
        Ok(())
    }

    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        lock(&self.state).replica.clone()
    }

    /// Returns the directory's group id, even if its replica is not running yet.
    pub(crate) fn group_id(&self) -> Option<u64> {
        lock(&self.state).group_id
    }

    /// Returns whether this node may start using a store. A node that is configured as a replica
    /// must first bind its directory to that store. Otherwise it could use the store today, and
    /// bootstrap an empty one when it starts alone tomorrow.
    pub(crate) fn may_use(&self, group_id: u64) -> bool {
        if self.location.is_some() && self.named.contains(&self.node) {
            self.invite(group_id);
            return self.group_id() == Some(group_id);
        }
        true
    }

    /// Invites this node's directory to join a store, if the directory is empty.
    fn invite(&self, group_id: u64) {
        if let DiskState::Empty = self.disk_state()
            && let Some(file) = &lock(&self.state).file
        {
            file.invitation.set(group_id).ok();
        }
    }

    pub(crate) fn last_error(&self) -> Option<String> {
        lock(&self.state).last_error.clone()
    }

    pub(crate) fn obstacle(&self) -> Option<String> {
        lock(&self.state).obstacle.clone()
    }

    /// Returns what an operator must fix, although the replica works.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.replica().is_some_and(|replica| replica.disk_speed() == DiskSpeed::Slow) {
            warnings.push("the disk of this node is slow; reduce its load or replace it".into());
        }
        if self.replica().is_some()
            && let Some(damage) = &lock(&self.state).damage
        {
            warnings.push(format!(
                "this replica serves its intact rows, because no leader could refill it \
                 ({damage}); once all others run, `ordu-store erase` makes it try again"
            ));
        }
        if let Some(path) = &lock(&self.state).set_aside {
            warnings.push(format!(
                "this node has set aside a replica that was damaged, or had writes that the others \
                 have lost; recover what you need from {path}, and remove it"
            ));
        }
        warnings
    }

    pub(crate) async fn run(&self, wire: &Arc<Wire>) {
        let mut failures = 0;
        let start_error = lock(&self.state).start_error.take();
        if let Some(error) = start_error {
            self.recover(error, &mut failures, wire).await;
        }
        loop {
            let Some(file) = lock(&self.state).file.clone() else { return };
            let began = self.runtime.now();
            let guard = StopGuard { host: self, scope: TaskScope::new(Arc::clone(&self.runtime)) };
            let error = tokio::select! {
                biased;
                error = guard.scope.enter(self.watch(&file.disk)) => error,
                Err(error) = self.serve(&file, wire, &guard.scope) => error,
            };
            let has_diverged = self.replica().is_some_and(|replica| replica.has_diverged());
            if has_diverged {
                // Persist the divergence. A restarted replica forgets which entries were committed,
                // and would drop their last copy.
                guard.scope.end();
                let mark = |label: &mut Label| label.has_diverged = true;
                file.disk.run(Worker::Log, move |directory| directory.relabel(mark)).await.ok();
            }
            drop(guard);
            let failure = file.disk.failure().cloned();
            drop(file);
            if 10 * REOPEN_BACKOFF.max < self.runtime.now().since(began) {
                failures = 0;
            }
            let error = failure.filter(|_| !has_diverged).unwrap_or(error);
            self.recover(error, &mut failures, wire).await;
        }
    }

    /// Returns once the files are open again. `failures` counts the recent errors, for the backoff.
    async fn recover(&self, mut error: StoreError, failures: &mut u32, wire: &Wire) {
        tracing::error!(error = error.to_string(), "the replica of this node has stopped");
        let mut jitter = Random::new(random(&*self.runtime));
        let number = jitter.draw();
        loop {
            lock(&self.state).last_error =
                Some(format!("this replica has stopped, and keeps trying to reopen: {error}"));
            *failures = failures.saturating_add(1);
            sleep(&*self.runtime, REOPEN_BACKOFF.delay(*failures, &mut jitter)).await;
            let Err(again) = self.reopen(error, number, wire).await else { break };
            error = again;
        }
        tracing::info!("the replica of this node has reopened its files");
    }

    /// Reopens the directory after `error`. Damaged files are first set aside under `number`, but
    /// only if the other replicas have a leader. Otherwise the files may be the last copy, so they
    /// stay in use, and their checksums keep corrupt values from being read.
    async fn reopen(&self, error: StoreError, number: u64, wire: &Wire) -> Result<(), StoreError> {
        if error.kind() == StoreErrorKind::Damaged {
            lock(&self.state).damage = Some(error);
        } else if lock(&self.state).damage.is_none() {
            return self.open().await;
        }
        for _ in 0..LEADER_SEARCHES {
            // After the backoff and this wait, no leader can still be counting an acknowledgement
            // from this replica towards its majority.
            sleep(&*self.runtime, CONFIRMATION).await;
            if self.finds_leader(wire).await {
                let location =
                    self.location.as_ref().expect("only a node with a disk has a replica");
                location.set_aside(number).await?;
                tracing::warn!("this node has set its replica aside, and gets a new one");
                lock(&self.state).damage = None;
                return self.open().await;
            }
        }
        self.open().await
    }

    async fn finds_leader(&self, wire: &Wire) -> bool {
        let is_own = |identity: ReplicaIdentity| Some(identity.group_id) == self.group_id();
        let leads = |found: &NodeReport| {
            found.leads && matches!(found.disk, DiskState::Replica(identity) if is_own(identity))
        };
        self.probe_all(wire).await.is_some_and(|answers| answers.values().any(leads))
    }

    /// Returns `None` while the node is still joining.
    async fn probe_all(&self, wire: &Wire) -> Option<BTreeMap<NodeId, NodeReport>> {
        let probe = async |node| {
            let answer = self.ask(wire, &node, Request::Probe, PROBE_TIMEOUT).await;
            if let Response::Presence(found) = answer { Some((node, found)) } else { None }
        };
        let nodes = &NodeNames::from_iter(wire.members()?) | &self.named;
        Some(join_all(nodes.into_iter().map(probe)).await.into_iter().flatten().collect())
    }

    /// Ends once an operator has removed all files that were set aside.
    async fn watch_set_aside(&self, disk: &Disk, replica: &Replica) {
        let find = |directory: &Directory| Ok(directory.volume().find_set_aside());
        while let Ok(Some(path)) = disk.run(Worker::Compact, find).await {
            lock(&self.state).set_aside = Some(path);
            replica.set_keeps_damaged_files(true);
            sleep(&*self.runtime, REOPEN_BACKOFF.min).await;
        }
        lock(&self.state).set_aside = None;
    }

    /// Applies the decisions of [`ReplicaHealth`], and returns when the replica must stop. Must run
    /// in the replica's `TaskScope`.
    async fn watch(&self, disk: &Disk) -> StoreError {
        let mut health = ReplicaHealth::default();
        loop {
            let jobs = Jobs {
                log: disk.current_job(Worker::Log),
                read: disk.current_job(Worker::Read),
                write: disk.current_job(Worker::Write),
            };
            let role = self.replica().map_or(RaftRole::Waits, |replica| replica.role());
            let policy = health.tick(jobs, role);
            lock(&self.state).last_error =
                policy.is_muted.then(|| "the disk of this node hangs".into());
            if let Some(error) = disk.failure() {
                return error.clone();
            }
            if let Some(replica) = self.replica() {
                if replica.has_diverged() {
                    return StoreError::with_kind(StoreErrorKind::Damaged, DIVERGENCE);
                }
                replica.set_policy(policy);
                if policy.disk_speed == DiskSpeed::Slow
                    && role == RaftRole::Leads
                    && let Some(set) = replica.replica_set().filter(ReplicaSet::has_fast_majority)
                    && let Some(successor) = set.successor()
                    && health.begin_leadership_transfer()
                {
                    tracing::warn!(
                        "the disk of this node is slow, so it is transferring leadership"
                    );
                    replica.pass_lead_to(successor);
                }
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
        scope: &Arc<TaskScope>,
    ) -> Result<(), StoreError> {
        let identity = match file.identity {
            Some(identity) => identity,
            None => {
                let replica = random(&*self.runtime);
                let group_id = tokio::select! {
                    biased;
                    group_id = file.invitation.wait() => *group_id,
                    () = self.wait_until_bootstrap_node(wire) => replica,
                };
                let identity = ReplicaIdentity { group_id, replica };
                let enroll = move |label: &mut Label| label.identity = Some(identity);
                file.disk.run(Worker::Log, move |directory| directory.relabel(enroll)).await?;
                lock(&self.state).group_id = Some(group_id);
                if group_id == replica {
                    let has_backup = file.machine.with_head(|head| head.manifest.is_some());
                    tracing::info!(has_backup, "this node is bootstrapping a new store");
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
        let is_alone = file.machine.with_head(|head| head.wanted.len() == 1);
        let is_beyond_repair = is_alone && lock(&self.state).damage.is_some();
        let watch_damage = async {
            self.watch_set_aside(&file.disk, &replica).await;
            replica.set_keeps_damaged_files(is_beyond_repair);
        };
        let maintenance = Maintenance {
            replica: &replica,
            log: &file.log,
            disk: &file.disk,
            runtime: &**runtime,
            erasure_period: self.erasure_period,
            is_beyond_repair,
        };
        let changes = reconfigure(&replica, wire, &**runtime);
        scope.enter(join3(maintenance.run(), changes, watch_damage)).await;
        Ok(())
    }

    async fn wait_until_bootstrap_node(&self, wire: &Wire) {
        if !self.named.contains(&self.node) {
            return pending().await;
        }
        loop {
            if let Some(answers) = self.probe_all(wire).await {
                lock(&self.state).obstacle = match next_step(&self.node, &self.named, &answers) {
                    BootstrapStep::Create => return,
                    BootstrapStep::Wait => None,
                    BootstrapStep::Blocked(obstacle) => Some(obstacle),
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
    ) -> Response {
        if *node != self.node {
            return wire.call(node, &request, timeout).await;
        }
        // Without the box, the callers' futures exceed the compiler's recursion limit.
        let answer = Box::pin(self.answer(request));
        within(&*self.runtime, timeout, answer).await.unwrap_or(Response::Unavailable)
    }

    pub(crate) async fn answer(&self, request: Request) -> Response {
        let answer = match (request, self.replica()) {
            (Request::Probe, _) => Some(Response::Presence(self.presence().await)),
            (Request::Enroll(group_id), _) => {
                let presence = self.presence().await;
                self.invite(group_id);
                Some(Response::Presence(presence))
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
        answer.unwrap_or(Response::Unavailable)
    }

    async fn presence(&self) -> NodeReport {
        let disk = self.disk_state();
        let replica = self.replica();
        let votes = replica.as_ref().is_some_and(|replica| {
            let nodes = replica.with_metrics(|metrics| Arc::clone(&metrics.membership_config));
            nodes.voter_ids().any(|id| id == replica.identity().replica)
        });
        let leads = if let Some(replica) = replica { replica.leads().await } else { false };
        NodeReport { disk, named: self.named.clone(), leads, votes }
    }

    fn disk_state(&self) -> DiskState {
        let identity = self.replica().map(|replica| replica.identity());
        let file = lock(&self.state).file.clone();
        match (identity.or(file.as_ref().and_then(|file| file.identity)), file) {
            _ if self.last_error().is_some() => DiskState::Unusable,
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
