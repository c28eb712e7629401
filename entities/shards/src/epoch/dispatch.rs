//! Decides what each entity does next, and begins its turns. `delivery` has the special steps for
//! timers and messages.

use alloc::boxed::Box;
use alloc::string::String;
use core::mem;
use core::time::Duration;

use ordu_core::internal::hash64;
use ordu_core::{Blob, Time};

use crate::calls::dedup::DedupResult;
use crate::calls::idempotency::INCOMPARABLE;
use crate::calls::protocol::{Action, Request, Response};
use crate::epoch::deletions::EXISTED;
use crate::epoch::row_work::{damaged, is_current, lookup};
use crate::epoch::{Purpose, Running, RunningCall, ShardEpoch};
use crate::interface::event::{EventKind, Routine};
use crate::interface::{IncomingRequest, Output, Shell, Turn, TurnCause, TurnId, Work};
use crate::ownership::release::{OldestTurn, Release};
use crate::rollback::RollbackCause;
use crate::rows::{EntityGeneration, SEND_IDS};
use crate::store::Key;
use crate::stored_calls::message::Exchange;
use crate::turns::context::Context;
use crate::turns::gate::{Held, Waiter};
use crate::turns::idle::IdleEntity;
use crate::turns::waiting_requests::{Content, Mail, Queued, window_of};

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
    /// Puts an entity to sleep after its running turn.
    pub(crate) fn put_to_sleep(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        if let Some(entity) = self.activations.get_mut(key) {
            entity.ask_to_sleep();
            self.advance(cx, key);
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

    pub(super) fn purpose_of(&self, key: &Key) -> Option<&Purpose<S>> {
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

    fn decide_next(&self, cx: &mut Context<'_, S>, key: &Key) -> Next {
        let Some(entity) = self.activations.get(key) else { return Next::Wait };
        if entity.is_running() {
            return Next::Wait;
        }
        // This precedes the mail, or an entity that always has mail would never sleep.
        if entity.wants_to_sleep() {
            return Next::Sleep;
        }
        // The next turn may crash the node, so the commit that records it must be durable first.
        // `Block` is right here, because each accepted commit advances the blocked entities.
        if !self.commits.is_confirmed(entity.recorded_in()) {
            return Next::Block;
        }
        // The first message cannot run until the read shows whether a timer precedes it. Mail is
        // not ordered by that read, and can go ahead.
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
            // All work needs the record (rule 1). `handle_record` advances the entity again.
            Some(_) if entity.is_loading() => Next::Wait,
            Some((routine, next)) if self.admits(cx, routine, entity.is_awake()) => next,
            // A closed shard still admits short turns, so those come first. After them, the stop
            // hook must run even if mail is left, because the end of the epoch would skip it.
            _ if is_closed && owes_stop_hook => Next::Sleep,
            Some(_) => Next::Block,
            // A message still waits for that read, so the entity must not become idle or be
            // removed.
            None if reads_timers => Next::Wait,
            None => Next::Rest,
        }
    }

    /// Returns whether work that runs `method` may start now. Nothing starts while the shard is
    /// congested or halted, and a release in progress restricts which turns do.
    pub(super) fn admits(
        &self,
        cx: &mut Context<'_, S>,
        method: Option<Routine>,
        is_awake: bool,
    ) -> bool {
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
        // This is a retry whose reply is too large for the record. Only the record could name its
        // row, so pin that now. The request stays first, and is dispatched again after the read.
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
        // Wake the entity only for a method that will run, so that retries and late requests cost
        // no start hook. The request stays in the mailbox until the hook has ended.
        if will_run && content.method().is_some() && !entity.is_awake() {
            return self.wake(cx, key, Some(sequence_number), Some(queued.arrival.context.clone()));
        }
        let Some(Content::Request(queued)) = self.mailboxes.remove(cx.budget, key, sequence_number)
        else {
            panic!("the mail is that request");
        };
        let Queued { arrival, idempotency_key, rows, .. } = *queued;
        // `known_response` has read these rows, so they could not be unpinned earlier.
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
        // This follows the known response, which needs no turn and so is never shed. `TooLate`
        // reveals no state, so it need not pass the gate.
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

    pub(super) fn wake(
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
    pub(super) fn begin_turn(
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
            is_redacted: activation.record().is_redacted(),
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
