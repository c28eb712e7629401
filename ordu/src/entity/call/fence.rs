//! Keeps code that can run twice from changing an entity twice.
//!
//! A turn cannot await a write, and a job needs an idempotency key for one.

use ordu_core::CallError;
use ordu_shards::AttemptId;
use tokio::sync::SetOnce;

use crate::instance::current::{Aside, current_aside, current_gate};

/// Ties the calls of a job to one attempt.
pub(crate) struct JobFence {
    attempt: AttemptId,
    refused: SetOnce<()>,
}

impl JobFence {
    pub(crate) fn new(attempt: AttemptId) -> Self {
        Self { attempt, refused: SetOnce::new() }
    }

    pub(crate) fn attempt(&self) -> AttemptId {
        self.attempt
    }

    pub(super) fn note(&self, error: &CallError) {
        if *error == CallError::JobSuperseded {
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

/// Checks a call of `method` that can change an entity of `kind`. With `is_guarded`, it has an
/// idempotency key or a [`JobFence`].
pub(crate) fn check_write(kind: &str, method: &str, is_guarded: bool) -> Result<(), CallError> {
    let in_turn = || CallError::WriteInTurn { kind: kind.into(), method: method.into() };
    if let Some(gate) = current_gate() {
        // A turn that ignores the error would commit one half of a transfer.
        gate.fail(in_turn().to_string());
        return Err(in_turn());
    }
    match current_aside() {
        // A crash can drop this code after the commit of its turn, and a repetition can run it
        // twice.
        Some(Aside::LaterReply) => Err(in_turn()),
        Some(Aside::Job) if !is_guarded => {
            Err(CallError::WriteWithoutKey { kind: kind.into(), method: method.into() })
        }
        Some(Aside::Job) | None => Ok(()),
    }
}
