//! What the calls of a job's attempt share: the attempt's identity, its progress, and its writes.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use ordu_core::internal::Map;
use ordu_shards::{EntityError, JobAttempt, NotRunCause, StepState};
use tokio::sync::{Notify, SetOnce, oneshot};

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
