//! The way from a turn to the commit queue. A turn stages its record and its outputs, or nothing.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;

use crate::api::DiscardCause;
use crate::entity::cleanup::{Clocks, GARBAGE_MAX};
use crate::entity::commit_queue::Write;
use crate::entity::context::Context;
use crate::entity::epoch::{HOUSEKEEPING_PERIOD, Purpose, Running, RunningCall, ShardEpoch};
use crate::entity::event::EventKind;
use crate::entity::followers::Follower;
use crate::entity::gate::{Held, Waiter};
use crate::entity::idempotency::IdempotencyKey;
use crate::entity::interface::{
    Arrival, Change, Feed, Finished, Outcome, Output, Reply, Shell, TurnId,
};
use crate::entity::mailboxes::Content;
use crate::entity::protocol::{CallId, REPLY_BYTES_MAX, Response};
use crate::entity::record::EntityRecord;
use crate::entity::rows::{Generation, RowChanges, Rows};
use crate::entity::store::{Key, Row, RowRange};
use crate::entity::store_client::Reader;
use crate::types::Blob;

/// An outbox holds as many effects as a mailbox holds requests. Hooks and the messages of entities
/// may fill it to this multiple, or two entities with full outboxes would block each other.
const BACKLOG_FOR_ENTITIES: usize = 64;

impl<S: Shell> ShardEpoch<S> {
    /// A call of a turn must not reveal an earlier turn that can still be lost (rule 3).
    pub(in crate::entity) fn handle_ask_to_call(&mut self, turn: TurnId) {
        if let Some(running) = self.running.get_mut(&turn) {
            running.has_called = true;
            self.commits.hold(Held::Calls(turn));
        }
    }

    pub(in crate::entity) fn is_running(&self, turn: TurnId) -> bool {
        self.running.contains_key(&turn)
    }

    pub(in crate::entity) fn handle_turn_ended(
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
        let entity = self.activation(&key);
        entity.end_turn(value);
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
                Purpose::Start { .. } | Purpose::Inspect(_) | Purpose::Timer | Purpose::Stop => {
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
        let writes = match self.update_record(cx, &running, &mut finished) {
            Ok(writes) => writes,
            Err(cause) => {
                cx.outputs.drop_effects(finished.effects);
                cx.outputs.push(Output::Cancel(turn));
                return self.discard(cx, running, cause);
            }
        };
        let is_written = writes.is_some();
        if is_written && finished.change == Change::Delete {
            self.activation(&running.key).record_mut().plan_reply_removal(cx.wall);
        }
        let Running { key, purpose, .. } = running;
        let mut step = EventKind::TurnEnded { turn: turn.number };
        if let Some(writes) = writes {
            let woken = self.followers.handle_change(&key, |rows| {
                finished.change == Change::Delete
                    || finished.rows.garbage.iter().any(|garbage| garbage.overlaps(rows))
                    || writes.iter().any(|(_, row, _)| rows.contains(row))
            });
            let sequence = self.write(cx, &key, writes);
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
        if finished.change == Change::Delete || matches!(purpose, Purpose::Stop) {
            cx.outputs.drop_value(self.activation(&key).take_value());
        }
        match purpose {
            Purpose::Call(RunningCall { waiter, .. }) | Purpose::Inspect(waiter) => {
                self.reply(cx, turn, &key, waiter, finished.reply);
            }
            Purpose::Timer => self.finish_timer(cx, &key),
            // The mail that has woken the entity runs before any sleep.
            Purpose::Start { .. } => self.advance(cx, &key),
            Purpose::Stop => (),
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
    ) -> Result<Option<Vec<Write>>, DiscardCause> {
        let reply = match &finished.reply {
            Reply::Now(reply) => Some(check_reply(reply.clone())?),
            Reply::Later | Reply::Feed(..) => None,
        };
        let has_effects = !finished.effects.is_empty();
        if has_effects {
            self.check_backlog(cx, running)?;
        }
        let entity = self.activation(&running.key);
        check_rows(entity.record(), &finished.rows)?;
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
        let has_changed = record.apply(cx.wall, finished.change.clone(), timers, initial_state)?
            || !finished.rows.is_empty();
        record.apply_rows(cx.wall, &finished.rows, initial_state);
        let rows = mem::take(&mut finished.rows.writes).into_iter();
        let mut writes = Vec::from_iter(
            rows.map(|(row, bytes)| (running.key.clone(), row, bytes.map(Row::plain))),
        );
        let Purpose::Call(call) = &running.purpose else {
            return Ok(has_changed.then_some(writes));
        };
        let must_run_once = has_changed
            || finished.change != Change::None
            || has_effects
            || running.has_called
            || call.idempotency_key.is_some();
        if !must_run_once || call.id == CallId::FOLLOWER {
            return Ok(has_changed.then_some(writes));
        }
        record.calls_mut().insert(cx.wall, call.id, generation, reply.clone());
        if let Some(own) = &call.idempotency_key {
            writes.extend(self.keep_key(cx, &running.key, own, generation, reply));
        }
        Ok(Some(writes))
    }

    /// Returns the writes that remember the idempotency key `own` of a call.
    fn keep_key(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        own: &IdempotencyKey,
        generation: Generation,
        reply: Option<Blob>,
    ) -> impl Iterator<Item = Write> + use<S> {
        let retention = cx.kind.config().idempotency_retention;
        let (expiry, shard_record) = self.own_record().add_key(cx.now, cx.wall, retention);
        let now = self.clocks(cx);
        self.activation(key).record_mut().cleanup_mut().add_key(now, expiry);
        let row = own.handled(expiry, generation, reply);
        self.mailboxes.handle_keyed_call(key, own.row(), &row.bytes);
        let shard_record =
            shard_record.map(|row| (self.shard.own_key(), Blob::default(), Some(row)));
        shard_record.into_iter().chain([(key.clone(), own.row().clone(), Some(row))])
    }

    /// Fails if the entity may not add to its unsent messages.
    fn check_backlog(
        &self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
    ) -> Result<(), DiscardCause> {
        let multiple = match running.purpose {
            Purpose::Call(RunningCall { is_from_turn: false, .. }) | Purpose::Timer => 1,
            Purpose::Call(_) | Purpose::Start { .. } | Purpose::Inspect(_) | Purpose::Stop => {
                BACKLOG_FOR_ENTITIES
            }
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
            Purpose::Call(RunningCall { waiter, .. }) | Purpose::Inspect(waiter) => {
                self.answer(cx, key, waiter, Response::Discarded(cause));
            }
            Purpose::Timer => self.postpone_timer(cx, key, &cause),
            Purpose::Start { mail } => match self.mailboxes.remove(cx.budget, key, mail) {
                Some(Content::Request(queued)) => {
                    let Arrival { caller, deadline, .. } = queued.arrival;
                    let waiter = Waiter { caller, deadline, ticket: mail };
                    self.answer(cx, key, waiter, Response::Discarded(cause));
                }
                Some(Content::Timer) => self.postpone_timer(cx, key, &cause),
                None => (),
            },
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
            Reply::Feed(..) if self.followers.is_full() => {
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

    pub(in crate::entity) fn handle_replied(&mut self, turn: TurnId, reply: Result<Blob, String>) {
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

    /// Stages the record of an entity with `writes`, and returns the sequence of their commit. A
    /// record that has become needless is [removed](Self::remove_record) instead.
    pub(super) fn write(&mut self, cx: &Context<'_, S>, key: &Key, writes: Vec<Write>) -> u64 {
        let record = self.activations[key].record();
        if !record.timers().has_failed() {
            self.timers.clear_failure(key);
        }
        let encoded = record.encode();
        let is_needless = record.is_needless();
        self.note_size(key, record.size());
        if is_needless {
            return self.remove_record(cx, key, writes);
        }
        let bytes = encoded.bytes.len();
        let record = (key.clone(), Blob::default(), Some(encoded));
        let sequence = self.commits.write(writes.into_iter().chain([record]));
        self.activation(key).note_write(sequence, bytes);
        sequence
    }

    /// Removes a record that has no state and no other row. The watermark of the shard then stands
    /// for its calls, so it rises in the same commit (rule 4).
    pub(super) fn remove_record(
        &mut self,
        cx: &Context<'_, S>,
        key: &Key,
        writes: Vec<Write>,
    ) -> u64 {
        let record = self.activations[key].record();
        assert!(!self.activations[key].is_running(), "rule 1: a turn keeps its record");
        assert!(!record.exists(), "only a deletion removes a state");
        assert_eq!(record.cleanup().due(), None, "the record outlasts the other rows");
        let high_watermark = record.calls().high_watermark();
        let own = self.own_record().raise_watermark(cx.now, high_watermark);
        let own = (self.shard.own_key(), Blob::default(), Some(own));
        let removal = (key.clone(), Blob::default(), None);
        let sequence = self.commits.write(writes.into_iter().chain([own, removal]));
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
        let rows = record.cleanup_mut().begin_step(now, current, retention);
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
        let entity = self.activation(key);
        entity.record_mut().cleanup_mut().end_step(now);
        // The record must not go under a turn, which has its generation and its watermark.
        if entity.is_running() && entity.record().is_needless() {
            entity
                .record_mut()
                .cleanup_mut()
                .be_due_by(cx.wall.saturating_add(HOUSEKEEPING_PERIOD));
        }
        self.write(cx, key, writes);
        self.timers.finish(key, None);
        cx.kind.end_timers(1);
    }

    fn clocks(&mut self, cx: &Context<'_, S>) -> Clocks {
        Clocks { wall: cx.wall, shard: self.own_record().clock(cx.now) }
    }

    pub(super) fn finish_timer(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let due = self.activation(key).record().due();
        self.timers.finish(key, due);
        cx.kind.end_timers(1);
    }

    fn postpone_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, cause: &DiscardCause) {
        let name = self.activation(key).record_mut().timers_mut().postpone_first(cx.wall);
        self.write(cx, key, Vec::new());
        self.timers.record_failure(key, format!("timer {name:?}: {cause}"));
        self.finish_timer(cx, key);
    }

    /// Leaves a damaged record as it is, for a version that can read it.
    pub(super) fn skip_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, reason: String) {
        self.timers.record_failure(key, DiscardCause::Undecodable { reason }.to_string());
        self.timers.skip(cx.wall);
        self.timers.finish(key, None);
        cx.kind.end_timers(1);
    }
}

fn check_rows(record: &EntityRecord, rows: &RowChanges) -> Result<(), DiscardCause> {
    if rows.is_empty() {
        return Ok(());
    }
    let ranges = record.cleanup().garbage_ranges();
    if GARBAGE_MAX <= ranges && !rows.garbage.is_empty() {
        return Err(DiscardCause::CleanupBehind { ranges });
    }
    rows.check(record.generation())
}

fn check_reply(reply: Blob) -> Result<Blob, DiscardCause> {
    if REPLY_BYTES_MAX < reply.len() {
        return Err(DiscardCause::ReplyTooLarge { bytes: reply.len(), limit: REPLY_BYTES_MAX });
    }
    Ok(reply)
}
