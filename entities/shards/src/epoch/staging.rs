//! The way from a turn or an errand to the commit queue. It stages its record, its rows and its
//! outputs, or nothing.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;

use ordu_core::internal::hash64;
use ordu_core::wire::encode;
use ordu_core::{Blob, DiscardCause};

use crate::bounds::Bounds;
use crate::calls::idempotency::IdempotencyKey;
use crate::calls::protocol::{CallId, REPLY_BYTES_MAX, Response};
use crate::commits::commit_queue::{Changes, Write};
use crate::commits::store_client::Reader;
use crate::epoch::{HOUSEKEEPING_PERIOD, Purpose, Running, RunningCall, ShardEpoch};
use crate::interface::event::{EventKind, Routine};
use crate::interface::{Arrival, Change, Feed, Finished, Outcome, Output, Reply, Shell, TurnId};
use crate::records::cleanup::Clocks;
use crate::records::entity_record::EntityRecord;
use crate::rows::{Generation, RowChanges, Rows, TURN_BYTES_MAX};
use crate::store::{Key, Row, RowRange};
use crate::stored_calls::inbox_scheduler::Repair;
use crate::stored_calls::job_outcome::JobId;
use crate::stored_calls::jobs::{AttemptId, JobReport, Jobs};
use crate::stored_calls::message::{EntityName, Envelope, Message, Role, Stamp, StoredCall};
use crate::turns::context::Context;
use crate::turns::followers::Follower;
use crate::turns::gate::{Held, Waiter};
use crate::turns::waiting_requests::Content;

/// An outbox holds as many effects as a mailbox holds requests. Hooks may fill it to this multiple,
/// so that a full outbox does not keep its entity from waking.
const BACKLOG_FOR_HOOKS: usize = 64;

impl<S: Shell> ShardEpoch<S> {
    /// A call of a turn must not reveal an earlier turn that can still be lost (rule 3).
    pub(crate) fn handle_ask_to_call(&mut self, turn: TurnId) {
        if let Some(running) = self.running.get_mut(&turn) {
            running.has_called = true;
            self.commits.hold(Held::Calls(turn));
        }
    }

    pub(crate) fn is_running(&self, turn: TurnId) -> bool {
        self.running.contains_key(&turn)
    }

    pub(crate) fn handle_turn_ended(
        &mut self,
        cx: &mut Context<'_, S>,
        turn: TurnId,
        value: Option<S::Value>,
        outcome: Outcome<S>,
    ) {
        let running = self.running.remove(&turn).expect("the turn runs");
        let key = running.key.clone();
        let routine = running.purpose.routine();
        cx.kind.end_turn(routine);
        let is_message =
            matches!(running.purpose, Purpose::Message | Purpose::Start { mail: None });
        let has_delayed = self.inboxes.first(&key).is_some()
            && (!is_message || self.mailboxes.first(&key).is_some());
        let took = cx.now.since(running.began);
        if is_message {
            self.inboxes.add_work(&key, took);
        }
        let entity = self.activation(&key);
        entity.end_turn(value);
        entity.charge(is_message, took, has_delayed);
        if !matches!(outcome, Outcome::Refused(_) | Outcome::TooLate) {
            entity.service_times_mut().record(routine, running.began, cx.now);
            cx.kind.service_times().record(routine, running.began, cx.now);
        }
        match outcome {
            Outcome::Finished(finished) => self.finish(cx, turn, running, finished),
            Outcome::Failed(cause) => self.discard(cx, running, cause),
            Outcome::TimedOut => {
                let limit = cx.kind.config().turn_timeout;
                self.discard(cx, running, DiscardCause::TimedOut { limit });
            }
            Outcome::Refused(failure) => match running.purpose {
                Purpose::Call(call) => {
                    self.answer(cx, &key, call.waiter, Response::Refused(failure))
                }
                Purpose::Start { .. } | Purpose::Timer | Purpose::Message | Purpose::Stop => {
                    let reason = format!("a stored message, because the entity {failure}");
                    self.discard(cx, running, DiscardCause::Undecodable { reason });
                }
            },
            Outcome::TooLate => {
                let waiter = running.purpose.into_waiter().expect("only a call can be too late");
                cx.outputs.respond(waiter.caller, Response::TooLate);
            }
        }
        self.advance(cx, &key);
    }

    fn finish(
        &mut self,
        cx: &mut Context<'_, S>,
        turn: TurnId,
        running: Running<S>,
        mut finished: Finished<S>,
    ) {
        if finished.change == Change::Delete {
            finished.rows = RowChanges::default();
        }
        let changes = match self.update_record(cx, &running, &mut finished) {
            Ok(changes) => changes,
            Err(cause) => {
                cx.outputs.drop_effects(finished.effects);
                cx.outputs.push(Output::Cancel(turn));
                return self.discard(cx, running, cause);
            }
        };
        let is_written = changes.is_some();
        if is_written && finished.change == Change::Delete {
            self.activation(&running.key).record_mut().plan_reply_removal(cx.wall);
        }
        let Running { key, purpose, .. } = running;
        let mut step = EventKind::TurnEnded { turn: turn.number };
        if let Some(changes) = changes {
            let woken = self.followers.handle_change(&key, |rows| {
                finished.change == Change::Delete
                    || finished.rows.garbage.iter().any(|garbage| garbage.overlaps(rows))
                    || changes.writes.iter().any(|(_, row, _)| rows.contains(row))
            });
            let sequence = self.write(cx, &key, changes);
            for reply in woken {
                self.commits.hold(reply);
            }
            let exists = self.activation(&key).record().exists();
            step =
                EventKind::TurnStaged { turn: turn.number, epoch: self.epoch(), sequence, exists };
        }
        self.report_step(cx, Some(&key), step);
        if is_written || !finished.effects.is_empty() {
            self.commits.hold(Held::Turn(key.clone()));
        }
        for effect in finished.effects {
            self.commits.hold(Held::Effect(key.clone(), effect));
        }
        let is_edited = purpose.routine() == Routine::Edit && finished.change != Change::None;
        if is_edited || finished.change == Change::Delete || matches!(purpose, Purpose::Stop) {
            cx.outputs.drop_value(self.activation(&key).take_value());
        }
        match purpose {
            Purpose::Call(RunningCall { waiter, .. }) => {
                self.reply(cx, turn, &key, waiter, finished.reply);
            }
            Purpose::Timer => self.finish_timer(cx, &key),
            // The mail that has woken the entity runs before any sleep.
            Purpose::Start { .. } => self.advance(cx, &key),
            Purpose::Message | Purpose::Stop => (),
        }
        if finished.sleeps {
            self.put_to_sleep(cx, &key);
        }
    }

    /// Lets the record in memory follow a turn. If it must be written, returns the rows that commit
    /// with it. A failure changes nothing (rule 5).
    fn update_record(
        &mut self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
        finished: &mut Finished<S>,
    ) -> Result<Option<Changes>, DiscardCause> {
        let reply = match &finished.reply {
            Reply::Now(reply) => Some(check_reply(reply.clone())?),
            Reply::Later | Reply::Feed(..) => None,
        };
        let has_effects = !finished.effects.is_empty();
        if has_effects {
            self.check_backlog(cx, running)?;
        }
        let key = &running.key;
        // Two runs of a node can have one seed, but never one epoch.
        let salt = hash64(&self.epoch().to_be_bytes());
        let entity = self.activation(key);
        check_size(entity.record(), key, finished, &cx.config.bounds)?;
        let orders = mem::take(&mut finished.jobs);
        let has_orders = orders.iter().any(|order| entity.record().jobs().is_changed_by(order));
        let new_id = || JobId::new(cx.random.draw() ^ salt, cx.random.draw());
        let jobs = has_orders.then(|| entity.record().jobs().after(cx.wall, orders, new_id));
        let jobs = jobs.transpose()?;
        let mut timers = finished.timers.clone();
        if let Purpose::Start { .. } = running.purpose {
            assert!(entity.is_awake(), "a start returns the value");
            if finished.change == Change::Delete {
                let reason = "its start hook cannot delete it".into();
                return Err(DiscardCause::StartFailed { reason });
            }
            // The hook must not postpone the timer that has woken the entity.
            timers.keep_due(entity.record().timers(), cx.wall);
        }
        let record = entity.record_mut();
        let initial_state = &cx.kind.config().initial_state;
        let generation = record.generation();
        let change = finished.change.clone();
        let has_changed = record.apply(cx.wall, change, timers, jobs, initial_state)?
            || !finished.rows.is_empty()
            || !finished.messages.is_empty();
        record.apply_rows(cx.wall, &finished.rows, initial_state);
        let rows = mem::take(&mut finished.rows.writes).into_iter();
        let writes = rows.map(|(row, bytes)| (key.clone(), row, bytes.map(Row::plain)));
        let mut changes = Changes { writes: writes.collect(), messages: Vec::new() };
        let asks = has_orders || finished.messages.iter().any(|sent| sent.reply_to.is_some());
        if asks && finished.change != Change::Delete {
            self.begin_life(cx, key);
        }
        for message in mem::take(&mut finished.messages) {
            self.send(cx, key, message, &mut changes);
        }
        if let Purpose::Message = running.purpose {
            self.finish_message(cx, key, reply.unwrap_or_default(), &mut changes);
            return Ok(Some(changes));
        }
        let Purpose::Call(call) = &running.purpose else {
            return Ok(has_changed.then_some(changes));
        };
        let must_run_once = has_changed
            || finished.change != Change::None
            || has_effects
            || running.has_called
            || call.idempotency_key.is_some();
        if !must_run_once || call.id == CallId::FOLLOWER {
            return Ok(has_changed.then_some(changes));
        }
        self.remember_call(cx, key, call, generation, reply, &mut changes);
        Ok(Some(changes))
    }

    /// Lets a call commit with its id, and with its idempotency key (rule 4).
    fn remember_call(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        call: &RunningCall<S>,
        generation: Generation,
        reply: Option<Blob>,
        changes: &mut Changes,
    ) {
        let calls = self.activation(key).record_mut().calls_mut();
        calls.insert(cx.wall, call.id, generation, reply.clone(), &cx.config.bounds);
        if let Some(own) = &call.idempotency_key {
            changes.writes.push(self.keep_key(cx, key, own, generation, reply));
        }
    }

    /// Returns the write that remembers the idempotency key `own` of a call.
    fn keep_key(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        own: &IdempotencyKey,
        generation: Generation,
        reply: Option<Blob>,
    ) -> Write {
        let retention = cx.kind.config().idempotency_retention;
        let (expiry, shard_record) = self.own_record().add_key(cx.now, cx.wall, retention);
        self.write_own_record(shard_record);
        let now = self.clocks(cx);
        self.activation(key).record_mut().cleanup_mut().add_key(now, expiry);
        let row = own.handled(expiry, generation, reply);
        self.mailboxes.handle_keyed_call(key, own.row(), &row.bytes);
        (key.clone(), own.row().clone(), Some(row))
    }

    /// Stages a new version of the record of the shard at once, so that it replaces no later one.
    fn write_own_record(&mut self, row: Option<Row>) {
        if let Some(row) = row {
            self.commits.write([(self.shard.own_key(), Blob::default(), Some(row))]);
        }
    }

    /// Fails if the entity may not add to its unsent messages.
    fn check_backlog(
        &self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
    ) -> Result<(), DiscardCause> {
        let multiple = match running.purpose {
            Purpose::Call(_) | Purpose::Timer | Purpose::Message => 1,
            Purpose::Start { .. } | Purpose::Stop => BACKLOG_FOR_HOOKS,
        };
        let unsent = cx.outputs.outboxes().unsent(&self.entity_id(&running.key));
        if cx.config.mailbox_capacity.saturating_mul(multiple) <= unsent {
            return Err(DiscardCause::Backlog { unsent });
        }
        Ok(())
    }

    /// Drops the value, which may differ from the record now (rule 5).
    fn discard(&mut self, cx: &mut Context<'_, S>, running: Running<S>, cause: DiscardCause) {
        let key = &running.key;
        cx.outputs.drop_value(self.activation(key).take_value());
        self.report(cx, Some(key), EventKind::TurnDiscarded(cause.clone()));
        match running.purpose {
            Purpose::Call(RunningCall { waiter, .. }) => {
                self.answer(cx, key, waiter, Response::Discarded(cause));
            }
            Purpose::Timer => self.postpone_timer(cx, key, &cause),
            Purpose::Message | Purpose::Start { mail: None } => {
                self.postpone_message(cx, key, &cause);
            }
            Purpose::Start { mail: Some(mail) } => {
                match self.mailboxes.remove(cx.budget, key, mail) {
                    Some(Content::Request(queued)) => {
                        let Arrival { caller, deadline, .. } = queued.arrival;
                        let waiter = Waiter { caller, deadline, ticket: mail };
                        self.answer(cx, key, waiter, Response::Discarded(cause));
                    }
                    Some(Content::Timer) => self.postpone_timer(cx, key, &cause),
                    Some(Content::JobDue | Content::JobLost) => unreachable!("no errand wakes it"),
                    None => (),
                }
            }
            Purpose::Stop => (),
        }
    }

    fn reply(
        &mut self,
        cx: &mut Context<'_, S>,
        turn: TurnId,
        key: &Key,
        waiter: Waiter<S>,
        reply: Reply,
    ) {
        match reply {
            Reply::Now(reply) => self.answer(cx, key, waiter, Response::Reply(reply)),
            Reply::Later => {
                self.replying.insert(turn, (key.clone(), waiter));
                self.commits.hold(Held::LaterReply(turn));
            }
            Reply::Feed(..) if self.followers.is_full(&cx.config.bounds) => {
                cx.outputs.respond(waiter.caller, Response::MailboxFull);
            }
            Reply::Feed(head, Feed::Watch(rows)) => {
                self.followers.wait_for_write(key, rows, Follower { waiter, head });
            }
            Reply::Feed(head, Feed::Read(rows)) => {
                self.followers.wait_for_rows(turn, Follower { waiter, head });
                self.read(cx, key, rows, Reader::Follower(turn));
            }
        }
    }

    pub(crate) fn handle_replied(&mut self, turn: TurnId, reply: Result<Blob, String>) {
        let Some((_, waiter)) = self.replying.remove(&turn) else { return };
        let reply = reply.and_then(|reply| check_reply(reply).map_err(|cause| cause.to_string()));
        let response = reply.map_or_else(Response::ReplyLost, Response::Reply);
        // The reply can contain what later turns have done.
        self.commits.hold(Held::Response(waiter, response));
    }

    /// Sends a response that depends on the record, once that is safe (rule 3).
    pub(super) fn answer(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        waiter: Waiter<S>,
        response: Response,
    ) {
        if self.activation(key).is_current_for(waiter.ticket) {
            cx.outputs.respond(waiter.caller, response);
        } else {
            self.commits.hold(Held::Response(waiter, response));
        }
    }

    /// Returns the next stamp of the shard, for a message to the kind of `to` (rule 10).
    fn stamp(&mut self, cx: &Context<'_, S>, to: &EntityName) -> Stamp {
        let (stamp, own) = self.own_record().stamp(cx.now, &to.kind);
        self.write_own_record(own);
        stamp
    }

    /// Adds the row of a message to `changes` (rule 6).
    fn post(
        &mut self,
        cx: &mut Context<'_, S>,
        to: EntityName,
        envelope: &Envelope,
        changes: &mut Changes,
    ) {
        let stamp = self.stamp(cx, &to);
        changes.messages.push(envelope.address(to, stamp));
        cx.totals.sent_messages = cx.totals.sent_messages.saturating_add(1);
    }

    /// Gives an entity the name under which it gets replies, unless it has one.
    fn begin_life(&mut self, cx: &Context<'_, S>, key: &Key) {
        if self.activation(key).record().life().is_none() {
            let life = self.stamp(cx, &self.name_of(key));
            self.activation(key).record_mut().begin_life(life, &cx.kind.config().initial_state);
        }
    }

    fn send(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        message: Message,
        changes: &mut Changes,
    ) {
        let Message { to, call, reply_to } = message;
        // A turn that deletes its entity has ended its life, and gets no reply.
        let ask = self.activation(key).record().life().zip(reply_to);
        let role = ask.map_or(Role::Send, |(life, reply_to)| Role::Ask { life, reply_to });
        let envelope = Envelope::new(Some(self.name_of(key)), cx.wall, call, role);
        self.post(cx, to, &envelope, changes);
    }

    /// Stores a message from outside, as the errand of its `request`.
    pub(super) fn store_message(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        mut request: RunningCall<S>,
        sender: Option<EntityName>,
        call: StoredCall,
    ) {
        if let Some(running) = self.running_call(key) {
            request.id = request.id.keeping_open(running.id);
        }
        let mut changes = Changes::default();
        let envelope = Envelope::new(sender, cx.wall, call, Role::Send);
        self.post(cx, self.name_of(key), &envelope, &mut changes);
        let generation = self.activation(key).record().generation();
        self.remember_call(cx, key, &request, generation, None, &mut changes);
        self.write(cx, key, changes);
        self.answer(cx, key, request.waiter, Response::Reply(Blob::default()));
    }

    /// Removes the message that a turn has handled, and sends its `reply` (rule 6).
    fn finish_message(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        reply: Blob,
        changes: &mut Changes,
    ) {
        let (row, envelope) = self.inboxes.pop(key, true, cx.inbox_bytes);
        changes.writes.push((key.clone(), row, None));
        if let Some((to, reply)) = envelope.into_reply(self.name_of(key), cx.wall, reply) {
            self.post(cx, to, &reply, changes);
        }
    }

    /// Keeps the first message of an entity for a later attempt. Its row has the pause, so a failed
    /// message takes no memory.
    pub(super) fn postpone_message(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        cause: &DiscardCause,
    ) {
        let (row, mut envelope) = self.inboxes.pop(key, false, cx.inbox_bytes);
        envelope.postpone(cx.wall, cx.random, cause.to_string());
        self.commits.write([(key.clone(), row.clone(), Some(envelope.encode()))]);
        self.inboxes.note_failure(envelope.describe(self.name_of(key), row, cause.to_string()));
    }

    /// Carries out the first repair of an inbox. `bytes` are those of its row.
    pub(super) fn repair_message(&mut self, cx: &Context<'_, S>, key: &Key, bytes: Option<Blob>) {
        let Repair { row, discards, waiter } = self.inboxes.pop_repair(key);
        let mut exists = true;
        match bytes.as_deref().map(Envelope::decode) {
            None => exists = false,
            Some(_) if discards => {
                self.inboxes.forget_failure(key, &row);
                self.commits.write([(key.clone(), row, None)]);
            }
            Some(Ok(mut envelope)) => {
                envelope.end_pause(cx.wall);
                self.commits.write([(key.clone(), row, Some(envelope.encode()))]);
            }
            // Each sweep tries to decode it.
            Some(Err(_)) => (),
        }
        self.commits.hold(Held::Response(waiter, Response::Exists(exists)));
    }

    /// Gives the place of a due job to its attempt.
    pub(super) fn begin_due_jobs(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        cx.kind.jobs().give_back(1);
        let Some(record) = self.activations[key].sound_record() else {
            self.jobs.skip(cx.wall);
            return self.jobs.finish(key, None);
        };
        if record.jobs().next_start().is_some_and(|at| at <= cx.wall) {
            self.write(cx, key, Changes::default());
        }
        let next = self.activation(key).record().jobs().next_start();
        self.jobs.finish(key, next);
    }

    /// Lets the jobs of an entity begin again that have lost their nodes.
    pub(super) fn recover_jobs(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        self.crashes.finish();
        if self.activation(key).damage().is_some() {
            return self.crashes.repeat_later(cx.now);
        }
        let jobs = self.activation(key).record_mut().jobs_mut();
        if jobs.handle_crashes(cx.wall, cx.random, |runner| cx.outputs.attempts().is_gone(runner)) {
            self.write(cx, key, Changes::default());
        }
    }

    pub(super) fn handle_job_report(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        waiter: Waiter<S>,
        attempt: AttemptId,
        report: JobReport,
    ) {
        let jobs = self.activation(key).record_mut().jobs_mut();
        let verdict = jobs.verdict(attempt);
        if jobs.handle_report(cx.wall, cx.random, attempt, report) {
            self.write(cx, key, Changes::default());
        }
        self.answer(cx, key, waiter, Response::Reply(encode(&verdict).into()));
    }

    /// `repair` returns whether it has found its job.
    pub(super) fn repair_job(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        waiter: Waiter<S>,
        repair: impl FnOnce(&mut Jobs) -> bool,
    ) {
        let exists = repair(self.activation(key).record_mut().jobs_mut());
        if exists {
            self.write(cx, key, Changes::default());
        }
        self.answer(cx, key, waiter, Response::Exists(exists));
    }

    /// Does all that the jobs of an entity allow: it posts outcomes, and begins attempts while the
    /// node has room. Returns what must wait for the commit of `changes`.
    fn settle_jobs(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        changes: &mut Changes,
    ) -> Vec<Held<S>> {
        let epoch = self.id;
        let record = self.activation(key).record_mut();
        let life = record.life();
        let jobs = record.jobs_mut();
        let outcomes = jobs.take_outcomes(cx.wall);
        let mut held = Vec::from_iter(jobs.take_stops().into_iter().map(Held::Stop));
        while let Some(job) = jobs.next_to_begin(cx.wall)
            && cx.outputs.attempts().may_begin()
            && cx.kind.jobs().has_room()
        {
            cx.kind.jobs().take();
            let id = cx.outputs.attempts_mut().claim(cx.tickets.next(), cx.kind_index, epoch);
            held.push(Held::Attempt(id, key.clone(), Box::new(job.begin(id))));
        }
        match jobs.trouble() {
            Some(reason) => self.jobs.record_failure(key, reason),
            None => self.jobs.clear_failure(key),
        }
        for (call, argument) in outcomes {
            let life = life.expect("a deletion detaches all jobs");
            let own = self.name_of(key);
            let role = Role::Reply { life, argument };
            self.post(cx, own.clone(), &Envelope::new(Some(own), cx.wall, call, role), changes);
        }
        let row = |due| Row { bytes: Blob::default(), due: Some(due), is_listed: false };
        let index = self.activation(key).update_job_index().into_iter();
        changes.writes.extend(index.map(|(id, due)| (key.clone(), id, due.map(row))));
        held
    }

    /// Stages the record of an entity with `changes`, and returns the sequence of their commit.
    pub(super) fn write(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        mut changes: Changes,
    ) -> u64 {
        let mut held = Vec::new();
        if !self.activation(key).record().jobs().is_empty() {
            held = self.settle_jobs(cx, key, &mut changes);
        }
        let sequence = self.write_record(cx, key, changes);
        for output in held {
            self.commits.hold(output);
        }
        sequence
    }

    /// A record that has become needless is [removed](Self::remove_record) instead.
    fn write_record(&mut self, cx: &Context<'_, S>, key: &Key, mut changes: Changes) -> u64 {
        let entity = self.activation(key);
        // The record must not go under a turn, which has its generation and its watermark.
        if entity.is_running() && entity.record().is_needless() {
            let soon = cx.wall.saturating_add(HOUSEKEEPING_PERIOD);
            entity.record_mut().cleanup_mut().be_due_by(soon);
        }
        let record = self.activations[key].record();
        if !record.timers().has_failed() {
            self.timers.clear_failure(key);
        }
        let encoded = record.encode();
        let is_needless = record.is_needless();
        self.largest.note(key, record.size());
        if is_needless {
            return self.remove_record(cx, key, changes);
        }
        let bytes = encoded.bytes.len();
        changes.writes.push((key.clone(), Blob::default(), Some(encoded)));
        let sequence = self.commits.write(changes);
        self.activation(key).note_write(sequence, bytes);
        sequence
    }

    /// Removes a record that has no state and no other row. The watermark of the shard then stands
    /// for its calls, so it rises in the same commit (rule 4).
    pub(super) fn remove_record(
        &mut self,
        cx: &Context<'_, S>,
        key: &Key,
        mut changes: Changes,
    ) -> u64 {
        let record = self.activations[key].record();
        assert!(!self.activations[key].is_running(), "rule 1: a turn keeps its record");
        assert!(!record.exists(), "only a deletion removes a state");
        assert!(record.jobs().is_empty(), "a job runs until it has an outcome");
        assert_eq!(record.cleanup().due(), None, "the record outlasts the other rows");
        let high_watermark = record.calls().high_watermark();
        let own = self.own_record().raise_watermark(cx.now, high_watermark);
        let own = (self.shard.own_key(), Blob::default(), Some(own));
        let removal = (key.clone(), Blob::default(), None);
        changes.writes.extend([own, removal]);
        let sequence = self.commits.write(changes);
        let empty = EntityRecord::empty(self.own_record().low_watermark());
        let entity = self.activation(key);
        *entity.record_mut() = empty;
        entity.note_write(sequence, 0);
        sequence
    }

    /// Begins a step of the cleanup. It counts as a timer, and the entity runs turns meanwhile.
    pub(super) fn begin_cleanup(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let now = self.clocks(cx);
        let entity = self.activation(key);
        let record = entity.record_mut();
        let current = record.generation();
        let retention = cx.kind.config().idempotency_retention;
        let rows =
            record.cleanup_mut().begin_step(now, current, retention, cx.config.bounds.cleanup_page);
        let first_kept = record.cleanup().first_kept();
        record.calls_mut().forget_replies(first_kept);
        let Some(rows) = rows else { return self.end_cleanup(cx, key, Vec::new()) };
        entity.set_cleaning(true);
        self.read(cx, key, rows, Reader::Cleanup);
    }

    pub(super) fn handle_cleanup_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        range: &RowRange,
        rows: Rows,
    ) {
        let now = self.clocks(cx);
        let entity = self.activation(key);
        entity.set_cleaning(false);
        let writes = entity.record_mut().cleanup_mut().handle_rows(now, range, rows);
        let writes = writes.into_iter().map(|(row, content)| (key.clone(), row, content));
        self.end_cleanup(cx, key, writes.collect());
    }

    /// The commit of this step makes the record due again, so a cleanup has the pace of the store.
    fn end_cleanup(&mut self, cx: &mut Context<'_, S>, key: &Key, writes: Vec<Write>) {
        let now = self.clocks(cx);
        self.activation(key).record_mut().cleanup_mut().end_step(now);
        self.write(cx, key, Changes { writes, messages: Vec::new() });
        self.timers.finish(key, None);
        cx.kind.timers().give_back(1);
    }

    fn clocks(&mut self, cx: &Context<'_, S>) -> Clocks {
        Clocks { wall: cx.wall, shard: self.own_record().clock(cx.now) }
    }

    pub(super) fn finish_timer(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let due = self.activation(key).record().due();
        self.timers.finish(key, due);
        cx.kind.timers().give_back(1);
    }

    fn postpone_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, cause: &DiscardCause) {
        let name =
            self.activation(key).record_mut().timers_mut().postpone_first(cx.wall, cx.random);
        self.write(cx, key, Changes::default());
        self.timers.record_failure(key, format!("timer {name:?}: {cause}"));
        self.finish_timer(cx, key);
    }

    /// Leaves a damaged record as it is, for a version that can read it.
    pub(super) fn skip_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, reason: String) {
        self.timers.record_failure(key, DiscardCause::Undecodable { reason }.to_string());
        self.timers.skip(cx.wall);
        self.timers.finish(key, None);
        cx.kind.timers().give_back(1);
    }
}

/// Fails if one commit cannot take the rows and the messages of a turn of the entity `key`.
fn check_size<S: Shell>(
    record: &EntityRecord,
    key: &Key,
    Finished { rows, messages, .. }: &Finished<S>,
    bounds: &Bounds,
) -> Result<(), DiscardCause> {
    let ranges = record.cleanup().garbage_ranges();
    if bounds.garbage_ranges <= ranges && !rows.garbage.is_empty() {
        return Err(DiscardCause::CleanupBehind { ranges });
    }
    let written = if rows.is_empty() { 0 } else { rows.check(record.generation())? };
    let bytes = written + messages.iter().map(|message| message.bytes(key)).sum::<usize>();
    if TURN_BYTES_MAX < bytes {
        return Err(DiscardCause::WritesTooLarge { bytes, limit: TURN_BYTES_MAX });
    }
    Ok(())
}

fn check_reply(reply: Blob) -> Result<Blob, DiscardCause> {
    if REPLY_BYTES_MAX < reply.len() {
        return Err(DiscardCause::ReplyTooLarge { bytes: reply.len(), limit: REPLY_BYTES_MAX });
    }
    Ok(reply)
}
