//! Moves a finished turn into the commit queue. Its record, rows, stored calls and outputs are
//! either all staged together or all rolled back.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;

use ordu_core::internal::{counted_bytes, hash64_seeded};
use ordu_core::{Blob, WallTime};

use crate::bounds::Bounds;
use crate::calls::protocol::{EntityCallId, REPLY_BYTES_MAX, Response};
use crate::commits::store_client::ReadPurpose;
use crate::epoch::commands::{self, Plan, Planner};
use crate::epoch::growth::adds_data;
use crate::epoch::transaction::Draft;
use crate::epoch::{Finishing, Purpose, Running, RunningCall, ShardEpoch};
use crate::interface::event::{EventKind, Routine};
use crate::interface::{
    CallCommand, Feed, Finished, IncomingRequest, Output, Reply, Shell, StateChange, TurnId,
    TurnOutcome,
};
use crate::records::cleanup::Clocks;
use crate::records::entity_record::EntityRecord;
use crate::rollback::RollbackCause;
use crate::rows::{FeedReply, RowChanges, STORED_BYTES_MAX, TURN_BYTES_MAX};
use crate::store::{Key, Row};
use crate::stored_calls::call::CallIdentity;
use crate::stored_calls::message::Exchange;
use crate::stored_calls::row::RoleData;
use crate::turns::context::Context;
use crate::turns::gate::{Held, Waiter};
use crate::turns::waiting_requests::Content;

/// An effect queue normally has the same capacity as a mailbox. Hooks may exceed it by this factor,
/// because otherwise a full queue would keep the entity from waking.
const BACKLOG_FOR_HOOKS: usize = 64;

impl<S: Shell> ShardEpoch<S> {
    /// Delays a turn's outgoing calls until all earlier turns are durable, because the calls could
    /// otherwise reveal state that may still be lost (rule 3).
    pub(crate) fn handle_ask_to_call(&mut self, turn: TurnId) {
        if let Some(running) = self.running.get_mut(&turn) {
            running.must_run_once = true;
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
        outcome: TurnOutcome<S>,
    ) {
        let TurnOutcome::Finished(finished) = outcome else {
            return self.end_turn(cx, turn, value, outcome);
        };
        let running = &self.running[&turn];
        let routine = running.purpose.routine();
        let record = self.activations[&running.key].record();
        let rows = Vec::from_iter(
            finished
                .commands
                .iter()
                .filter_map(|command| commands::row_to_read(command, record, routine)),
        );
        if rows.is_empty()
            || check_size(record, &running.key, &finished, &cx.config.bounds).is_err()
        {
            return self.end_turn(cx, turn, value, TurnOutcome::Finished(finished));
        }
        let key = running.key.clone();
        self.pin(cx, &key, &rows);
        self.finishing.insert(key.clone(), Finishing { turn, value, finished, rows, known: 0 });
        self.resume_finishing(cx, &key);
    }

    /// Ends the turn of an entity once the rows for its commands are known.
    pub(super) fn resume_finishing(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let Some(finishing) = self.finishing.get_mut(key) else { return };
        while let Some(row) = finishing.rows.get(finishing.known) {
            if !self.pinned.is_known(key, row) {
                return;
            }
            finishing.known += 1;
        }
        let Finishing { turn, value, finished, rows, .. } =
            self.finishing.remove(key).expect("it waits");
        self.end_turn(cx, turn, value, TurnOutcome::Finished(finished));
        self.unpin(key, &rows);
    }

    fn end_turn(
        &mut self,
        cx: &mut Context<'_, S>,
        turn: TurnId,
        value: Option<S::Value>,
        outcome: TurnOutcome<S>,
    ) {
        let mut running = self.running.remove(&turn).expect("the turn runs");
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
        if !matches!(outcome, TurnOutcome::Refused(_) | TurnOutcome::TooLate) {
            entity.service_times_mut().record(routine, running.began, cx.now);
            cx.kind.service_times().record(routine, running.began, cx.now);
        }
        match outcome {
            TurnOutcome::Finished(finished) => self.finish(cx, turn, running, finished),
            TurnOutcome::Erred { reply, only_reads, .. } if self.is_answered_by_error(&running) => {
                if !only_reads {
                    cx.outputs.drop_value(self.activation(&key).take_value());
                    // A duplicate of the call must not succeed later (rule 4).
                    running.must_run_once = true;
                }
                self.finish(cx, turn, running, Finished::replying(reply));
            }
            TurnOutcome::Erred { error, .. } => {
                self.roll_back(cx, running, RollbackCause::Returned { error })
            }
            TurnOutcome::Failed(cause) => self.roll_back(cx, running, cause),
            TurnOutcome::TimedOut => {
                let timeout = cx.kind.config().turn_timeout;
                self.roll_back(cx, running, RollbackCause::TimedOut { timeout });
            }
            TurnOutcome::Refused(failure) => match running.purpose {
                Purpose::Call(call) => {
                    self.answer(cx, &key, call.waiter, Response::Refused(failure))
                }
                Purpose::Start { .. } | Purpose::Timer(..) | Purpose::Message | Purpose::Stop => {
                    let reason = format!("a stored message, because the entity {failure}");
                    self.roll_back(cx, running, RollbackCause::Undecodable { reason });
                }
            },
            TurnOutcome::TooLate => {
                let waiter = running.purpose.into_waiter().expect("only a call can be too late");
                cx.outputs.respond(waiter.caller, Response::TooLate);
            }
        }
        self.advance(cx, &key);
    }

    /// Returns whether an `Err` of the method ends its call. Otherwise nobody would see the error,
    /// so it counts as a failure.
    fn is_answered_by_error(&self, running: &Running<S>) -> bool {
        match &running.purpose {
            Purpose::Call(_) => true,
            Purpose::Timer(timer, _) => timer.call.ignores_error,
            Purpose::Message => {
                let (_, message) = self.inboxes.first(&running.key).expect("its message stays");
                message.call.ignores_error || message.envelope().wants_reply()
            }
            Purpose::Start { .. } | Purpose::Stop => false,
        }
    }

    fn finish(
        &mut self,
        cx: &mut Context<'_, S>,
        turn: TurnId,
        running: Running<S>,
        mut finished: Finished<S>,
    ) {
        // These writes would be deleted with the entity. Drop them before the checks, so that they
        // cannot make the deletion fail for its size.
        if finished.change == StateChange::Delete {
            finished.rows = RowChanges::default();
            finished.feeds.clear();
        }
        // All that can fail comes before `stage_turn`, which changes the record in memory. A
        // rollback drops only the value, and could not undo that (rule 5).
        let plan = match self.prepare_commit(cx, &running, &mut finished) {
            Ok(plan) => plan,
            Err(cause) => {
                cx.outputs.drop_effects(finished.effects);
                // The shell may still hold work for a later reply, which must not be sent.
                cx.outputs.push(Output::Cancel(turn));
                return self.roll_back(cx, running, cause);
            }
        };
        // A timer that keeps setting itself for the past must not starve the messages.
        if running.purpose.routine() != Routine::Timer {
            self.add_overdue_timers(cx, &running.key, &plan);
        }
        let sequence = self.stage_turn(cx, &running, &mut finished, plan);
        let is_written = sequence.is_some();
        let Running { key, purpose, .. } = running;
        let step = match sequence {
            Some(sequence) => {
                let exists = self.activation(&key).record().exists();
                EventKind::TurnStaged { turn: turn.number, epoch: self.epoch(), sequence, exists }
            }
            None => EventKind::TurnEnded { turn: turn.number },
        };
        self.report_step(cx, Some(&key), step);
        // A held output waits only for the writes that are staged by then, so the effects and the
        // reply must follow `stage_turn` (rule 3).
        if is_written || !finished.effects.is_empty() {
            self.commits.hold(Held::Turn(key.clone()));
        }
        for effect in finished.effects {
            self.commits.hold(Held::Effect(key.clone(), effect));
        }
        let is_edited = purpose.routine() == Routine::Edit && finished.change != StateChange::None;
        // An edit or a deletion makes the value outdated, so the next turn must decode the record.
        // After its stop hook, the entity is asleep.
        if is_edited || finished.change == StateChange::Delete || matches!(purpose, Purpose::Stop) {
            cx.outputs.drop_value(self.activation(&key).take_value());
        }
        // Only a caller triggers this. A start hook could otherwise cause the next sleep itself.
        let is_call =
            matches!(&purpose, Purpose::Call(call) if call.id != EntityCallId::SUBSCRIBER);
        let sleeps = finished.sleeps || is_call && cx.kind.config().sleep_after.is_zero();
        match purpose {
            Purpose::Call(RunningCall { waiter, .. }) => {
                self.reply(cx, turn, &key, waiter, finished.reply);
            }
            Purpose::Timer(..) => self.finish_timer(cx, &key),
            // The mail that has woken the entity runs before any sleep.
            Purpose::Start { .. } => self.advance(cx, &key),
            Purpose::Message | Purpose::Stop => (),
        }
        if sleeps {
            self.put_to_sleep(cx, &key);
        }
    }

    /// Checks that a turn can commit, and converts its commands into a plan.
    fn prepare_commit(
        &self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
        finished: &mut Finished<S>,
    ) -> Result<Plan, RollbackCause> {
        self.check_turn(cx, running, finished)?;
        let message = self.inboxes.first(&running.key).map(|(_, message)| message);
        let grows = adds_data(self.activations[&running.key].record(), running, message, finished);
        if grows && cx.store.is_full() {
            return Err(RollbackCause::StoreFull);
        }
        Ok(Plan { grows, ..self.plan(cx, running, mem::take(&mut finished.commands))? })
    }

    /// Fails if a turn cannot commit.
    fn check_turn(
        &self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
        finished: &Finished<S>,
    ) -> Result<(), RollbackCause> {
        if let Reply::Now(reply) = &finished.reply {
            check_reply(reply.clone())?;
        }
        if !finished.effects.is_empty() {
            self.check_backlog(cx, running)?;
        }
        let entity = &self.activations[&running.key];
        if let Purpose::Start { .. } = running.purpose {
            assert!(entity.is_awake(), "a start returns the value");
            if finished.change == StateChange::Delete {
                let reason = "its start hook cannot delete it".into();
                return Err(RollbackCause::StartFailed { reason });
            }
        }
        check_size(entity.record(), &running.key, finished, &cx.config.bounds)
    }

    fn plan(
        &self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
        commands: Vec<CallCommand>,
    ) -> Result<Plan, RollbackCause> {
        let key = &running.key;
        let record = self.activations[key].record();
        let mut next_due = None;
        let identity = match &running.purpose {
            Purpose::Timer(timer, fired_at) => {
                let RoleData::Timer { due, repeat } = &timer.role else {
                    unreachable!("the row is a timer")
                };
                next_due = repeat.next(*due, *fired_at, S::next_moment);
                // Each period of a timer is a call of its own.
                timer.identity.derive(next_due.map(|_| *due))
            }
            _ if commands.is_empty() => return Ok(Plan { used: record.used(), ..Plan::default() }),
            Purpose::Message => self.inboxes.first(key).expect("its message stays").1.identity,
            Purpose::Call(_) | Purpose::Start { .. } | Purpose::Stop => {
                CallIdentity::draw(cx.random, self.epoch())
            }
        };
        let entity = self.name_of(key);
        let mut planner = Planner::new(
            &self.pinned,
            &entity,
            record,
            running.purpose.routine(),
            cx.wall,
            identity,
        );
        if let Purpose::Timer(timer, _) = &running.purpose {
            planner.advance_timer(self.due_timers.first(key).clone(), timer, next_due);
        }
        if let (Purpose::Message, Some((_, message))) = (&running.purpose, self.inboxes.first(key))
            && message.envelope().sender.as_ref() == Some(&entity)
        {
            planner.mark_as_loop();
        }
        planner.finish(commands)
    }

    /// Stages all that a turn has done, and returns the sequence of its commit; `None` if the turn
    /// needs no write.
    fn stage_turn(
        &mut self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
        finished: &mut Finished<S>,
        plan: Plan,
    ) -> Option<u64> {
        let key = &running.key;
        let deletes = finished.change == StateChange::Delete;
        let reply =
            if let Reply::Now(reply) = &finished.reply { Some(reply.clone()) } else { None };
        let record = self.activation(key).record_mut();
        // Read this first, because a deletion in `update_record` begins the next generation, and
        // the turn belongs to the old one.
        let generation = record.generation();
        let has_changed = update_record(cx, record, running, finished, &plan);
        let limit = cx.kind.config().history_entries;
        let history = record.append_history(cx.wall, mem::take(&mut finished.history), limit);
        let has_changed = has_changed || !history.is_empty();
        let must_run_once = has_changed
            || finished.change != StateChange::None
            || !finished.effects.is_empty()
            || running.must_run_once;
        let call = if let Purpose::Call(call) = &running.purpose { Some(call) } else { None };
        // A call without any effect can safely run again, so it records no id, and a pure read
        // costs no write. An idempotency key is always stored, because it promises the same reply.
        let call = call.filter(|call| {
            call.id != EntityCallId::SUBSCRIBER && (must_run_once || call.idempotency_key.is_some())
        });
        let is_message = matches!(running.purpose, Purpose::Message);
        // A message always needs a commit, which removes its row (rule 6).
        if !has_changed && call.is_none() && !is_message {
            return None;
        }

        // The call commits with its id and its idempotency key (rule 4).
        let large_reply = call.and_then(|call| {
            record.calls_mut().insert(
                cx.wall,
                call.id,
                generation,
                reply.clone(),
                &cx.config.bounds,
            )
        });
        let life = record.life();
        // `Feeds::stage` closes each feed that gets no update, so skip it if the state is
        // unchanged.
        let appended = (finished.change != StateChange::None)
            .then(|| self.feeds.stage(key, life, mem::take(&mut finished.feeds)));
        let message = is_message.then(|| self.inboxes.pop(key, true, cx.inbox_bytes));

        let mut transaction = self.transaction(cx, key);
        transaction.write_entries(mem::take(&mut finished.rows));
        transaction.write_entries(history);
        if let Some((row, reply)) = large_reply {
            transaction.write(row, Some(Row::plain(reply)));
        }
        if plan.grows {
            transaction.mark_as_growth();
        }
        transaction.apply(plan, generation, deletes);
        let key_expiry = if let Some((row, message)) = message {
            let key_expiry = message.envelope().key_expiry;
            transaction.remove_message(row, message, Some(reply.unwrap_or_default()));
            key_expiry
        } else {
            let idempotency_key = call.and_then(|call| call.idempotency_key.as_ref());
            idempotency_key.map(|own| transaction.keep_key(own, generation, reply))
        };
        if let Some(appended) = appended.flatten() {
            transaction.hold(appended);
        }
        // The record is written last, because it must contain the cleanup that the next lines plan.
        // The rows wait in the draft, so that they share its commit.
        let draft = transaction.draft;
        self.plan_key_removal(cx, key, key_expiry);
        if deletes {
            self.activation(key).record_mut().plan_reply_removal(cx.wall);
        }
        Some(self.write_record(cx, key, draft))
    }

    /// Tells the cleanup of an entity about a new idempotency key.
    fn plan_key_removal(&mut self, cx: &Context<'_, S>, key: &Key, expiry: Option<WallTime>) {
        if let Some(expiry) = expiry {
            let now = self.clocks(cx);
            self.activation(key).record_mut().cleanup_mut().add_key(now, expiry);
        }
    }

    /// Fails if the entity already has too many unsent effects.
    fn check_backlog(
        &self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
    ) -> Result<(), RollbackCause> {
        let multiple = match running.purpose {
            Purpose::Call(_) | Purpose::Timer(..) | Purpose::Message => 1,
            Purpose::Start { .. } | Purpose::Stop => BACKLOG_FOR_HOOKS,
        };
        let unsent = cx.outputs.effect_queues().unsent(&self.entity_id(&running.key));
        if cx.config.mailbox_capacity.saturating_mul(multiple) <= unsent {
            return Err(RollbackCause::Backlog { unsent });
        }
        Ok(())
    }

    /// Rolls back a turn by dropping the in-memory value, which the turn may have changed (rule 5).
    fn roll_back(&mut self, cx: &mut Context<'_, S>, running: Running<S>, cause: RollbackCause) {
        let key = &running.key;
        cx.outputs.drop_value(self.activation(key).take_value());
        self.report(cx, Some(key), EventKind::TurnRolledBack(cause.clone()));
        match running.purpose {
            Purpose::Call(RunningCall { waiter, .. }) => {
                self.answer(cx, key, waiter, Response::RolledBack(cause));
            }
            Purpose::Timer(..) => {
                self.fail_timer(cx, key, &cause);
                self.finish_timer(cx, key);
            }
            Purpose::Message | Purpose::Start { mail: None } => {
                self.fail_message(cx, key, &cause);
            }
            Purpose::Start { mail: Some(mail) } => {
                match self.mailboxes.remove(cx.budget, key, mail) {
                    Some(Content::Request(queued)) => {
                        self.unpin(key, &queued.rows);
                        let IncomingRequest { caller, deadline, .. } = queued.arrival;
                        let waiter = Waiter { caller, deadline, sequence_number: mail };
                        self.answer(cx, key, waiter, Response::RolledBack(cause));
                    }
                    Some(Content::Timer) => {
                        self.fail_timer(cx, key, &cause);
                        self.finish_timer(cx, key);
                    }
                    Some(_) => unreachable!("only a method needs the value"),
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
            Reply::Feed(head, feed) => self.reply_to_subscriber(cx, turn, key, waiter, head, feed),
        }
    }

    fn reply_to_subscriber(
        &mut self,
        cx: &mut Context<'_, S>,
        turn: TurnId,
        key: &Key,
        waiter: Waiter<S>,
        head: Blob,
        feed: Feed,
    ) {
        if !self.feeds.has_room_for(&feed, &cx.config.bounds) {
            return cx.outputs.respond(waiter.caller, Response::MailboxFull);
        }
        let life = self.activations[key].record().life();
        let mut reply = FeedReply { life, head, ..FeedReply::default() };
        match feed {
            Feed::Empty => (),
            Feed::Open { message, end } => {
                // A poll can reach a later owner, which must not mistake it for one of its own.
                let id = hash64_seeded(&self.epoch().to_be_bytes(), cx.random.draw());
                reply.next = Some(self.feeds.open(cx.now, (key, life), id, message, end));
            }
            Feed::Read(rows) => {
                self.feeds.wait_for_rows(turn, waiter, reply);
                return self.read(cx, key, rows, ReadPurpose::Subscriber(turn));
            }
        }
        self.answer(cx, key, waiter, Response::Reply(reply.encode()));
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
        if self.commits.is_confirmed(self.activations[key].last_write()) {
            self.reads.respond(waiter, response, cx.outputs);
        } else {
            self.commits.hold(Held::Response(waiter, response));
        }
    }

    /// Removes the first message of an entity without a turn: it was meant for an earlier
    /// generation, or only says that an `ask` gets no reply.
    pub(super) fn drop_message(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let (row, message) = self.inboxes.pop(key, true, cx.inbox_bytes);
        let envelope = message.envelope();
        let is_stale = envelope.is_stale(self.activation(key).record().generation());
        let mut transaction = self.transaction(cx, key);
        if let Exchange::Write(_) = envelope.exchange {
            // The job outlasts the deletion, and must learn that its write will not run.
            transaction.remove_message(row, message.clone(), None);
        } else {
            transaction.write(row, None);
            match envelope.generation.zip(envelope.remains.as_ref()) {
                Some((generation, remains)) => transaction.keep_remains(generation, remains),
                None => transaction.remove_steps_of_message(envelope),
            }
        }
        if !is_stale {
            transaction.pause_ask(&message);
        }
        if envelope.key_expiry.is_none() {
            transaction.stage();
            return;
        }
        let draft = transaction.draft;
        self.plan_key_removal(cx, key, envelope.key_expiry);
        self.write_record(cx, key, draft);
    }

    /// Schedules a retry of the entity's first message. The backoff is stored in the message's row,
    /// so a failed message uses no memory while it waits.
    pub(super) fn fail_message(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        cause: &RollbackCause,
    ) {
        let (row, mut message) = self.inboxes.pop(key, false, cx.inbox_bytes);
        message.fail_turn(cx.wall, cx.random, cause.to_string());
        let mut transaction = self.transaction(cx, key);
        transaction.put(&row, &message);
        transaction.stage();
    }

    /// Stages the record of an entity together with `draft`, and returns the sequence of their
    /// commit. A record that has become needless is removed instead.
    pub(super) fn write_record(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        draft: Draft<S>,
    ) -> u64 {
        let record = self.activations[key].record();
        self.largest.note(key, record.size());
        if record.is_needless() {
            return self.remove_record(cx, key, draft);
        }
        let encoded = record.encode();
        self.stage_record(cx, key, draft, Some(encoded))
    }

    /// Removes a record that has no state and no rows left to clean up. The shard record takes over
    /// its low watermark and generation, and is therefore staged first (rule 4).
    pub(super) fn remove_record(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        draft: Draft<S>,
    ) -> u64 {
        let record = self.activations[key].record();
        assert!(!record.exists(), "only a deletion removes a state");
        assert_eq!(
            record.cleanup().due(),
            None,
            "the record outlasts the rows that it must remove"
        );
        let own = self.own.known().cover(cx.now, record);
        self.transaction(cx, key).write_own(own);
        *self.activation(key).record_mut() = self.own.known().empty_record();
        self.stage_record(cx, key, draft, None)
    }

    fn stage_record(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        draft: Draft<S>,
        record: Option<Row>,
    ) -> u64 {
        let entity = self.activation(key);
        assert!(!entity.is_running(), "rule 4: nothing writes the record while a turn runs");
        let forgotten = entity.take_forgotten_replies();
        let bytes = record.as_ref().map_or(0, |record| record.bytes.len());
        let mut transaction = self.transaction(cx, key);
        transaction.draft = draft;
        for row in forgotten {
            transaction.write(row, None);
        }
        transaction.write(Blob::default(), record);
        let sequence = transaction.stage();
        self.activation(key).note_write(sequence, bytes);
        sequence
    }

    pub(super) fn clocks(&mut self, cx: &Context<'_, S>) -> Clocks {
        Clocks { wall: cx.wall, shard: self.own.known().clock(cx.now) }
    }

    pub(super) fn finish_timer(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let row = self.due_timers.finish(key);
        self.pinned.unpin(key, &row);
        cx.kind.timers().give_back(1);
    }

    /// Schedules a retry of the timer that the entity is currently firing.
    pub(super) fn fail_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, cause: &RollbackCause) {
        let row = self.due_timers.first(key).clone();
        let mut transaction = self.transaction(cx, key);
        // An operator can have discarded it during the start hook.
        if let Ok(Some(mut timer)) = transaction.get(&row) {
            timer.fail_turn(transaction.cx.wall, transaction.cx.random, cause.to_string());
            transaction.put(&row, &timer);
        }
        transaction.stage();
    }
}

/// Applies a finished turn to the in-memory record. Returns whether anything changed.
fn update_record<S: Shell>(
    cx: &Context<'_, S>,
    record: &mut EntityRecord,
    running: &Running<S>,
    finished: &Finished<S>,
    plan: &Plan,
) -> bool {
    let initial_state = &cx.kind.config().initial_state;
    // Hooks also run when a read wakes the entity, and a read must not create the entity.
    let is_hook = matches!(running.purpose, Purpose::Start { .. } | Purpose::Stop);
    let old_state = record.state().or(is_hook.then_some(initial_state));
    let has_new_state =
        matches!(&finished.change, StateChange::State(state) if Some(state) != old_state);
    let has_rows = !plan.is_empty() || !finished.rows.is_empty();
    record.set_used(plan.used);
    record.apply_rows(cx.wall, &finished.rows);
    let needs_entity = plan.needs_entity || !finished.rows.writes.is_empty();
    match &finished.change {
        StateChange::Delete => return record.delete(cx.wall) || has_rows,
        StateChange::State(state) if has_new_state => record.set_state(cx.wall, state.clone()),
        _ if needs_entity && !record.exists() => record.set_state(cx.wall, initial_state.clone()),
        StateChange::State(_) | StateChange::None => (),
    }
    if cx.kind.config().redacts {
        record.mark_as_redacted();
    }
    has_new_state || has_rows
}

/// Fails if a turn of the entity `key` exceeds a limit on its state, its writes or its garbage.
fn check_size<S: Shell>(
    record: &EntityRecord,
    key: &Key,
    Finished { change, rows, commands, .. }: &Finished<S>,
    bounds: &Bounds,
) -> Result<(), RollbackCause> {
    if let StateChange::State(state) = change
        && STORED_BYTES_MAX < counted_bytes(state)
    {
        return Err(RollbackCause::StateTooLarge {
            bytes: counted_bytes(state),
            limit: STORED_BYTES_MAX,
        });
    }
    let ranges = record.cleanup().garbage_ranges();
    if bounds.garbage_ranges <= ranges && !rows.garbage.is_empty() {
        return Err(RollbackCause::CleanupBehind { ranges });
    }
    let written = if rows.is_empty() { 0 } else { rows.check(record.generation())? };
    let bytes =
        written + commands.iter().map(|command| commands::bytes_of(command, key)).sum::<usize>();
    if TURN_BYTES_MAX < bytes {
        return Err(RollbackCause::WritesTooLarge { bytes, limit: TURN_BYTES_MAX });
    }
    Ok(())
}

fn check_reply(reply: Blob) -> Result<Blob, RollbackCause> {
    if REPLY_BYTES_MAX < reply.len() {
        return Err(RollbackCause::ReplyTooLarge { bytes: reply.len(), limit: REPLY_BYTES_MAX });
    }
    Ok(reply)
}
