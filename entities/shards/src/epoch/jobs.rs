//! The transactions of jobs: the start of an attempt, its steps and reports, and the job's end.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::slice;

use ordu_core::Blob;
use ordu_core::wire::encode;

use crate::calls::protocol::Response;
use crate::epoch::ShardEpoch;
use crate::epoch::steps::Steps;
use crate::epoch::transaction::Transaction;
use crate::interface::{JobCommand, Shell};
use crate::rollback::RollbackCause;
use crate::rows::{DEADLINES, ENTRY_KEY_BYTES_MAX, EntityGeneration, JOBS, with_tag};
use crate::store::{Due, DueRow, Key, Row};
use crate::stored_calls::call::{CallIdentity, EncodedCall};
use crate::stored_calls::id::Mark;
use crate::stored_calls::job::{
    JobAttempt, JobPolicy, JobRemains, JobReport, JobRun, JobVerdict, NewJob, Returned,
};
use crate::stored_calls::job_outcome::{JobEnd, JobId, UnfinishedJob};
use crate::stored_calls::message::{Argument, Exchange, MessageHeader};
use crate::stored_calls::note::{EndedJob, NotedEvent};
use crate::stored_calls::queue::Queue;
use crate::stored_calls::row::{CallRow, Stage};
use crate::stored_calls::step::{NewStep, Step, StepState, StepWork, StepWrite, step_row};
use crate::stored_calls::view::CallRole;
use crate::turns::context::Context;
use crate::turns::gate::Held;
use crate::turns::job_attempts::AttemptLabel;
use crate::turns::waiting_requests::Content;

impl<S: Shell> ShardEpoch<S> {
    pub(crate) fn has_due_job(&self, cx: &mut Context<'_, S>) -> bool {
        self.jobs.has_due(cx.wall)
            && (!cx.is_partitioned || cx.kind.jobs().is_modest(self.starting_jobs))
            && cx.outputs.attempts().may_begin()
            && self.admits(cx, None, true)
    }

    pub(crate) fn fire_job(&mut self, cx: &mut Context<'_, S>) {
        let DueRow { key, row, .. } = self.jobs.pop_due(cx.wall).expect("a job is due");
        if CallRole::of(&row) == Some(CallRole::Job) && !self.own.is_paused(&key) {
            cx.kind.jobs().take();
            self.starting_jobs += 1;
            self.pin(cx, &key, slice::from_ref(&row));
            self.enqueue_row_work(cx, &key, Content::Job(row));
        }
    }

    /// Tries to start a due job. Its reserved permit is returned first, for the attempt to take.
    pub(super) fn begin_due_job(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        row: &Blob,
        steps: Steps,
    ) {
        self.starting_jobs -= 1;
        cx.kind.jobs().give_back(1);
        let mut transaction = self.transaction(cx, key);
        let later = transaction.begin_due_job(row, steps);
        transaction.stage();
        match later {
            Ok(later) => self.jobs.set(key, row, later),
            Err(_) => self.rescan_later(cx),
        }
    }
}

impl<S: Shell> Transaction<'_, '_, S> {
    /// Begins an attempt of a job with its `steps`, if it may. If the job is not due yet, returns
    /// when it is.
    pub(super) fn begin_due_job(
        &mut self,
        row: &Blob,
        steps: Result<Vec<Step>, String>,
    ) -> Result<Option<Due>, String> {
        let Some(mut call) = self.get(row)? else { return Ok(None) };
        if !self.may_begin_job(row, &call) {
            return Ok(call.due().filter(|due| self.cx.wall < due.at));
        }
        if call.check_limits(self.cx.wall).is_some() {
            self.settle_job(row, call, None);
            return Ok(None);
        }
        match steps {
            Ok(steps) => self.begin_job(row, &mut call, steps),
            // An attempt that lacked this step would run it again.
            Err(reason) => {
                call.pause(format!("cannot decode the row of one of its steps: {reason}"));
                self.report_pause(row, &call);
            }
        }
        self.put(row, &call);
        Ok(None)
    }

    pub(super) fn handle_report(
        &mut self,
        attempt: &JobAttempt,
        report: JobReport,
    ) -> Result<Response, String> {
        let mut verdict = JobVerdict::Superseded;
        if let Some(before) = self.get(&attempt.job)? {
            verdict = before.verdict(attempt.id);
            let mut call = before.clone();
            let result = call.handle_report(self.cx.wall, self.cx.random, attempt.id, report);
            if call != before {
                self.settle_job(&attempt.job, call, result);
            }
        }
        Ok(Response::Reply(encode(&verdict).into()))
    }

    /// Stores a step of `attempt`, unless its job has that step. Replies with the stored state.
    pub(super) fn add_step(
        &mut self,
        attempt: &JobAttempt,
        NewStep { job, number, name, work, position, within }: NewStep,
    ) -> Result<Response, String> {
        let is_current = |call: &CallRow| {
            call.verdict(attempt.id) != JobVerdict::Superseded && call.identity.job_id() == job
        };
        let Some(before) = self.get(&attempt.job)?.filter(is_current) else {
            return Ok(Response::Superseded);
        };
        let row = step_row(job, number);
        if let Some(bytes) = self.pinned.get(&self.entity.key, &row) {
            let stored = Step::decode(bytes)?;
            let reply = Response::Reply(encode(&stored.state).into());
            if stored.position.is_none() && position.is_some() {
                self.write(row, Some(Step { position, ..stored }.encode()));
            }
            return Ok(reply);
        }
        let (is_sleep, state) = (matches!(work, StepWork::Sleep(_)), StepState::Waiting);
        let mut step = Step { number, name, receiver: None, state, is_sleep, position, within };
        match work {
            // Even a full store takes this, because the work would otherwise be repeated.
            StepWork::Done(result) | StepWork::Sleep(result) => {
                step.state = StepState::Finished(result);
            }
            StepWork::Write(..) if self.cx.store.is_full() => {
                return Ok(Response::RolledBack(RollbackCause::StoreFull));
            }
            StepWork::Write(to, call) => {
                let identity = before.identity.derive(("step", &step.name));
                step.receiver = Some(to.clone());
                let write = StepWrite { job_row: attempt.job.clone(), job, step: step.clone() };
                let (generation, job_name) = EntityGeneration::split(&attempt.job);
                let envelope = MessageHeader {
                    exchange: Exchange::Write(Box::new(write)),
                    ..self.envelope((to == self.entity).then_some(generation))
                };
                self.mark_as_growth();
                self.post_from(Some(job_name), to, identity, call, envelope);
            }
        }
        self.write(row, Some(step.encode()));
        let mut call = before.clone();
        call.add_step(&step, &self.entity);
        if call != before {
            self.put(&attempt.job, &call);
        }
        Ok(Response::Reply(encode(&step.state).into()))
    }

    /// Stores the reply to a write in its step. `call` is now in the row of its job, and the entity
    /// has this `generation`, unless its record is damaged.
    pub(super) fn finish_write(
        &mut self,
        write: StepWrite,
        call: Option<CallRow>,
        generation: Option<EntityGeneration>,
    ) {
        let StepWrite { job_row, job, step } = write;
        // A job that has returned a result did not wait, and its steps are gone.
        let call = call.filter(|call| call.identity.job_id() == job);
        let Some(mut call) = call else { return };
        if !call.job_mut().steps.end_wait(step.number) {
            return;
        }
        let is_deleted = generation.is_some_and(|now| now != EntityGeneration::split(&job_row).0);
        match step.state {
            StepState::Dropped if is_deleted => call.job_mut().lose_entity(),
            StepState::Dropped => drop(call.job_mut().end.get_or_insert(JobEnd::Cancelled)),
            StepState::Waiting | StepState::Finished(_) => call.note_progress(),
        }
        self.write(step_row(job, step.number), Some(step.encode()));
        if let Some(run) = call.run() {
            self.hold(Held::News(run.attempt, JobCommand::WriteEnded(step.number, step.state)));
        }
        self.settle_job(&job_row, call, None);
    }

    /// Writes a job after a change, and does all that follows from it: stops its attempt, begins
    /// the next one, or ends the job.
    pub(super) fn settle_job(&mut self, row: &Blob, mut call: CallRow, result: Option<Returned>) {
        let end = call.check_limits(self.cx.wall);
        let run = call.run();
        let job = call.job_mut();
        if let Some(deadline) = job.policy.deadline {
            let due = Some(Queue::Maintenance.at(deadline));
            let is_open = end.is_none() && result.is_none();
            self.write(
                with_tag(DEADLINES, row),
                is_open.then(|| Row { due, ..Row::plain(Blob::default()) }),
            );
        }
        if let Some(run) = run {
            if job.is_restarting {
                self.hold(Held::News(run.attempt, JobCommand::Check));
            } else if end.is_some() {
                self.hold(Held::News(run.attempt, JobCommand::Stop));
            }
            return self.put(row, &call);
        }
        self.end_attempt(row);
        match (result, end) {
            (Some(result), _) => self.end_job(row, call, Ok(result)),
            (None, Some(_)) if job.awaits_writes() => {
                call.stage = Stage::Waiting;
                self.put(row, &call);
            }
            (None, Some(cause)) => self.end_job(row, call, Err(cause)),
            (None, None) => {
                // A job with steps goes through the queue of due jobs, which reads them first.
                if !call.has_steps() && self.may_begin_job(row, &call) {
                    self.begin_job(row, &mut call, Vec::new());
                }
                self.put(row, &call);
            }
        }
    }

    /// Posts the outcome of a job, and makes room for its successor.
    fn end_job(&mut self, row: &Blob, mut call: CallRow, outcome: Result<Returned, JobEnd>) {
        let (identity, id) = (call.identity, call.identity.job_id());
        let job = call.job_mut();
        let (has_begun, step_bound) = (job.has_begun, job.steps.bound);
        let successor = job.successor.take();
        let place = EntityGeneration::split(row);
        let end = outcome.as_ref().err();
        let reply_to = job.reply_to.clone().filter(|_| end != Some(&JobEnd::EntityDeleted));
        // Without the outcome, nobody but an operator would learn of a failure.
        let is_kept = match end {
            None | Some(JobEnd::Cancelled) => false,
            Some(JobEnd::EntityDeleted) => job.may_need_repair(),
            Some(_) => reply_to.is_none(),
        };
        let has_succeeded = outcome.as_ref().is_ok_and(|returned| !returned.is_error);
        let remains = (reply_to.is_some() && !has_succeeded && job.may_need_repair()).then(|| {
            let (name, method) = (given_name(row, id), call.call.method.clone());
            Box::new(JobRemains { identity, name, method, attempts: call.attempts, step_bound })
        });
        let leaves_steps = is_kept || remains.is_some() || reply_to.is_some() && end.is_some();
        if self.cx.kind.keeps_history() {
            // A job that was kept after its failure ends again, and both notes share a queue.
            let name = given_name(row, id);
            let ended = EndedJob {
                name: name.clone(),
                id,
                attempts: call.attempts,
                last_error: call.last_error.clone(),
                end: end.cloned(),
                step_bound,
                leaves_steps,
            };
            self.post_note(
                (Some(place.0), Some(name.as_bytes())),
                &call,
                NotedEvent::JobEnded(ended),
            );
        } else if !leaves_steps {
            self.remove_steps(id, step_bound);
        }
        match (reply_to, outcome) {
            (Some(reply_to), outcome) => {
                let argument = match outcome {
                    Ok(returned) => Argument::Encoded(returned.outcome),
                    // The reply method gets the steps, so they are removed with this message.
                    Err(cause) => {
                        Argument::Unfinished(UnfinishedJob { id, has_begun, cause, step_bound })
                    }
                };
                self.post_outcome(place, identity, reply_to, argument, remains);
            }
            // The job gets another name, so that it does not keep tomorrow's job from starting.
            (None, Err(cause)) if is_kept => {
                let failed_row = place.0.row(JOBS, failed_name(given_name(row, id), id));
                call.pause_failed_job(&cause);
                self.report_pause(&failed_row, &call);
                if failed_row == *row {
                    call.job_mut().successor = successor;
                    return self.put(row, &call);
                }
                self.put(&failed_row, &call);
            }
            (None, _) => (),
        }
        match successor {
            Some((next, identity)) => {
                self.settle_job(row, CallRow::new_job(self.cx.wall, identity, next), None)
            }
            None => self.write(row.clone(), None),
        }
    }

    /// Keeps a job for operators, because its entity of this `generation` was deleted before it got
    /// the outcome.
    pub(super) fn keep_remains(&mut self, generation: EntityGeneration, remains: &JobRemains) {
        let JobRemains { identity, name, method, attempts, step_bound } = remains.clone();
        let row = generation.row(JOBS, failed_name(name.clone(), identity.job_id()));
        let call = EncodedCall { method, ..EncodedCall::default() };
        let job = NewJob { name, call, reply_to: None, policy: JobPolicy::default() };
        let mut call = CallRow { attempts, ..CallRow::new_job(self.cx.wall, identity, job) };
        call.job_mut().steps.bound = step_bound;
        call.pause_failed_job(&JobEnd::EntityDeleted);
        self.report_pause(&row, &call);
        self.put(&row, &call);
    }

    /// Removes the steps that were kept for a message, if it is the outcome or the note of a job.
    pub(super) fn remove_steps_of_message(&mut self, message: &MessageHeader) {
        if let Some(remains) = &message.remains {
            self.remove_steps(remains.identity.job_id(), remains.step_bound);
        } else if let Some(steps) = message.steps().filter(|steps| steps.is_last_use) {
            self.remove_steps(steps.job, steps.bound);
        }
    }

    fn remove_steps(&mut self, job: JobId, bound: u16) {
        for number in 0..bound {
            self.write(step_row(job, number), None);
        }
    }

    fn may_begin_job(&mut self, row: &Blob, call: &CallRow) -> bool {
        call.is_ready(self.cx.wall)
            && self.cx.kind.config().has_code
            && !self.own.pauses().contains(&self.entity.key)
            && self.cx.outputs.attempts().may_begin()
            && self.cx.kind.jobs().has_capacity()
            && (call.crashes.count() == 0 || self.has_room_for(row, call))
    }

    fn begin_job(&mut self, row: &Blob, call: &mut CallRow, steps: Vec<Step>) {
        let cx = &mut *self.cx;
        cx.kind.jobs().take();
        let label = AttemptLabel {
            entity: self.entity.clone(),
            row: row.clone(),
            mark: Mark::Identity(call.identity),
            attempts: call.attempts.saturating_add(1),
            since: cx.wall,
        };
        let id =
            cx.outputs.attempts_mut().claim(cx.sequencer.next(), cx.kind_index, self.epoch, label);
        call.begin(self.run(id));
        if 0 < call.crashes.count() {
            self.admit(row, call);
        }
        let job = call.job_mut();
        let (policy, has_reply_method) = (job.policy, job.reply_to.is_some());
        let run = JobRun {
            id: call.identity.job_id(),
            name: given_name(row, call.identity.job_id()),
            call: call.call.clone(),
            attempt: call.attempts,
            timeout: policy.attempt_timeout,
            grace: policy.grace,
            steps,
            has_reply_method,
        };
        // Cache the row, so that the attempt's calls and reports need no read from the store.
        self.pinned.cache(&self.entity.key, row);
        let attempt = JobAttempt { id, job: row.clone() };
        self.hold(Held::Attempt(attempt, self.entity.key.clone(), Box::new(run)));
    }

    /// Posts the outcome of a job that has never had a row.
    pub(super) fn post_cancellation(
        &mut self,
        generation: EntityGeneration,
        (job, identity): (NewJob, CallIdentity),
    ) {
        let Some(reply_to) = job.reply_to else { return };
        let (id, cause) = (identity.job_id(), JobEnd::Cancelled);
        let end = UnfinishedJob { id, has_begun: false, cause, step_bound: 0 };
        let name = job.name.as_bytes();
        self.post_outcome((generation, name), identity, reply_to, Argument::Unfinished(end), None);
    }

    fn post_outcome(
        &mut self,
        (generation, name): (EntityGeneration, &[u8]),
        job: CallIdentity,
        reply_to: EncodedCall,
        outcome: Argument,
        remains: Option<Box<JobRemains>>,
    ) {
        let envelope =
            MessageHeader { argument: Some(outcome), remains, ..self.envelope(Some(generation)) };
        self.post_from(Some(name), self.entity.clone(), job.derive("reply"), reply_to, envelope);
    }
}

fn failure_suffix(job: JobId) -> String {
    format!(" (failed {job})")
}

/// Returns the name that a turn has given to the job in `row`.
fn given_name(row: &Blob, job: JobId) -> String {
    let name = String::from_utf8_lossy(EntityGeneration::split(row).1);
    name.strip_suffix(&failure_suffix(job)).unwrap_or(&name).into()
}

/// Returns the name under which a job is kept after it has failed.
fn failed_name(mut name: String, job: JobId) -> String {
    let suffix = failure_suffix(job);
    while ENTRY_KEY_BYTES_MAX < name.len() + suffix.len() {
        name.pop();
    }
    format!("{name}{suffix}")
}
