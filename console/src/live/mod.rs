//! Reads the model from a running node, and carries out actions on its cluster.

mod actions;
mod collector;
#[cfg(feature = "entities")]
pub(crate) mod entities;
mod names;
#[cfg(not(feature = "entities"))]
mod no_entities;
pub(crate) mod recording;
mod survey;

use std::sync::{Arc, Weak};
use std::time::Duration;

use ordu::inspect::ExitReason;
use ordu::internal::history::{EventList, wall_ms};
use ordu::{ChildId, Node, NodeId, ProcessId};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::convert::text::millis;
use crate::convert::{self, Reported};
use crate::live::actions::ACTIONS;
use crate::live::collector::{ALL_LISTS, Collector};
use crate::live::entities::Readings;
#[cfg(not(feature = "entities"))]
use crate::live::no_entities as entities;
use crate::live::recording::{Extent, Recording, read, scope_names};
use crate::live::survey::{Reports, Surveys};
use crate::model::{
    ApiError, ChildDetail, ErrorCode, Event, Events, Health, Mailbox, Plan, Snapshot,
};
use crate::prometheus;
use crate::timeline::EventQuery;

/// How often the console takes in the changes of the children without a page.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// How often it asks for the notable events without a page, so that they outlive their node.
const NOTABLE_INTERVAL: Duration = Duration::from_secs(5);
/// How old the events of other members may be in a snapshot.
const EVENTS_AGE: Duration = Duration::from_millis(500);
/// The maximum number of events in the details of a child.
const CHILD_EVENTS_MAX: usize = 100;
/// The kinds of events in which a child changes its node.
const MOVES: [&str; 2] = ["child_moved", "child_failed_over"];
/// How long a snapshot waits for the other members. A frozen one must not hold it up.
const SURVEY_WAIT: Duration = Duration::from_millis(500);
/// How long the details of a child wait for its process.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a probe waits for the state machine.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a scrape waits for the state machine, before it uses the last reading.
const METRICS_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) struct Live {
    node: Node,
    recording: Mutex<Recording>,
    collector: Arc<Collector>,
    began: Instant,
    entities: Mutex<Readings>,
    surveys: Surveys,
}

impl Live {
    pub(crate) fn start(node: Node) -> Arc<Self> {
        let live = Arc::new(Self {
            recording: Mutex::new(Recording::new(&node)),
            collector: Collector::new(node.clone()),
            node: node.clone(),
            began: Instant::now(),
            entities: Mutex::default(),
            surveys: Surveys::default(),
        });
        tokio::spawn(follow(Arc::downgrade(&live), node));
        live
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    async fn explain(&self, child: ChildId, reported: Reported) -> Result<ChildDetail, ApiError> {
        let scopes = scope_names(&self.node);
        let supervisors = self.recording.lock().await.supervisors();
        let explain = move |machine: &ordu_core::Node| {
            convert::child(machine, &scopes, &supervisors, child, &reported)
        };
        read(&self.node, explain).await?
    }

    /// Returns the process of the child that `detail` shows, if that runs.
    fn process(&self, child: ChildId, detail: &ChildDetail) -> Option<ProcessId> {
        let supervisor = self.node.supervisor_named(&detail.child.supervisor).ok()?;
        supervisor.child(child).process_id().filter(|_| detail.process.is_some())
    }

    async fn last_failure(&self, child: ChildId) -> Option<Event> {
        self.collector.catch_up(&[EventList::Notable], Duration::ZERO).await;
        self.collector.lock().timeline.last_failure(child)
    }

    /// Returns the health of all members, with the recent losses.
    fn cluster_health(&self, own: &ordu::inspect::Health, reports: Option<&Reports>) -> Health {
        let mut health = survey::health(self.node.id(), own, reports);
        let now_ms = wall_ms(&self.node.admin());
        let collected = self.collector.lock();
        health.problems.extend(collected.timeline.recent_loss(now_ms));
        health.gaps = collected.recent_gaps(now_ms);
        health
    }

    /// Adds the mailbox and the state of the child's process to `detail`, or returns why not.
    async fn inspect(&self, process: &ProcessId, detail: &mut ChildDetail) -> Result<(), String> {
        let inspection = self.node.admin().inspect_process(process).timeout(INSPECT_TIMEOUT).await;
        let inspection = inspection.map_err(|error| error.to_string())?;
        let oldest_ms = (0 < inspection.mailbox_len).then(|| millis(inspection.mailbox_age));
        detail.mailbox = Some(Mailbox { length: inspection.mailbox_len, oldest_ms });
        detail.state = Some(state_json(inspection.state.map_err(|reason| reason.to_string())?));
        Ok(())
    }
}

/// What the routes ask of the node. The console drops a future if its client disconnects.
impl Live {
    /// Returns a number that changes whenever the snapshot may have changed.
    /// Links, health and cordons change without notice, so the version also rises each second.
    pub(crate) fn version(&self) -> u64 {
        let seconds = self.began.elapsed().as_secs();
        ordu::internal::view_version(&self.node.admin()) + self.collector.changes() + seconds
    }

    pub(crate) async fn snapshot(&self, extent: Extent) -> Result<Snapshot, ApiError> {
        let (reports, ()) = tokio::join!(
            self.surveys.recent(&self.node, SURVEY_WAIT),
            self.collector.catch_up(ALL_LISTS, EVENTS_AGE),
        );
        let failing = survey::failing(reports.as_deref()).collect();
        let snapshot = self.recording.lock().await.snapshot(&self.node, extent, failing).await?;
        let health = self.cluster_health(&self.node.health().await, reports.as_deref());
        let entities = self.entities.lock().await.summary(&self.node, &reports.unwrap_or_default());
        let can = ACTIONS.into_iter().chain(entities::ACTIONS);
        let collected = self.collector.lock();
        Ok(Snapshot {
            cluster: self.node.cluster().to_owned(),
            observer: self.node.id().to_string(),
            can: can.map(String::from).collect(),
            health,
            group_namespaces: ordu::internal::group_namespaces(&self.node.admin()),
            entities,
            events: collected.timeline.events(),
            event_summary: collected.summary(),
            ..snapshot
        })
    }

    pub(crate) async fn child(&self, child: ChildId) -> Result<ChildDetail, ApiError> {
        let (reports, ()) = tokio::join!(
            self.surveys.recent(&self.node, SURVEY_WAIT),
            self.collector.catch_up(ALL_LISTS, Duration::ZERO),
        );
        let query =
            EventQuery { child: Some(child), limit: CHILD_EVENTS_MAX, ..Default::default() };
        let mut events = self.collector.lock().timeline.select(&query).events;
        let failing = survey::failing(reports.as_deref()).find(|(failing, _)| *failing == child);
        let mut moves = events.iter().filter(|event| MOVES.contains(&event.kind.as_str()));
        let reported = Reported {
            failing_on: failing.map(|(_, node)| node),
            last_move: moves.next().cloned(),
        };
        let mut detail = self.explain(child, reported).await?;
        if let Some(process) = self.process(child, &detail) {
            detail.names = self.names_of(&process);
            detail.groups = self.groups_of(&process);
            detail.state_note = self.inspect(&process, &mut detail).await.err();
        } else {
            detail.state_note = Some("the child is not running".to_owned());
        }
        events.reverse();
        detail.events = events;
        detail.last_failure = self.collector.lock().timeline.last_failure(child);
        Ok(detail)
    }

    pub(crate) async fn events(&self, query: &EventQuery) -> Events {
        self.collector.catch_up(ALL_LISTS, Duration::ZERO).await;
        self.collector.lock().select(query)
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

    pub(crate) async fn health(&self) -> Result<Health, ApiError> {
        let (own, reports, ()) = tokio::join!(
            self.node.health(),
            self.node.admin().survey(),
            self.collector.catch_up(&[EventList::Notable], Duration::ZERO),
        );
        Ok(self.cluster_health(&own, Some(&reports)))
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

/// Follows the children and the notable events, until the node stops or the console is dropped.
async fn follow(live: Weak<Live>, node: Node) {
    let rounds = async {
        while let Some(live) = live.upgrade() {
            live.entities.lock().await.record(&live.node);
            live.recording.lock().await.refresh();
            live.collector.ask_members(&[EventList::Notable], NOTABLE_INTERVAL);
            drop(live);
            sleep(RECORD_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        _ = node.wait_stopped() => (),
        () = rounds => (),
    }
}

fn not_found(error: ordu::error::UnknownName) -> ApiError {
    ApiError::new(ErrorCode::NotFound, error)
}
