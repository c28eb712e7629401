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
    /// The [id](crate::CallView::id) of the stored call.
    pub job: Blob,
}

/// How often a job runs, and for how long.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobPolicy {
    /// How many attempts may begin. Default: no limit.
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
    /// deleted, which cancels the job.
    Obsolete,
    /// The job cannot deliver a result, for this reason. Another attempt would not help.
    Broken(String),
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
    /// [`JobReport::Broken`].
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
    /// A new job with the same name, which waits for this one to end so that they never overlap.
    pub(crate) successor: Option<(NewJob, CallIdentity)>,
}

impl Job {
    /// Returns whether only its writes keep the job from ending. Its outcome says which steps have
    /// finished, so that the entity can undo exactly those.
    pub(crate) fn awaits_writes(&self) -> bool {
        self.end.is_some() && !self.steps.waiting.is_empty()
    }
}
