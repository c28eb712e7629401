//! Decides what each entity does next, and starts turns for the work in its mailbox and inbox.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use core::{mem, slice};

use ordu_core::internal::hash64;
use ordu_core::{Blob, Time};

use crate::calls::dedup::DedupResult;
use crate::calls::idempotency::{INCOMPARABLE, IdempotencyKey};
use crate::calls::protocol::{Action, Request, Response};
use crate::epoch::deletions::EXISTED;
use crate::epoch::row_work::{damaged, invalid, is_current, lookup};
use crate::epoch::steps::Steps;
use crate::epoch::transaction::Screening;
use crate::epoch::{OwnRecord, Purpose, Running, RunningCall, ShardEpoch};
use crate::interface::event::{EventKind, Routine};
use crate::interface::{IncomingRequest, Output, Shell, Turn, TurnCause, TurnId, Work};
use crate::ownership::release::{OldestTurn, Release};
use crate::rollback::RollbackCause;
use crate::rows::{EntityGeneration, Rows, SEND_IDS, idempotency_rows};
use crate::store::{DueRow, Key, ROW_KEY_BYTES_MAX, RowRange};
use crate::stored_calls::call::CallIdentity;
use crate::stored_calls::message::{Exchange, inbox_rows, is_message};
use crate::stored_calls::row::{CallRow, RoleData};
use crate::stored_calls::step::{STEPS_MAX, step_row};
use crate::stored_calls::timer::Timer;
use crate::stored_calls::view::{CallRole, CallView};
use crate::turns::activation::Activation;
use crate::turns::context::Context;
use crate::turns::gate::{Held, Waiter};
use crate::turns::idle::IdleEntity;
use crate::turns::waiting_requests::{Content, Drain, Mail, Queued, REQUEST_BYTES, window_of};

/// What an entity does next.
enum Next {
    /// It goes to sleep, with its stop hook if it has one.
    Sleep,
    /// It handles the mail with this sequence number.
    Dispatch { sequence_number: u64 },
    /// It handles the first message of its inbox.
    Deliver,
    /// It has no mail.
    Rest,
    /// It has mail, but the shard admits no such turn now.
    Block,
    /// Its turn is running, or a row that it needs is being read.
    Wait,
}

impl<S: Shell> ShardEpoch<S> {
    pub(crate) fn handle_request(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        arrival: IncomingRequest<S>,
    ) {
        self.handle_seen(arrival.request.seen);
        if let Some(refusal) = self.refusal() {
            return cx.outputs.respond(arrival.caller, refusal);
        }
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
        self.pin(cx, key, &rows);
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

    /// Returns whether a timer is due and can run now. A blocked timer does not count, because it
    /// would hold a permit that other shards could use.
    pub(crate) fn has_due_timer(&self, cx: &mut Context<'_, S>) -> bool {
        self.due_timers.has_ready()
            && (!cx.is_partitioned || cx.kind.timers().is_modest(self.due_timers.firing()))
            && self.admits(cx, Some(Routine::Timer), false)
    }

    pub(crate) fn fire_timer(&mut self, cx: &mut Context<'_, S>) {
        let (key, rows) = self.due_timers.begin(cx.config.bounds.read_ahead);
        cx.kind.timers().take();
        self.pin(cx, &key, &rows);
        self.enqueue(cx, &key, cx.now, Content::Timer);
    }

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
    fn activate(&mut self, cx: &mut Context<'_, S>, key: &Key, sequence_number: u64) {
        if let Some(entity) = self.activations.get_mut(key) {
            return entity.end_idle(cx.kind.idle_mut());
        }
        self.activations.insert(key.clone(), Box::new(Activation::new(sequence_number)));
        if self.own.is_read() {
            self.load(cx, key);
        }
    }

    pub(super) fn handle_inbox_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        range: &RowRange,
        rows: &Rows,
    ) {
        let entity = self.name_of(key);
        let inspect = |row: &Blob, bytes: &Blob, message: Option<&CallRow>| match message {
            Some(message) => self.stuck.update(&entity, row, message),
            None => self.stuck.insert(CallView::decode(entity.clone(), row.clone(), bytes)),
        };
        self.inboxes.handle_rows(key, (cx.now, cx.wall), (range, rows), cx.inbox_bytes, inspect);
        if self.inboxes.first(key).is_some() {
            let sequence_number = cx.sequencer.next();
            self.activate(cx, key, sequence_number);
        }
        self.advance(cx, key);
    }

    pub(super) fn handle_pinned_row(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        row: &Blob,
        bytes: Option<Blob>,
    ) {
        let is_large_reply = bytes.as_ref().is_some_and(|bytes| REQUEST_BYTES < bytes.len())
            && idempotency_rows().contains(row);
        let next = [self.mailboxes.first(key), self.row_work.first(key)];
        // The mailbox memory budget does not cover large replies. Drop this one for now, and read
        // it again when its request reaches the front of the queue.
        if is_large_reply && !next.iter().flatten().any(|mail| mail.content.rows().contains(row)) {
            return self.pinned.forget(key, row);
        }
        self.pinned.set(key, row, bytes.as_ref());
        self.resume_finishing(cx, key);
        self.advance(cx, key);
    }

    /// Puts an entity to sleep after its running turn.
    pub(crate) fn put_to_sleep(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        if let Some(entity) = self.activations.get_mut(key) {
            entity.ask_to_sleep();
            self.advance(cx, key);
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

    pub(super) fn advance_blocked(&mut self, cx: &mut Context<'_, S>) {
        if !self.commits.is_congested(cx.now) {
            for key in mem::take(&mut self.blocked) {
                self.advance(cx, &key);
            }
        }
    }

    /// Lets an entity do all that it can, until it runs a turn or has to wait.
    pub(super) fn advance(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        self.advance_row_work(cx, key);
        self.advance_turns(cx, key);
        // The steps above can write a row for which other work has a read in flight. The result of
        // that read is then ignored, so the work has to be resumed from here.
        while let Some(&Mail { sequence_number, .. }) = self.row_work.first(key) {
            self.advance_row_work(cx, key);
            if self.row_work.contains(key, sequence_number) {
                break;
            }
            self.advance_turns(cx, key);
        }
        self.advance_deletions(cx, key);
    }

    fn advance_turns(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        loop {
            match self.decide_next(cx, key) {
                Next::Sleep => self.sleep(cx, key),
                Next::Dispatch { sequence_number } if self.load_first_mail(cx, key) => {
                    self.dispatch(cx, key, sequence_number)
                }
                Next::Deliver if self.deliver(cx, key) => (),
                Next::Rest => return self.rest(cx, key),
                Next::Block => {
                    self.blocked.insert(key.clone());
                    return;
                }
                Next::Dispatch { .. } | Next::Deliver | Next::Wait => return,
            }
        }
    }

    /// Returns whether the rows for the first mail of an entity are known.
    fn load_first_mail(&mut self, cx: &mut Context<'_, S>, key: &Key) -> bool {
        let content = &self.mailboxes.first(key).expect("the entity has mail").content;
        if let Content::Timer = content {
            return self.pinned.is_known(key, self.due_timers.first(key));
        }
        let rows = content.rows().to_vec();
        self.load_rows(cx, key, &rows)
    }

    fn advance_row_work(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        while let Some(mail) = self.row_work.first(key) {
            let sequence_number = mail.sequence_number;
            let rows = mail.content.rows().to_vec();
            if !self.own.is_read()
                || self.conflicts_with_turn(key, &mail.content)
                || !self.load_rows(cx, key, &rows)
            {
                return;
            }
            if !self.admits(cx, None, true) {
                self.blocked.insert(key.clone());
                return;
            }
            let steps =
                if let Content::Job(row) = &self.row_work.first(key).expect("it waits").content {
                    self.steps_for_attempt(cx, key, &row.clone())
                } else {
                    Some(Ok(Vec::new()))
                };
            let Some(steps) = steps else { return };
            match self.row_work.remove(cx.budget, key, sequence_number) {
                Some(Content::Request(queued)) => {
                    self.handle_row_request(cx, key, sequence_number, *queued)
                }
                Some(Content::Job(row)) => self.begin_due_job(cx, key, &row, steps),
                Some(Content::Inspection(row)) => self.inspect(cx, key, &row),
                Some(Content::Timer | Content::Cleanup | Content::CleanupPage(_)) | None => {
                    unreachable!("this work needs the record")
                }
            }
            self.unpin(key, &rows);
        }
    }

    /// Returns whether the running turn will write the row that `work` depends on: the same
    /// idempotency key (rule 4), or the stored call that an operator repairs.
    fn conflicts_with_turn(&self, key: &Key, work: &Content<S>) -> bool {
        let Content::Request(queued) = work else { return false };
        if let Action::Repair(row, _) = &queued.arrival.request.action {
            return self.running_row(key) == Some(row);
        }
        let Some(own) = &queued.idempotency_key else { return false };
        let Some(Purpose::Call(running)) = self.purpose_of(key) else { return false };
        running.idempotency_key.as_ref().is_some_and(|other| other.row() == own.row())
    }

    fn purpose_of(&self, key: &Key) -> Option<&Purpose<S>> {
        self.activations.get(key).filter(|entity| entity.is_running())?;
        self.running.values().find(|turn| turn.key == *key).map(|turn| &turn.purpose)
    }

    /// Returns the row of the timer or the message for which the entity runs a turn.
    pub(super) fn running_row(&self, key: &Key) -> Option<&Blob> {
        match self.purpose_of(key)? {
            Purpose::Timer(..) => Some(self.due_timers.first(key)),
            Purpose::Message | Purpose::Start { mail: None } => {
                self.inboxes.first(key).map(|(row, _)| row)
            }
            Purpose::Start { mail: Some(_) } | Purpose::Call(_) | Purpose::Stop => None,
        }
    }

    fn handle_row_request(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        sequence_number: u64,
        queued: Queued<S>,
    ) {
        let IncomingRequest { request, deadline, caller, .. } = queued.arrival;
        if let OwnRecord::Damaged(reason) = &self.own {
            return cx.outputs.respond(caller, damaged(reason));
        }
        let identity = CallIdentity::draw(cx.random, self.epoch());
        let mut transaction = self.transaction(cx, key);
        let response = match &request.action {
            Action::Send { call, .. } => transaction.store_message(
                &request,
                call.clone(),
                queued.idempotency_key.as_ref(),
                identity,
            ),
            Action::Report(attempt, report) => transaction.handle_report(attempt, report.clone()),
            Action::Step(step) => {
                let attempt = request.attempt.as_ref().expect("`rows_for` has checked that");
                transaction.add_step(attempt, (**step).clone())
            }
            Action::Repair(row, repair) => transaction.repair(&request, row, repair),
            Action::SetPaused(is_paused) => Ok(transaction.set_paused(*is_paused)),
            Action::Call { .. } | Action::Exists | Action::Delete | Action::Edit(_) => {
                unreachable!("this request needs the record")
            }
            Action::Poll(_) => unreachable!("a poll joins no queue"),
        };
        let response = response.unwrap_or_else(|reason| damaged(&reason));
        transaction.hold(Held::Response(Waiter { caller, deadline, sequence_number }, response));
        transaction.stage();

        if matches!(request.action, Action::Send { .. }) && self.activations.contains_key(key) {
            // Further sends to an awake entity then need no read.
            self.pinned.cache(key, &[SEND_IDS].into());
        } else if matches!(&request.action, Action::Repair(row, _) if is_message(row)) {
            let is_running = self.running_row(key).is_some_and(|row| is_message(row));
            self.inboxes.reread(key, is_running, cx.inbox_bytes);
        } else if request.action == Action::SetPaused(false) {
            self.rescan();
        }
    }

    /// Tries to start a due job. Its reserved permit is returned first, for the attempt to take.
    fn begin_due_job(&mut self, cx: &mut Context<'_, S>, key: &Key, row: &Blob, steps: Steps) {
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

    fn decide_next(&self, cx: &mut Context<'_, S>, key: &Key) -> Next {
        let Some(entity) = self.activations.get(key) else { return Next::Wait };
        if entity.is_running() {
            return Next::Wait;
        }
        if entity.wants_to_sleep() {
            return Next::Sleep;
        }
        if !self.commits.is_confirmed(entity.recorded_in()) {
            return Next::Block;
        }
        let reads_timers = self.timer_read(key).is_some();
        let has_message = self.inboxes.first(key).is_some() && !reads_timers;
        let mail = self.mailboxes.first(key).filter(|_| !(has_message && entity.prefers_message()));
        let next = match mail {
            Some(mail) => Some((
                mail.content.method(),
                Next::Dispatch { sequence_number: mail.sequence_number },
            )),
            None => has_message.then_some((Some(Routine::Message), Next::Deliver)),
        };
        let is_closed = self.release.as_ref().is_some_and(Release::is_closed);
        let owes_stop_hook = entity.is_awake() && cx.kind.config().has_stop_hook;
        match next {
            Some(_) if entity.is_loading() => Next::Wait,
            Some((routine, next)) if self.admits(cx, routine, entity.is_awake()) => next,
            _ if is_closed && owes_stop_hook => Next::Sleep,
            Some(_) => Next::Block,
            None if reads_timers => Next::Wait,
            None => Next::Rest,
        }
    }

    /// Returns whether work that runs `method` may start now. Nothing starts while the shard is
    /// congested or halted, and a release in progress restricts which turns do.
    fn admits(&self, cx: &mut Context<'_, S>, method: Option<Routine>, is_awake: bool) -> bool {
        if self.commits.is_congested(cx.now) || self.is_halted() {
            return false;
        }
        let Some(release) = &self.release else { return true };
        let times = cx.kind.service_times();
        let oldest = self.running.values().next().map(|turn| OldestTurn {
            began: turn.began,
            typical: times.typical(turn.purpose.routine()),
        });
        let hooks = if is_awake { &[][..] } else { &[Routine::Start, Routine::Stop] };
        let work = method.iter().chain(hooks).map(|routine| times.typical(*routine)).sum();
        release.admits(cx.now, work, oldest)
    }

    /// Keeps an entity without mail in memory, or removes it.
    fn rest(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        if self.row_work.first(key).is_none() {
            self.blocked.remove(key);
        }
        let shard = self.id.shard;
        let entity = self.activation(key);
        if !entity.is_awake() {
            // The next read must find its last write (rule 1).
            let last_write = entity.last_write();
            if !entity.is_cleaning() && self.commits.is_confirmed(last_write) {
                self.activations.remove(key);
                self.pinned.uncache(key, &[SEND_IDS].into());
            }
        } else if !entity.is_idle() {
            let entry =
                IdleEntity { shard, key: key.clone(), since: cx.now, bytes: entity.bytes() };
            entity.begin_idle(cx.kind.idle_mut(), cx.sequencer.next(), entry);
        }
    }

    fn sleep(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let entity = self.activation(key);
        entity.end_idle(cx.kind.idle_mut());
        if entity.is_awake() && cx.kind.config().has_stop_hook {
            cx.kind.begin_stop_hook();
            let turn = self.begin_turn(cx, key, Purpose::Stop, Work::Stop);
            cx.outputs.push(Output::Run(turn));
        } else {
            cx.outputs.drop_value(entity.take_value());
        }
    }

    /// Handles the mail with `sequence_number`, or wakes the entity for it.
    fn dispatch(&mut self, cx: &mut Context<'_, S>, key: &Key, sequence_number: u64) {
        let entity = &self.activations[key];
        let content = &self.mailboxes.first(key).expect("the entity has that mail").content;
        let queued = match content {
            Content::Request(queued) => queued,
            Content::Timer => return self.dispatch_timer(cx, key, sequence_number),
            Content::Cleanup | Content::CleanupPage(_) => {
                let Some(Content::CleanupPage(page)) =
                    self.mailboxes.remove(cx.budget, key, sequence_number)
                else {
                    return self.begin_cleanup(cx, key);
                };
                return self.handle_cleanup_rows(cx, key, &page.0, page.1);
            }
            Content::Job(_) | Content::Inspection(_) => unreachable!("this work needs no record"),
        };
        if let Some(DedupResult::HandledWithRow(row)) =
            entity.sound_record().map(|record| record.calls().lookup(queued.arrival.request.id))
            && !queued.rows.contains(&row)
        {
            self.pinned.pin(key, &row);
            return self.mailboxes.first_request(key).expect("it waits").rows.push(row);
        }
        let latest_start = self.latest_start(cx.now, key, queued);
        let known = self.known_response(key, queued);
        let will_run = known.is_none() && latest_start.is_some();
        if will_run && content.method().is_some() && !entity.is_awake() {
            return self.wake(cx, key, Some(sequence_number), Some(queued.arrival.context.clone()));
        }
        let Some(Content::Request(queued)) = self.mailboxes.remove(cx.budget, key, sequence_number)
        else {
            panic!("the mail is that request");
        };
        let Queued { arrival, idempotency_key, rows, .. } = *queued;
        self.unpin(key, &rows);
        let IncomingRequest { request, method, deadline, caller, context, .. } = arrival;
        let mut waiter = Waiter { caller, deadline, sequence_number };
        let max_staleness = Duration::from_millis(request.max_staleness_ms.into());
        if self.reads.was_owner_within(cx.now, max_staleness) {
            // The request counts as one that arrived before that check.
            waiter.sequence_number = 0;
        }
        if let Some(response) = known {
            // Rows can be written without a turn, which the record's last write does not reflect.
            // So a response that depends on rows waits for all pending commits (rule 3).
            if !rows.is_empty() && self.commits.has_work() {
                return self.commits.hold(Held::Response(waiter, response));
            }
            return self.answer(cx, key, waiter, response);
        }
        let Some(latest_start) = latest_start else {
            return cx.outputs.respond(waiter.caller, Response::TooLate);
        };
        let id = request.id;
        let routine = Routine::Method(method);
        let cause = cx.kind.keeps_history().then(|| Box::new(cause_of_request(&request)));
        let mut turn = match request.action {
            Action::Exists => {
                let exists = self.activation(key).record().exists();
                return self.answer(cx, key, waiter, Response::Exists(exists));
            }
            Action::Delete => return self.delete(cx, key, id, waiter),
            Action::Edit(edit) => {
                let call = RunningCall { waiter, routine: Routine::Edit, id, idempotency_key };
                self.begin_turn(cx, key, Purpose::Call(call), Work::Edit(edit))
            }
            Action::Call { message, .. } => {
                let call = RunningCall { waiter, routine, id, idempotency_key };
                let work = Work::Call { id, message, latest_start };
                self.begin_turn(cx, key, Purpose::Call(call), work)
            }
            Action::Send { .. }
            | Action::Report(..)
            | Action::Step(_)
            | Action::Repair(..)
            | Action::Poll(_)
            | Action::SetPaused(_) => unreachable!("this request needs no record"),
        };
        turn.context = Some(context);
        turn.cause = cause;
        cx.outputs.push(Output::Run(turn));
    }

    /// Returns the response to a request that must not run, such as a retry (rule 4).
    fn known_response(&self, key: &Key, queued: &Queued<S>) -> Option<Response> {
        let entity = &self.activations[key];
        if let Some(reason) = entity.damage().cloned() {
            return Some(Response::RolledBack(RollbackCause::Undecodable { reason }));
        }
        let record = entity.record();
        let request = &queued.arrival.request;
        let reply = match lookup(
            record.calls(),
            &self.pinned,
            key,
            request,
            queued.idempotency_key.as_ref(),
        ) {
            Ok(DedupResult::New) => {
                let attempt = request.attempt.as_ref()?;
                return (!is_current(attempt, record, &self.pinned, key))
                    .then_some(Response::Superseded);
            }
            Ok(DedupResult::Handled(reply)) => reply,
            Ok(DedupResult::HandledWithRow(row)) => self.pinned.get(key, &row).cloned(),
            Ok(DedupResult::BelowWatermark(min)) => return Some(Response::BelowWatermark(min)),
            Ok(DedupResult::KeyReused(earlier)) => return Some(Response::KeyReused(earlier)),
            Ok(DedupResult::Incomparable) => return Some(Response::ReplyLost(INCOMPARABLE.into())),
            Err(reason) => return Some(damaged(&reason)),
        };
        Some(match reply {
            Some(reply) if request.action == Action::Delete => Response::Exists(*reply == *EXISTED),
            Some(reply) => Response::Reply(reply),
            None => Response::ReplyLost(
                "the entity has already handled this call, but no longer has its reply".into(),
            ),
        })
    }

    /// Handles the first message of an entity, or wakes the entity for it. Returns `false` if the
    /// message waits for rows of its job.
    fn deliver(&mut self, cx: &mut Context<'_, S>, key: &Key) -> bool {
        let entity = &self.activations[key];
        let (row, message) = self.inboxes.first(key).expect("the entity has a message");
        let envelope = message.envelope();
        let runs_no_code = entity.sound_record().is_some_and(|record| {
            envelope.is_stale(record.generation())
                || matches!(envelope.exchange, Exchange::NoReply { .. })
        });
        if runs_no_code {
            self.drop_message(cx, key);
        } else if !message.is_ready(cx.wall) {
            self.inboxes.pop(key, false, cx.inbox_bytes);
        } else if let Exchange::WriteReply(write) = &envelope.exchange {
            return self.deliver_write_reply(cx, key, (**write).clone());
        } else if let Some(note) = envelope.note().filter(|_| entity.damage().is_none()) {
            return self.deliver_note(cx, key, (row.clone(), message.clone()), &note.clone());
        } else if self.holds_calls_of(key) {
            self.inboxes.defer(key, cx.inbox_bytes);
        } else if let Some(reason) = entity.damage().cloned() {
            self.fail_message(cx, key, &RollbackCause::Undecodable { reason });
        } else {
            return self.run_message(cx, key, row.clone(), message.clone());
        }
        true
    }

    /// The part of [`Self::deliver`] for a message that needs a turn.
    fn run_message(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        row: Blob,
        mut message: CallRow,
    ) -> bool {
        if self.yield_to_timers(cx, key, message.created) {
            return true;
        }
        match self.transaction(cx, key).screen(&row, &mut message) {
            Screening::OnHold => self.inboxes.defer(key, cx.inbox_bytes),
            Screening::Paused => drop(self.inboxes.pop(key, false, cx.inbox_bytes)),
            Screening::After(sequence) => {
                *self.inboxes.first_mut(key) = message;
                self.activation(key).set_recorded_in(sequence);
            }
            Screening::Now if !self.activation(key).is_awake() => self.wake(cx, key, None, None),
            Screening::Now => match self.steps_for_message(cx, key, &row, &message) {
                None => return false,
                Some(Ok(steps)) => {
                    let work = Work::Message(Box::new(message.delivery(row, steps)));
                    let turn = self.begin_turn(cx, key, Purpose::Message, work);
                    cx.outputs.push(Output::Run(turn));
                }
                Some(Err(reason)) => {
                    let reason = format!("the row of a step: {reason}");
                    self.fail_message(cx, key, &RollbackCause::Undecodable { reason });
                }
            },
        }
        true
    }

    /// Returns by when the turn of the first request must begin, or `None` if it must be shed.
    ///
    /// A request that has not had to wait is always admitted, however slow recent turns were. That
    /// lets the estimate of the service time recover.
    fn latest_start(&self, now: Time, key: &Key, queued: &Queued<S>) -> Option<Time> {
        let IncomingRequest { at, method, .. } = queued.arrival;
        let (typical, backlog) = if queued.is_delayed {
            let turn = self.activations[key].service_times().recent(at, Routine::Method(method));
            // A write waits for the commit before its own. The next turn waits for neither, so only
            // the turns add up in the backlog.
            let commits = self.commits.typical_latency().saturating_mul(2);
            (turn.saturating_add(commits), self.mailboxes.backlog(key, turn))
        } else {
            (Duration::ZERO, None)
        };
        let window = window_of(&queued.arrival);
        (!window.is_too_late(now, typical, backlog)).then(|| window.latest_start(typical))
    }

    fn dispatch_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, sequence_number: u64) {
        let row = self.due_timers.first(key).clone();
        let mut timer = self.due_timer(cx, key, &row);
        let screening = timer.as_mut().map(|timer| self.transaction(cx, key).screen(&row, timer));
        match (timer, screening) {
            (_, Some(Screening::After(sequence))) => self.activation(key).set_recorded_in(sequence),
            (_, Some(Screening::Now)) if !self.activation(key).is_awake() => {
                self.wake(cx, key, Some(sequence_number), None)
            }
            (Some(timer), Some(Screening::Now)) => {
                self.mailboxes.remove(cx.budget, key, sequence_number);
                let RoleData::Timer { due, repeat } = timer.role.clone() else {
                    unreachable!("the row is a timer")
                };
                assert!(due <= cx.wall, "no timer fires early");
                let name = String::from_utf8_lossy(EntityGeneration::split(&row).1).into();
                let work = Work::Timer(
                    Box::new(Timer { name, call: timer.call.clone(), due, repeat }),
                    cx.wall,
                );
                let turn = self.begin_turn(cx, key, Purpose::Timer(Box::new(timer), cx.wall), work);
                cx.outputs.push(Output::Run(turn));
            }
            _ => {
                self.mailboxes.remove(cx.budget, key, sequence_number);
                self.finish_timer(cx, key);
            }
        }
    }

    /// Returns the timer in `row` if it must fire now. The scanner's entry may have been outdated.
    fn due_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, row: &Blob) -> Option<CallRow> {
        let Ok(timer) = self.transaction(cx, key).get(row) else {
            self.rescan_later(cx);
            return None;
        };
        let timer = timer.filter(|timer| {
            matches!(timer.role, RoleData::Timer { .. }) && !self.holds_calls_of(key)
        })?;
        // A turn can have set the timer to a later time, which is due too, but not yet cleared.
        if !timer.is_ready(cx.wall) || !self.due_timers.is_cleared(key, timer.ready_at) {
            self.timers.set(key, row, timer.due());
            return None;
        }
        let entity = &self.activations[key];
        if let Some(reason) = entity.damage().cloned() {
            self.fail_timer(cx, key, &RollbackCause::Undecodable { reason });
            return None;
        }
        // The cleanup removes the timers of a deleted entity.
        (EntityGeneration::split(row).0 == entity.record().generation()).then_some(timer)
    }

    fn wake(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        mail: Option<u64>,
        context: Option<S::Context>,
    ) {
        let mut turn = self.begin_turn(cx, key, Purpose::Start { mail }, Work::Start);
        turn.context = context;
        cx.outputs.push(Output::Run(turn));
    }

    /// Counts a turn as running, and returns it for the shell.
    fn begin_turn(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        purpose: Purpose<S>,
        work: Work,
    ) -> Turn<S> {
        let id = TurnId { number: cx.sequencer.next(), shard: self.id.shard };
        if cx.config.reports_steps {
            let routine = purpose.routine();
            let method = cx.kind.method_name(routine);
            self.report(cx, Some(key), EventKind::TurnBegan { turn: id.number, routine, method });
        }
        let running = Running { key: key.clone(), began: cx.now, purpose, must_run_once: false };
        self.running.insert(id, running);
        let entity = self.entity_id(key);
        // Mix in the epoch, because two runs of a node can share a seed but never an epoch.
        let seed = cx.random.draw() ^ hash64(&self.epoch().to_be_bytes());
        let epoch = self.epoch();
        let cause =
            cx.kind.keeps_history().then(|| self.cause_of(key, &work)).flatten().map(Box::new);
        let feeds = self.feeds.of(key);
        let activation = self.activation(key);
        Turn {
            id,
            entity,
            work,
            value: activation.begin_turn(),
            state: activation.record().state().cloned(),
            epoch,
            generation: activation.record().generation(),
            cause,
            seed,
            feeds,
            context: None,
            deadline: cx.now + cx.kind.config().turn_timeout,
        }
    }

    /// Returns `None` for work that comes from a request.
    fn cause_of(&self, key: &Key, work: &Work) -> Option<TurnCause> {
        let envelope = match work {
            Work::Call { .. } | Work::Edit(_) => return None,
            Work::Start | Work::Stop => return Some(TurnCause::Hook),
            Work::Timer(timer, _) => return Some(TurnCause::Timer(timer.name.clone())),
            Work::Message(_) => self.inboxes.first(key).expect("its message stays").1.envelope(),
        };
        Some(match (envelope.sender.clone(), envelope.job.clone()) {
            (None, _) => TurnCause::Caller { by: None, idempotency_key: None },
            (Some(sender), Some(job)) if sender == self.name_of(key) => TurnCause::Job(job),
            (Some(sender), _) if matches!(envelope.exchange, Exchange::Reply { .. }) => {
                TurnCause::Reply(sender)
            }
            (Some(sender), job) => TurnCause::Sender(sender, job),
        })
    }
}

fn cause_of_request(request: &Request) -> TurnCause {
    match &request.attempt {
        Some(attempt) => {
            TurnCause::Job(String::from_utf8_lossy(EntityGeneration::split(&attempt.job).1).into())
        }
        None => TurnCause::Caller {
            by: request.by.as_deref().cloned(),
            idempotency_key: request.action.message().and_then(|(_, key)| key.cloned()),
        },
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
        Action::Repair(row, _) if role_of(row).is_some() => rows.push(row.clone()),
        Action::Repair(..) => return Err(Response::Exists(false)),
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
