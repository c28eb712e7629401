//! The row of a stored call, and its life cycle.
//!
//! ```text
//!   a turn ──▶ waiting ──▶ running ──(success)──▶ the row is removed
//!                ▲          │   ├──(error)──▶ backing off ──▶ running again
//!                ├─(crash)──┘   │
//!                │              └──(it keeps killing its process)──▶ paused
//!                └───────────────────(an operator restarts it)─────────┘
//! ```
//!
//! A job records each attempt in its row. A timer or a message normally does not, because the
//! commit of its turn removes the row anyway.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ordu_core::internal::Random;
use ordu_core::{Blob, WallTime};
use serde::{Deserialize, Serialize};

use crate::rows::{ASKS, JOBS, MESSAGES, TIMERS, decode_row, encode_row};
use crate::store::{Due, Row};
use crate::stored_calls::call::{CallIdentity, EncodedCall};
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::job::{
    AttemptId, BACKOFF, Job, JobReport, JobVerdict, NewJob, Rerun, Returned,
};
use crate::stored_calls::job_outcome::JobEnd;
use crate::stored_calls::message::{Delivery, MessageHeader};
use crate::stored_calls::queue::Queue;
use crate::stored_calls::step::{Step, StepSummary};
use crate::stored_calls::suspects::Crashes;
use crate::stored_calls::timer::Repeat;

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct CallRow {
    pub(crate) call: EncodedCall,
    pub(crate) identity: CallIdentity,
    pub(crate) created: WallTime,
    /// When the next attempt may begin.
    pub(crate) ready_at: WallTime,
    pub(crate) stage: Stage,
    /// The attempts that may have begun.
    pub(crate) attempts: u32,
    /// The attempts that have failed, which determine the backoff.
    pub(crate) failures: u32,
    pub(crate) crashes: Crashes,
    pub(crate) last_error: Option<String>,
    pub(crate) role: RoleData,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum Stage {
    Waiting,
    Running(Run),
    BackingOff,
    Paused,
}

/// A recorded attempt.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) attempt: AttemptId,
    pub(crate) since: WallTime,
    /// The shard's count of accepted data losses when the attempt began. A later loss may include
    /// this attempt's report, so the shard stops waiting for the report if the count changes.
    pub(crate) losses: u32,
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "most stored calls are messages")]
pub(crate) enum RoleData {
    Message(MessageHeader),
    Timer {
        due: WallTime,
        repeat: Repeat,
    },
    Job(Box<Job>),
    /// Records that the entity is waiting for a reply from the named entity. This row never runs.
    Ask(EntityName),
}

impl CallRow {
    pub(crate) fn new(
        now: WallTime,
        identity: CallIdentity,
        call: EncodedCall,
        role: RoleData,
    ) -> Self {
        Self {
            call,
            identity,
            created: now,
            ready_at: if let RoleData::Timer { due, .. } = role { due } else { now },
            stage: Stage::Waiting,
            attempts: 0,
            failures: 0,
            crashes: Crashes::default(),
            last_error: None,
            role,
        }
    }

    pub(crate) fn new_job(now: WallTime, identity: CallIdentity, job: NewJob) -> Self {
        let NewJob { call, reply_to, policy, .. } = job;
        let job = Job {
            reply_to,
            policy,
            steps: StepSummary::default(),
            healthy_at: now,
            has_begun: false,
            lost: None,
            is_restarting: false,
            discarded_by: None,
            end: None,
            rerun: None,
            successor: None,
        };
        Self::new(now, identity, call, RoleData::Job(Box::new(job)))
    }

    /// Reads the `bytes` of the row with the key `row`.
    pub(crate) fn decode(row: &[u8], bytes: &[u8]) -> Result<Self, String> {
        let call: Self = decode_row(bytes)?;
        let tag = match call.role {
            RoleData::Message(_) => MESSAGES,
            RoleData::Timer { .. } => TIMERS,
            RoleData::Job(_) => JOBS,
            RoleData::Ask(_) => ASKS,
        };
        if row.first() == Some(&tag) {
            Ok(call)
        } else {
            Err("its content does not match its key".into())
        }
    }

    pub(crate) fn encode(&self) -> Row {
        Row { bytes: encode_row(self), due: self.due(), is_listed: false }
    }

    /// Returns the position of the row in the due index.
    pub(crate) fn due(&self) -> Option<Due> {
        Some(match (&self.role, self.stage) {
            (RoleData::Message(_), _) => Queue::Messages.at(WallTime::default()),
            (_, Stage::Paused) | (RoleData::Job(_), Stage::Running(_)) => {
                Queue::Watched.at(WallTime::default())
            }
            (RoleData::Job(job), _) if job.awaits_writes() => {
                Queue::Watched.at(WallTime::default())
            }
            (RoleData::Timer { .. }, _) => Queue::Timers.at(self.ready_at),
            (RoleData::Job(_), _) => Queue::Jobs.at(self.ready_at),
            (RoleData::Ask(_), _) => return None,
        })
    }

    /// Returns whether an attempt may begin.
    pub(crate) fn is_ready(&self, now: WallTime) -> bool {
        match (&self.role, self.stage) {
            (RoleData::Ask(_), _) | (_, Stage::Paused) | (RoleData::Job(_), Stage::Running(_)) => {
                false
            }
            (RoleData::Job(job), _) if job.awaits_writes() => false,
            // A backoff beyond the maximum can only come from a wrong clock. Treat it as expired,
            // because this message blocks the later ones from its sender.
            (RoleData::Message(_), Stage::BackingOff) => {
                self.ready_at <= now || BACKOFF.max < self.ready_at.since(now)
            }
            (RoleData::Message(_), _) => true,
            (RoleData::Timer { .. } | RoleData::Job(_), _) => self.ready_at <= now,
        }
    }

    pub(crate) fn run(&self) -> Option<Run> {
        if let Stage::Running(run) = self.stage { Some(run) } else { None }
    }

    pub(crate) fn begin(&mut self, run: Run) {
        assert!(
            matches!(self.stage, Stage::Waiting | Stage::BackingOff),
            "a call runs one attempt at a time"
        );
        self.stage = Stage::Running(run);
        self.attempts = self.attempts.saturating_add(1);
    }

    /// Ends the turn of a timer or a message that has failed.
    pub(crate) fn fail_turn(&mut self, now: WallTime, random: &mut Random, error: String) {
        if self.run().is_none() {
            self.attempts = self.attempts.saturating_add(1);
        }
        self.crashes = Crashes::default();
        self.back_off(now, random, error);
    }

    fn back_off(&mut self, now: WallTime, random: &mut Random, error: String) {
        let backoff =
            if let RoleData::Job(job) = &self.role { job.policy.backoff } else { BACKOFF };
        self.failures = self.failures.saturating_add(1);
        self.stage = Stage::BackingOff;
        self.ready_at =
            now.max(self.earliest()).saturating_add(backoff.delay(self.failures, random));
        self.last_error = Some(error);
    }

    /// Gives up a recorded attempt whose end nobody will report.
    pub(crate) fn abandon(&mut self) {
        self.stage = Stage::Waiting;
        if let RoleData::Job(job) = &mut self.role {
            job.has_begun = true;
            job.is_restarting = false;
            job.steps.has_grown = false;
        }
    }

    /// Like [`abandon`](Self::abandon), but also counts a crash because the attempt's node has
    /// died.
    pub(crate) fn count_crash(&mut self, now: WallTime) {
        let run = self.run().expect("only a recorded attempt can be lost");
        self.abandon();
        self.crashes.add(now.since(run.since));
        self.last_error = Some("its node has died".into());
        if let RoleData::Job(job) = &mut self.role {
            job.lost = Some(run.attempt);
        }
        if self.crashes.is_proof() {
            let count = self.crashes.count();
            self.pause(format!(
                "it kills its process: {count} nodes have died while it ran; fix the code and \
                 restart it, or correct or discard it"
            ));
        }
    }

    pub(crate) fn pause(&mut self, reason: String) {
        self.stage = Stage::Paused;
        self.last_error = Some(reason);
    }

    /// Implements [`Repair::Restart`](crate::Repair::Restart). The crashes stay, so a call that
    /// still kills its process is paused again after the next one.
    pub(crate) fn restart(&mut self, now: WallTime) {
        self.attempts = 0;
        self.failures = 0;
        self.last_error = None;
        self.ready_at = now.max(self.earliest());
        if let RoleData::Job(job) = &mut self.role {
            job.steps.forgiven_attempts = 0;
        }
        match (&mut self.role, self.stage) {
            (RoleData::Job(job), Stage::Running(_)) => job.is_restarting = true,
            _ => self.stage = Stage::Waiting,
        }
    }

    /// No timer fires before its due time.
    fn earliest(&self) -> WallTime {
        if let RoleData::Timer { due, .. } = self.role { due } else { WallTime::default() }
    }

    pub(crate) fn envelope(&self) -> &MessageHeader {
        let RoleData::Message(envelope) = &self.role else { panic!("the row is a message") };
        envelope
    }

    pub(crate) fn delivery(&self, id: Blob, steps: Vec<Step>) -> Delivery {
        let envelope = self.envelope();
        let (argument, wants_reply) = (envelope.argument.clone(), envelope.wants_reply());
        Delivery { id, call: self.call.clone(), argument, wants_reply, steps }
    }

    /// Adds a step to a job of the entity `own`.
    pub(crate) fn add_step(&mut self, step: &Step, own: &EntityName) {
        self.job_mut().steps.add(step, own);
        // A job that sleeps before each of its failures makes no progress.
        if !step.is_sleep {
            self.note_progress();
        }
    }

    /// Forgets the earlier failures of a job. Its crashes stay, because other steps can finish
    /// beside one that kills the process.
    pub(crate) fn note_progress(&mut self) {
        self.failures = 0;
        self.job_mut().steps.forgiven_attempts = self.attempts.saturating_sub(1);
    }

    pub(crate) fn has_steps(&self) -> bool {
        matches!(&self.role, RoleData::Job(job) if 0 < job.steps.bound)
    }

    /// Turns a job that has failed for good into one that waits for an operator.
    pub(crate) fn pause_failed_job(&mut self, cause: &JobEnd) {
        if *cause == JobEnd::EntityDeleted {
            let reason = "its entity was deleted before it learned how the job ends; finish or \
                          undo its steps by hand, and then discard it";
            self.pause(reason.into());
            self.job_mut().rerun = Some(Rerun::Refused(reason.into()));
        } else {
            self.pause(format!("it has no reply method, and has ended because {cause}"));
        }
        let job = self.job_mut();
        job.reply_to = None;
        job.end = None;
        job.policy.deadline = None;
        // A late report of that attempt would end the pause.
        job.lost = None;
    }

    pub(crate) fn job_mut(&mut self) -> &mut Job {
        let RoleData::Job(job) = &mut self.role else { panic!("the row is a job") };
        job
    }

    pub(crate) fn verdict(&self, attempt: AttemptId) -> JobVerdict {
        match (&self.role, self.run()) {
            (RoleData::Job(job), Some(run)) if run.attempt == attempt && !job.is_restarting => {
                if job.end.is_some() {
                    JobVerdict::Stop
                } else {
                    JobVerdict::Continue
                }
            }
            _ => JobVerdict::Superseded,
        }
    }

    /// Takes the report of an attempt, and returns the result of the job if it has one. A repeated
    /// report changes nothing.
    pub(crate) fn handle_report(
        &mut self,
        now: WallTime,
        random: &mut Random,
        attempt: AttemptId,
        report: JobReport,
    ) -> Option<Returned> {
        // A report from an attempt that was presumed lost shows that its node was only unreachable,
        // so the job did not crash it.
        if self.job_mut().lost.take_if(|lost| *lost == attempt).is_some() {
            self.crashes = Crashes::default();
            if self.stage == Stage::Paused {
                self.stage = Stage::Waiting;
            }
        }
        if self.run()?.attempt != attempt || report == JobReport::Running {
            return None;
        }
        self.stage = Stage::Waiting;
        if matches!(report, JobReport::Refused(_) | JobReport::Withdrawn) {
            self.attempts = self.attempts.saturating_sub(1);
        } else {
            self.job_mut().has_begun = true;
            self.crashes = Crashes::default();
        }
        if core::mem::take(&mut self.job_mut().steps.has_grown) {
            self.job_mut().healthy_at = now;
        }
        let is_restarting = core::mem::take(&mut self.job_mut().is_restarting);
        match report {
            JobReport::Finished(outcome) => return Some(Returned { outcome, is_error: false }),
            JobReport::FinishedWithError(outcome) => {
                return Some(Returned { outcome, is_error: true });
            }
            _ if is_restarting => (),
            JobReport::Failed(error) | JobReport::Refused(error) => {
                self.back_off(now, random, error)
            }
            JobReport::Postponed(delay, reason) => {
                // Without the minimum, a service that answers "retry after 0 s" would be flooded.
                self.ready_at = now.saturating_add(delay.max(self.job_mut().policy.backoff.min));
                self.job_mut().healthy_at = self.ready_at;
                self.stage = Stage::BackingOff;
                self.failures = 0;
                self.last_error = Some(reason);
            }
            JobReport::Stopped => self.last_error = Some("its node has stopped it".into()),
            JobReport::Obsolete => self.job_mut().lose_entity(),
            // A job may well give up with an error when it is told to stop.
            JobReport::Broken(_) | JobReport::GaveUp(..)
                if matches!(
                    self.job_mut().end,
                    Some(JobEnd::Cancelled | JobEnd::EntityDeleted)
                ) => {}
            JobReport::Broken(reason) => self.job_mut().end = Some(JobEnd::Broken { reason }),
            JobReport::GaveUp(error) => {
                self.job_mut().end = Some(error.cause);
                self.job_mut().rerun = Some(error.rerun);
            }
            JobReport::Running | JobReport::Withdrawn => (),
        }
        None
    }

    /// Applies the limits of a job, and returns why no further attempt may begin.
    pub(crate) fn check_limits(&mut self, now: WallTime) -> Option<JobEnd> {
        let policy = self.job_mut().policy;
        if policy.deadline.is_some_and(|deadline| deadline <= now) {
            self.job_mut().end.get_or_insert(JobEnd::Deadline);
        }
        let forgiven = self.job_mut().steps.forgiven_attempts;
        let attempts = self.attempts.saturating_sub(forgiven);
        if self.run().is_none() && policy.max_attempts.is_some_and(|max| max <= attempts) {
            let error = self.last_error.clone().unwrap_or_default();
            self.job_mut().end.get_or_insert(JobEnd::OutOfAttempts { error });
        }
        self.job_mut().end.clone()
    }

    /// Cancels a job. Returns its cancelled successor, which needs an outcome too.
    pub(crate) fn cancel_job(&mut self) -> Option<(NewJob, CallIdentity)> {
        let job = self.job_mut();
        job.end.get_or_insert(JobEnd::Cancelled);
        job.successor.take()
    }
}
