//! Follows a running node, whether or not a page is open.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use ordu::error::{QueryError, RequestError};
use ordu::inspect::Missed;
use ordu::{Event, Node};
use ordu_core::Scope;

use crate::convert::text::millis;
use crate::convert::{ChildTable, Facts, ScopeNames, SeenChildren, seen_children};
use crate::model::{ApiError, ErrorCode, Severity, Snapshot};
use crate::timeline::{OperatorAction, Timeline};

/// How long the state machine may take to respond.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of events that wait for the names of their children.
const PENDING_MAX: usize = 1_024;

/// The timeline of a node, and its children as last read.
#[derive(Default)]
pub(super) struct Recording {
    pub(super) timeline: Timeline,
    /// The events since the last refresh, with their times. They can concern unknown children.
    pending: Vec<(u64, Result<Event, Missed>)>,
    /// The version of the view at the last reading, and whether the node was ready then.
    last: Option<(u64, bool)>,
    children: SeenChildren,
    /// The supervisors of `children`.
    supervisors: BTreeSet<Scope>,
    /// The rows of `children`, made for the first snapshot that needs them.
    table: Option<ChildTable>,
}

impl Recording {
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

    /// Brings the timeline up to date. Reads the children only if the view has changed.
    pub(super) async fn refresh(&mut self, node: &Node) -> Result<(), ApiError> {
        let version = ordu::internal::view_version(&node.admin());
        if self.last == Some((version, node.is_ready())) {
            self.record_pending();
            return Ok(());
        }
        let (is_ready, members, children) = read(node, |machine| {
            let members = machine.members().map(|(_, view)| view).collect();
            (machine.is_ready(), members, seen_children(machine))
        })
        .await?;
        if !self.pending.is_empty() {
            self.timeline.learn_names(&children);
            self.record_pending();
        }
        // The children that a node finds when it joins have not just started.
        let was_ready = self.last.is_some_and(|(_, was_ready)| was_ready);
        self.timeline.compare((was_ready && is_ready).then(now_ms), members, &children);
        self.last = Some((version, is_ready));
        if self.children != children {
            self.supervisors = children.iter().map(|(scope, _)| *scope).collect();
            self.children = children;
            self.table = None;
        }
        Ok(())
    }

    /// Returns the cluster with its events. While the children stay the same, the cost does not
    /// depend on their number.
    pub(super) async fn snapshot(&mut self, node: &Node) -> Result<Snapshot, ApiError> {
        self.refresh(node).await?;
        let scopes = scope_names(node);
        let supervisors = self.supervisors.clone();
        let (facts, scopes) =
            read(node, |machine| (Facts::read(machine, &scopes, supervisors), scopes)).await?;
        self.table.take_if(|table| !table.fits(&facts, &scopes));
        let new_table = || ChildTable::new(&self.children, &facts, &scopes);
        let snapshot = facts.snapshot(&scopes, self.table.get_or_insert_with(new_table));
        Ok(Snapshot { time_ms: now_ms(), events: self.timeline.events(), ..snapshot })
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
    match ordu::internal::with_machine(&node.admin(), read).timeout(READ_TIMEOUT).await {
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
