//! Collects writes for one entity that must commit together, and stages them.
//!
//! Every write of an entity passes through here, so the pinned rows, the list of stuck calls and
//! the probations always match the rows. `row_work` has the transactions that need no turn.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use ordu_core::{Blob, WallTime};

use crate::calls::idempotency::IdempotencyKey;
use crate::commits::commit_queue::{CommitQueue, WriteSet};
use crate::commits::pinned_rows::PinnedRows;
use crate::commits::store_client::EpochId;
use crate::epoch::commands::Plan;
use crate::interface::{JobStep, Shell};
use crate::records::shard_record::LiveShardRecord;
use crate::rows::{ASKS, DEADLINES, EntityGeneration, with_tag};
use crate::store::{Row, RowId, Shard};
use crate::stored_calls::call::{CallIdentity, EncodedCall};
use crate::stored_calls::job::{AttemptId, JobAttempt, JobRun, NewJob};
use crate::stored_calls::job_outcome::{JobEnd, UnfinishedJob};
use crate::stored_calls::message::{
    Argument, EntityName, Exchange, Message, MessageHeader, MessageStamp,
};
use crate::stored_calls::queue::Queue;
use crate::stored_calls::row::{CallRow, RoleData, Run, Stage};
use crate::stored_calls::stuck::StuckCalls;
use crate::stored_calls::suspects::{FAILOVERS_BEFORE_RECORDING, Failover, Suspects};
use crate::stored_calls::view::CallView;
use crate::turns::context::Context;
use crate::turns::gate::Held;
use crate::turns::job_attempts::AttemptLabel;

#[must_use = "nothing is written before `stage`"]
pub(super) struct Transaction<'a, 'c, S: Shell> {
    pub(super) cx: &'a mut Context<'c, S>,
    pub(super) shard: &'a Shard,
    pub(super) epoch: EpochId,
    pub(super) entity: EntityName,
    pub(super) own: &'a mut LiveShardRecord,
    pub(super) commits: &'a mut CommitQueue<Held<S>>,
    pub(super) pinned: &'a mut PinnedRows,
    pub(super) stuck: &'a mut StuckCalls,
    pub(super) suspects: &'a mut Suspects,
    pub(super) draft: Draft<S>,
}

/// The writes of a transaction, and the outputs that wait for their commit.
pub(super) struct Draft<S: Shell> {
    changes: WriteSet,
    held: Vec<Held<S>>,
}

impl<S: Shell> Default for Draft<S> {
    fn default() -> Self {
        Self { changes: WriteSet::default(), held: Vec::new() }
    }
}

/// Whether the turn of a timer or a message may begin.
pub(super) enum Screening {
    Now,
    /// The store must first confirm the commit with this sequence.
    After(u64),
    /// The call is paused, or waits for a probation.
    Skip,
}

impl<S: Shell> Transaction<'_, '_, S> {
    /// Stages all writes in one commit, and returns its sequence; 0 without writes.
    pub(super) fn stage(self) -> u64 {
        let Draft { changes, held } = self.draft;
        let has_writes = !changes.writes.is_empty() || !changes.messages.is_empty();
        let sequence = if has_writes { self.commits.write(changes) } else { 0 };
        for output in held {
            self.commits.hold(output);
        }
        sequence
    }

    /// Lets a full store refuse the commit.
    pub(super) fn mark_as_growth(&mut self) {
        self.draft.changes.grows = true;
    }

    pub(super) fn hold(&mut self, output: Held<S>) {
        self.draft.held.push(output);
    }

    /// Writes a row of the entity, or removes it.
    pub(super) fn write(&mut self, row: Blob, content: Option<Row>) {
        if content.is_none() {
            self.stuck.remove(&self.entity.key, &row);
            self.end_attempt(&row);
        }
        self.pinned.set(&self.entity.key, &row, content.as_ref().map(|content| &content.bytes));
        self.draft.changes.writes.push((self.entity.key.clone(), row, content));
    }

    /// Stages the shard record immediately instead of adding it to the draft, where it could end up
    /// overwriting a newer version.
    pub(super) fn write_own(&mut self, record: Row) -> u64 {
        self.commits.write([(self.shard.own_key(), Blob::default(), Some(record))])
    }

    /// Writes a stored call of the entity.
    pub(super) fn put(&mut self, row: &Blob, call: &CallRow) {
        if call.run().is_none() {
            self.end_attempt(row);
        }
        self.stuck.update(&self.entity, row, call);
        self.write(row.clone(), Some(call.encode()));
    }

    /// Returns the stored call in a pinned row. A damaged one is reported as stuck.
    pub(super) fn get(&mut self, row: &Blob) -> Result<Option<CallRow>, String> {
        let Some(bytes) = self.pinned.get(&self.entity.key, row) else { return Ok(None) };
        let call = CallRow::decode(row, bytes);
        if call.is_err() {
            self.stuck.insert(CallView::decode(self.entity.clone(), row.clone(), bytes));
        }
        call.map(Some)
    }

    fn end_attempt(&mut self, row: &Blob) {
        self.pinned.uncache(&self.entity.key, row);
        self.end_probation(row);
    }

    pub(super) fn end_probation(&mut self, row: &Blob) {
        let shares = self.suspects.dismiss(&self.entity.key, row);
        if 0 < shares {
            self.hold(Held::ProbationEnd(shares));
        }
    }

    /// Writes the row of an idempotency key (rule 4), and returns when it expires.
    pub(super) fn keep_key(
        &mut self,
        key: &IdempotencyKey,
        generation: EntityGeneration,
        reply: Option<Blob>,
    ) -> WallTime {
        let retention = self.cx.kind.config().idempotency_retention;
        let (expiry, record) = self.own.add_key(self.cx.now, self.cx.wall, retention);
        if let Some(record) = record {
            self.write_own(record);
        }
        self.write(key.row().clone(), Some(key.handled(expiry, generation, reply)));
        expiry
    }

    /// Carries out the commands of a turn of this `generation`. A turn that `deletes` its entity
    /// still sends to others, and starts its jobs.
    pub(super) fn apply(&mut self, plan: Plan, generation: EntityGeneration, deletes: bool) {
        for (message, identity) in plan.messages {
            self.send(message, identity, generation, deletes);
        }
        for (row, call) in plan.rows {
            match call {
                Some(job @ CallRow { role: RoleData::Job(_), .. }) => {
                    self.settle_job(&row, job, None)
                }
                Some(timer) if !deletes => self.put(&row, &timer),
                Some(_) | None => self.write(row, None),
            }
        }
        for job in plan.cancelled {
            self.post_cancellation(generation, job);
        }
    }

    fn send(
        &mut self,
        message: Message,
        identity: CallIdentity,
        generation: EntityGeneration,
        deletes: bool,
    ) {
        let Message { to, call, reply_to } = message;
        let mut envelope = self.envelope((to == self.entity).then_some(generation));
        if let Some(reply_to) = reply_to {
            let ask = generation.row(ASKS, self.stamp(&to).to_bytes());
            if !deletes {
                // The question carries the arguments, and brings them back with the reply.
                let awaited =
                    EncodedCall { method: reply_to.method.clone(), ..EncodedCall::default() };
                self.put(
                    &ask,
                    &CallRow::new(self.cx.wall, identity, awaited, RoleData::Ask(to.clone())),
                );
            }
            envelope.exchange = Exchange::Question { ask, reply_to };
        }
        self.post(to, identity, call, envelope);
    }

    /// Returns the envelope of a one-way message from this entity.
    pub(super) fn envelope(&self, generation: Option<EntityGeneration>) -> MessageHeader {
        MessageHeader { sender: Some(self.entity.clone()), generation, ..MessageHeader::default() }
    }

    /// Inserts the row of a message (rule 6).
    pub(super) fn post(
        &mut self,
        to: EntityName,
        identity: CallIdentity,
        call: EncodedCall,
        envelope: MessageHeader,
    ) {
        self.post_from(None, to, identity, call, envelope);
    }

    /// Like [`Self::post`]. A message of the job with the name `job` waits only for the earlier
    /// ones of that name, so no other failing message can keep an outcome from its entity.
    pub(super) fn post_from(
        &mut self,
        job: Option<&[u8]>,
        to: EntityName,
        identity: CallIdentity,
        call: EncodedCall,
        envelope: MessageHeader,
    ) {
        let row = envelope.row(job, self.stamp(&to));
        let message = CallRow::new(self.cx.wall, identity, call, RoleData::Message(envelope));
        self.draft
            .changes
            .messages
            .push((RowId { kind: to.kind, key: to.key, row }, message.encode()));
        self.cx.totals.sent_messages = self.cx.totals.sent_messages.saturating_add(1);
    }

    /// Returns the next stamp of the shard, for a message to the kind of `to` (rule 10).
    fn stamp(&mut self, to: &EntityName) -> MessageStamp {
        let (stamp, record) = self.own.stamp(self.cx.now, &to.kind);
        if let Some(record) = record {
            self.write_own(record);
        }
        stamp
    }

    /// Removes a message (rule 6), and continues its `ask`. `reply` is `None` if no turn has run.
    pub(super) fn remove_message(&mut self, row: Blob, message: CallRow, reply: Option<Blob>) {
        self.write(row, None);
        let RoleData::Message(MessageHeader { sender: Some(sender), exchange, .. }) = message.role
        else {
            return;
        };
        match exchange {
            Exchange::OneWay => (),
            Exchange::Question { ask, reply_to } => {
                let mut envelope = self.envelope(Some(EntityGeneration::split(&ask).0));
                envelope.exchange = if reply.is_some() {
                    Exchange::Reply { ask }
                } else {
                    Exchange::NoReply { ask }
                };
                envelope.argument = reply.map(Argument::Encoded);
                self.post(sender, message.identity.derive("reply"), reply_to, envelope);
            }
            Exchange::Reply { ask } | Exchange::NoReply { ask } => self.write(ask, None),
        }
    }

    /// Writes a job after a change, and does all that follows from it: posts its outcome, stops
    /// its attempt, or begins the next one.
    pub(super) fn settle_job(&mut self, row: &Blob, mut call: CallRow, result: Option<Blob>) {
        let end = call.check_limits(self.cx.wall);
        let id = call.identity.job_id();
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
                self.hold(Held::News(run.attempt, JobStep::Check));
            } else if end.is_some() {
                self.hold(Held::News(run.attempt, JobStep::Stop));
            }
            return self.put(row, &call);
        }
        self.end_attempt(row);
        let unfinished = end.map(|cause| UnfinishedJob { id, has_begun: job.has_begun, cause });
        let Some(outcome) = result.map(Argument::Encoded).or(unfinished.map(Argument::Unfinished))
        else {
            if self.may_begin_job(&call) {
                self.begin_job(row, &mut call);
            }
            return self.put(row, &call);
        };
        let reply_to = job.reply_to.clone();
        let successor = job.successor.take();
        self.post_outcome(EntityGeneration::split(row), call.identity, reply_to, outcome);
        match successor {
            Some((next, identity)) => {
                self.settle_job(row, CallRow::new_job(self.cx.wall, identity, next), None)
            }
            None => self.write(row.clone(), None),
        }
    }

    pub(super) fn may_begin_job(&mut self, call: &CallRow) -> bool {
        call.is_ready(self.cx.wall)
            && self.cx.kind.config().has_code
            && !self.own.pauses().contains(&self.entity.key)
            && self.cx.outputs.attempts().may_begin()
            && self.cx.kind.jobs().has_capacity()
            && (call.crashes.count() == 0
                || self.suspects.has_capacity(self.cx.outputs.probations(), call.crashes))
    }

    fn begin_job(&mut self, row: &Blob, call: &mut CallRow) {
        let cx = &mut *self.cx;
        cx.kind.jobs().take();
        let label = AttemptLabel {
            entity: self.entity.clone(),
            row: row.clone(),
            attempts: call.attempts.saturating_add(1),
            since: cx.wall,
        };
        let id =
            cx.outputs.attempts_mut().claim(cx.sequencer.next(), cx.kind_index, self.epoch, label);
        call.begin(self.run(id));
        if 0 < call.crashes.count() {
            self.admit(row, call);
        }
        let policy = call.job_mut().policy;
        let run = JobRun {
            id: call.identity.job_id(),
            name: String::from_utf8_lossy(EntityGeneration::split(row).1).into(),
            call: call.call.clone(),
            attempt: call.attempts,
            timeout: policy.attempt_timeout,
            grace: policy.grace,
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
        let end =
            UnfinishedJob { id: identity.job_id(), has_begun: false, cause: JobEnd::Cancelled };
        let name = job.name.as_bytes();
        self.post_outcome((generation, name), identity, job.reply_to, Argument::Unfinished(end));
    }

    fn post_outcome(
        &mut self,
        (generation, name): (EntityGeneration, &[u8]),
        job: CallIdentity,
        reply_to: EncodedCall,
        outcome: Argument,
    ) {
        let envelope = MessageHeader { argument: Some(outcome), ..self.envelope(Some(generation)) };
        self.post_from(Some(name), self.entity.clone(), job.derive("reply"), reply_to, envelope);
    }

    /// Decides whether a due timer or message may run, and records its attempt if it may have
    /// killed a node. `stored_calls/suspects.rs` describes that search.
    pub(super) fn screen(mut self, row: &Blob, call: &mut CallRow) -> Screening {
        if self.suspects.is_admitted(&self.entity.key, row) {
            return Screening::Now;
        }
        let earlier_run = call.run();
        match earlier_run {
            Some(run) if self.cx.outputs.attempts().is_up(run.attempt.runner) => call.abandon(),
            Some(_) => call.count_crash(self.cx.wall),
            None => (),
        }
        let is_inherited = self.suspects.is_inherited(call.ready_at);
        let counted_in = if is_inherited { self.count_failover() } else { 0 };
        let must_record = earlier_run.is_some()
            || 0 < call.crashes.count()
            || is_inherited && FAILOVERS_BEFORE_RECORDING <= self.own.failovers();
        if !must_record {
            return if self.commits.is_confirmed(counted_in) {
                Screening::Now
            } else {
                Screening::After(counted_in)
            };
        }
        if call.stage == Stage::Paused
            || !self.suspects.has_capacity(self.cx.outputs.probations(), call.crashes)
        {
            if earlier_run.is_some() {
                self.put(row, call);
            }
            self.stage();
            return Screening::Skip;
        }
        let attempt = AttemptId {
            runner: self.cx.outputs.attempts().own(),
            number: self.cx.sequencer.next(),
        };
        call.begin(self.run(attempt));
        self.admit(row, call);
        self.put(row, call);
        Screening::After(self.stage())
    }

    /// Increments the shard's failover count, at most once per epoch. Returns the sequence of the
    /// commit that stores the count, or 0 if the epoch did not begin with a failover.
    fn count_failover(&mut self) -> u64 {
        match *self.suspects.failover() {
            Failover::No => 0,
            Failover::Counted(sequence) => sequence,
            Failover::Uncounted => {
                self.own.set_failovers(self.own.failovers().saturating_add(1));
                let sequence = self.write_own(self.own.encode());
                *self.suspects.failover() = Failover::Counted(sequence);
                sequence
            }
        }
    }

    fn run(&self, attempt: AttemptId) -> Run {
        Run { attempt, since: self.cx.wall, losses: self.own.losses() }
    }

    fn admit(&mut self, row: &Blob, call: &CallRow) {
        let id = (self.entity.key.clone(), row.clone());
        self.suspects.admit(self.cx.outputs.probations(), self.cx.now, id, call.crashes);
    }
}
