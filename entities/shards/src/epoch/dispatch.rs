//! The way from a mailbox or an inbox to a turn: what each entity does next.

use alloc::boxed::Box;
use alloc::format;
use core::mem;
use core::time::Duration;

use ordu_core::internal::hash64;
use ordu_core::messages::shedding::latest_start;
use ordu_core::{Blob, DiscardCause, Time};

use crate::calls::dedup::Recall;
use crate::calls::idempotency::{IdempotencyKey, Lookup};
use crate::calls::protocol::{Action, CallId, Response};
use crate::commits::commit_queue::Changes;
use crate::commits::store_client::Reader;
use crate::epoch::{OwnRecord, Purpose, Running, RunningCall, ShardEpoch};
use crate::interface::event::{EventKind, Routine};
use crate::interface::{Arrival, Output, Shell, Turn, TurnId, Work};
use crate::ownership::release::{OldestTurn, Release};
use crate::records::entity_record::Chore;
use crate::rows::Rows;
use crate::store::{Key, RowRange, Selection};
use crate::stored_calls::inbox_scheduler::Repair;
use crate::stored_calls::message::{FailedMessage, inbox_rows};
use crate::turns::activation::Activation;
use crate::turns::context::Context;
use crate::turns::gate::Waiter;
use crate::turns::idle::IdleEntity;
use crate::turns::waiting_requests::{Content, Mail, Queued, REQUEST_BYTES};

/// The reply that the dedup table keeps for the deletion of an entity that existed.
const EXISTED: &[u8] = &[1];

/// What an entity does next.
enum Step {
    /// It goes to sleep, with its stop hook if it has one.
    Sleep,
    /// It handles the mail with this ticket.
    Dispatch { ticket: u64 },
    /// It handles the first message of its inbox.
    Deliver,
    /// It must read the idempotency key of the mail with this ticket.
    LookUp { ticket: u64 },
    /// It has no mail.
    Rest,
    /// It has mail, but the shard admits no such turn now.
    Block,
    /// Its turn runs, or a row that it needs is on its way.
    Wait,
}

impl<S: Shell> ShardEpoch<S> {
    pub(crate) fn handle_request(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        arrival: Arrival<S>,
    ) {
        self.handle_seen(arrival.request.seen);
        if let Some(refusal) = self.refusal() {
            return cx.outputs.respond(arrival.caller, refusal);
        }
        if let Action::Repair { message: row, discards } = arrival.request.action {
            let ticket = cx.tickets.next();
            let waiter = Waiter { caller: arrival.caller, deadline: arrival.deadline, ticket };
            return self.queue_repair(cx, key, Repair { row, discards, waiter });
        }
        if !self.mailboxes.has_room(cx.budget, key, &arrival) {
            return cx.outputs.respond(arrival.caller, Response::MailboxFull);
        }
        let mut idempotency = None;
        if let Some((message, Some(name))) = arrival.request.action.message() {
            idempotency = Some((IdempotencyKey::new(name, message), Lookup::Unread));
        }
        let is_delayed = self.activations.get(key).is_some_and(|entity| entity.is_running())
            || self.mailboxes.first(key).is_some()
            || self.commits.is_congested(cx.now);
        let since = arrival.at;
        let queued = Box::new(Queued { arrival, idempotency, is_delayed });
        self.enqueue(cx, key, since, Content::Request(queued));
    }

    fn queue_repair(&mut self, cx: &mut Context<'_, S>, key: &Key, repair: Repair<Waiter<S>>) {
        if !inbox_rows().contains(&repair.row) {
            cx.outputs.respond(repair.waiter.caller, Response::Exists(false));
        } else if let Some(refused) = self.inboxes.push_repair(key, repair) {
            cx.outputs.respond(refused.waiter.caller, Response::MailboxFull);
        }
    }

    /// A timer that could not run does not count, because it would take the room of other shards.
    pub(crate) fn has_due_timer(&self, cx: &mut Context<'_, S>) -> bool {
        self.timers.next_due().is_some_and(|due| due <= cx.wall)
            && self.admits(cx, Some(Routine::Timer), false)
    }

    pub(crate) fn fire_timer(&mut self, cx: &mut Context<'_, S>) {
        let key = self.timers.pop();
        cx.kind.timers().take();
        self.enqueue(cx, &key, cx.now, Content::Timer);
    }

    pub(crate) fn has_due_job(&self, cx: &mut Context<'_, S>) -> bool {
        self.jobs.next_due().is_some_and(|due| due <= cx.wall)
            && cx.outputs.attempts().may_begin()
            && self.admits(cx, None, true)
    }

    pub(crate) fn fire_job(&mut self, cx: &mut Context<'_, S>) {
        let key = self.jobs.pop();
        cx.kind.jobs().take();
        self.enqueue(cx, &key, cx.now, Content::JobDue);
    }

    pub(super) fn enqueue(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        since: Time,
        content: Content<S>,
    ) {
        let ticket = cx.tickets.next();
        let has_key = content.lookup().is_some();
        self.mailboxes.push(cx.budget, key, Mail { ticket, since, content });
        if has_key {
            self.look_up(cx, key, ticket);
        }
        self.activate(cx, key, ticket);
    }

    /// Lets an entity look at work that has come with `ticket`.
    fn activate(&mut self, cx: &mut Context<'_, S>, key: &Key, ticket: u64) {
        if let Some(entity) = self.activations.get_mut(key) {
            entity.end_idle(cx.kind.idle_mut());
            return self.advance(cx, key);
        }
        self.activations.insert(key.clone(), Box::new(Activation::new(ticket)));
        if matches!(self.own, OwnRecord::Known(_) | OwnRecord::Damaged(_)) {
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
        let clocks = (cx.now, cx.wall);
        for failed in self.inboxes.handle_rows(key, clocks, (range, rows), cx.inbox_bytes) {
            let id = self.shard.row_id(key.clone(), failed.row);
            let message = FailedMessage::from_row(id, &failed.bytes, cx.wall, failed.cause);
            self.inboxes.note_failure(message);
        }
        if self.inboxes.first(key).is_some() {
            let ticket = cx.tickets.next();
            self.activate(cx, key, ticket);
        }
    }

    /// Reads the idempotency key of a request while that waits, so that no turn waits for it.
    pub(super) fn look_up(&mut self, cx: &mut Context<'_, S>, key: &Key, mail: u64) {
        let Some(entity) = self.activations.get(key).filter(|entity| !entity.is_loading()) else {
            return;
        };
        let Some((own, lookup @ Lookup::Unread)) = self.mailboxes.idempotency(key, mail) else {
            return;
        };
        if entity.sound_record().is_some_and(|record| record.cleanup().has_keys()) {
            *lookup = Lookup::Reading;
            let row = Selection::One(own.row().clone());
            self.read(cx, key, row, Reader::Request(mail));
        } else {
            *lookup = Lookup::Known(None);
        }
    }

    pub(super) fn handle_lookup(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        mail: u64,
        bytes: Option<Blob>,
    ) {
        let is_next = self.mailboxes.is_next(key, mail);
        // Otherwise a turn has written the row since the read began.
        if let Some((_, lookup @ Lookup::Reading)) = self.mailboxes.idempotency(key, mail) {
            // The budget of the mailboxes has no room for large replies, so these are read again.
            let fits = is_next || bytes.as_ref().is_none_or(|bytes| bytes.len() <= REQUEST_BYTES);
            *lookup = if fits { Lookup::Known(bytes) } else { Lookup::Unread };
        }
        if is_next {
            self.advance(cx, key);
        }
    }

    /// Puts an entity to sleep after its running turn.
    pub(crate) fn put_to_sleep(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        if let Some(entity) = self.activations.get_mut(key) {
            entity.ask_to_sleep();
            self.advance(cx, key);
        }
    }

    /// Answers the requests that can no longer be handled in time, also those of a stuck entity.
    pub(super) fn refuse_expired(&mut self, cx: &mut Context<'_, S>) {
        while self.mailboxes.next_expiry().is_some_and(|expiry| expiry <= cx.now)
            && let Some((key, queued)) = self.mailboxes.pop_request(cx.budget)
        {
            let is_reading = matches!(queued.idempotency, Some((_, Lookup::Reading)));
            let waits_for_store = is_reading
                || self.activation(&key).is_loading()
                || self.commits.is_congested(cx.now);
            let trouble = if waits_for_store { cx.store.trouble(cx.now) } else { None };
            let response = trouble.map_or(Response::TooLate, Response::StoreUnavailable);
            cx.outputs.respond(queued.arrival.caller, response);
            self.advance(cx, &key);
        }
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
        loop {
            match self.next_step(cx, key) {
                Step::Sleep => self.sleep(cx, key),
                Step::Dispatch { ticket } => self.dispatch(cx, key, ticket),
                Step::Deliver => self.deliver(cx, key),
                Step::LookUp { ticket } => self.look_up(cx, key, ticket),
                Step::Rest => return self.rest(cx, key),
                Step::Block => {
                    self.blocked.insert(key.clone());
                    return;
                }
                Step::Wait => return,
            }
        }
    }

    fn next_step(&self, cx: &mut Context<'_, S>, key: &Key) -> Step {
        let Some(entity) = self.activations.get(key) else { return Step::Wait };
        let errand = self.mailboxes.first_errand(key).filter(|_| !entity.is_loading());
        if let Some(errand) = errand.filter(|errand| !self.must_wait_for_turn(cx, key, errand)) {
            match (self.admits(cx, None, true), step_of(errand)) {
                (false, _) if entity.is_running() => return Step::Block,
                (false, _) | (true, Step::Wait) => (),
                (true, step) => return step,
            }
        }
        if entity.is_running() {
            return Step::Wait;
        }
        if entity.wants_to_sleep() {
            return Step::Sleep;
        }
        let has_message = self.inboxes.first(key).is_some();
        let mail = self.mailboxes.first(key).filter(|_| !(has_message && entity.prefers_message()));
        let next = match mail {
            Some(mail) => Some((mail.content.method(), step_of(mail))),
            None => has_message.then_some((Some(Routine::Message), Step::Deliver)),
        };
        let is_closed = self.release.as_ref().is_some_and(Release::is_closed);
        let owes_stop_hook = entity.is_awake() && cx.kind.config().has_stop_hook;
        match next {
            Some(_) if entity.is_loading() => Step::Wait,
            Some((routine, step)) if self.admits(cx, routine, entity.is_awake()) => step,
            _ if is_closed && owes_stop_hook => Step::Sleep,
            Some(_) => Step::Block,
            None => Step::Rest,
        }
    }

    /// Returns whether `errand` is a send that must not overtake the running call (rule 4): either
    /// both have the same idempotency key, or the dedup table could only make room for the send by
    /// raising a watermark above that call.
    fn must_wait_for_turn(&self, cx: &Context<'_, S>, key: &Key, errand: &Mail<S>) -> bool {
        let Content::Request(queued) = &errand.content else { return false };
        let request = &queued.arrival.request;
        let Action::Send { .. } = request.action else { return false };
        let Some(running) = self.running_call(key) else { return false };
        let running_key = running.idempotency_key.as_ref().map(IdempotencyKey::row);
        if running_key.is_some() && running_key == errand.content.idempotency_row() {
            return true;
        }
        let calls = self.activations[key].record().calls();
        calls.would_pass(
            cx.wall,
            request.id.keeping_open(running.id),
            running.id,
            &cx.config.bounds,
        )
    }

    /// Returns the call for which the entity `key` is running a turn.
    pub(super) fn running_call(&self, key: &Key) -> Option<&RunningCall<S>> {
        if !self.activations[key].is_running() {
            return None;
        }
        match &self.running.values().find(|turn| turn.key == *key)?.purpose {
            Purpose::Call(call) => Some(call),
            Purpose::Start { .. } | Purpose::Timer | Purpose::Message | Purpose::Stop => None,
        }
    }

    /// Returns whether an entity may handle mail now that runs `method`.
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
        self.blocked.remove(key);
        let shard = self.id.shard;
        let entity = self.activation(key);
        if !entity.is_awake() {
            // The next read must find its last write (rule 1).
            let last_write = entity.last_write();
            if !entity.is_cleaning() && self.commits.is_confirmed(last_write) {
                self.activations.remove(key);
            }
        } else if !entity.is_idle() {
            let entry =
                IdleEntity { shard, key: key.clone(), since: cx.now, bytes: entity.bytes() };
            entity.begin_idle(cx.kind.idle_mut(), cx.tickets.next(), entry);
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

    /// Handles the mail with `ticket`, or wakes the entity for it.
    fn dispatch(&mut self, cx: &mut Context<'_, S>, key: &Key, ticket: u64) {
        let entity = &self.activations[key];
        let content = &self.mailboxes.get(key, ticket).expect("the entity has that mail").content;
        let queued = match content {
            Content::Request(queued) => queued,
            Content::Timer => return self.dispatch_timer(cx, key, ticket),
            Content::JobDue => {
                self.mailboxes.remove(cx.budget, key, ticket);
                return self.begin_due_jobs(cx, key);
            }
            Content::JobLost => {
                self.mailboxes.remove(cx.budget, key, ticket);
                return self.recover_jobs(cx, key);
            }
        };
        let latest_start = self.latest_start(entity, queued);
        let is_late = latest_start <= cx.now;
        let known = known_response(entity, queued);
        if known.is_none() && !is_late && content.method().is_some() && !entity.is_awake() {
            return self.wake(cx, key, Some(ticket), Some(queued.arrival.context.clone()));
        }
        let Some(Content::Request(queued)) = self.mailboxes.remove(cx.budget, key, ticket) else {
            panic!("the mail is that request");
        };
        let Queued { arrival, idempotency, .. } = *queued;
        let idempotency_key = idempotency.map(|(own, _)| own);
        let Arrival { request, method, deadline, caller, context, .. } = arrival;
        let waiter = Waiter { caller, deadline, ticket };
        if let Some(response) = known {
            return self.answer(cx, key, waiter, response);
        }
        if is_late {
            return cx.outputs.respond(waiter.caller, Response::TooLate);
        }
        let id = request.id;
        let routine = Routine::Method(method);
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
            Action::Send { call, .. } => {
                // The outcome of a job follows what the job has sent, so both have one sender.
                let sender = request.attempt.map(|_| self.name_of(key));
                let request = RunningCall { waiter, routine, id, idempotency_key };
                return self.store_message(cx, key, request, sender, call);
            }
            Action::Report(attempt, report) => {
                return self.handle_job_report(cx, key, waiter, attempt, report);
            }
            Action::CancelJob(name) => {
                return self.repair_job(cx, key, waiter, |jobs| jobs.cancel(&name));
            }
            Action::RetryJob(name) => {
                let now = cx.wall;
                return self.repair_job(cx, key, waiter, |jobs| jobs.end_pause(&name, now));
            }
            Action::Repair { .. } => unreachable!("a repair waits in the inbox"),
        };
        turn.context = Some(context);
        cx.outputs.push(Output::Run(turn));
    }

    /// Handles the first message of an entity, or wakes the entity for it.
    fn deliver(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let entity = &self.activations[key];
        let (row, envelope) = self.inboxes.first(key).expect("the entity has a message");
        if let Some(reason) = entity.damage().cloned() {
            return self.postpone_message(cx, key, &DiscardCause::Undecodable { reason });
        }
        if envelope.is_stale(entity.record().life()) {
            let (row, _) = self.inboxes.pop(key, true, cx.inbox_bytes);
            self.commits.write([(key.clone(), row, None)]);
            return;
        }
        if !entity.is_awake() {
            return self.wake(cx, key, None, None);
        }
        let work = Work::Message(Box::new(envelope.delivery(row.clone())));
        let turn = self.begin_turn(cx, key, Purpose::Message, work);
        cx.outputs.push(Output::Run(turn));
    }

    /// A request that nothing has delayed gets its chance, however slow the last turns were. So the
    /// typical time recovers.
    fn latest_start(&self, entity: &Activation<S::Value>, queued: &Queued<S>) -> Time {
        let Arrival { at, deadline, method, .. } = queued.arrival;
        if !queued.is_delayed {
            return latest_start(at, deadline, Duration::ZERO);
        }
        let turn = entity.service_times().recent(at, Routine::Method(method));
        latest_start(at, deadline, turn.saturating_add(self.commits.typical_latency()))
    }

    fn delete(&mut self, cx: &mut Context<'_, S>, key: &Key, call: CallId, waiter: Waiter<S>) {
        let entity = self.activation(key);
        cx.outputs.drop_value(entity.take_value());
        let record = entity.record_mut();
        let generation = record.generation();
        let existed = record.delete(cx.wall);
        let reply = if existed { Blob::from(EXISTED) } else { Blob::default() };
        record.calls_mut().insert(cx.wall, call, generation, Some(reply), &cx.config.bounds);
        record.plan_reply_removal(cx.wall);
        let sequence = self.write(cx, key, Changes::default());
        for reply in self.followers.handle_change(key, |_| true) {
            self.commits.hold(reply);
        }
        let epoch = self.epoch();
        self.report_step(cx, Some(key), EventKind::DeletionStaged { call, epoch, sequence });
        self.answer(cx, key, waiter, Response::Exists(existed));
    }

    fn dispatch_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, ticket: u64) {
        let entity = &self.activations[key];
        if let Some(reason) = entity.damage().cloned() {
            self.mailboxes.remove(cx.budget, key, ticket);
            return self.skip_timer(cx, key, reason);
        }
        let record = entity.record();
        let chore = record.next_chore().filter(|(due, _)| *due <= cx.wall).map(|(_, chore)| chore);
        if chore == Some(Chore::Timer) && !entity.is_awake() {
            return self.wake(cx, key, Some(ticket), None);
        }
        self.mailboxes.remove(cx.budget, key, ticket);
        match chore {
            Some(Chore::Timer) => (),
            Some(Chore::Cleanup) => return self.begin_cleanup(cx, key),
            Some(Chore::Deadline) => {
                self.write(cx, key, Changes::default());
                return self.finish_timer(cx, key);
            }
            Some(Chore::Removal) => {
                self.remove_record(cx, key, Changes::default());
                return self.finish_timer(cx, key);
            }
            None => return self.finish_timer(cx, key),
        }
        // The record keeps the timer until its turn has succeeded.
        let mut timers = record.timers().clone();
        let work = Work::Timer(timers.fire_first(cx.wall));
        let mut turn = self.begin_turn(cx, key, Purpose::Timer, work);
        turn.timers = timers;
        cx.outputs.push(Output::Run(turn));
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
    ) -> Box<Turn<S>> {
        let id = TurnId { number: cx.tickets.next(), shard: self.id.shard };
        if cx.config.reports_steps {
            let routine = purpose.routine();
            let method = cx.kind.method_name(routine);
            self.report(cx, Some(key), EventKind::TurnBegan { turn: id.number, routine, method });
        }
        let running = Running { key: key.clone(), began: cx.now, purpose, has_called: false };
        self.running.insert(id, running);
        let entity = self.entity_id(key);
        // Two runs of a node can have one seed, but never one epoch.
        let seed = cx.random.draw() ^ hash64(&self.epoch().to_be_bytes());
        let activation = self.activation(key);
        Box::new(Turn {
            id,
            entity,
            work,
            value: activation.begin_turn(),
            state: activation.record().state().cloned(),
            timers: activation.record().timers().clone(),
            generation: activation.record().generation(),
            seed,
            context: None,
            deadline: cx.now + cx.kind.config().turn_timeout,
        })
    }
}

/// Returns the next step for `mail`, once its entity may handle it.
fn step_of<S: Shell>(mail: &Mail<S>) -> Step {
    match mail.content.lookup() {
        Some(Lookup::Unread) => Step::LookUp { ticket: mail.ticket },
        Some(Lookup::Reading) => Step::Wait,
        Some(Lookup::Known(_)) | None => Step::Dispatch { ticket: mail.ticket },
    }
}

/// Returns the response to a request that must not run, such as a repeated one (rule 4).
fn known_response<S: Shell>(entity: &Activation<S::Value>, queued: &Queued<S>) -> Option<Response> {
    if let Some(reason) = entity.damage().cloned() {
        return Some(Response::Discarded(DiscardCause::Undecodable { reason }));
    }
    let request = &queued.arrival.request;
    let mut recall = entity.record().calls().recall(request.id);
    // The row of a key can have a reply that the table has dropped.
    if let (Recall::New | Recall::Handled(None), Some((key, Lookup::Known(Some(bytes))))) =
        (&recall, &queued.idempotency)
    {
        recall = match key.recall(bytes) {
            Ok(recall) => recall,
            Err(reason) => {
                let reason = format!("the row of the idempotency key: {reason}");
                return Some(Response::Discarded(DiscardCause::Undecodable { reason }));
            }
        };
    }
    let is_superseded = |attempt| !entity.record().jobs().admits(attempt);
    match recall {
        Recall::New => request.attempt.is_some_and(is_superseded).then_some(Response::Superseded),
        Recall::Handled(_) if matches!(request.action, Action::Send { .. }) => {
            Some(Response::Reply(Blob::default()))
        }
        Recall::Handled(Some(reply)) if request.action == Action::Delete => {
            Some(Response::Exists(*reply == *EXISTED))
        }
        Recall::Handled(Some(reply)) => Some(Response::Reply(reply)),
        Recall::Handled(None) => Some(Response::ReplyLost(
            "the entity has handled it, but has not kept the reply".into(),
        )),
        Recall::BelowWatermark(low_watermark) => Some(Response::BelowWatermark(low_watermark)),
        Recall::KeyReused => Some(Response::KeyReused),
    }
}
