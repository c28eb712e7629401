//! The jobs in the record of one entity.
//!
//! ```text
//!   a turn ──▶ waiting ──(a node has room)──▶ running ──(result)──▶ a message with the outcome
//!                │  ▲                            │                         ▲
//!                │  └──(error, leave or crash)───┘                         │
//!                └──(cancelled, too late, or out of attempts)──────────────┘
//! ```
//!
//! Each arrow is one commit of the record. An **attempt** begins only after the commit that names
//! it, so a job that has never been running has had no effect. Only that attempt can call the
//! entity or end the job. It runs on until its node reports its end, or leaves the cluster.
//!
//! Jobs are a part of the record, as timers are, because turns start and cancel them by name. A job
//! without a place waits in a second timer queue.
//!
//! An attempt outlives its epoch, so its task reports to the entity by requests, from any node.
//! These are **errands**: they need the record, but no turn.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::{Random, Set, Sort as _};
use ordu_core::{Backoff, Blob, DiscardCause, WallTime};
use serde::{Deserialize, Serialize};

use crate::rows::{ATTEMPTS, WAITING_JOBS};
use crate::stored_calls::due_index::Band;
use crate::stored_calls::job_outcome::{CRASHES_MAX, JobEnd, JobId, UnfinishedJob};
use crate::stored_calls::message::{Argument, StoredCall};

/// The first crashes are rarely the fault of the job, so it starts again at once. The random pauses
/// after later ones part the job that kills its node from the jobs that have died with it.
const CRASHES_WITHOUT_PAUSE: u32 = 3;
const CRASH_BACKOFF: Backoff =
    Backoff { min: Duration::from_secs(8), max: Duration::from_secs(60) };

/// A job shows in the report after so many failures in a row.
const FAILURES_SHOWN: u32 = 3;

/// An attempt that lasts for the first time takes its job out of the report. After the second, the
/// earlier crashes and errors do not count any more. A job can take minutes to kill its node.
const STEADY: Duration = Duration::from_secs(60);
const FORGIVEN: Duration = Duration::from_secs(3_600);

/// What a job counts towards the size of its entity, beside its name and its calls.
const JOB_BYTES: usize = 256;

/// Identifies one attempt of a job in the whole cluster.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct AttemptId {
    /// The [member](crate::Input::Members) that runs it.
    pub runner: u64,
    /// Rises with each attempt of that member.
    pub number: u64,
}

/// How often a job runs, and for how long.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobPolicy {
    /// How many attempts may begin. Default: no limit.
    pub max_attempts: Option<u32>,
    /// The pauses after errors. Default: from 1 s to 60 s.
    pub backoff: Backoff,
    /// When the job is stopped, by the wall clock. Default: never.
    pub deadline: Option<WallTime>,
    /// How long an attempt may run on after a cancellation or the deadline. Default: 10 s.
    pub grace: Duration,
}

impl Default for JobPolicy {
    fn default() -> Self {
        let backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(60) };
        Self { max_attempts: None, backoff, deadline: None, grace: Duration::from_secs(10) }
    }
}

/// What a turn does to the jobs of its entity.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "most orders are starts")]
pub enum JobOrder {
    /// Starts a job. The turn is discarded if a job of this name has not ended. If that
    /// job is cancelled, the new one waits for its end instead.
    Start {
        /// The name within the entity.
        name: String,
        /// The code of the job.
        call: StoredCall,
        /// What the entity runs with the outcome as its [last argument](crate::Delivery::argument).
        reply_to: StoredCall,
        /// How often the job runs, and for how long.
        policy: JobPolicy,
    },
    /// Cancels the job with this name, if there is one.
    Cancel(String),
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
    /// The attempt has ended without a result, because its node has asked it to stop.
    Stopped,
    /// No code has run, because this node cannot run the job for this reason.
    Refused(String),
    /// No code has run.
    Withdrawn,
    /// The job cannot deliver a result, for this reason. Another attempt would not help.
    Broken(String),
    /// The attempt still runs after this time, one of its [milestones](JobRun::milestones).
    Lasted(Duration),
}

/// What an entity says to [`JobReport::Running`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum JobVerdict {
    /// The attempt may go on.
    Continue,
    /// The job is cancelled or too late, so the attempt must stop within its grace.
    Stop,
    /// The entity does not wait for this attempt any more.
    Superseded,
}

/// The jobs of an entity that have no outcome yet.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Jobs(Vec<Job>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    id: JobId,
    name: String,
    call: StoredCall,
    /// `None` once the entity is deleted. The job then runs on, but has no way back.
    reply_to: Option<StoredCall>,
    policy: JobPolicy,
    phase: Phase,
    /// The attempts that may have begun.
    attempts: u32,
    /// These two count in a row.
    failures: u32,
    crashes: u32,
    /// The last attempt that has counted as a crash.
    lost: Option<AttemptId>,
    last_error: String,
    /// Why no further attempt begins.
    end: Option<JobEnd>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Phase {
    Waiting { until: WallTime },
    Running { attempt: AttemptId, is_told_to_stop: bool },
    Finished(Blob),
}

/// A job as operators see it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct JobView {
    /// Its id.
    pub id: JobId,
    /// Its name within the entity.
    pub name: String,
    /// Its function and the arguments, which only the shell reads.
    pub message: Blob,
    /// Whether it is cancelled or too late, and only waits for the end of its attempt.
    pub is_ending: bool,
    /// How many attempts have begun.
    pub attempts: u32,
    /// When the next attempt may begin; `None` while one runs.
    pub waits_until: Option<WallTime>,
    /// Why the last attempt has ended; empty before that, and once an attempt has run a minute.
    pub last_error: String,
}

impl Jobs {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        let bytes = |job: &Job| {
            let reply = job.reply_to.as_ref().map_or(0, |call| call.message.len());
            JOB_BYTES + job.name.len() + job.call.message.len() + reply
        };
        self.0.iter().map(bytes).sum()
    }

    pub(crate) fn is_changed_by(&self, order: &JobOrder) -> bool {
        match order {
            JobOrder::Start { .. } => true,
            JobOrder::Cancel(name) => self.0.iter().any(|job| job.holds(name)),
        }
    }

    /// Returns the jobs after the `orders` of a turn.
    pub(crate) fn after(
        &self,
        now: WallTime,
        orders: Vec<JobOrder>,
        mut new_id: impl FnMut() -> JobId,
    ) -> Result<Self, DiscardCause> {
        let mut jobs = self.clone();
        for order in orders {
            match order {
                JobOrder::Start { name, .. } if jobs.named(&name).is_some() => {
                    return Err(DiscardCause::JobExists { name });
                }
                JobOrder::Start { name, call, reply_to, policy } => jobs.0.push(Job {
                    id: new_id(),
                    name,
                    call,
                    reply_to: Some(reply_to),
                    policy,
                    phase: Phase::Waiting { until: now },
                    attempts: 0,
                    failures: 0,
                    crashes: 0,
                    lost: None,
                    last_error: String::new(),
                    end: None,
                }),
                JobOrder::Cancel(name) => {
                    if let Some(job) = jobs.named(&name) {
                        job.end = Some(JobEnd::Cancelled);
                    }
                }
            }
        }
        Ok(jobs)
    }

    fn named(&mut self, name: &str) -> Option<&mut Job> {
        self.0.iter_mut().find(|job| job.holds(name))
    }

    /// Cancels each job called `name`, also of a deleted entity. Returns whether there is one.
    pub(crate) fn cancel(&mut self, name: &str) -> bool {
        let named = self.0.iter_mut().filter(|job| job.name == name);
        0 < named.map(|job| job.end.get_or_insert(JobEnd::Cancelled)).count()
    }

    /// Lets each waiting job called `name` begin. Returns whether there is one.
    pub(crate) fn end_pause(&mut self, name: &str, now: WallTime) -> bool {
        let mut is_found = false;
        for job in self.0.iter_mut().filter(|job| job.name == name) {
            if let Phase::Waiting { until } = &mut job.phase {
                *until = now.min(*until);
                is_found = true;
            }
        }
        is_found
    }

    /// Records that the entity is deleted.
    pub(crate) fn detach(&mut self) {
        for job in &mut self.0 {
            job.reply_to = None;
        }
    }

    /// Returns whether `attempt` may call the entity.
    pub(crate) fn admits(&self, attempt: AttemptId) -> bool {
        self.0.iter().any(|job| job.attempt() == Some(attempt) && job.reply_to.is_some())
    }

    pub(crate) fn verdict(&self, attempt: AttemptId) -> JobVerdict {
        match self.0.iter().find(|job| job.attempt() == Some(attempt)) {
            Some(Job { end: None, .. }) => JobVerdict::Continue,
            Some(Job { end: Some(_), .. }) => JobVerdict::Stop,
            None => JobVerdict::Superseded,
        }
    }

    /// Returns whether a job has changed. A repeated report changes none.
    pub(crate) fn handle_report(
        &mut self,
        now: WallTime,
        random: &mut Random,
        attempt: AttemptId,
        report: JobReport,
    ) -> bool {
        // Its node was only cut off, so the job has not killed it.
        if let Some(job) = self.0.iter_mut().find(|job| job.lost == Some(attempt)) {
            job.lost = None;
            job.crashes = 0;
            return true;
        }
        let Some(job) = self.0.iter_mut().find(|job| job.attempt() == Some(attempt)) else {
            return false;
        };
        let has_begun = !matches!(report, JobReport::Refused(_) | JobReport::Withdrawn);
        let mut phase = Phase::Waiting { until: now };
        match report {
            JobReport::Running => return false,
            JobReport::Lasted(time) => return job.handle_milestone(time),
            JobReport::Finished(result) => phase = Phase::Finished(result),
            JobReport::Failed(error) | JobReport::Refused(error) => {
                job.failures = job.failures.saturating_add(1);
                job.last_error = error;
                let pause = job.policy.backoff.pause(job.failures, random);
                phase = Phase::Waiting { until: now.saturating_add(pause) };
            }
            JobReport::Stopped => job.last_error = "its node has stopped it".into(),
            JobReport::Withdrawn => (),
            JobReport::Broken(reason) => job.end = Some(JobEnd::Broken { reason }),
        }
        job.phase = phase;
        if has_begun {
            job.crashes = 0;
        } else {
            job.attempts = job.attempts.saturating_sub(1);
        }
        true
    }

    /// Gives up the attempts of the runners that are gone. Returns whether there is one.
    pub(crate) fn handle_crashes(
        &mut self,
        now: WallTime,
        random: &mut Random,
        is_gone: impl Fn(u64) -> bool,
    ) -> bool {
        let mut has_changed = false;
        for job in &mut self.0 {
            if !job.attempt().is_some_and(|attempt| is_gone(attempt.runner)) {
                continue;
            }
            has_changed = true;
            job.lost = job.attempt();
            job.crashes = job.crashes.saturating_add(1);
            job.last_error = "its node has died".into();
            let pause = match job.crashes.saturating_sub(CRASHES_WITHOUT_PAUSE) {
                0 => Duration::ZERO,
                further => CRASH_BACKOFF.pause(further, random),
            };
            job.phase = Phase::Waiting { until: now.saturating_add(pause) };
            if CRASHES_MAX <= job.crashes {
                job.end.get_or_insert(JobEnd::KillsNodes);
            }
        }
        has_changed
    }

    /// Removes the jobs that have an outcome. Returns each outcome that the entity must learn.
    pub(crate) fn take_outcomes(&mut self, now: WallTime) -> Vec<(StoredCall, Argument)> {
        for job in &mut self.0 {
            if job.policy.deadline.is_some_and(|deadline| deadline <= now) {
                job.end.get_or_insert(JobEnd::Deadline);
            }
            let is_used_up = job.policy.max_attempts.is_some_and(|max| max <= job.attempts);
            if is_used_up && job.attempt().is_none() {
                job.end.get_or_insert(JobEnd::OutOfAttempts { error: job.last_error.clone() });
            }
        }
        let has_outcome = |job: &mut Job| match job.phase {
            Phase::Waiting { .. } => job.end.is_some(),
            Phase::Running { .. } => false,
            Phase::Finished(_) => true,
        };
        self.0.extract_if(.., has_outcome).filter_map(Job::into_outcome).collect()
    }

    /// Returns, once, each attempt that must stop.
    pub(crate) fn take_stops(&mut self) -> Vec<AttemptId> {
        let mut stops = Vec::new();
        for job in self.0.iter_mut().filter(|job| job.end.is_some()) {
            if let Phase::Running { attempt, is_told_to_stop } = &mut job.phase
                && !core::mem::replace(is_told_to_stop, true)
            {
                stops.push(*attempt);
            }
        }
        stops
    }

    /// Returns the job that has waited longest, if it may begin.
    pub(crate) fn next_to_begin(&mut self, now: WallTime) -> Option<&mut Job> {
        let (_, index) = self.first_in_line().filter(|(at, _)| *at <= now)?;
        self.0.get_mut(index)
    }

    /// Returns when the next attempt may begin.
    pub(crate) fn next_start(&self) -> Option<WallTime> {
        self.first_in_line().map(|(at, _)| at)
    }

    /// Returns the time and the index of the next job. One that follows a cancelled job of its name
    /// waits for the end of that job, so that the two never overlap.
    fn first_in_line(&self) -> Option<(WallTime, usize)> {
        let ending = self.0.iter().filter(|job| job.end.is_some());
        let ending = Set::from_iter(ending.map(|job| &job.name));
        let free = self.0.iter().enumerate().filter(|(_, job)| !ending.contains(&&job.name));
        free.filter_map(|(index, job)| Some((job.waits_until()?, index))).min()
    }

    pub(crate) fn next_deadline(&self) -> Option<WallTime> {
        self.0.iter().filter(|job| job.end.is_none()).filter_map(|job| job.policy.deadline).min()
    }

    /// Returns the rows by which the shard finds these jobs, each with its due time.
    pub(crate) fn index(&self) -> Vec<(Blob, WallTime)> {
        let waiting = self.next_start().map(|at| ([WAITING_JOBS].into(), Band::Jobs.due(at)));
        let running = self.0.iter().filter_map(Job::attempt).map(|attempt| {
            let row = [&[ATTEMPTS][..], &attempt.runner.to_be_bytes()].concat();
            (row.into(), Band::Attempts.start())
        });
        let mut rows = Vec::from_iter(waiting.into_iter().chain(running));
        rows.order();
        rows.dedup();
        rows
    }

    /// Describes a job that keeps failing.
    pub(crate) fn trouble(&self) -> Option<String> {
        let is_steady = |job: &Job| job.attempt().is_some() && job.last_error.is_empty();
        let job = self.0.iter().find(|job| FAILURES_SHOWN <= job.setbacks() && !is_steady(job))?;
        let Job { name, last_error, .. } = job;
        Some(alloc::format!("job {name:?} has failed {} times: {last_error}", job.setbacks()))
    }

    pub(crate) fn views(&self) -> Vec<JobView> {
        let view = |job: &Job| JobView {
            id: job.id,
            name: job.name.clone(),
            message: job.call.message.clone(),
            is_ending: job.end.is_some(),
            attempts: job.attempts,
            waits_until: job.waits_until(),
            last_error: job.last_error.clone(),
        };
        self.0.iter().map(view).collect()
    }
}

/// Returns the runner that a row of [`Band::Attempts`] names.
pub(crate) fn runner_of(row: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(row.strip_prefix(&[ATTEMPTS])?.try_into().ok()?))
}

/// What a shell needs to run one attempt.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct JobRun {
    /// The same in each attempt.
    pub id: JobId,
    /// The name within the entity.
    pub name: String,
    /// The code of the job.
    pub call: StoredCall,
    /// Counts the attempts, from 1.
    pub attempt: u32,
    /// How long the attempt may run on after [`JobStep::Stop`](crate::JobStep::Stop).
    pub grace: Duration,
    follows_trouble: bool,
}

impl JobRun {
    /// Returns after which times the attempt must [report](JobReport::Lasted) that it still runs.
    pub fn milestones(&self) -> &'static [Duration] {
        if self.follows_trouble { &[STEADY, FORGIVEN] } else { &[] }
    }
}

impl Job {
    pub(crate) fn begin(&mut self, attempt: AttemptId) -> JobRun {
        assert!(self.end.is_none() && self.waits_until().is_some(), "only a waiting job begins");
        self.phase = Phase::Running { attempt, is_told_to_stop: false };
        self.attempts = self.attempts.saturating_add(1);
        JobRun {
            id: self.id,
            name: self.name.clone(),
            call: self.call.clone(),
            attempt: self.attempts,
            grace: self.policy.grace,
            follows_trouble: 0 < self.setbacks(),
        }
    }

    fn setbacks(&self) -> u32 {
        self.failures.saturating_add(self.crashes)
    }

    /// Returns whether the job has changed.
    fn handle_milestone(&mut self, lasted: Duration) -> bool {
        let is_forgiven = FORGIVEN <= lasted && 0 < self.setbacks();
        if is_forgiven {
            self.failures = 0;
            self.crashes = 0;
        }
        !core::mem::take(&mut self.last_error).is_empty() || is_forgiven
    }

    /// Returns whether a turn that uses `name` means this job.
    fn holds(&self, name: &str) -> bool {
        self.name == name && self.reply_to.is_some() && self.end.is_none()
    }

    fn attempt(&self) -> Option<AttemptId> {
        if let Phase::Running { attempt, .. } = self.phase { Some(attempt) } else { None }
    }

    fn waits_until(&self) -> Option<WallTime> {
        if let Phase::Waiting { until } = self.phase { Some(until) } else { None }
    }

    fn into_outcome(self) -> Option<(StoredCall, Argument)> {
        let argument = match self.phase {
            Phase::Finished(result) => Argument::Encoded(result),
            Phase::Waiting { .. } | Phase::Running { .. } => Argument::Unfinished(UnfinishedJob {
                id: self.id,
                has_begun: 0 < self.attempts,
                cause: self.end?,
            }),
        };
        Some((self.reply_to?, argument))
    }
}
