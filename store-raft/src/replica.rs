//! One run of openraft on this node, and its answers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendError;
use openraft::{AsyncRuntime, BasicNode, Config, RaftMetrics, ReadPolicy, SnapshotPolicy};
use ordu::config::Runtime;
use ordu::store::{Commit, StoreError};
use ordu::{NodeId, Time};

use crate::lock;
use crate::log::Log;
use crate::machine::{Image, Machine};
use crate::network::Network;
use crate::protocol::{
    Answer, Appended, Command, Identity, Names, Operation, Progress, Rpc, Types,
};
use crate::roster::Roster;
use crate::runtime::{NodeRuntime, Scope, sleep};
use crate::wire::Wire;

/// How long the image of a backup waits for the request of its next page.
const BACKUP_IDLE: Duration = Duration::from_secs(60);

/// A leader without a confirmation for this time accepts nothing, and stops saying that it leads.
const CONFIRMATION: Duration = Duration::from_secs(1);

pub(crate) type Engine = openraft::Raft<Types, Machine>;

pub(crate) struct Replica {
    identity: Identity,
    /// The replicas of a new store.
    named: Names,
    runtime: Arc<dyn Runtime>,
    scope: Arc<Scope>,
    engine: Engine,
    machine: Machine,
    network: Network,
    /// What the staged tables contain. They do not change while the lock is held.
    staged: tokio::sync::Mutex<Option<Progress>>,
    backups: Mutex<BTreeMap<u64, (Time, Arc<Image>)>>,
}

/// A follower waits for the longest election timeout, and then for its own: 1.0 to 1.2 s in all.
fn config() -> Config {
    Config {
        // Openraft ignores an answer that takes longer.
        heartbeat_interval: 100,
        election_timeout_min: 400,
        election_timeout_max: 600,
        backoff: Some("20ms 50ms 100ms 100ms 100ms".into()),
        enable_pre_vote: Some(true),
        // The state machine of a restarted leader lacks what it had applied.
        enable_leader_restore: Some(false),
        // Otherwise an old copy of a file would stop the leader.
        allow_log_reversion: Some(true),
        // The steward shortens the log, by its bytes.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(1_024),
        ..Config::default()
    }
}

impl Replica {
    /// The tasks run until `scope` ends.
    pub(crate) async fn start(
        (node, identity, named): (&NodeId, Identity, Names),
        (log, machine): (Log, Machine),
        wire: Arc<Wire>,
        (runtime, scope): (Arc<dyn Runtime>, Arc<Scope>),
    ) -> Result<Arc<Self>, StoreError> {
        let (network, config) = (Network::new(wire), Arc::new(config()));
        let failure = |error: &dyn ToString| StoreError::new(error.to_string());
        let start = async {
            let engine =
                Engine::new(identity.replica, config, network.clone(), log, machine.clone());
            let engine = engine.await.map_err(|error| failure(&error))?;
            if identity.replica == identity.lineage && engine.is_initialized().await == Ok(false) {
                let founder = BTreeMap::from([(identity.replica, BasicNode::new(node))]);
                engine.initialize(founder).await.map_err(|error| failure(&error))?;
            }
            Ok::<_, StoreError>(engine)
        };
        let (engine, staged, backups) = (scope.enter(start).await?, None.into(), Mutex::default());
        Ok(Arc::new(Self {
            identity,
            named,
            runtime,
            scope,
            engine,
            machine,
            network,
            staged,
            backups,
        }))
    }

    pub(crate) fn identity(&self) -> Identity {
        self.identity
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    pub(crate) fn machine(&self) -> &Machine {
        &self.machine
    }

    pub(crate) fn network(&self) -> &Network {
        &self.network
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
        !self.network.is_muted() && self.with_metrics(is_confirmed)
    }

    /// Returns the replicas as a leader sees them. The caller must be in the scope.
    pub(crate) fn roster(&self) -> Option<Roster> {
        let wanted = self.machine.with_head(|head| head.wanted.clone());
        self.with_metrics(|metrics| Roster::new(metrics, wanted, &self.named))
    }

    pub(crate) fn expire_backups(&self) {
        let now = self.runtime.now();
        lock(&self.backups).retain(|_, (until, _)| now < *until);
    }

    pub(crate) async fn lead(&self, operation: Operation) -> Option<Answer> {
        self.scope.enter(self.lead_in_scope(operation)).await
    }

    async fn lead_in_scope(&self, operation: Operation) -> Option<Answer> {
        let is_formed = self.machine.with_head(|head| !head.wanted.is_empty());
        match operation {
            Operation::BackupPage(number, after) => {
                let keep = |(until, image): &mut (Time, Arc<Image>)| {
                    *until = self.runtime.now() + BACKUP_IDLE;
                    Arc::clone(image)
                };
                let Some(image) = lock(&self.backups).get_mut(&number).map(keep) else {
                    return Some(Answer::Refused("its leader has changed; back up again".into()));
                };
                let rows = image.page(after).await.ok()?;
                lock(&self.backups).retain(|of, _| *of != number || !rows.is_empty());
                Some(Answer::Rows(rows))
            }
            _ if !self.is_confirmed() => None,
            Operation::Status => {
                self.catch_up().await?;
                Some(Answer::Status(self.roster()?.status()))
            }
            _ if !is_formed => None,
            Operation::Write(Command::Commit(commits)) => self.commit(commits).await,
            Operation::Write(command) => {
                if let Command::Remove(node) = &command
                    && let Err(reason) = self.roster()?.check_removal(node)
                {
                    return Some(Answer::Refused(reason));
                }
                Some(self.engine.client_write(command).await.ok()?.data)
            }
            Operation::Read(query) => {
                self.catch_up().await?;
                self.machine.query(query).await.ok()
            }
            Operation::BeginBackup(number) => {
                self.catch_up().await?;
                let image = Arc::new(self.machine.image().await.ok()?);
                let head = Box::new(image.head().clone());
                lock(&self.backups).insert(number, (self.runtime.now() + BACKUP_IDLE, image));
                Some(Answer::Head(head))
            }
        }
    }

    /// Keeps the commits without writes out of the log. Once the entry of the others is applied,
    /// the machine has each command that was answered before, so it can check their epochs.
    async fn commit(&self, commits: Vec<Commit>) -> Option<Answer> {
        let is_check = |commit: &Commit| commit.writes.is_empty();
        let are_checks = Vec::from_iter(commits.iter().map(is_check));
        let (checks, writing): (Vec<_>, Vec<_>) = commits.into_iter().partition(is_check);
        let response = self.engine.client_write(Command::Commit(writing)).await.ok()?;
        let Answer::Accepted(written) = response.data else {
            unreachable!("the machine answers each commit")
        };
        let mut written = written.into_iter();
        let mut checked = self.machine.check(&checks).into_iter();
        let result = |is_check| if is_check { checked.next() } else { written.next() };
        let accepted: Option<_> = are_checks.into_iter().map(result).collect();
        Some(Answer::Accepted(accepted.expect("each commit has a result")))
    }

    /// Waits until the machine has each command that was answered before. Relies on no clock.
    async fn catch_up(&self) -> Option<()> {
        // The first way gives the followers only one heartbeat interval to answer.
        if self.engine.ensure_linearizable(ReadPolicy::ReadIndex).await.is_err() {
            self.engine.write_blank().await.ok()?;
        }
        Some(())
    }

    pub(crate) async fn follow(self: Arc<Self>, rpc: Rpc) -> Option<Answer> {
        if self.network.is_muted() {
            return None;
        }
        Arc::clone(&self.scope).enter(self.follow_in_scope(rpc)).await
    }

    async fn follow_in_scope(self: Arc<Self>, rpc: Rpc) -> Option<Answer> {
        let (engine, own) = (&self.engine, self.with_metrics(|metrics| metrics.vote));
        match rpc {
            Rpc::Append(request) => {
                let end = request.last_log_id();
                Some(Answer::Appended(match engine.append_entries(request).await.ok()? {
                    Ok(matching) if matching == end => Appended::Success,
                    Ok(matching) => Appended::PartialSuccess(matching),
                    Err(AppendError::Conflict { .. }) => Appended::Conflict,
                    Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
                }))
            }
            Rpc::Vote(of) => engine.vote(of.for_voter(own)).await.ok().map(Answer::Voted),
            Rpc::PreVote(of) => engine.pre_vote(of.for_voter(own)).await.ok().map(Answer::Voted),
            Rpc::Transfer(request) => {
                engine.handle_transfer_leader(request).await.ok().map(Answer::Transferred)
            }
            Rpc::Stage(progress, shards, rows) => {
                let (mut staged, is_first) = (self.staged.lock().await, progress.pages == 0);
                if !is_first && *staged != Some(progress) {
                    return None;
                }
                *staged = None;
                self.machine.stage(is_first, shards, rows).await.ok()?;
                *staged = Some(Progress { pages: progress.pages + 1, ..progress });
                Some(Answer::Done)
            }
            // The task keeps the lock also after the deadline of the request.
            Rpc::Install(progress, vote, head) => {
                let install = async move {
                    let mut staged = self.staged.lock().await;
                    staged.take_if(|staged| *staged == progress)?;
                    let snapshot = Image::staged(*head).into_snapshot();
                    self.engine.install_full_snapshot(vote, snapshot).await.ok()
                };
                NodeRuntime::spawn(install).await.ok()?.map(Answer::Installed)
            }
        }
    }

    /// Gives up the lead, and seeks it no more. Waits up to a second for the successor.
    pub(crate) async fn hand_over(&self) {
        let hand_over = async {
            self.engine.runtime_config().elect(false);
            self.engine.trigger().transfer_leader(self.roster()?.successor()?).await.ok()?;
            let is_over = |of: &RaftMetrics<Types>| of.current_leader.is_some_and(|id| id != of.id);
            for _ in 0..200 {
                if self.with_metrics(is_over) {
                    break;
                }
                sleep(&*self.runtime, Duration::from_millis(5)).await;
            }
            Some(())
        };
        self.scope.enter(hand_over).await;
    }
}
