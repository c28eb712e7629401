//! Keeps code that can run twice from changing an entity twice.
//!
//! Turns and jobs are both retried after a crash. So a turn may not await a write to another entity
//! at all, and a job needs an idempotency key to do so.

use ordu_shards::{EntityError, JobAttempt, NotRunCause};
use std::sync::{Arc, Weak};
use tokio::sync::{Notify, SetOnce};

use crate::instance::current::{Aside, current_aside, current_gate};
use crate::instance::gate::Gate;

/// Ties the calls of a job to one attempt.
pub(crate) struct JobFence {
    attempt: JobAttempt,
    refused: SetOnce<()>,
    progress: Notify,
}

impl JobFence {
    pub(crate) fn new(attempt: JobAttempt) -> Self {
        Self { attempt, refused: SetOnce::new(), progress: Notify::new() }
    }

    pub(crate) fn attempt(&self) -> JobAttempt {
        self.attempt.clone()
    }

    /// Restarts the timeout of the attempt.
    pub(crate) fn note_progress(&self) {
        self.progress.notify_one();
    }

    pub(crate) async fn progress(&self) {
        self.progress.notified().await;
    }

    pub(super) fn note(&self, error: &EntityError) {
        if *error == NotRunCause::JobSuperseded.into() {
            self.refused.set(()).ok();
        }
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.refused.initialized()
    }

    /// Completes once the entity has refused a call of the attempt.
    pub(crate) async fn refused(&self) {
        self.refused.wait().await;
    }
}

/// The turn or the attempt of a job that has made a handle or a call.
///
/// A task from `tokio::spawn` does not know who has spawned it. So handles and calls carry their
/// origin, and the rules for writes apply to them for as long as that code runs.
#[derive(Clone, Default)]
pub(crate) enum CallOrigin {
    #[default]
    Outside,
    Turn(Weak<Gate>),
    Job(Weak<()>),
}

impl CallOrigin {
    /// Returns the turn or the job that the current task runs, or else this origin.
    pub(crate) fn or_current(&self) -> Self {
        match (current_gate(), current_aside()) {
            (Some(gate), _) => Self::Turn(Arc::downgrade(&gate)),
            (None, Some(Aside::Job(token))) => Self::Job(Arc::downgrade(&token)),
            (None, Some(Aside::LaterReply) | None) => self.clone(),
        }
    }

    pub(crate) fn is_running_job(&self) -> bool {
        matches!(self.or_current(), Self::Job(token) if 0 < token.strong_count())
    }
}

/// Checks a call of `method` that can change an entity of `kind`. With `is_guarded`, it has an
/// idempotency key or a [`JobFence`].
pub(crate) fn check_write(
    origin: &CallOrigin,
    kind: &str,
    method: &str,
    is_guarded: bool,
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
    match current_aside() {
        // A crash can drop this code after the commit of its turn, and a retry can run it
        // twice.
        Some(Aside::LaterReply) => Err(in_turn()),
        Some(Aside::Job(_)) | None if !is_guarded && origin.is_running_job() => {
            Err(EntityError::NotRun(NotRunCause::WriteWithoutKey {
                kind: kind.into(),
                method: method.into(),
            }))
        }
        Some(Aside::Job(_)) | None => Ok(()),
    }
}
