//! The part of the world that runs the attempts of jobs, and knows the members.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use ordu_core::internal::decode_state;
use ordu_core::wire::encode;
use ordu_core::{Blob, Name};

use crate::store::{CommitId, Key};
use crate::tests::model::{Caller, JobCode, StepCode, stored};
use crate::tests::world::{STORE_ID, Step, World, ms};
use crate::{
    Action, AttemptId, EntityId, EntityName, IncomingRequest, Input, JobAttempt, JobCommand,
    JobReport, JobRun, JobVerdict, NewStep, Request, Response, StepState, StepWork,
};

const REPORT_BACKOFF_MS: u64 = 100;
const STEP_BACKOFF_MS: u64 = 400;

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
    /// The steps whose results it does not have yet.
    open_steps: BTreeMap<u16, NewStep>,
    /// The result that waits for those steps.
    result: Option<JobReport>,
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

    pub(super) fn carry_out_job(&mut self, node: usize, id: AttemptId, step: JobCommand) {
        let index = self.attempts.iter().rposition(|attempt| attempt.name.id == id);
        match step {
            JobCommand::Run(entity, job, run) => {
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
                self.begin_steps(index, &code.steps);
                self.schedule(code.takes_ms, Step::EndAttempt(index, report));
            }
            JobCommand::Withdraw(entity, job) => {
                assert_eq!(index, None, "an attempt that has begun is withdrawn");
                let index = self.add_attempt(node, JobAttempt { id, job }, entity, None);
                self.end_attempt(index, JobReport::Withdrawn);
            }
            JobCommand::Stop => self.stop_attempt(index.unwrap()),
            JobCommand::Check => self.schedule(0, Step::Report(index.unwrap(), JobReport::Running)),
            JobCommand::WriteEnded(number, state) => self.end_step(index.unwrap(), number, &state),
        }
    }

    /// Begins the steps that have no result yet. Each attempt would give them another.
    fn begin_steps(&mut self, index: usize, steps: &[StepCode]) {
        let run = self.attempts[index].run.clone().unwrap();
        let mut new_numbers = run.steps.last().map_or(0, |step| step.number + 1)..;
        for (name, code) in steps.iter().enumerate() {
            let name = name.to_string();
            let number = match run.steps.iter().find(|step| step.name == name) {
                Some(step) if step.state != StepState::Waiting => continue,
                Some(step) => step.number,
                None => new_numbers.next().unwrap(),
            };
            let (takes_ms, work) = match code {
                StepCode::Work(takes_ms) => {
                    (*takes_ms, StepWork::Done(encode(&self.attempts[index].name.id).into()))
                }
                StepCode::Write(key, code) => {
                    let mut call = stored(code);
                    self.give_number(&mut call);
                    let to = EntityName { kind: "k0".into(), key: Key::new(key.to_string()) };
                    (0, StepWork::Write(to, call))
                }
            };
            let step = NewStep { job: run.id, number, name, work, position: None, within: None };
            self.attempts[index].open_steps.insert(number, step);
            self.schedule(takes_ms, Step::AskForResult(index, number));
        }
    }

    /// A request that is on its way can still arrive after its attempt has ended.
    pub(super) fn send_step(&mut self, index: usize, number: u16) {
        let attempt = &self.attempts[index];
        if let Some(step) = attempt.open_steps.get(&number) {
            let (action, name) = (Action::Step(step.clone().into()), Some(attempt.name.clone()));
            if !self.send_as_attempt(index, action, name, Caller::Step { attempt: index, number }) {
                self.handle_step_response(index, number, &Response::NotOwner);
            }
        }
    }

    pub(super) fn handle_step_response(&mut self, index: usize, number: u16, response: &Response) {
        let is_lost = self.loses_verdicts && self.random.below(4) == 0;
        if *response == Response::Superseded {
            return self.end_attempt(index, JobReport::Stopped);
        }
        if let (Response::Reply(state), false) = (response, is_lost) {
            self.end_step(index, number, &decode_state(state).unwrap());
        }
        let attempt = &self.attempts[index];
        if !attempt.is_over && attempt.report == JobReport::Running {
            self.schedule(STEP_BACKOFF_MS, Step::AskForResult(index, number));
        }
    }

    fn end_step(&mut self, index: usize, number: u16, state: &StepState) {
        if *state == StepState::Waiting {
            return;
        }
        let attempt = &mut self.attempts[index];
        if let Some(step) = attempt.open_steps.remove(&number) {
            self.store.calls.check_step(step.job, &step.name, state);
        }
        if let Some(result) = attempt.result.take() {
            self.end_attempt(index, result);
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
            open_steps: BTreeMap::new(),
            result: None,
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
            if !attempt.open_steps.is_empty() {
                attempt.result = Some(report);
                return;
            }
            self.store.calls.add_result(attempt.run.as_ref().unwrap(), result.clone());
        }
        attempt.report = report.clone();
        self.schedule(0, Step::Report(index, report));
    }

    pub(super) fn send_report(&mut self, index: usize, report: JobReport) {
        let attempt = &self.attempts[index];
        let is_last = report != JobReport::Running;
        let action = Action::Report(attempt.name.clone(), report);
        let caller = Caller::Report { attempt: index, is_last };
        if !attempt.is_over && !self.send_as_attempt(index, action, None, caller) {
            self.handle_verdict(index, is_last, &Response::NotOwner);
        }
    }

    /// Sends a request to any node that believes that it owns the entity, if there is one.
    fn send_as_attempt(
        &mut self,
        index: usize,
        action: Action,
        attempt: Option<JobAttempt>,
        caller: Caller,
    ) -> bool {
        let RunnerAttempt { ref entity, low_watermark, .. } = self.attempts[index];
        let entity = entity.clone();
        let owners = self.owners(&entity.shard);
        if owners.is_empty() {
            return false;
        }
        let (node, shard) = owners[self.random.below(owners.len() as u64) as usize];
        let wall = self.clock(0).wall();
        let call_ids = self.call_ids.entry(1).or_default();
        let id = call_ids.open(1, &entity.key, wall, low_watermark);
        call_ids.close(&entity.key, id);
        let key = Name::new(Blob::clone(entity.key.bytes())).unwrap();
        let arrival = IncomingRequest {
            fingerprint: None,
            request: Request {
                store_id: Some(STORE_ID),
                key,
                id,
                action,
                attempt,
                seen: CommitId::default(),
                max_staleness_ms: 0,
                by: None,
            },
            method: u16::MAX,
            at: self.now,
            deadline: self.now + ms(3_000),
            caller,
            context: (),
        };
        self.input(node, Input::Request(shard, arrival));
        true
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
