//! A job as its entity sees it: how it starts, and how it has ended.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use ordu_core::{Backoff, Name, NameError, WallTime};
use ordu_shards::{EncodedCall, JobEnd, JobId, JobPolicy, JobReport, Step, UnfinishedJob};
use serde::{Deserialize, Serialize};

use crate::encoding::Data;
use crate::encoding::message::Message;
use crate::entity::api::finished_steps::FinishedSteps;
use crate::entity::call::job_error::{JobError, JobResult};
use crate::node::Node;
use crate::node::decoder::encode_for_store;
use crate::telemetry::spans::current_trace;
use crate::util::text::shortened;

impl<E> JobError<E> {
    /// Returns the final error, or else the report that asks for a retry. `context` precedes its
    /// reason.
    pub(crate) fn into_final(self, context: &str) -> Result<E, JobReport> {
        let text = |reason| shortened(&format!("{context}{reason}"));
        match self {
            Self::Retry(reason) => Err(JobReport::Failed(text(reason))),
            Self::RetryAfter(delay, reason) => Err(JobReport::Postponed(delay, text(reason))),
            Self::Final(error) => Ok(error),
        }
    }
}

/// How a job ended. Its entity receives this exactly once.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum JobOutcome<T, E = String> {
    /// The job returned this result, which can happen even after it was cancelled.
    Done(T),
    /// The job has returned this [final](JobError::Final) error. Its code had received the result
    /// of every step that is recorded or that it had begun, so it has had the chance to undo them.
    ///
    /// The exception is a step that an earlier attempt began but did not record. If a new release
    /// fails before it reaches that step, the outcome is still `Failed`.
    Failed(E),
    /// No code of the job has run, and none will.
    NeverBegan(JobEnd),
    /// The job was started, but no attempt returned a result that accounts for all its steps, so
    /// **it may or may not have had an effect.** A request that it sent may even arrive later. To
    /// compensate, start a job that undoes its `steps`, or that cancels the payment with the job's
    /// or a step's idempotency key.
    InDoubt {
        /// What [`Job::id`](crate::Job::id) has returned in each attempt.
        id: JobId,
        /// Why the job is not retried.
        cause: JobEnd,
        /// The steps that have finished.
        steps: FinishedSteps,
    },
}

impl<T, E> JobOutcome<T, E> {
    pub(crate) fn unfinished(job: &UnfinishedJob, steps: &[Step]) -> Self {
        let cause = job.cause.clone();
        if job.has_begun {
            Self::InDoubt { id: job.id, cause, steps: FinishedSteps::new(steps) }
        } else {
            Self::NeverBegan(cause)
        }
    }
}

/// The types that a job can return.
#[diagnostic::on_unimplemented(
    message = "a job cannot return `{Self}`",
    label = "return `ordu::JobResult<T, E>`, where `T` and `E` have `Serialize` and `Deserialize`"
)]
pub trait JobOutput: Send + 'static {
    /// What the entity receives.
    type Outcome: Data;

    /// Returns the outcome of a job that has succeeded.
    ///
    /// # Errors
    ///
    /// Fails if the job must run again, or with the outcome of a job that has failed for good.
    fn into_outcome(self) -> JobResult<Self::Outcome, Self::Outcome>;
}

#[diagnostic::do_not_recommend]
impl<T: Data, E: Data> JobOutput for JobResult<T, E> {
    type Outcome = JobOutcome<T, E>;

    fn into_outcome(self) -> JobResult<Self::Outcome, Self::Outcome> {
        self.map(JobOutcome::Done).map_err(|error| error.map_final(JobOutcome::Failed))
    }
}

/// A job of the entity `E` with its arguments, and with the outcome `O`. A handle returns it for
/// each function with `#[ordu(job)]`, and [`Turn::start_job`](crate::Turn::start_job) starts it.
///
/// By default, the job is retried until it returns a result or a final error, however long that
/// takes.
#[must_use = "nothing happens before it is passed to `Turn::start_job`"]
pub struct JobCall<E, O> {
    key: Result<Name, NameError>,
    message: Message,
    policy: JobPolicy,
    timeout: Option<Duration>,
    types: PhantomData<fn() -> (E, O)>,
}

impl<E, O> JobCall<E, O> {
    pub(super) fn new(key: Result<Name, NameError>, message: Message) -> Self {
        Self { key, message, policy: JobPolicy::default(), timeout: None, types: PhantomData }
    }

    /// Limits the number of attempts since a [step](crate::Job::step) last finished, including the
    /// attempt that ran that step. So each step gets this many tries. An attempt that is cut short
    /// by a crash or a shutdown counts too, so with a limit of 1, the job runs at most once.
    /// Default: no limit.
    ///
    /// If a release lacks the job's method or cannot decode its arguments, the job is retried
    /// without using up an attempt.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.policy.max_attempts = Some(attempts);
        self
    }

    /// Sets the backoff after the first error, and the maximum backoff. It doubles with each error,
    /// and random jitter shortens it by up to half. Default: 1 s and 60 s.
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.policy.backoff = Backoff { min: first, max: longest.max(first) };
        self
    }

    /// Sets a timeout for the whole job, including all retries, measured in wall time from the turn
    /// that starts it. When it expires, the job ends as if it had been
    /// [cancelled](crate::Turn::cancel_job). Default: none.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sets how long one attempt may run without [progress](crate::Job::progress). It is then
    /// dropped and retried, so a request that hangs cannot block the job forever. Default: 5
    /// minutes.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.policy.attempt_timeout = timeout;
        self
    }

    /// Sets how long a running attempt may go on after a cancellation or the deadline. If it
    /// returns in that time, the entity learns its result. Default: 10 s.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.policy.grace = grace;
        self
    }

    pub(crate) fn key(&self) -> Result<Name, NameError> {
        self.key.clone()
    }

    pub(crate) fn into_message(self) -> Message {
        self.message
    }

    /// Fails unless the job belongs to the entity `own`.
    pub(super) fn into_stored(
        self,
        node: &Node,
        own: &Name,
        now: impl FnOnce() -> WallTime,
    ) -> Result<(EncodedCall, JobPolicy), String> {
        if self.key.as_ref() != Ok(own) {
            return Err("an entity can only start its own jobs; use `cx.handle()`".into());
        }
        if self.policy.attempt_timeout.is_zero() {
            return Err("no attempt could finish; set an `attempt_timeout` above zero".into());
        }
        let message = encode_for_store(node, &self.message).map_err(|error| error.to_string())?;
        let mut policy = self.policy;
        policy.deadline = self.timeout.map(|timeout| now().saturating_add(timeout));
        let method = self.message.method().into();
        Ok((EncodedCall { method, message, trace: current_trace(), ignores_error: false }, policy))
    }
}

/// No type implements this. It only lets the compiler say what to do about an awaited job.
#[diagnostic::on_unimplemented(
    message = "a job cannot be awaited, because it runs after the turn that starts it",
    label = "pass it to `cx.start_job(name, job, reply_to)` in a method of its entity",
    note = "a method with `#[ordu(reply)]` then gets its outcome"
)]
pub trait AwaitedJob {}

#[doc(hidden)]
impl<E, O: AwaitedJob> Future for JobCall<E, O> {
    type Output = O;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<O> {
        Poll::Pending
    }
}

impl<E, O> fmt::Debug for JobCall<E, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JobCall").field(&self.message.method()).field(&self.policy).finish()
    }
}
