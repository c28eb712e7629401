//! Keeps code that can run twice from changing an entity twice.
//!
//! Turns and jobs are both retried after a crash. So a turn may not await a write to another entity
//! at all, and a job must mark each write as a step, or as one that belongs in every attempt.

use std::any::Any;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use ordu_core::internal::Map;
use ordu_shards::{EntityError, JobAttempt, NotRunCause, StepState};
use tokio::sync::{Notify, SetOnce, oneshot};

use crate::entity::call::journal::Journal;
use crate::instance::current::{Aside, current_aside, current_gate};
use crate::instance::gate::Gate;
use crate::util::locks::lock;

/// Ties the calls of a job to one attempt, and tells its task how they fare.
pub(crate) struct JobFence {
    attempt: JobAttempt,
    refused: SetOnce<()>,
    progress: Notify,
    /// How many [`Wait`]s exist.
    waits: AtomicUsize,
    /// The writes that wait for their replies, by the numbers of their steps.
    writes: Mutex<Map<u16, oneshot::Sender<StepState>>>,
}

/// While this exists, the attempt neither times out nor counts as stuck.
pub(crate) struct Wait<'a>(&'a JobFence);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.0.note_progress();
        self.0.waits.fetch_sub(1, Ordering::SeqCst);
    }
}

impl JobFence {
    pub(crate) fn new(attempt: JobAttempt) -> Self {
        Self {
            attempt,
            refused: SetOnce::new(),
            progress: Notify::new(),
            waits: AtomicUsize::new(0),
            writes: Mutex::default(),
        }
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

    pub(crate) fn wait_on_purpose(&self) -> Wait<'_> {
        self.waits.fetch_add(1, Ordering::SeqCst);
        Wait(self)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        0 < self.waits.load(Ordering::SeqCst)
    }

    pub(super) fn expect_write(&self, number: u16) -> oneshot::Receiver<StepState> {
        let (sender, receiver) = oneshot::channel();
        lock(&self.writes).insert(number, sender);
        receiver
    }

    pub(crate) fn end_write(&self, number: u16, state: StepState) {
        if let Some(sender) = lock(&self.writes).remove(&number) {
            sender.send(state).ok();
        }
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
    Job(Weak<dyn Any + Send + Sync>),
}

impl CallOrigin {
    /// Returns the turn or the job that the current task runs, or else this origin.
    pub(crate) fn or_current(&self) -> Self {
        match (current_gate(), current_aside()) {
            (Some(gate), _) => Self::Turn(Arc::downgrade(&gate)),
            (None, Some(Aside::Job(journal))) => Self::Job(Arc::downgrade(&journal)),
            (None, Some(Aside::LaterReply) | None) => self.clone(),
        }
    }

    /// Returns the steps of the job, while its attempt runs.
    pub(crate) fn journal(&self) -> Option<Arc<Journal>> {
        let Self::Job(journal) = self.or_current() else { return None };
        journal.upgrade()?.downcast::<Journal>().ok().filter(|journal| !journal.has_ended())
    }

    pub(crate) fn is_running_job(&self) -> bool {
        self.journal().is_some()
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
    let Some(journal) = origin.journal().filter(|_| !is_marked) else { return Ok(()) };
    let error = NotRunCause::UnmarkedWrite { kind: kind.into(), method: method.into() };
    journal.abort(error.to_string());
    Err(error.into())
}
