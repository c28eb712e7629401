//! Follows a running node, whether or not a page is open.

use std::mem;
use std::time::{Duration, SystemTime};

use ordu::error::{QueryError, RequestError};
use ordu::inspect::Missed;
use ordu::internal::{ChildWatch, with_machine_in_steps};
use ordu::{Event, Node, NodeId};
use ordu_core::Scope;
use ordu_core::internal::{Census, NodeInternals as _};

use crate::convert::text::millis;
use crate::convert::{Facts, Planning, ScopeNames, SeenChildren};
use crate::model::{ApiError, ErrorCode, Plan, Severity, Snapshot};
use crate::timeline::{OperatorAction, Timeline};

/// How long the state machine may take to respond.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of events that wait for the names of their children.
const PENDING_MAX: usize = 1_024;

/// The timeline of a node, and its children as last read.
pub(super) struct Recording {
    pub(super) timeline: Timeline,
    /// The events since the last refresh, with their times. They can concern unknown children.
    pending: Vec<(u64, Result<Event, Missed>)>,
    /// Whether the node was ready at the last refresh.
    was_ready: bool,
    watch: ChildWatch,
    children: SeenChildren,
}

/// Whether a snapshot lists the children, which takes time in proportion to their number.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Extent {
    Overview,
    WithChildren,
}

impl Recording {
    pub(super) fn new(node: &Node) -> Self {
        Self {
            timeline: Timeline::default(),
            pending: Vec::new(),
            was_ready: false,
            watch: ChildWatch::new(&node.admin()),
            children: SeenChildren::default(),
        }
    }

    pub(super) fn push(&mut self, event: Result<Event, Missed>) {
        self.pending.push((now_ms(), event));
        if PENDING_MAX <= self.pending.len() {
            self.record_pending();
        }
    }

    /// Records what an operator has done through this console.
    pub(super) fn note_action(&mut self, action: OperatorAction) {
        self.record_pending();
        self.timeline.record_action(now_ms(), action);
    }

    /// Brings the timeline and the children up to date.
    pub(super) fn refresh(&mut self, node: &Node) {
        let is_ready = node.is_ready();
        let changes = self.watch.take();
        if !self.pending.is_empty() {
            self.timeline.learn_names(changes.iter().filter_map(|(.., view)| view.as_ref()));
            self.record_pending();
        }
        // The children that a node finds when it joins have not just started.
        let was_ready = mem::replace(&mut self.was_ready, is_ready);
        let time_ms = (was_ready && is_ready && node.is_ready()).then(now_ms);
        if !changes.is_empty() {
            self.timeline.set_members(node.members());
        }
        for (scope, child, view) in changes {
            self.timeline.record_child(time_ms, child, view.as_ref());
            self.children.set(scope, child, view);
        }
    }

    /// Returns the supervisors that have a child now.
    pub(super) fn supervisors(&mut self, node: &Node) -> Vec<Scope> {
        self.refresh(node);
        self.children.supervisors().collect()
    }

    /// Returns the cluster with its events.
    pub(super) async fn snapshot(
        &mut self,
        node: &Node,
        extent: Extent,
    ) -> Result<Snapshot, ApiError> {
        let supervisors = self.supervisors(node).into_iter().collect();
        let scopes = scope_names(node);
        let (facts, scopes) =
            read(node, |machine| (Facts::read(machine, &scopes, supervisors), scopes)).await?;
        let mut snapshot = facts.snapshot(&scopes, &self.children);
        if extent == Extent::WithChildren {
            let mut census = Census::default();
            let step = move |machine: &ordu_core::Node| {
                machine.continue_census(&mut census).then(|| mem::take(&mut census))
            };
            snapshot.children = self.children.rows(&read_in_steps(node, step).await?, &scopes);
        }
        Ok(Snapshot { time_ms: now_ms(), events: self.timeline.events(), ..snapshot })
    }

    /// Returns the moves of a rebalance of `supervisor`, or else of all supervisors, as if the
    /// member `without` had left.
    pub(super) async fn plan(
        &mut self,
        node: &Node,
        supervisor: Option<&str>,
        without: Option<NodeId>,
    ) -> Result<Plan, ApiError> {
        self.refresh(node);
        let scopes = scope_names(node);
        let mut planning = Planning::new(&self.children, &scopes, supervisor, without)?;
        let step = move |machine: &ordu_core::Node| match planning.step(machine) {
            Ok(is_complete) => is_complete.then(|| Ok(mem::take(&mut planning))),
            Err(error) => Some(Err(error)),
        };
        Ok(read_in_steps(node, step).await??.finish(&self.children, &scopes))
    }

    fn record_pending(&mut self) {
        for (time_ms, event) in self.pending.drain(..) {
            match event {
                Ok(event) => self.timeline.record_event(time_ms, &event),
                Err(missed) => {
                    let text = format!("the console {missed}");
                    self.timeline.note(time_ms, Severity::Warning, "missed", text);
                }
            }
        }
    }
}

pub(super) async fn read<T: Send + 'static>(
    node: &Node,
    read: impl FnOnce(&ordu_core::Node) -> T + Send + 'static,
) -> Result<T, ApiError> {
    let mut read = Some(read);
    read_in_steps(node, move |machine| Some(read.take()?(machine))).await
}

async fn read_in_steps<T: Send + 'static>(
    node: &Node,
    step: impl FnMut(&ordu_core::Node) -> Option<T> + Send + 'static,
) -> Result<T, ApiError> {
    match with_machine_in_steps(&node.admin(), step).timeout(READ_TIMEOUT).await {
        Ok(answer) => Ok(answer),
        Err(QueryError::Stopped) => Err(RequestError::NotReady.into()),
        Err(_) => {
            Err(ApiError::new(ErrorCode::TimedOut, ordu::internal::inspect::Problem::Unresponsive))
        }
    }
}

pub(super) fn scope_names(node: &Node) -> ScopeNames {
    let supervisors = node.admin().supervisors().into_iter().map(|(name, _)| name);
    ScopeNames::new(supervisors, node.admin().registries())
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, millis)
}
