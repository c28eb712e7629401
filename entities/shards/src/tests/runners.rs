//! The part of the world that runs the attempts of jobs, and knows the members.

use alloc::vec::Vec;

use ordu_core::internal::decode_state;
use ordu_core::wire::encode;
use ordu_core::{Blob, Name};

use crate::store::CommitId;
use crate::tests::model::{Caller, JobCode};
use crate::tests::world::{STORE_ID, Step, World, ms};
use crate::{
    Action, AttemptId, EntityId, IncomingRequest, Input, JobAttempt, JobReport, JobRun, JobStep,
    JobVerdict, Request, Response,
};

const REPORT_BACKOFF_MS: u64 = 100;

/// Times are in milliseconds.
pub(super) struct RunnerAttempt {
    pub(super) name: JobAttempt,
    pub(super) node: usize,
    pub(super) entity: EntityId,
    /// `None` if it is withdrawn.
    pub(super) run: Option<JobRun>,
    pub(super) began_at: u64,
    pub(super) told_to_stop_at: Option<u64>,
    /// `Running` until its code has ended.
    pub(super) report: JobReport,
    /// Whether the entity has its report, or its node has crashed.
    pub(super) is_over: bool,
    /// The entity refuses a report with a lower number.
    low_watermark: u64,
}

impl World {
    /// Tells each node which members are up.
    pub(super) fn announce_members(&mut self) {
        for node in 0..self.members.len() {
            self.input(node, Input::Members { own: self.members[node], up: self.members.clone() });
        }
    }

    /// Lets `node` believe that all others are gone.
    pub(super) fn isolate(&mut self, node: usize) {
        self.input(node, Input::Members { own: self.members[node], up: Vec::new() });
    }

    /// Returns how many attempts run code.
    pub(super) fn running_jobs(&self) -> usize {
        let runs =
            |attempt: &&RunnerAttempt| !attempt.is_over && attempt.report == JobReport::Running;
        self.attempts.iter().filter(runs).count()
    }

    pub(super) fn carry_out_job(&mut self, node: usize, id: AttemptId, step: JobStep) {
        let index = self.attempts.iter().rposition(|attempt| attempt.name.id == id);
        match step {
            JobStep::Run(entity, job, run) => {
                assert_eq!(index, None, "an attempt begins once");
                let code: JobCode = decode_state(&run.call.message).unwrap();
                if self.refuses_jobs {
                    let index = self.add_attempt(node, JobAttempt { id, job }, entity, Some(*run));
                    return self.end_attempt(index, JobReport::Refused("unknown".into()));
                }
                self.store.calls.begin_attempt(id, &run);
                if code.is_deadly && self.is_broken {
                    self.schedule(0, Step::Kill(node));
                }
                let mut report = JobReport::Finished(encode(&id).into());
                if run.attempt <= code.failures {
                    report = JobReport::Failed("on demand".into());
                }
                let index = self.add_attempt(node, JobAttempt { id, job }, entity, Some(*run));
                self.schedule(code.takes_ms, Step::EndAttempt(index, report));
            }
            JobStep::Withdraw(entity, job) => {
                assert_eq!(index, None, "an attempt that has begun is withdrawn");
                let index = self.add_attempt(node, JobAttempt { id, job }, entity, None);
                self.end_attempt(index, JobReport::Withdrawn);
            }
            JobStep::Stop => self.stop_attempt(index.unwrap()),
            JobStep::Check => self.schedule(0, Step::Report(index.unwrap(), JobReport::Running)),
        }
    }

    fn add_attempt(
        &mut self,
        node: usize,
        name: JobAttempt,
        entity: EntityId,
        run: Option<JobRun>,
    ) -> usize {
        assert_eq!(name.id.runner, self.members[node]);
        self.attempts.push(RunnerAttempt {
            name,
            node,
            entity,
            run,
            began_at: self.millis(),
            told_to_stop_at: None,
            report: JobReport::Running,
            is_over: false,
            low_watermark: 0,
        });
        self.attempts.len() - 1
    }

    fn stop_attempt(&mut self, index: usize) {
        let now = self.millis();
        let attempt = &mut self.attempts[index];
        attempt.told_to_stop_at.get_or_insert(now);
        let grace = attempt.run.as_ref().unwrap().grace.as_millis() as u64;
        self.schedule(grace, Step::EndAttempt(index, JobReport::Stopped));
    }

    /// Ends the code of an attempt, unless that has ended.
    pub(super) fn end_attempt(&mut self, index: usize, report: JobReport) {
        let attempt = &mut self.attempts[index];
        if attempt.is_over || attempt.report != JobReport::Running {
            return;
        }
        if let JobReport::Finished(result) = &report {
            self.store.calls.add_result(attempt.run.as_ref().unwrap(), result.clone());
        }
        attempt.report = report.clone();
        self.schedule(0, Step::Report(index, report));
    }

    /// Sends a report to any node that believes that it owns the entity.
    pub(super) fn send_report(&mut self, index: usize, report: JobReport) {
        let RunnerAttempt { ref name, ref entity, is_over, low_watermark, .. } =
            self.attempts[index];
        if is_over {
            return;
        }
        let entity = entity.clone();
        let attempt = name.clone();
        let is_last = report != JobReport::Running;
        let owners = self.owners(&entity.shard);
        if owners.is_empty() {
            return self.handle_verdict(index, is_last, &Response::NotOwner);
        }
        let (node, shard) = owners[self.random.below(owners.len() as u64) as usize];
        let wall = self.clock(0).wall();
        let call_ids = self.call_ids.entry(1).or_default();
        let id = call_ids.open(1, &entity.key, wall, low_watermark);
        call_ids.close(&entity.key, id);
        let key = Name::new(Blob::clone(entity.key.bytes())).unwrap();
        let action = Action::Report(attempt, report);
        let arrival = IncomingRequest {
            fingerprint: None,
            request: Request {
                store_id: Some(STORE_ID),
                key,
                id,
                action,
                attempt: None,
                seen: CommitId::default(),
            },
            method: u16::MAX,
            at: self.now,
            deadline: self.now + ms(3_000),
            caller: Caller::Report { attempt: index, is_last },
            context: (),
        };
        self.input(node, Input::Request(shard, arrival));
    }

    pub(super) fn handle_verdict(&mut self, index: usize, is_last: bool, response: &Response) {
        let is_lost = self.loses_verdicts && self.random.below(4) == 0;
        let attempt = &mut self.attempts[index];
        if attempt.is_over {
            return;
        }
        if let Response::BelowWatermark(min) = response {
            attempt.low_watermark = *min;
        }
        let verdict = if let Response::Reply(reply) = response { Some(reply) } else { None };
        match verdict.filter(|_| !is_lost).map(|verdict| decode_state(verdict).unwrap()) {
            None if is_last => {
                let step = Step::Report(index, attempt.report.clone());
                self.schedule(REPORT_BACKOFF_MS, step);
            }
            Some(_) if is_last => {
                attempt.is_over = true;
                let step = Step::Input(attempt.node, Input::JobEnded(attempt.name.id));
                self.schedule(0, step);
            }
            Some(JobVerdict::Stop) => self.stop_attempt(index),
            Some(JobVerdict::Superseded) => self.end_attempt(index, JobReport::Stopped),
            Some(JobVerdict::Continue) | None => (),
        }
    }
}
