//! The way from a turn to the commit queue. A turn stages its record and its outputs, or nothing.

use alloc::format;
use alloc::string::{String, ToString};

use crate::api::DiscardCause;
use crate::entity::context::Context;
use crate::entity::epoch::{Purpose, Running, RunningCall, ShardEpoch, Watermark};
use crate::entity::event::EventKind;
use crate::entity::gate::{Held, Waiter};
use crate::entity::interface::{Arrival, Change, Finished, Outcome, Output, Reply, Shell, TurnId};
use crate::entity::mailboxes::Content;
use crate::entity::protocol::{REPLY_BYTES_MAX, Response};
use crate::entity::record::EntityRecord;
use crate::entity::store::Key;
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
        finished: Finished<S>,
    ) {
        let is_written = match self.update_record(cx, &running, &finished) {
            Ok(is_written) => is_written,
            Err(cause) => {
                cx.outputs.drop_effects(finished.effects);
                cx.outputs.push(Output::Cancel(turn));
                return self.discard(cx, running, cause);
            }
        };
        let Running { key, purpose, .. } = running;
        let mut step = EventKind::TurnEnded { turn: turn.number };
        if is_written {
            let sequence = self.write(&key);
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

    /// Lets the record in memory follow a turn, and returns whether it must be written. A failure
    /// changes nothing (rule 5).
    fn update_record(
        &mut self,
        cx: &mut Context<'_, S>,
        running: &Running<S>,
        finished: &Finished<S>,
    ) -> Result<bool, DiscardCause> {
        let reply = match &finished.reply {
            Reply::Now(reply) => Some(check_reply(reply.clone())?),
            Reply::Later => None,
        };
        let has_effects = !finished.effects.is_empty();
        if has_effects {
            self.check_backlog(cx, running)?;
        }
        let entity = self.activation(&running.key);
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
        let has_changed = record.apply(finished.change.clone(), timers, initial_state)?;
        let Purpose::Call(call) = &running.purpose else { return Ok(has_changed) };
        let must_run_once = has_changed
            || finished.change != Change::None
            || has_effects
            || running.has_called
            || call.idempotency_key.is_some();
        if must_run_once {
            record.calls_mut().insert(cx.wall, call.id, call.idempotency_key.clone(), reply);
        }
        Ok(must_run_once)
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

    /// Stages the record of an entity, and returns the sequence of its commit.
    pub(super) fn write(&mut self, key: &Key) -> u64 {
        let record = self.activations[key].record();
        if !record.timers().has_failed() {
            self.timers.clear_failure(key);
        }
        let encoded = record.encode();
        if !encoded.is_listed && encoded.due.is_none() {
            return self.remove_record(key);
        }
        let bytes = encoded.bytes.len();
        let sequence = self.commits.write(key.clone(), Some(encoded));
        self.activation(key).note_write(sequence, bytes);
        sequence
    }

    /// Removes a record that has no state. The watermark of the shard then stands for its calls, so
    /// it rises in the same commit or in an earlier one (rule 4).
    pub(super) fn remove_record(&mut self, key: &Key) -> u64 {
        let Watermark::Known(low_watermark) = &mut self.watermark else {
            panic!("rule 4: the watermark precedes all records");
        };
        let record = self.activations[key].record();
        assert!(!record.exists(), "only a deletion removes a state");
        *low_watermark = record.high_watermark().max(*low_watermark);
        let empty = EntityRecord::empty(*low_watermark);
        self.commits.write(self.shard.own_key(), Some(empty.encode()));
        let sequence = self.commits.write(key.clone(), None);
        let entity = self.activation(key);
        *entity.record_mut() = empty;
        entity.note_write(sequence, 0);
        sequence
    }

    pub(super) fn finish_timer(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let due = self.activation(key).record().due();
        self.timers.finish(key, due);
        cx.kind.end_timers(1);
    }

    fn postpone_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, cause: &DiscardCause) {
        let name = self.activation(key).record_mut().timers_mut().postpone_first(cx.wall);
        self.write(key);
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

fn check_reply(reply: Blob) -> Result<Blob, DiscardCause> {
    if REPLY_BYTES_MAX < reply.len() {
        return Err(DiscardCause::ReplyTooLarge { bytes: reply.len(), limit: REPLY_BYTES_MAX });
    }
    Ok(reply)
}
