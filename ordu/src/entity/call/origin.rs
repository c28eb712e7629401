//! Keeps code that can run twice from changing an entity twice.
//!
//! Turns and jobs are both retried after a crash. So a turn may not await a write to another entity
//! at all, and a job must mark each write as a step, or as one that belongs in every attempt.

use std::any::Any;
use std::sync::{Arc, Weak};

use ordu_core::{Name, NameError, RequestError};
use ordu_shards::{Action, EntityError, NotRunCause};

use crate::encoding::{Data, decode_own};
use crate::entity::call::route::{Query, perform};
use crate::entity::call::shard::malformed;
use crate::entity::call::steps::Steps;
use crate::instance::current::{Aside, current_aside, current_gate};
use crate::instance::gate::Gate;
use crate::node::Node;
use crate::node::operation::{Operation, TIMEOUT};

/// The turn or the attempt of a job that has made a handle or a call.
///
/// A task from `tokio::spawn` does not know who has spawned it. So handles and calls carry their
/// origin, and the rules for writes apply to them for as long as that code runs.
#[derive(Clone, Default)]
pub(crate) enum CallOrigin {
    #[default]
    Outside,
    Turn(Weak<Gate>),
    Job(Weak<dyn Any + Send + Sync>),
}

impl CallOrigin {
    /// Returns the turn or the job that the current task runs, or else this origin.
    pub(crate) fn or_current(&self) -> Self {
        match (current_gate(), current_aside()) {
            (Some(gate), _) => Self::Turn(Arc::downgrade(&gate)),
            (None, Some(Aside::Job(steps))) => Self::Job(Arc::downgrade(&steps)),
            (None, Some(Aside::LaterReply) | None) => self.clone(),
        }
    }

    /// Returns the steps of the job, while its attempt runs.
    pub(crate) fn steps(&self) -> Option<Arc<Steps>> {
        let Self::Job(steps) = self.or_current() else { return None };
        steps.upgrade()?.downcast::<Steps>().ok().filter(|steps| !steps.has_ended())
    }

    pub(crate) fn is_running_job(&self) -> bool {
        self.steps().is_some()
    }
}

/// Checks a call of `method` that can change an entity of `kind`. With `is_marked`, a job may make
/// it in every attempt.
pub(crate) fn check_write(
    origin: &CallOrigin,
    kind: &str,
    method: &str,
    is_marked: bool,
) -> Result<(), EntityError> {
    let in_turn = || {
        EntityError::NotRun(NotRunCause::WriteInTurn { kind: kind.into(), method: method.into() })
    };
    if let CallOrigin::Turn(gate) = origin.or_current()
        && let Some(gate) = gate.upgrade()
    {
        // A turn that ignores the error would commit one half of a transfer.
        gate.fail(in_turn().to_string());
        return Err(in_turn());
    }
    // A crash can drop this code after the commit of its turn, and a retry can run it twice.
    if let Some(Aside::LaterReply) = current_aside() {
        return Err(in_turn());
    }
    let Some(steps) = origin.steps().filter(|_| !is_marked) else { return Ok(()) };
    let error = NotRunCause::UnmarkedWrite { kind: kind.into(), method: method.into() };
    steps.abort(error.to_string());
    Err(error.into())
}

pub(crate) fn operation<T: Data>(
    node: &Node,
    kind: &str,
    key: Result<Name, NameError>,
    query: Query,
) -> Operation<Result<T, EntityError>> {
    operation_from(&CallOrigin::Outside, node, kind, key, query)
}

/// Like [`operation`], for a handle that a turn or a job may have made.
pub(crate) fn operation_from<T: Data>(
    origin: &CallOrigin,
    node: &Node,
    kind: &str,
    key: Result<Name, NameError>,
    query: Query,
) -> Operation<Result<T, EntityError>> {
    let node = node.clone();
    let kind = kind.to_owned();
    let origin = origin.or_current();
    Operation::new((), TIMEOUT, |(), timeout| async move {
        let key = key.map_err(RequestError::from)?;
        if let Query::Entity(Action::Delete) | Query::Fenced(Action::Delete, _) = query {
            check_write(&origin, &kind, "delete", matches!(query, Query::Fenced(..)))?;
        }
        Ok(decode_own(&perform(&node, kind, key, query, timeout).await?).map_err(malformed)?)
    })
}
