//! Puts requests and other work into the queues of their entity, and removes those that expire.

use alloc::boxed::Box;
use alloc::vec::Vec;

use ordu_core::{Blob, Time};

use crate::calls::idempotency::IdempotencyKey;
use crate::calls::protocol::{Action, Request, Response};
use crate::epoch::ShardEpoch;
use crate::epoch::row_work::invalid;
use crate::interface::{IncomingRequest, Shell};
use crate::rows::SEND_IDS;
use crate::store::{Key, ROW_KEY_BYTES_MAX};
use crate::stored_calls::id;
use crate::stored_calls::message::inbox_rows;
use crate::stored_calls::step::{STEPS_MAX, step_row};
use crate::stored_calls::view::CallRole;
use crate::turns::activation::Activation;
use crate::turns::context::Context;
use crate::turns::gate::Waiter;
use crate::turns::waiting_requests::{Content, Drain, Mail, Queued};

impl<S: Shell> ShardEpoch<S> {
    pub(crate) fn handle_request(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        arrival: IncomingRequest<S>,
    ) {
        // The caller may have seen a commit that the store has lost. That fences the epoch, so
        // check it before deciding whether to serve this request (rule 12).
        self.handle_seen(arrival.request.seen);
        if let Some(refusal) = self.refusal() {
            return cx.outputs.respond(arrival.caller, refusal);
        }
        // A poll needs neither the record nor a turn, so it must not wait behind the entity's work.
        if let Action::Poll(cursor) = arrival.request.action {
            let IncomingRequest { caller, deadline, .. } = arrival;
            let waiter = Waiter { caller, deadline, sequence_number: cx.sequencer.next() };
            return self.feeds.poll(cx.now, key, cursor, waiter, cx.outputs);
        }
        let request = &arrival.request;
        let idempotency_key = request.action.message().and_then(|(message, name)| {
            Some(IdempotencyKey::new(name?, message, arrival.fingerprint))
        });
        let rows = match rows_for(request, idempotency_key.as_ref()) {
            Ok(rows) if request.has_valid_id(cx.wall) => rows,
            Ok(_) => {
                let reason = "the number of the call is out of range; restart its node".into();
                return cx.outputs.respond(arrival.caller, invalid(reason));
            }
            Err(response) => return cx.outputs.respond(arrival.caller, response),
        };
        let queue = match request.action {
            Action::Call { .. } | Action::Exists | Action::Edit(_) => &self.mailboxes,
            Action::Delete => &self.deletions,
            Action::Send { .. }
            | Action::Report(..)
            | Action::Step(_)
            | Action::Repair(..)
            | Action::SetPaused(_) => &self.row_work,
            Action::Poll(_) => unreachable!("a poll joins no queue"),
        };
        if !queue.has_capacity(cx.budget, key, &arrival) {
            return cx.outputs.respond(arrival.caller, Response::MailboxFull);
        }
        // Pin only after the last rejection, which then has nothing to undo. The rows are read
        // while the request waits in its queue.
        self.pin(cx, key, &rows);
        // Decide this before the request joins the mailbox, where it would count as its own delay.
        // `latest_start` applies its estimates only to requests that had to wait.
        let is_delayed = self.activations.get(key).is_some_and(|entity| entity.is_running())
            || self.mailboxes.first(key).is_some()
            || self.commits.is_congested(cx.now);
        let since = arrival.at;
        let mut queued =
            Box::new(Queued { arrival, idempotency_key, rows, drain: Drain::Done, is_delayed });
        match queued.arrival.request.action {
            Action::Call { .. } | Action::Exists | Action::Edit(_) => {
                self.enqueue(cx, key, since, Content::Request(queued))
            }
            Action::Delete => {
                // Messages that are already stored must run first, or they would create the entity
                // again. The deletion waits for them outside the mailbox, where it blocks no calls.
                queued.drain = Drain::Before(inbox_rows().end);
                let mail = Mail {
                    sequence_number: cx.sequencer.next(),
                    since,
                    content: Content::Request(queued),
                };
                self.deletions.push(cx.budget, key, mail);
                self.advance_deletions(cx, key);
            }
            Action::Send { .. }
            | Action::Report(..)
            | Action::Step(_)
            | Action::Repair(..)
            | Action::SetPaused(_) => self.enqueue_row_work(cx, key, Content::Request(queued)),
            Action::Poll(_) => unreachable!("a poll joins no queue"),
        }
    }

    pub(super) fn enqueue(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        since: Time,
        content: Content<S>,
    ) {
        let sequence_number = cx.sequencer.next();
        self.activate(cx, key, sequence_number);
        if let Content::Cleanup = content {
            self.activation(key).set_cleaning(true);
        }
        self.mailboxes.push(cx.budget, key, Mail { sequence_number, since, content });
        self.advance(cx, key);
    }

    pub(super) fn enqueue_row_work(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        content: Content<S>,
    ) {
        self.row_work.push(
            cx.budget,
            key,
            Mail { sequence_number: cx.sequencer.next(), since: cx.now, content },
        );
        self.advance(cx, key);
    }

    /// Activates an entity, or ends its idle period, for the work with this `sequence_number`.
    pub(super) fn activate(&mut self, cx: &mut Context<'_, S>, key: &Key, sequence_number: u64) {
        if let Some(entity) = self.activations.get_mut(key) {
            return entity.end_idle(cx.kind.idle_mut());
        }
        self.activations.insert(key.clone(), Box::new(Activation::new(sequence_number)));
        if self.own.is_read() {
            self.load(cx, key);
        }
    }

    /// Rejects the requests that can no longer be handled in time, even if their entity is stuck.
    pub(super) fn refuse_expired(&mut self, cx: &mut Context<'_, S>) {
        while let Some((key, queued)) = self.pop_request(cx, Some(cx.now)) {
            let waits_for_store = queued.rows.iter().any(|row| !self.pinned.is_known(&key, row))
                || !matches!(queued.drain, Drain::Done)
                || self.activations.get(&key).is_none_or(|entity| entity.is_loading())
                || self.finishing.contains_key(&key)
                || self.commits.is_congested(cx.now);
            let last_error = if waits_for_store { cx.store.last_error(cx.now) } else { None };
            let response = match (last_error, &queued.drain) {
                (Some(last_error), _) => Response::StoreUnavailable(last_error),
                (None, Drain::Awaiting(message)) => self.blocked_deletion(&key, message),
                (None, _) => Response::TooLate,
            };
            self.unpin(&key, &queued.rows);
            cx.outputs.respond(queued.arrival.caller, response);
            self.advance(cx, &key);
        }
    }

    /// Removes a waiting request that has expired by `expired_by`. With `None`, removes any
    /// request.
    pub(super) fn pop_request(
        &mut self,
        cx: &mut Context<'_, S>,
        expired_by: Option<Time>,
    ) -> Option<(Key, Box<Queued<S>>)> {
        let is_selected = |expiry| expired_by.is_none_or(|time| expiry <= time);
        let mut queues = [&mut self.mailboxes, &mut self.row_work, &mut self.deletions].into_iter();
        queues.find(|queue| queue.next_expiry().is_some_and(is_selected))?.pop_request(cx.budget)
    }
}

/// Returns the rows that `request` depends on, or a rejection if it refers to an invalid row key.
fn rows_for(
    request: &Request,
    idempotency_key: Option<&IdempotencyKey>,
) -> Result<Vec<Blob>, Response> {
    let role_of = |row: &Blob| CallRole::of(row).filter(|_| row.len() <= ROW_KEY_BYTES_MAX);
    let mut rows = Vec::from_iter(idempotency_key.map(|key| key.row().clone()));
    let mut attempt = request.attempt.as_ref();
    match &request.action {
        Action::Send { .. } => {
            rows.push([SEND_IDS].into());
            // The record tells whether the entity of a job was deleted.
            rows.extend(attempt.map(|_| Blob::default()));
        }
        Action::Report(reporter, _) => attempt = Some(reporter),
        Action::Step(step) if attempt.is_some() && step.number < STEPS_MAX => {
            rows.push(step_row(step.job, step.number))
        }
        Action::Step(_) => return Err(invalid("a step needs an attempt, and a number".into())),
        Action::Repair(id, _) => match id::row_of(id) {
            row if role_of(&row).is_some() => rows.push(row),
            _ => return Err(Response::Exists(false)),
        },
        Action::Call { .. }
        | Action::Exists
        | Action::Delete
        | Action::Edit(_)
        | Action::Poll(_)
        | Action::SetPaused(_) => (),
    }
    match attempt {
        Some(attempt) if role_of(&attempt.job) == Some(CallRole::Job) => {
            rows.push(attempt.job.clone())
        }
        Some(_) => return Err(Response::Superseded),
        None => (),
    }
    Ok(rows)
}
