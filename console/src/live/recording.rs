//! Follows the children of a running node, and reads its state machine.

use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, SystemTime};

use ordu::error::{QueryError, RequestError};
use ordu::internal::{ChildWatch, with_machine_in_steps};
use ordu::{ChildId, Node, NodeId};
use ordu_core::Scope;
use ordu_core::internal::{Census, NodeInternals as _};

use crate::convert::text::millis;
use crate::convert::{Facts, Planning, ScopeNames, SeenChildren};
use crate::model::{ApiError, ErrorCode, Plan, Snapshot};

/// How long the state machine may take to respond.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The children of a node as last read.
pub(super) struct Recording {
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
        Self { watch: ChildWatch::new(&node.admin()), children: SeenChildren::default() }
    }

    /// Brings the children up to date, and returns them.
    pub(super) fn refresh(&mut self) -> &SeenChildren {
        for (scope, child, view) in self.watch.take() {
            self.children.set(scope, child, view);
        }
        &self.children
    }

    /// Returns the supervisors that have a child now.
    pub(super) fn supervisors(&mut self) -> Vec<Scope> {
        self.refresh().supervisors().collect()
    }

    /// Returns the cluster without its health and its events.
    pub(super) async fn snapshot(
        &mut self,
        node: &Node,
        extent: Extent,
        failing: BTreeMap<ChildId, NodeId>,
    ) -> Result<Snapshot, ApiError> {
        let supervisors = self.supervisors().into_iter().collect();
        let scopes = scope_names(node);
        let (facts, scopes) =
            read(node, |machine| (Facts::read(machine, &scopes, supervisors), scopes)).await?;
        let mut snapshot = facts.snapshot(&scopes, &self.children);
        if extent == Extent::WithChildren {
            let mut census = Census::default();
            let step = move |machine: &ordu_core::Node| {
                machine.continue_census(&mut census).then(|| mem::take(&mut census))
            };
            let census = read_in_steps(node, step).await?;
            snapshot.children = self.children.rows(&census, failing, &scopes);
        }
        Ok(Snapshot { time_ms: now_ms(), ..snapshot })
    }

    /// Returns the moves of a rebalance of `supervisor`, or else of all supervisors, as if the
    /// member `without` had left.
    pub(super) async fn plan(
        &mut self,
        node: &Node,
        supervisor: Option<&str>,
        without: Option<NodeId>,
    ) -> Result<Plan, ApiError> {
        self.refresh();
        let scopes = scope_names(node);
        let mut planning = Planning::new(&self.children, &scopes, supervisor, without)?;
        let step = move |machine: &ordu_core::Node| match planning.step(machine) {
            Ok(is_complete) => is_complete.then(|| Ok(mem::take(&mut planning))),
            Err(error) => Some(Err(error)),
        };
        Ok(read_in_steps(node, step).await??.finish(&self.children, &scopes))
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
