//! Reads the model from a running node, and carries out actions on its cluster.

#[cfg(feature = "entities")]
pub(crate) mod entities;
#[cfg(not(feature = "entities"))]
mod no_entities;
pub(crate) mod recording;
mod survey;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ordu::admin::{DrainError, EvictError};
use ordu::inspect::{Events, ExitReason};
use ordu::{ChildId, Node, NodeId, Supervisor};
use ordu_core::MemberStatus;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::convert::text::millis;
use crate::convert::{self, child_id, node_id};
use crate::live::entities::Readings;
#[cfg(not(feature = "entities"))]
use crate::live::no_entities as entities;
use crate::live::recording::{Extent, Recording, read, scope_names};
use crate::live::survey::Surveys;
use crate::model::{
    Action, ApiError, ChildDetail, ErrorCode, Health, Mailbox, NameQuery, Names, Outcome, Plan,
    Snapshot,
};
use crate::prometheus;
use crate::timeline::OperatorAction;

/// How often the timeline takes in the changes of the children without a page.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// How long a snapshot waits for the other members. A frozen one must not hold it up.
const SURVEY_WAIT: Duration = Duration::from_millis(500);
/// How long the details of a child wait for its process.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the action `drain` waits for the member to become empty.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the action `evict` waits until the member is gone.
const EVICT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a probe waits for the state machine.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a scrape waits for the state machine, before it uses the last reading.
const METRICS_TIMEOUT: Duration = Duration::from_millis(500);

const ACTIONS: [&str; 8] =
    ["restart", "release", "drain", "cordon", "uncordon", "evict", "pause_moves", "resume_moves"];

pub(crate) struct Live {
    node: Node,
    recording: Mutex<Recording>,
    /// The number of events and actions so far.
    changes: AtomicU64,
    began: Instant,
    entities: Mutex<Readings>,
    surveys: Surveys,
}

impl Live {
    pub(crate) fn start(node: Node) -> Arc<Self> {
        let events = node.events();
        let began = Instant::now();
        let live = Arc::new(Self {
            recording: Mutex::new(Recording::new(&node)),
            node,
            changes: AtomicU64::default(),
            began,
            entities: Mutex::default(),
            surveys: Surveys::default(),
        });
        tokio::spawn(record(Arc::downgrade(&live), events));
        live
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Shows in the timeline what an operator has done.
    pub(crate) fn note_action(self: &Arc<Self>, action: OperatorAction) {
        let live = Arc::clone(self);
        // A destructor can call this after the end of the runtime.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { live.record_action(action).await });
        }
    }

    async fn record_action(&self, action: OperatorAction) {
        self.recording.lock().await.note_action(action);
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    fn supervisor(&self, name: &str) -> Result<Supervisor, ApiError> {
        self.node.supervisor_named(name).map_err(not_found)
    }

    /// Returns the supervisor of the child `id`, the parsed id, and the name for people.
    async fn find(&self, id: &str) -> Result<(Supervisor, ChildId, String), ApiError> {
        let id = child_id(id)?;
        let child = self.explain(id).await?.child;
        let name = child.name.unwrap_or_else(|| format!("child {id:?}"));
        Ok((self.supervisor(&child.supervisor)?, id, name))
    }

    async fn explain(&self, child: ChildId) -> Result<ChildDetail, ApiError> {
        let scopes = scope_names(&self.node);
        let supervisors = self.recording.lock().await.supervisors(&self.node);
        read(&self.node, move |machine| convert::child(machine, &scopes, &supervisors, child))
            .await?
    }

    /// Adds the mailbox and the state of the child's process to `detail`, or returns why not.
    async fn inspect(&self, child: ChildId, detail: &mut ChildDetail) -> Result<(), String> {
        let supervisor = self.node.supervisor_named(&detail.child.supervisor);
        let handle = supervisor.map_err(|error| error.to_string())?.child(child);
        let process = handle.process_id().filter(|_| detail.process.is_some());
        let process = process.ok_or("the child is not running")?;
        let inspection = self.node.admin().inspect_process(&process).timeout(INSPECT_TIMEOUT).await;
        let inspection = inspection.map_err(|error| error.to_string())?;
        let oldest_ms = (0 < inspection.mailbox_len).then(|| millis(inspection.mailbox_age));
        detail.mailbox = Some(Mailbox { length: inspection.mailbox_len, oldest_ms });
        detail.state = Some(state_json(inspection.state.map_err(|reason| reason.to_string())?));
        Ok(())
    }

    async fn carry_out(&self, action: Action) -> Result<Outcome, ApiError> {
        // Other actions need no reading, which would fail on a node that has stopped.
        if matches!(action, Action::Release { .. } | Action::Uncordon { .. }) {
            let checked = action.clone();
            let supervisors = self.recording.lock().await.supervisors(&self.node);
            read(&self.node, move |machine| convert::check_action(machine, &supervisors, &checked))
                .await??;
        }
        let text = match action {
            Action::Restart { child } => self.restart(&child).await?,
            Action::Release { child } => {
                let (supervisor, child, name) = self.find(&child).await?;
                supervisor.release(child).await?;
                format!("released {name}")
            }
            Action::Drain { node } => self.drain(&node_id(&node)?).await?,
            Action::Cordon { node } => {
                self.node.admin().cordon(&node_id(&node)?).await?;
                format!("cordoned {node}")
            }
            Action::Uncordon { node } => {
                self.node.admin().uncordon(&node_id(&node)?).await?;
                format!("removed the cordon of {node}")
            }
            Action::Evict { node } => self.evict(&node_id(&node)?).await?,
            Action::PauseMoves { supervisor } => {
                self.supervisor(&supervisor)?.pause_moves().await?;
                format!("paused the moves of supervisor {supervisor}")
            }
            Action::ResumeMoves { supervisor } => {
                self.supervisor(&supervisor)?.resume_moves().await?;
                format!("resumed the moves of supervisor {supervisor}")
            }
            Action::AcceptLostWrites {} => entities::accept_lost_writes(&self.node).await?,
        };
        Ok(Outcome::new(text))
    }

    async fn restart(&self, id: &str) -> Result<String, ApiError> {
        let (supervisor, child, name) = self.find(id).await?;
        let mut error = match supervisor.child(child).restart().await {
            Ok(process) => return Ok(format!("restarted {name} on {}", process.node())),
            Err(error) => ApiError::from(error),
        };
        error.message = error.message.replace(&format!("child {child}"), &name);
        if error.code == ErrorCode::TimedOut
            && let Ok(detail) = self.explain(child).await
        {
            error.message = format!("{}. {}", error.message, detail.sentences.join(" "));
        }
        Err(error)
    }

    /// Refuses a member that is up, so that a typo cannot stop a healthy node.
    async fn evict(&self, node: &NodeId) -> Result<String, ApiError> {
        let members = self.node.members();
        if members.iter().any(|member| member.node == *node && member.status != MemberStatus::Down)
        {
            let message = format!("{node} is not down; to remove a running node, stop its process");
            return Err(ApiError::new(ErrorCode::Refused, message));
        }
        match self.node.admin().evict(node).timeout(EVICT_TIMEOUT).await {
            Ok(()) => Ok(format!("evicted {node}")),
            Err(EvictError::Request(error)) => Err(error.into()),
            Err(error @ EvictError::Unknown { .. }) => {
                Err(ApiError::new(ErrorCode::NotFound, error))
            }
            Err(error @ EvictError::TimedOut { .. }) => {
                Err(ApiError::new(ErrorCode::TimedOut, error))
            }
            Err(error) => Err(ApiError::new(ErrorCode::Refused, error)),
        }
    }

    async fn drain(&self, node: &NodeId) -> Result<String, ApiError> {
        match self.node.admin().drain(node).timeout(DRAIN_TIMEOUT).await {
            Ok(()) => Ok(format!("drained {node}")),
            Err(DrainError::TimedOut { remaining }) => {
                Ok(format!("began to drain {node}; children left: {remaining}"))
            }
            Err(DrainError::Write(error)) => Err(error.into()),
            Err(error) => Err(ApiError::new(ErrorCode::Refused, error)),
        }
    }
}

/// What the routes ask of the node. The console drops a future if its client disconnects.
impl Live {
    /// Returns a number that changes whenever the snapshot may have changed.
    /// Links, health and cordons change without notice, so the version also rises each second.
    pub(crate) fn version(&self) -> u64 {
        let seconds = self.began.elapsed().as_secs();
        ordu::internal::view_version(&self.node.admin())
            + self.changes.load(Ordering::Relaxed)
            + seconds
    }

    pub(crate) async fn snapshot(&self, extent: Extent) -> Result<Snapshot, ApiError> {
        let reports = self.surveys.recent(&self.node, SURVEY_WAIT).await;
        let snapshot = self.recording.lock().await.snapshot(&self.node, extent).await?;
        let own = self.node.health().await;
        let can = ACTIONS.into_iter().chain(entities::ACTIONS);
        Ok(Snapshot {
            cluster: self.node.cluster().to_owned(),
            observer: self.node.id().to_string(),
            can: can.map(String::from).collect(),
            health: survey::health(self.node.id(), &own, reports.as_deref()),
            entities: self.entities.lock().await.summary(&self.node, &reports.unwrap_or_default()),
            ..snapshot
        })
    }

    pub(crate) async fn child(&self, child: ChildId) -> Result<ChildDetail, ApiError> {
        let mut detail = self.explain(child).await?;
        detail.state_note = self.inspect(child, &mut detail).await.err();
        let mut recording = self.recording.lock().await;
        recording.refresh(&self.node);
        Ok(ChildDetail { events: recording.timeline.events_of(child), ..detail })
    }

    pub(crate) async fn names(&self, query: NameQuery) -> Result<Names, ApiError> {
        let registry = self.node.registry_named(&query.registry).map_err(not_found)?;
        let mut select = registry.select().prefix(query.prefix);
        if !query.after.is_empty() {
            select = select.after(query.after);
        }
        let entries = select.limit(query.limit + 1).entries();
        Ok(convert::page(&entries, query.limit))
    }

    /// Returns the moves of a rebalance of `supervisor`, or else of all supervisors, as if the
    /// member `without` had left.
    pub(crate) async fn plan(
        &self,
        supervisor: Option<String>,
        without: Option<NodeId>,
    ) -> Result<Plan, ApiError> {
        self.recording.lock().await.plan(&self.node, supervisor.as_deref(), without).await
    }

    pub(crate) async fn act(&self, action: Action, by: &str) -> Result<Outcome, ApiError> {
        let outcome = self.carry_out(action).await?;
        let (by, text) = (by.to_owned(), outcome.text.clone());
        self.record_action(OperatorAction { by, text, series: None }).await;
        Ok(outcome)
    }

    pub(crate) async fn health(&self) -> Result<Health, ApiError> {
        let (own, reports) = tokio::join!(self.node.health(), self.node.admin().survey());
        Ok(survey::health(self.node.id(), &own, Some(&reports)))
    }

    /// Answers `/healthz`.
    pub(crate) async fn liveness(&self) -> Result<(), ApiError> {
        probe(async {
            if ordu::internal::with_machine(&self.node.admin(), |_| ()).await.is_ok() {
                return Ok(());
            }
            // A restart would undo these two stops.
            let reason = self.node.wait_stopped().await;
            if matches!(reason, Some(ExitReason::Left | ExitReason::Evicted)) {
                return Ok(());
            }
            Err(ApiError::new(ErrorCode::Unavailable, "the node has failed; restart it"))
        })
        .await
    }

    /// Answers `/readyz`.
    pub(crate) async fn readiness(&self) -> Result<(), ApiError> {
        probe(async {
            let read = |core: &ordu_core::Node| (core.is_ready(), core.bootstrap_progress());
            let (is_ready, progress) =
                ordu::internal::with_machine(&self.node.admin(), read).await.unwrap_or_default();
            if let Some(progress) = progress {
                // The probe needs no token, so its response names no nodes.
                let received = progress.received();
                let total = progress.total();
                let text = format!("the node has {received} of {total} writes of its cluster");
                return Err(ApiError::new(ErrorCode::Unavailable, text));
            }
            if is_ready && self.node.is_in_service() {
                return Ok(());
            }
            Err(ApiError::new(ErrorCode::Unavailable, "the node is not ready; its health says why"))
        })
        .await
    }

    pub(crate) async fn metrics(&self) -> Result<String, ApiError> {
        Ok(prometheus::text(&self.node.fresh_stats().timeout(METRICS_TIMEOUT).await.metrics()))
    }
}

/// Text that is not JSON becomes a string.
fn state_json(text: String) -> serde_json::Value {
    serde_json::from_str(&text).unwrap_or_else(|_| text.into())
}

/// Fails if `check` does not end in time. Probes are open to all clients, so a check must be cheap.
async fn probe(check: impl Future<Output = Result<(), ApiError>>) -> Result<(), ApiError> {
    let unresponsive =
        |_| ApiError::new(ErrorCode::Unavailable, ordu::internal::inspect::Problem::Unresponsive);
    timeout(PROBE_TIMEOUT, check).await.map_err(unresponsive)?
}

/// Records events and changes of children, until the node stops or the console is dropped.
async fn record(live: Weak<Live>, mut events: Events) -> Option<()> {
    let mut next_refresh = std::pin::pin!(sleep(Duration::ZERO));
    loop {
        tokio::select! {
            biased;
            () = &mut next_refresh => {
                let live = live.upgrade()?;
                live.entities.lock().await.record(&live.node);
                live.recording.lock().await.refresh(&live.node);
                next_refresh.as_mut().reset(Instant::now() + RECORD_INTERVAL);
            }
            event = events.next() => {
                let (live, event) = (live.upgrade()?, event?);
                live.recording.lock().await.push(event);
                live.changes.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

fn not_found(error: ordu::error::UnknownName) -> ApiError {
    ApiError::new(ErrorCode::NotFound, error)
}
