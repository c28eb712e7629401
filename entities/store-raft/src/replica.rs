//! One running instance of openraft on this node, and the handlers for its requests.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::{AsyncRuntime, BasicNode, Config, RaftMetrics, ReadPolicy, SnapshotPolicy};
use ordu::config::Runtime;
use ordu::internal::store::Commit;
use ordu::store::StoreError;
use ordu::{NodeId, Time};

use crate::health::{DiskSpeed, RaftRole, ReplicaPolicy};
use crate::locks::lock;
use crate::log::RaftLog;
use crate::machine::{Export, Snapshot, StateMachine};
use crate::network::Network;
use crate::protocol::{
    Appended, Command, DiskReport, LogId, NodeNames, Operation, ReplicaIdentity, Response, Rpc,
    TransferProgress, Types, Vote,
};
use crate::replica_set::ReplicaSet;
use crate::runtime::{Instant, NodeRuntime, TaskScope, sleep};
use crate::space::Pressure;
use crate::wire::Wire;

/// How long a backup's snapshot is kept while nobody requests its next page.
const BACKUP_IDLE: Duration = Duration::from_secs(60);

/// A leader that no majority has confirmed for this long rejects requests, and stops reporting
/// itself as the leader.
pub(crate) const CONFIRMATION: Duration = Duration::from_secs(1);

pub(crate) type RaftHandle = openraft::Raft<Types, StateMachine>;

pub(crate) struct Replica {
    identity: ReplicaIdentity,
    /// The replicas of a new store.
    named: NodeNames,
    runtime: Arc<dyn Runtime>,
    /// Every use of `engine` must run in this scope.
    scope: Arc<TaskScope>,
    engine: RaftHandle,
    log: RaftLog,
    machine: StateMachine,
    network: Network,
    /// What the staged tree contains. It does not change while the lock is held.
    staged: tokio::sync::Mutex<Option<TransferProgress>>,
    /// The backups in progress, by the number that their reader has chosen.
    backups: Mutex<BTreeMap<u64, OpenBackup>>,
    /// The vote and the time of the last contact with a leader, as of the previous call to `role`.
    last_news: Mutex<Option<(Vote, Option<Instant>)>>,
    /// Read-locked by each vote request until it has been answered.
    voting: tokio::sync::RwLock<()>,
    is_leaving: AtomicBool,
    /// Whether a later leader lacks an entry that this replica knows to be committed.
    has_diverged: AtomicBool,
    /// A copy of [`Label::erased`](crate::disk::Label::erased).
    erased: AtomicU64,
    keeps_damaged_files: AtomicBool,
}

struct OpenBackup {
    snapshot: Arc<Export>,
    /// Extended by each page request.
    expires_at: Time,
}

/// The names and the storage with which a replica starts.
pub(crate) struct ReplicaSetup {
    pub(crate) node: NodeId,
    pub(crate) identity: ReplicaIdentity,
    /// The replicas of a new store.
    pub(crate) named: NodeNames,
    pub(crate) log: RaftLog,
    pub(crate) machine: StateMachine,
}

pub(crate) fn engine_error(error: impl Error + Send + Sync + 'static) -> StoreError {
    StoreError::new(error.to_string()).with_source(error)
}

/// Returns openraft's settings. Before a follower starts an election, it waits for the maximum
/// election timeout plus its own random one: 1.0 to 1.2 s in total. A leader needs two round trips
/// within the maximum election timeout.
fn config() -> Config {
    Config {
        heartbeat_interval: 100,
        election_timeout_min: 400,
        election_timeout_max: 600,
        backoff: Some("20ms 50ms 100ms 100ms 100ms".into()),
        enable_pre_vote: Some(true),
        // The state machine of a restarted leader lacks what it had applied.
        enable_leader_restore: Some(false),
        // The leader refills a follower that has lost entries, and `Followers` reports it.
        allow_log_reversion: Some(true),
        // `Maintenance` purges the log instead, based on its size in bytes.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(1_024),
        ..Config::default()
    }
}

/// Returns whether both entries can be in the same log, where terms never decrease.
fn can_share_log(one: LogId, other: LogId) -> bool {
    one.index.cmp(&other.index) == one.cmp(&other)
}

impl Replica {
    /// The tasks run until `scope` ends.
    pub(crate) async fn start(
        setup: ReplicaSetup,
        wire: Arc<Wire>,
        runtime: Arc<dyn Runtime>,
        scope: Arc<TaskScope>,
    ) -> Result<Arc<Self>, StoreError> {
        let ReplicaSetup { node, identity, named, log, machine } = setup;
        let network = Network::new(wire, Arc::clone(&runtime));
        let config = Arc::new(config());
        let start = async {
            let engine = RaftHandle::new(
                identity.replica,
                config,
                network.clone(),
                log.clone(),
                machine.clone(),
            );
            let engine = engine.await.map_err(engine_error)?;
            if identity.replica == identity.group_id && engine.is_initialized().await == Ok(false) {
                let bootstrap_node = BTreeMap::from([(identity.replica, BasicNode::new(node))]);
                engine.initialize(bootstrap_node).await.map_err(engine_error)?;
            }
            Ok::<_, StoreError>(engine)
        };
        let engine = scope.enter(start).await?;
        Ok(Arc::new(Self {
            identity,
            named,
            runtime,
            scope,
            engine,
            log,
            machine,
            network,
            staged: None.into(),
            backups: Mutex::default(),
            last_news: Mutex::default(),
            voting: tokio::sync::RwLock::new(()),
            is_leaving: false.into(),
            has_diverged: false.into(),
            erased: 0.into(),
            keeps_damaged_files: false.into(),
        }))
    }

    pub(crate) fn identity(&self) -> ReplicaIdentity {
        self.identity
    }

    pub(crate) fn engine(&self) -> &RaftHandle {
        &self.engine
    }

    pub(crate) fn machine(&self) -> &StateMachine {
        &self.machine
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.has_diverged.load(Ordering::Relaxed)
    }

    pub(crate) fn disk_speed(&self) -> DiskSpeed {
        self.network.policy().disk_speed
    }

    pub(crate) fn set_keeps_damaged_files(&self, keeps: bool) {
        self.keeps_damaged_files.store(keeps, Ordering::Relaxed);
    }

    pub(crate) fn set_erased(&self, position: u64) {
        self.erased.store(position, Ordering::Relaxed);
    }

    /// Removes the pages of an unfinished snapshot. A transfer that is still running begins again.
    pub(crate) async fn discard_staged(&self) -> Result<(), StoreError> {
        let mut staged = self.staged.lock().await;
        *staged = None;
        self.machine.discard_staged().await
    }

    fn disk_report(&self) -> DiskReport {
        DiskReport {
            is_fast: self.disk_speed() == DiskSpeed::Fast,
            usage: self.machine.disk_usage(),
            erased: self.erased.load(Ordering::Relaxed),
            keeps_damaged_files: self.keeps_damaged_files.load(Ordering::Relaxed),
        }
    }

    /// Returns whether the whole store has reached `level`, which is at least [`Pressure::Full`].
    fn has_pressure(&self, level: Pressure) -> bool {
        let own = self.machine.disk_usage().pressure();
        (level <= own || self.network.has_full_follower())
            && level <= self.replica_set().map_or(own, |set| set.pressure())
    }

    /// Must be called once per tick, in the replica's `TaskScope`.
    pub(crate) fn role(&self) -> RaftRole {
        let news =
            self.with_metrics(|metrics| (metrics.vote, metrics.last_leader_contact.map(|at| *at)));
        if lock(&self.last_news).replace(news) != Some(news) {
            RaftRole::Follows
        } else if self.is_confirmed() {
            RaftRole::Leads
        } else if self.with_metrics(|metrics| metrics.state.is_leader()) {
            RaftRole::LacksMajority
        } else {
            RaftRole::Waits
        }
    }

    pub(crate) fn set_policy(&self, policy: ReplicaPolicy) {
        self.network.set_policy(policy);
        let holds_back = policy.holds_back || self.is_leaving.load(Ordering::Relaxed);
        self.engine.runtime_config().elect(!holds_back);
    }

    /// Does not wait, because a slow disk can hold openraft up. The caller must be in the scope.
    pub(crate) fn pass_lead_to(&self, successor: u64) {
        let engine = self.engine.clone();
        drop(NodeRuntime::spawn(async move { engine.trigger().transfer_leader(successor).await }));
    }

    pub(crate) fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
        read(&self.engine.metrics().borrow_watched())
    }

    /// Returns whether a majority has just confirmed this replica as the leader.
    pub(crate) async fn leads(&self) -> bool {
        self.scope.enter(async { self.is_confirmed() }).await
    }

    fn is_confirmed(&self) -> bool {
        let is_confirmed = |metrics: &RaftMetrics<Types>| {
            let is_alone = metrics.membership_config.voter_ids().eq([metrics.id]);
            let age = metrics.last_quorum_acked.map(|at| openraft::Instant::elapsed(&*at));
            metrics.state.is_leader() && (is_alone || age.is_some_and(|age| age < CONFIRMATION))
        };
        !self.network.policy().is_muted && self.with_metrics(is_confirmed)
    }

    /// Returns the replicas as a leader sees them. The caller must be in the scope.
    pub(crate) fn replica_set(&self) -> Option<ReplicaSet> {
        let wanted = self.machine.with_head(|head| head.wanted.clone());
        let own_disk = self.disk_report();
        self.with_metrics(|metrics| {
            let follower = |id| self.network.follower(metrics.vote, id);
            ReplicaSet::new(metrics, wanted, &self.named, own_disk, follower, self.runtime.now())
        })
    }

    pub(crate) fn expire_backups(&self) {
        let now = self.runtime.now();
        lock(&self.backups).retain(|_, backup| now < backup.expires_at);
    }

    pub(crate) async fn lead(&self, operation: Operation) -> Option<Response> {
        let lead = async {
            let mut answer = self.lead_in_scope(operation).await?;
            if let Response::Accepted(results) = &mut answer
                && self.has_pressure(Pressure::Full)
            {
                answer = Response::AcceptedWhileFull(std::mem::take(results));
            }
            Some(answer)
        };
        self.scope.enter(lead).await
    }

    async fn lead_in_scope(&self, operation: Operation) -> Option<Response> {
        let is_formed = self.machine.with_head(|head| !head.wanted.is_empty());
        match operation {
            // A page comes from the snapshot that `BeginBackup` has fixed. It cannot become stale,
            // so it is served before the check for leadership.
            Operation::BackupPage(number, after) => {
                let keep = |backup: &mut OpenBackup| {
                    backup.expires_at = self.runtime.now() + BACKUP_IDLE;
                    Arc::clone(&backup.snapshot)
                };
                let Some(snapshot) = lock(&self.backups).get_mut(&number).map(keep) else {
                    // Only the replica that began the backup has its snapshot. `None` would make
                    // the client retry in vain.
                    return Some(Response::Refused(
                        "its leader changed during the backup; try again".into(),
                    ));
                };
                let rows = snapshot.page(after).await.ok()?;
                if rows.is_empty() {
                    lock(&self.backups).remove(&number);
                }
                Some(Response::Rows(rows))
            }
            // A leader that is cut off could not complete anything below. Fail at once, so that the
            // client looks for the new leader. Safety rests on the log and `catch_up`, not on this.
            _ if !self.is_confirmed() => None,
            // The status precedes the check for `is_formed`, so that an operator can also see a
            // store that is still forming.
            Operation::Status => {
                self.catch_up().await?;
                Some(Response::Status(self.replica_set()?.status()))
            }
            _ if !is_formed => None,
            Operation::Write(Command::Commit(commits)) => self.commit(commits).await,
            Operation::Write(command) => {
                // This check needs the leader's view of its followers. The state machine could not
                // make it, because every replica must apply a command in the same way.
                if let Command::Remove(node) = &command
                    && let Err(reason) = self.replica_set()?.check_removal(node)
                {
                    return Some(Response::Refused(reason));
                }
                Some(self.engine.client_write(command).await.ok()?.data)
            }
            Operation::Read(query) => {
                self.catch_up().await?;
                self.machine.query(query).await.ok()
            }
            Operation::BeginBackup(number) => {
                self.catch_up().await?;
                // After `catch_up`, the snapshot has each write that was acknowledged before now.
                let snapshot = Arc::new(self.machine.export().await.ok()?);
                let head = Box::new(snapshot.head().clone());
                let expires_at = self.runtime.now() + BACKUP_IDLE;
                lock(&self.backups).insert(number, OpenBackup { snapshot, expires_at });
                Some(Response::Head(head))
            }
        }
    }

    /// Replicates a batch of commits, but keeps two kinds out of the log. Commits that would grow
    /// an exhausted store are rejected. Commits without writes are only checked, after the rest of
    /// the batch has been applied, because by then the state machine has every previously
    /// acknowledged command.
    ///
    /// The batch goes to the log at once. Waiting 2 ms to collect larger appends lowers the rate.
    async fn commit(&self, commits: Arc<[Commit]>) -> Option<Response> {
        let is_exhausted = self.has_pressure(Pressure::Exhausted);
        let is_refused = |commit: &Commit| is_exhausted && commit.grows;
        let is_logged = |commit: &Commit| !commit.writes.is_empty() && !is_refused(commit);
        if commits.iter().all(is_logged) {
            return Some(self.engine.client_write(Command::Commit(commits)).await.ok()?.data);
        }
        let logged = commits.iter().filter(|commit| is_logged(commit)).cloned().collect();
        let response = self.engine.client_write(Command::Commit(logged)).await.ok()?;
        let Response::Accepted(written) = response.data else {
            unreachable!("the machine answers each commit")
        };
        let mut written = written.into_iter();
        let result = |(commit, is_current): (&Commit, bool)| {
            if is_logged(commit) {
                written.next().expect("each commit has a result")
            } else {
                // A retry of a commit that has taken effect is not refused.
                is_current
                    && (commit.writes.is_empty()
                        || commit.id()
                            <= self.machine.with_head(|head| head.shards[&commit.shard].last()))
            }
        };
        Some(Response::Accepted(
            commits.iter().zip(self.machine.check(&commits)).map(result).collect(),
        ))
    }

    /// Waits until the state machine has every previously acknowledged command, which makes the
    /// next read linearizable. Does not rely on clocks.
    ///
    /// A leader's lease would save this round trip, but safety would then depend on clocks, for a
    /// gain of at most 14 % when nearly every call wakes its entity. Letting a wake skip the round
    /// trip, with its commit as the proof, gains even less.
    async fn catch_up(&self) -> Option<()> {
        // `ReadIndex` gives followers only one election timeout to respond, so fall back to a
        // write.
        if self.engine.ensure_linearizable(ReadPolicy::ReadIndex).await.is_err() {
            self.engine.write_blank().await.ok()?;
        }
        Some(())
    }

    pub(crate) async fn follow(self: Arc<Self>, rpc: Rpc) -> Option<Response> {
        if self.network.policy().is_muted || self.has_diverged() {
            return None;
        }
        Arc::clone(&self.scope).enter(self.follow_in_scope(rpc)).await
    }

    /// Applies backpressure to replication. Openraft reads all committed entries into memory,
    /// however far the state machine lags. So a follower accepts no more entries until the
    /// unapplied ones fit into the log's in-memory tail.
    async fn wait_for_machine(&self) -> Option<()> {
        let keeps_up = |metrics: &RaftMetrics<Types>| {
            metrics.local_committed <= metrics.last_applied
                || self.log.is_recent(metrics.last_applied.map_or(0, |last| last.index + 1))
        };
        let mut metrics = self.engine.metrics();
        while !keeps_up(&metrics.borrow_watched()) {
            metrics.changed().await.ok()?;
        }
        Some(())
    }

    /// Returns `None` if the leader with `vote` has `entries` that contradict a locally committed
    /// entry, which means that a majority has lost that entry. Openraft would not notice, because
    /// it skips the leader's entries without comparing them.
    async fn check_history(&self, vote: Vote, entries: Vec<LogId>) -> Option<()> {
        let agrees = move |committed: Option<LogId>| {
            committed.is_none_or(|own| entries.iter().all(|entry| can_share_log(*entry, own)))
        };
        if self.with_metrics(|metrics| metrics.vote == vote && agrees(metrics.local_committed)) {
            return Some(());
        }
        // The metrics can lag. After this request, no earlier leader commits anything here.
        let greeting =
            AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
        let _: Result<_, _> = self.engine.append_entries(greeting).await.ok()?;
        let differs = self.engine.with_raft_state(move |state| {
            *state.vote_ref() == vote && !agrees(state.local_committed().copied())
        });
        let differs = differs.await.ok()?;
        self.has_diverged.fetch_or(differs, Ordering::Relaxed);
        (!differs).then_some(())
    }

    async fn append(&self, request: AppendEntriesRequest<Types>) -> Option<Appended> {
        if !request.entries.is_empty() {
            self.wait_for_machine().await?;
        }
        let entries = request.entries.iter().map(|entry| entry.log_id).chain(request.prev_log_id);
        self.check_history(request.vote, entries.collect()).await?;
        Some(match self.engine.append_entries(request).await.ok()? {
            Ok(matching) => Appended::Success { matching, disk: self.disk_report() },
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
        })
    }

    async fn follow_in_scope(self: Arc<Self>, rpc: Rpc) -> Option<Response> {
        let engine = &self.engine;
        let own = self.with_metrics(|metrics| metrics.vote);
        match rpc {
            Rpc::Append(request) => self.append(request).await.map(Response::Appended),
            Rpc::Vote(candidacy) => {
                let _voting = self.voting.read().await;
                engine.vote(candidacy.for_voter(own)).await.ok().map(Response::Voted)
            }
            Rpc::PreVote(candidacy) => {
                // Don't answer a pre-vote while a vote is pending. On a slow disk, the answer would
                // overtake that vote, and the candidate would keep starting new elections.
                drop(self.voting.try_write().ok()?);
                engine.pre_vote(candidacy.for_voter(own)).await.ok().map(Response::Voted)
            }
            Rpc::Transfer(request) => {
                engine.handle_transfer_leader(request).await.ok().map(Response::Transferred)
            }
            Rpc::Stage(progress, shards, rows) => {
                let mut staged = self.staged.lock().await;
                let is_first = progress.pages == 0;
                if !is_first && *staged != Some(progress) {
                    return None;
                }
                *staged = None;
                self.machine.stage(is_first, shards, rows).await.ok()?;
                *staged = Some(TransferProgress { pages: progress.pages + 1, ..progress });
                Some(Response::Done)
            }
            // Runs in its own task, so that the lock stays held even if the request times out.
            Rpc::Install(progress, vote, head) => {
                self.check_history(vote, Vec::from_iter(head.applied)).await?;
                let install = async move {
                    let mut staged = self.staged.lock().await;
                    staged.take_if(|staged| *staged == progress)?;
                    let snapshot = Snapshot::staged(*head).with_meta();
                    self.engine.install_full_snapshot(vote, snapshot).await.ok()
                };
                NodeRuntime::spawn(install).await.ok()?.map(Response::Installed)
            }
        }
    }

    /// Transfers leadership, and stops starting elections. Waits up to a second for the successor.
    pub(crate) async fn transfer_leadership(&self) {
        let transfer_leadership = async {
            self.is_leaving.store(true, Ordering::Relaxed);
            self.engine.runtime_config().elect(false);
            self.engine.trigger().transfer_leader(self.replica_set()?.successor()?).await.ok()?;
            let is_over = |metrics: &RaftMetrics<Types>| {
                metrics.current_leader.is_some_and(|id| id != metrics.id)
            };
            for _ in 0..200 {
                if self.with_metrics(is_over) {
                    break;
                }
                sleep(&*self.runtime, Duration::from_millis(5)).await;
            }
            Some(())
        };
        self.scope.enter(transfer_leadership).await;
    }
}
