//! Collects writes for one entity that must commit together, and stages them.
//!
//! Every write of an entity passes through here, so the pinned rows, the list of stuck calls and
//! the probations always match the rows. `row_work` has the transactions that need no turn,
//! and `jobs` has those of jobs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ordu_core::{Blob, WallTime};

use crate::calls::idempotency::IdempotencyKey;
use crate::commits::commit_queue::{CommitQueue, WriteSet};
use crate::commits::pinned_rows::PinnedRows;
use crate::commits::store_client::EpochId;
use crate::epoch::commands::Plan;
use crate::interface::Shell;
use crate::interface::event::EventKind;
use crate::records::shard_record::LiveShardRecord;
use crate::rows::{ASKS, EntityGeneration};
use crate::store::{Row, RowId, Shard};
use crate::stored_calls::call::{CallIdentity, EncodedCall};
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::job::AttemptId;
use crate::stored_calls::message::{Argument, Exchange, Message, MessageHeader, MessageStamp};
use crate::stored_calls::row::{CallRow, RoleData, Run, Stage};
use crate::stored_calls::step::StepState;
use crate::stored_calls::stuck::StuckCalls;
use crate::stored_calls::suspects::{FAILOVERS_BEFORE_RECORDING, Failover, Suspects};
use crate::stored_calls::view::CallView;
use crate::turns::context::Context;
use crate::turns::gate::Held;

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
    Paused,
    /// The call waits for a probation, and its entity is on hold.
    OnHold,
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

    pub(super) fn end_attempt(&mut self, row: &Blob) {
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
        let job = job.map(|name| String::from_utf8_lossy(name).into());
        let envelope = MessageHeader { job, ..envelope };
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

    /// Removes a message (rule 6), and answers its sender. `reply` is `None` if no turn has run.
    pub(super) fn remove_message(&mut self, row: Blob, message: CallRow, reply: Option<Blob>) {
        self.write(row, None);
        self.remove_steps_of_message(message.envelope());
        let RoleData::Message(MessageHeader { sender: Some(sender), exchange, .. }) = message.role
        else {
            return;
        };
        match exchange {
            Exchange::OneWay | Exchange::WriteReply(_) | Exchange::Note(_) => (),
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
            Exchange::Write(mut write) => {
                write.step.state = reply.map_or(StepState::Dropped, StepState::Finished);
                let job_row = write.job_row.clone();
                let method = format!("reply to {}", message.call.method);
                // It names no generation, because a job outlasts the deletion of its entity.
                let envelope =
                    MessageHeader { exchange: Exchange::WriteReply(write), ..self.envelope(None) };
                self.post_from(
                    Some(EntityGeneration::split(&job_row).1),
                    sender,
                    message.identity.derive("reply"),
                    EncodedCall { method, ..EncodedCall::default() },
                    envelope,
                );
            }
        }
    }

    /// Counts a crash against the recorded attempt of `call`, which may pause it.
    pub(super) fn count_crash(&mut self, row: &Blob, call: &mut CallRow) {
        call.count_crash(self.cx.wall);
        if call.stage == Stage::Paused {
            self.report_pause(row, call);
        }
    }

    pub(super) fn report_pause(&mut self, row: &Blob, call: &CallRow) {
        let view = CallView::new(self.entity.clone(), row.clone(), call);
        let event = EventKind::CallPaused(format!("{view}: {}", view.reason()));
        self.cx.outputs.report(self.cx.now, self.shard, Some(&self.entity.key), event);
    }

    /// Returns whether the node has room for the probation of `call`. If not, lists it as stuck.
    pub(super) fn has_room_for(&mut self, row: &Blob, call: &CallRow) -> bool {
        let has_room = self.suspects.has_capacity(self.cx.outputs.probations(), call.crashes);
        if !has_room {
            self.stuck.hold_back(&self.entity, row, call);
        }
        has_room
    }

    /// Decides whether a due timer or message may run, and records its attempt if it may have
    /// killed a node. `stored_calls/suspects.rs` describes that search.
    pub(super) fn screen(mut self, row: &Blob, call: &mut CallRow) -> Screening {
        // A call is screened again after its mark has committed, and after its entity has woken. It
        // must not take its own mark for that of an earlier run.
        if self.suspects.is_admitted(&self.entity.key, row) {
            return Screening::Now;
        }
        let earlier_run = call.run();
        // An earlier owner has marked the call as running. If that node is still up, it has only
        // lost the shard, and the call is not to blame.
        match earlier_run {
            Some(run) if self.cx.outputs.attempts().is_up(run.attempt.runner) => call.abandon(),
            Some(_) => self.count_crash(row, call),
            None => (),
        }
        let is_inherited = self.suspects.is_inherited(call.ready_at);
        let counted_in = if is_inherited { self.count_failover() } else { 0 };
        let must_record = earlier_run.is_some()
            || 0 < call.crashes.count()
            || is_inherited && FAILOVERS_BEFORE_RECORDING <= self.own.failovers();
        // Most calls get no mark, which would double their cost. They still wait for the failover
        // count, or a call that kills each owner at once would keep that count from rising.
        if !must_record {
            return if self.commits.is_confirmed(counted_in) {
                Screening::Now
            } else {
                Screening::After(counted_in)
            };
        }
        // Store the verdict even if the call does not run now. Otherwise its old mark would stay in
        // the row, and the same crash would be counted again.
        if earlier_run.is_some() {
            self.put(row, call);
        }
        if call.stage == Stage::Paused {
            self.stage();
            return Screening::Paused;
        }
        if !self.has_room_for(row, call) {
            // Hold the whole entity, so that no later timer or message overtakes this call.
            self.suspects.put_on_hold(&self.entity.key);
            self.stage();
            return Screening::OnHold;
        }
        let attempt = AttemptId {
            runner: self.cx.outputs.attempts().own(),
            number: self.cx.sequencer.next(),
        };
        call.begin(self.run(attempt));
        self.admit(row, call);
        self.put(row, call);
        // The mark must be durable before the turn begins, because a crash leaves no other trace.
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

    pub(super) fn run(&self, attempt: AttemptId) -> Run {
        Run { attempt, since: self.cx.wall, losses: self.own.losses() }
    }

    pub(super) fn admit(&mut self, row: &Blob, call: &CallRow) {
        let id = (self.entity.key.clone(), row.clone());
        self.suspects.admit(self.cx.outputs.probations(), self.cx.now, id, call.crashes);
    }
}
