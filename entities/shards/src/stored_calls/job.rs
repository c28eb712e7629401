//! What sets a job apart from other stored calls: it runs outside the turns of its entity, and
//! ends with a message that has its outcome.
//!
//! An **attempt** starts only after a commit has recorded it in the job's row, so a job that was
//! never marked as running is known to have had no effect. Only the recorded attempt can call the
//! entity or finish the job. It counts as running until its node reports its end or is no longer
//! up.
//!
//! An attempt keeps running when its shard moves, so its task reports through ordinary requests,
//! which work from any node. A report writes only the job's row, and therefore does not wait for a
//! turn.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::{Backoff, Blob, WallTime};
use serde::{Deserialize, Serialize};

use crate::stored_calls::call::{CallIdentity, EncodedCall};
use crate::stored_calls::job_outcome::{JobEnd, JobId};
use crate::stored_calls::step::{Step, StepSummary};

/// The backoff of every stored call that fails, unless a job has its own.
pub(crate) const BACKOFF: Backoff =
    Backoff { min: Duration::from_secs(1), max: Duration::from_secs(60) };

/// Identifies one attempt of a job in the whole cluster.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct AttemptId {
    /// The [member](crate::Input::Members) that runs it.
    pub runner: u64,
    /// Rises with each attempt of that member.
    pub number: u64,
}

/// Names an attempt in the requests to its entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct JobAttempt {
    /// The attempt.
    pub id: AttemptId,
    /// The [row](crate::CallView::row) of the stored call.
    pub job: Blob,
}

/// How often a job runs, and for how long.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobPolicy {
    /// How many attempts may begin since a step last finished, including the attempt that ran that
    /// step. Default: no limit.
    pub max_attempts: Option<u32>,
    /// The backoff between failed attempts. Default: from 1 s to 60 s.
    pub backoff: Backoff,
    /// When the job is stopped, by the wall clock. Default: never.
    pub deadline: Option<WallTime>,
    /// How long an attempt may run without progress before it fails. Default: 5 minutes.
    pub attempt_timeout: Duration,
    /// How long an attempt may run on after a cancellation or the deadline. Default: 10 s.
    pub grace: Duration,
}

impl Default for JobPolicy {
    fn default() -> Self {
        Self {
            max_attempts: None,
            backoff: BACKOFF,
            deadline: None,
            attempt_timeout: Duration::from_secs(300),
            grace: Duration::from_secs(10),
        }
    }
}

/// A job as a turn starts it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct NewJob {
    /// The name within the entity, of up to [1,000 bytes](crate::ENTRY_KEY_BYTES_MAX).
    pub name: String,
    /// The code of the job.
    pub call: EncodedCall,
    /// What the entity runs with the outcome as its [last argument](crate::Delivery::argument).
    /// Without it, a job that fails for good is kept as a paused call, for operators.
    pub reply_to: Option<EncodedCall>,
    /// How often the job runs, and for how long.
    pub policy: JobPolicy,
}

/// What the node of an attempt tells the entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum JobReport {
    /// The attempt runs. The reply is a [`JobVerdict`].
    Running,
    /// The job has this encoded result.
    Finished(Blob),
    /// Like `Finished`, for a final error. The entity may have to act on it, so the job stays for
    /// operators if the entity is deleted first.
    FinishedWithError(Blob),
    /// The code has returned a final error that the entity does not get as its result.
    GaveUp(Box<FinalError>),
    /// The attempt has failed for this reason.
    Failed(String),
    /// The attempt wants the next one to begin after this delay, for this reason.
    Postponed(Duration, String),
    /// The attempt has ended without a result, because its node has asked it to stop.
    Stopped,
    /// No code has run, because this node cannot run the job for this reason.
    Refused(String),
    /// No code has run.
    Withdrawn,
    /// The entity has refused a call of the attempt. If it still waits for this attempt, it was
    /// deleted, which ends the job.
    Obsolete,
    /// The job cannot deliver a result, for this reason. Another attempt would not help.
    Broken(String),
}

/// The content of [`JobReport::GaveUp`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct FinalError {
    /// Why the job ends.
    pub cause: JobEnd,
    /// What a restart does.
    pub rerun: Rerun,
}

/// What an operator's restart does about the recorded errors of a job that has failed for good.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Rerun {
    /// It removes the steps with these numbers, so that they run again.
    Steps(Vec<u16>),
    /// It is refused, for this reason.
    Refused(String),
}

/// The encoded outcome that an attempt has returned.
pub(crate) struct Returned {
    pub(crate) outcome: Blob,
    pub(crate) is_error: bool,
}

/// Travels with the outcome of a job that has had effects, but no success. If the entity is deleted
/// before it gets that outcome, this becomes a paused job, so that operators see its steps.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct JobRemains {
    pub(crate) identity: CallIdentity,
    pub(crate) name: String,
    pub(crate) method: String,
    pub(crate) attempts: u32,
    /// All its steps have lower numbers. Their rows stay until the entity has the outcome.
    pub(crate) step_bound: u16,
}

/// What an entity says to [`JobReport::Running`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum JobVerdict {
    /// The attempt may go on.
    Continue,
    /// The job was cancelled or has passed its deadline, so the attempt must stop within its grace
    /// period.
    Stop,
    /// The entity does not wait for this attempt any more.
    Superseded,
}

/// What a shell needs to run one attempt.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct JobRun {
    /// The id of the job, which is the same in every attempt.
    pub id: JobId,
    /// The name within the entity.
    pub name: String,
    /// The code of the job.
    pub call: EncodedCall,
    /// Counts the attempts, from 1.
    pub attempt: u32,
    /// After this time without progress, the shell drops the attempt, and reports a failure.
    pub timeout: Duration,
    /// How long the attempt may run on after [`JobCommand::Stop`](crate::JobCommand::Stop).
    pub grace: Duration,
    /// The steps of the earlier attempts.
    pub steps: Vec<Step>,
    /// Whether the entity gets the outcome. If not, the shell reports a final error as
    /// [`JobReport::GaveUp`].
    pub has_reply_method: bool,
}

/// The part of a row that only a job has.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) reply_to: Option<EncodedCall>,
    pub(crate) policy: JobPolicy,
    pub(crate) steps: StepSummary,
    /// When the job last made progress, or ended a wait that it had asked for.
    pub(crate) healthy_at: WallTime,
    /// Whether an attempt has ended that may have run code.
    pub(crate) has_begun: bool,
    /// The last attempt that has counted as a crash.
    pub(crate) lost: Option<AttemptId>,
    /// Whether an operator has restarted the job, so that the running attempt must end.
    pub(crate) is_restarting: bool,
    /// The origin and the number of the first request by which an operator has discarded the job.
    pub(crate) discarded_by: Option<(u64, u64)>,
    /// Why no further attempt begins.
    pub(crate) end: Option<JobEnd>,
    /// Set from a final error until the restart.
    pub(crate) rerun: Option<Rerun>,
    /// A new job with the same name, which waits for this one to end so that they never overlap.
    pub(crate) successor: Option<(NewJob, CallIdentity)>,
}

impl Job {
    /// Ends the job because its entity is gone. Unless somebody wants to hear how it ends, an
    /// earlier cancellation stands.
    pub(crate) fn lose_entity(&mut self) {
        let is_unwanted = self.end == Some(JobEnd::Cancelled) && self.reply_to.is_none();
        if !is_unwanted {
            self.end = Some(JobEnd::EntityDeleted);
        }
    }

    /// Returns whether an operator must learn of the end of the job if its entity does not.
    pub(crate) fn may_need_repair(&self) -> bool {
        self.steps.has_effects && self.discarded_by.is_none()
    }

    /// Returns whether only its writes keep the job from ending. Its outcome says which steps have
    /// finished, so that the entity can undo exactly those.
    pub(crate) fn awaits_writes(&self) -> bool {
        self.end.is_some() && !self.steps.waiting.is_empty()
    }
}
