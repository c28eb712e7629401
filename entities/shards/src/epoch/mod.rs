//! One epoch of one shard on this node. All its entities end with it.
//!
//! This file has the life of the epoch, and the answers of the store. `dispatch` begins turns, and
//! `staging` ends them.

mod dispatch;
mod staging;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::{Map, Set};
use ordu_core::{Blob, Time, WallTime};

use crate::bounds::Bounds;
use crate::calls::idempotency::IdempotencyKey;
use crate::calls::protocol::{CallId, Response};
use crate::commits::commit_queue::CommitQueue;
use crate::commits::store_client::{Completion, EpochId, Query, Reader};
use crate::interface::event::{
    EventKind, KindReport, LargeEntity, Loss, MailboxView, Presence, Report, Routine,
};
use crate::interface::{EntityId, Output, Shell, TurnId};
use crate::ownership::history::{Evidence, Finding, History};
use crate::ownership::release::Release;
use crate::records::entity_record::{ENTITY_BYTES_MAX, EntityRecord};
use crate::records::largest::Largest;
use crate::records::shard_record::{LiveShardRecord, ShardRecord};
use crate::rows::{Rows, WAITING_JOBS};
use crate::store::{Commit, CommitId, DueRow, Key, Page, Read, Selection, Shard};
use crate::stored_calls::crash_scan::CrashScan;
use crate::stored_calls::due_index::{Band, is_entity_of};
use crate::stored_calls::inbox_scheduler::Inboxes;
use crate::stored_calls::message::{EntityName, inbox_rows};
use crate::stored_calls::timer_queue::TimerQueue;
use crate::turns::activation::Activation;
use crate::turns::context::Context;
use crate::turns::followers::Followers;
use crate::turns::gate::{Abandoned, Held, Waiter};
use crate::turns::kind::KindState;
use crate::turns::waiting_requests::{Content, Mailboxes};

/// How often [`ShardEpoch::keep_house`] runs.
pub(crate) const HOUSEKEEPING_PERIOD: Duration = Duration::from_secs(1);

/// How long a released shard waits for one operation of the store. Another node may reach it.
const STORE_WAIT_MAX: Duration = Duration::from_secs(5);

/// The size from which an entity shows in the report.
const LARGE_BYTES: usize = ENTITY_BYTES_MAX / 4 * 3;

pub(crate) struct ShardEpoch<S: Shell> {
    id: EpochId,
    shard: Shard,
    phase: Phase,
    own: OwnRecord,
    /// The last commit of the shard that the store has confirmed to this epoch.
    last: CommitId,
    evidence: Evidence,
    activations: Map<Key, Box<Activation<S::Value>>>,
    mailboxes: Mailboxes<S>,
    /// The oldest turn is first.
    running: Map<TurnId, Running<S>>,
    /// The finished turns that reply later.
    replying: Map<TurnId, (Key, Waiter<S>)>,
    followers: Followers<S>,
    /// The entities with mail that wait for the commit queue, or because of the release.
    blocked: Set<Key>,
    commits: CommitQueue<Held<S>>,
    timers: TimerQueue,
    /// The entities with a job that waits to begin.
    jobs: TimerQueue,
    crashes: CrashScan,
    inboxes: Inboxes<Waiter<S>>,
    release: Option<Release>,
    /// The entities that a closing shard has not yet asked to run their stop hooks.
    unstopped: Vec<Key>,
    largest: Largest,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Leaves the shard to another owner for a while.
    Waiting {
        until: Time,
    },
    Opening {
        since: Time,
    },
    Open {
        epoch: u64,
    },
    Fenced,
}

/// The record of the shard itself. No entity is read before it.
enum OwnRecord {
    Unread,
    Reading,
    Known(LiveShardRecord),
    Damaged(String),
}

/// A turn that the shell runs.
struct Running<S: Shell> {
    key: Key,
    began: Time,
    purpose: Purpose<S>,
    has_called: bool,
}

enum Purpose<S: Shell> {
    /// Wakes the entity for the mail with this ticket, which stays in the mailbox. Without a
    /// ticket, it wakes for the first message of its inbox.
    Start {
        mail: Option<u64>,
    },
    Call(RunningCall<S>),
    Timer,
    /// Handles the first message of the inbox, which stays there meanwhile.
    Message,
    Stop,
}

struct RunningCall<S: Shell> {
    waiter: Waiter<S>,
    routine: Routine,
    id: CallId,
    idempotency_key: Option<IdempotencyKey>,
}

impl<S: Shell> Purpose<S> {
    fn routine(&self) -> Routine {
        match self {
            Self::Start { .. } => Routine::Start,
            Self::Call(call) => call.routine,
            Self::Timer => Routine::Timer,
            Self::Message => Routine::Message,
            Self::Stop => Routine::Stop,
        }
    }

    fn into_waiter(self) -> Option<Waiter<S>> {
        match self {
            Self::Call(RunningCall { waiter, .. }) => Some(waiter),
            Self::Start { .. } | Self::Timer | Self::Message | Self::Stop => None,
        }
    }
}

impl<S: Shell> ShardEpoch<S> {
    pub(crate) fn new(
        id: EpochId,
        shard: Shard,
        opens_at: Time,
        evidence: Evidence,
        bounds: Bounds,
    ) -> Self {
        Self {
            id,
            shard,
            phase: Phase::Waiting { until: opens_at },
            own: OwnRecord::Unread,
            last: CommitId::default(),
            evidence,
            activations: Map::new(),
            mailboxes: Mailboxes::new(),
            running: Map::new(),
            replying: Map::new(),
            followers: Followers::new(),
            blocked: Set::new(),
            commits: CommitQueue::new(bounds),
            timers: TimerQueue::new(Band::Timers, Blob::default(), bounds.due_page),
            jobs: TimerQueue::new(Band::Jobs, [WAITING_JOBS].into(), bounds.due_page),
            crashes: CrashScan::new(bounds.due_page),
            inboxes: Inboxes::new(bounds),
            release: None,
            unstopped: Vec::new(),
            largest: Largest::default(),
        }
    }

    pub(crate) fn id(&self) -> EpochId {
        self.id
    }

    pub(crate) fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Makes the requests to the store that the last input has caused.
    pub(crate) fn poll_store(&mut self, cx: &mut Context<'_, S>) {
        if matches!(self.phase, Phase::Waiting { until } if until <= cx.now) {
            self.phase = Phase::Opening { since: cx.now };
            cx.store.open(self.id, self.shard.clone(), self.evidence.leaps());
        }
        if !self.is_open() {
            return;
        }
        if matches!(self.own, OwnRecord::Unread) {
            self.own = OwnRecord::Reading;
            self.read(cx, &self.shard.own_key(), Selection::One(Blob::default()), Reader::Shard);
        }
        // No work may precede the check of the history (rule 12).
        if !matches!(self.own, OwnRecord::Reading) && !self.is_halted() {
            self.find_work(cx);
        }
        if self.commits.announce(cx.now) {
            cx.store.announce_commit(self.id);
        }
    }

    fn find_work(&mut self, cx: &mut Context<'_, S>) {
        let knows_members = cx.outputs.attempts().knows_members();
        let crashes = knows_members.then(|| self.crashes.poll_query(cx.now, &self.shard)).flatten();
        let queries = [
            (Band::Timers, self.timers.poll_query(cx.wall, &self.shard)),
            (Band::Jobs, self.jobs.poll_query(cx.wall, &self.shard)),
            (Band::Attempts, crashes),
            (Band::Messages, self.inboxes.poll_query(&self.shard)),
        ];
        for (band, query) in queries {
            if let Some(query) = query {
                cx.store.find_due(self.id, band, query);
            }
        }
        while let Some((key, rows)) = self.inboxes.poll_read() {
            self.read(cx, &key, rows, Reader::Inbox);
        }
    }

    fn load(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        self.read(cx, key, Selection::One(Blob::default()), Reader::Activation);
    }

    /// Reads rows as all staged turns have left them. If the last write of one row is among
    /// them, its reader continues before this returns.
    fn read(&mut self, cx: &mut Context<'_, S>, key: &Key, rows: Selection, reader: Reader) {
        assert!(self.is_open(), "rule 1: a read follows the open");
        let unconfirmed = match reader {
            Reader::Shard | Reader::Activation => Vec::new(),
            Reader::Request(_)
            | Reader::Turn { .. }
            | Reader::Follower(_)
            | Reader::Cleanup
            | Reader::Inbox => self.commits.unconfirmed(key, &rows),
        };
        let is_known = matches!(rows, Selection::One(_)) && !unconfirmed.is_empty();
        let read = Read { shard: self.shard.clone(), key: key.clone(), rows };
        let query = Query { read, reader, unconfirmed, after: self.last };
        if is_known {
            let ticket = cx.tickets.next();
            self.handle_rows(cx, query, ticket, Vec::new());
        } else {
            cx.store.read(self.id, query);
        }
    }

    pub(crate) fn handle_read(
        &mut self,
        cx: &mut Context<'_, S>,
        turn: TurnId,
        number: u64,
        rows: Selection,
    ) {
        if let Some(key) = self.running.get(&turn).map(|running| running.key.clone()) {
            self.read(cx, &key, rows, Reader::Turn { turn, number });
        }
    }

    pub(crate) fn waits_for(&self, query: &Query) -> bool {
        let key = &query.read.key;
        match query.reader {
            Reader::Shard | Reader::Cleanup | Reader::Inbox => true,
            Reader::Activation => {
                self.activations.get(key).is_some_and(|entity| entity.is_loading())
            }
            Reader::Request(ticket) => self.mailboxes.contains(key, ticket),
            Reader::Turn { turn, .. } => self.is_running(turn),
            Reader::Follower(turn) => self.followers.is_reading(turn),
        }
    }

    /// Seals the batch that was announced.
    pub(crate) fn take_commit(&mut self) -> Commit {
        let (sequence, mut writes) = self.commits.send(&self.shard);
        // The first write takes the history along (rule 12).
        if let (1, [_, ..], OwnRecord::Known(own)) = (sequence, &writes[..], &self.own) {
            let own_id = self.shard.record_id(self.shard.own_key());
            if writes.iter().all(|(id, _)| *id != own_id) {
                writes.push((own_id, Some(own.encode())));
            }
        }
        Commit { shard: self.shard.clone(), epoch: self.epoch(), sequence, writes }
    }

    pub(crate) fn handle_completion(&mut self, cx: &mut Context<'_, S>, completion: Completion) {
        match completion {
            Completion::Opened { epoch } => {
                assert!(matches!(self.phase, Phase::Opening { .. }), "an epoch opens once");
                self.phase = Phase::Open { epoch };
                self.report_step(cx, None, EventKind::Opened { epoch });
            }
            // The rows can be newer than the entities in memory (rule 1).
            Completion::Read { page, .. } if page.epoch != self.epoch() => {
                self.phase = Phase::Fenced
            }
            // The rows can be older than answered turns (rule 11).
            Completion::Read { query, page, .. } if page.last < query.after => {
                self.phase = Phase::Fenced
            }
            Completion::Read { query, ticket, page: Page { last, rows, .. } } => {
                if last.epoch < self.epoch() && self.last < last {
                    self.last = last;
                    cx.outputs.push(Output::Confirmed(self.shard.clone(), last));
                }
                self.handle_rows(cx, query, ticket, rows);
            }
            Completion::Accepted(commit) => self.handle_accepted(cx, commit),
            Completion::Refused { is_in_doubt } => {
                self.phase = Phase::Fenced;
                let refused = self.commits.take_sent();
                self.abandon(cx, refused, Loss::Fenced, is_in_doubt);
            }
            Completion::Due(band, page) => self.handle_due(cx, band, page),
        }
    }

    fn handle_due(&mut self, cx: &mut Context<'_, S>, band: Band, page: Vec<DueRow>) {
        match band {
            Band::Timers => self.timers.handle_page(page, &self.shard),
            Band::Jobs => self.jobs.handle_page(page, &self.shard),
            Band::Attempts => {
                let is_gone = |runner| cx.outputs.attempts().is_gone(runner);
                for key in self.crashes.handle_page(page, &self.shard, is_gone) {
                    self.enqueue(cx, &key, cx.now, Content::JobLost);
                }
            }
            Band::Messages => self.inboxes.handle_page(page, &self.shard),
        }
    }

    pub(crate) fn handle_hint(&mut self, keys: &[Key]) {
        for key in keys.iter().filter(|key| is_entity_of(&self.shard, key)) {
            self.inboxes.hint(key);
        }
    }

    pub(crate) fn handle_lost_member(&mut self) {
        self.crashes.repeat();
    }

    /// Takes what the store has `found` for the read with `ticket`.
    fn handle_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        query: Query,
        ticket: u64,
        found: Vec<(Blob, Blob)>,
    ) {
        if !self.waits_for(&query) {
            return;
        }
        let Query { read: Read { key, rows: selection, .. }, reader, unconfirmed, .. } = query;
        let rows = Rows::from_page(&selection, found).after(&selection, unconfirmed);
        let only = |mut rows: Rows| rows.found.pop().map(|(_, bytes)| bytes);
        match reader {
            Reader::Shard => self.handle_own_record(cx, only(rows)),
            Reader::Activation => self.handle_record(cx, &key, ticket, only(rows)),
            Reader::Request(mail) => self.handle_lookup(cx, &key, mail, only(rows)),
            Reader::Turn { turn, number } => cx.outputs.push(Output::Rows { turn, number, rows }),
            Reader::Follower(turn) => {
                let reply = self.followers.handle_rows(turn, rows.found);
                self.commits.hold(reply.expect("the follower waits"));
            }
            Reader::Cleanup => {
                let Selection::Range { range, .. } = selection else {
                    panic!("a cleanup reads a range");
                };
                self.handle_cleanup_rows(cx, &key, &range, rows);
            }
            Reader::Inbox => match selection {
                Selection::Range { range, .. } => self.handle_inbox_rows(cx, &key, &range, &rows),
                Selection::One(_) => self.repair_message(cx, &key, only(rows)),
            },
        }
    }

    fn handle_own_record(&mut self, cx: &mut Context<'_, S>, bytes: Option<Blob>) {
        let record = bytes.as_deref().map_or(Ok(ShardRecord::default()), ShardRecord::decode);
        self.own = match record {
            Ok(record) => OwnRecord::Known(LiveShardRecord::new(cx.now, record)),
            Err(reason) => OwnRecord::Damaged(format!("the record of its shard: {reason}")),
        };
        self.check_history(&cx.config.bounds);
        if !self.is_open() {
            return;
        }
        if self.is_halted() {
            self.report(cx, None, EventKind::Halted);
            self.refuse_waiting(cx);
        }
        for key in Vec::from_iter(self.activations.keys().cloned()) {
            self.load(cx, &key);
        }
    }

    /// Compares the history in the store with the commits that nodes have seen (rules 12 and 13).
    fn check_history(&mut self, bounds: &Bounds) {
        let end = self.end_of_history();
        let OwnRecord::Known(own) = &mut self.own else { return };
        own.history_mut().begin(self.last, end.epoch, bounds);
        match self.evidence.judge(own.history(), end) {
            Finding::Complete => (),
            Finding::Doubtful => self.phase = Phase::Fenced,
            Finding::Lost => {
                own.history_mut().halt();
                self.commits.write([(self.shard.own_key(), Blob::default(), Some(own.encode()))]);
            }
        }
    }

    fn refuse_waiting(&mut self, cx: &mut Context<'_, S>) {
        let refusal = self.refusal().expect("the shard is halted");
        while let Some((key, queued)) = self.mailboxes.pop_request(cx.budget) {
            cx.outputs.respond(queued.arrival.caller, refusal.clone());
            self.advance(cx, &key);
        }
        for waiter in self.inboxes.take_repairs() {
            cx.outputs.respond(waiter.caller, refusal.clone());
        }
    }

    /// Ends the epoch if it lacks `commit`. The next one finds out whether the store does too.
    pub(crate) fn handle_seen(&mut self, commit: CommitId) {
        let OwnRecord::Known(own) = &self.own else { return self.evidence.add(commit) };
        if !self.is_halted() && own.history().lacks(commit, self.end_of_history()) {
            self.evidence.add(commit);
            self.phase = Phase::Fenced;
        }
    }

    /// The response passes the gate, so a loss that the shard has not noticed yet interrupts it.
    pub(crate) fn accept_loss(&mut self, cx: &mut Context<'_, S>, waiter: Waiter<S>) {
        if matches!(self.own, OwnRecord::Unread | OwnRecord::Reading) {
            let trouble = cx.store.trouble(cx.now);
            let response = trouble.map_or(Response::NotOwner, Response::StoreUnavailable);
            return cx.outputs.respond(waiter.caller, response);
        }
        let was_halted = self.is_halted();
        if was_halted {
            *self.own_record().history_mut() = History::default();
            let row = self.own_record().encode();
            self.commits.write([(self.shard.own_key(), Blob::default(), Some(row))]);
            self.report(cx, None, EventKind::LossAccepted);
        }
        self.commits.hold(Held::Response(waiter, Response::Exists(was_halted)));
    }

    /// Returns the commits that the next epoch must find.
    pub(crate) fn take_evidence(&mut self) -> Evidence {
        self.evidence.add(self.last);
        mem::take(&mut self.evidence)
    }

    /// Returns the response to each request, if the epoch serves none.
    fn refusal(&self) -> Option<Response> {
        if matches!(self.phase, Phase::Fenced) {
            return Some(Response::NotOwner);
        }
        self.is_halted().then(|| Response::WritesLost(self.shard.to_string()))
    }

    fn is_halted(&self) -> bool {
        matches!(&self.own, OwnRecord::Known(own) if own.history().is_halted())
    }

    fn end_of_history(&self) -> CommitId {
        self.last.max(CommitId { epoch: self.epoch(), sequence: 0 })
    }

    fn handle_record(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        ticket: u64,
        bytes: Option<Blob>,
    ) {
        if !self.activation(key).accepts_read(ticket) {
            return;
        }
        let record = match (&self.own, &bytes) {
            (OwnRecord::Known(own), None) => Ok(EntityRecord::empty(own.low_watermark())),
            (OwnRecord::Known(_), Some(bytes)) => {
                EntityRecord::decode(bytes).map_err(|reason| format!("its record: {reason}"))
            }
            (OwnRecord::Damaged(reason), _) => Err(reason.clone()),
            // The record is read again after that of the shard.
            (OwnRecord::Unread | OwnRecord::Reading, _) => return,
        };
        match &record {
            Ok(record) => self.largest.note(key, record.size()),
            Err(reason) => self.report(cx, Some(key), EventKind::RecordDamaged(reason.clone())),
        }
        self.activation(key).load(ticket, record, bytes.map_or(0, |bytes| bytes.len()));
        for mail in self.mailboxes.tickets(key) {
            self.look_up(cx, key, mail);
        }
        self.advance(cx, key);
    }

    fn handle_accepted(&mut self, cx: &mut Context<'_, S>, commit: Commit) {
        let Commit { epoch, sequence, writes, .. } = commit;
        assert_eq!(epoch, self.epoch(), "rule 3: only a commit of this epoch opens its gate");
        if !writes.is_empty() {
            self.last = CommitId { epoch, sequence };
            self.report_step(cx, None, EventKind::Committed { epoch, sequence });
        }
        for held in self.commits.confirm(cx.now, sequence) {
            held.pass(&self.shard, cx.outputs);
        }
        let inbox = inbox_rows();
        for (id, row) in writes {
            // Only a message can belong to another shard.
            if inbox.contains(&id.row) {
                let handled = &mut cx.totals.handled_messages;
                *handled = handled.saturating_add(row.is_none().into());
                continue;
            }
            let due = row.and_then(|row| row.due);
            self.timers.handle_write(&id.key, &id.row, due);
            self.jobs.handle_write(&id.key, &id.row, due);
            if id.is_record() {
                // An entity that sleeps has stayed only for this write.
                self.advance(cx, &id.key);
            }
        }
        self.advance_blocked(cx);
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) has work, or the next timer falls due.
    pub(crate) fn poll_timeout(&self, now: Time, wall: WallTime) -> Option<Time> {
        let open = if let Phase::Waiting { until } = self.phase { Some(until) } else { None };
        let due = [self.timers.next_due(), self.jobs.next_due()].into_iter().flatten();
        let timer = due.filter(|due| wall < *due).min().map(|due| now + due.since(wall));
        let release = self.release.as_ref().map(|release| release.next_check(now));
        [open, timer, release, self.mailboxes.next_expiry()].into_iter().flatten().min()
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context<'_, S>) {
        self.refuse_expired(cx);
        self.advance_blocked(cx);
    }

    pub(crate) fn keep_house(&mut self, cx: &mut Context<'_, S>) {
        match &mut self.own {
            // An operator may have repaired it.
            OwnRecord::Damaged(_) => self.own = OwnRecord::Unread,
            OwnRecord::Known(own) if self.release.is_none() => {
                if let Some(row) = own.poll_save(cx.now, cx.kind.config().idempotency_retention) {
                    self.commits.write([(self.shard.own_key(), Blob::default(), Some(row))]);
                }
            }
            OwnRecord::Known(_) | OwnRecord::Unread | OwnRecord::Reading => (),
        }
        let is_running =
            |key: &_| self.activations.get(key).is_some_and(|found| found.is_running());
        self.inboxes.keep_house(cx.now, is_running);
        for reply in self.followers.take_quiet(cx.now) {
            self.commits.hold(reply);
        }
        for caller in self.followers.take_late(cx.now) {
            let trouble = cx.store.trouble(cx.now);
            cx.outputs
                .respond(caller, trouble.map_or(Response::TooLate, Response::StoreUnavailable));
        }
        self.tell_store_trouble(cx);
    }

    /// Tells callers what is wrong with the store, shortly before they would give up.
    fn tell_store_trouble(&mut self, cx: &mut Context<'_, S>) {
        if !self.commits.is_congested(cx.now) {
            return;
        }
        let Some(reason) = cx.store.trouble(cx.now) else { return };
        let soon = cx.now + HOUSEKEEPING_PERIOD + HOUSEKEEPING_PERIOD / 4;
        let ends_soon =
            |held: &Held<S>| matches!(held, Held::Response(waiter, _) if waiter.deadline <= soon);
        for held in self.commits.withdraw(ends_soon) {
            if let Held::Response(waiter, _) = held {
                cx.outputs.respond(waiter.caller, Response::StoreUnavailable(reason.clone()));
            }
        }
    }

    /// Lets an idle owner learn that it is fenced. It would miss the timers of the other one.
    pub(crate) fn check_epoch(&mut self) {
        if self.is_open() {
            self.commits.check_epoch();
        }
    }

    pub(crate) fn release(&mut self, release: Release) {
        match &mut self.release {
            Some(earlier) => earlier.shorten(&release),
            None => self.release = Some(release),
        }
    }

    pub(crate) fn is_releasing(&self) -> bool {
        self.release.is_some()
    }

    /// Brings a release forward. Returns why the epoch must [end](Self::end) now.
    pub(crate) fn poll_end(&mut self, cx: &mut Context<'_, S>) -> Option<Loss> {
        if matches!(self.phase, Phase::Fenced) {
            return Some(Loss::Fenced);
        }
        let release = self.release.as_mut()?;
        if release.is_overdue(cx.now) {
            return Some(Loss::Released);
        }
        if release.poll_close(cx.now, !self.running.is_empty()) && cx.kind.config().has_stop_hook {
            self.unstopped = self.activations.keys().cloned().collect();
        }
        while self.running.len() < cx.config.bounds.stop_hooks
            && let Some(key) = self.unstopped.pop()
        {
            self.advance(cx, &key);
        }
        (self.running.is_empty() && !self.waits_for_store(cx.now)).then_some(Loss::Released)
    }

    fn waits_for_store(&self, now: Time) -> bool {
        // An open that takes effect after the release would fence the next owner.
        if let Phase::Opening { since } = self.phase {
            return now.since(since) < STORE_WAIT_MAX;
        }
        self.commits.has_work() && self.commits.waited(now) < STORE_WAIT_MAX
    }

    /// Drops all entities, and sends their callers to the next owner. Returns what still waits for
    /// the commit that is on its way.
    pub(crate) fn end(mut self, cx: &mut Context<'_, S>, loss: Loss) -> Vec<Held<S>> {
        for (turn, running) in mem::take(&mut self.running) {
            cx.kind.end_turn(running.purpose.routine());
            cx.outputs.push(Output::Cancel(turn));
            self.report(cx, Some(&running.key), EventKind::TurnLost(loss));
            if let Some(waiter) = running.purpose.into_waiter() {
                // The turn cannot commit, but its own I/O may have run.
                cx.outputs.respond(waiter.caller, Response::Interrupted);
            }
        }
        for key in &self.unstopped {
            if self.activations.get(key).is_some_and(|entity| entity.is_awake()) {
                self.report(cx, Some(key), EventKind::TurnLost(loss));
            }
        }
        for (turn, (key, waiter)) in mem::take(&mut self.replying) {
            cx.outputs.push(Output::Cancel(turn));
            self.report(cx, Some(&key), EventKind::ReplyLost(loss));
            cx.outputs.respond(waiter.caller, Response::Interrupted);
        }
        while let Some((_, queued)) = self.mailboxes.pop_request(cx.budget) {
            cx.outputs.respond(queued.arrival.caller, Response::NotOwner);
        }
        for caller in self.followers.take_callers() {
            cx.outputs.respond(caller, Response::Interrupted);
        }
        for entity in self.activations.values_mut() {
            entity.end_idle(cx.kind.idle_mut());
            cx.outputs.drop_value(entity.take_value());
        }
        for waiter in self.inboxes.end(cx.inbox_bytes) {
            cx.outputs.respond(waiter.caller, Response::NotOwner);
        }
        cx.kind.timers().give_back(self.timers.firing());
        cx.kind.jobs().give_back(self.jobs.firing());
        let sent = self.commits.take_sent();
        let (unsettled, mut abandoned): (_, Vec<_>) =
            sent.into_iter().partition(Held::outlives_epoch);
        abandoned.extend(self.commits.withdraw(|_| true));
        self.abandon(cx, abandoned, loss, false);
        match loss {
            Loss::Fenced => self.report(cx, None, EventKind::Fenced),
            Loss::Released | Loss::Stopped => self.report_step(cx, None, EventKind::Released),
        }
        unsettled
    }

    fn abandon(
        &self,
        cx: &mut Context<'_, S>,
        outputs: Vec<Held<S>>,
        loss: Loss,
        may_have_committed: bool,
    ) {
        let why = Abandoned { now: cx.now, shard: &self.shard, loss, may_have_committed };
        for held in outputs {
            held.abandon(&why, cx.outputs);
        }
    }

    pub(crate) fn mailboxes(&self, now: Time) -> impl Iterator<Item = MailboxView> {
        self.mailboxes.lengths().map(move |(key, length, since)| MailboxView {
            shard: self.shard.clone(),
            key: key.bytes().clone(),
            length,
            waited: now.since(since),
        })
    }

    pub(crate) fn add_to(&self, report: &mut Report, wall: WallTime) {
        report.halted.extend(self.is_halted().then(|| self.shard.clone()));
        report.awake += self.activations.len();
        if let Some((count, reason)) = self.timers.overdue(wall, self.shard.kind()) {
            report.overdue_timers += count;
            report.overdue_reason = Some(reason);
        }
        if let Some((count, reason)) = self.jobs.failures(self.shard.kind()) {
            report.failing_jobs += count;
            report.failing_job_reason = Some(reason);
        }
        report.failed_messages.extend(self.inboxes.failed().cloned());
        let delay = self.inboxes.oldest().map_or(Duration::ZERO, |sent_at| wall.since(sent_at));
        report.message_delay = report.message_delay.max(delay);
        if let OwnRecord::Known(own) = &self.own {
            report.receivers.extend_from_slice(own.receivers());
        }
        for (key, bytes) in self.largest.iter().filter(|(_, bytes)| LARGE_BYTES < *bytes) {
            if report.largest.as_ref().is_none_or(|largest| largest.bytes < bytes) {
                let shard = self.shard.clone();
                report.largest = Some(LargeEntity { shard, key: key.bytes().clone(), bytes });
            }
        }
    }

    pub(crate) fn add_to_kind(&self, report: &mut KindReport, wall: WallTime) {
        report.shards += 1;
        report.awake += self.activations.len();
        report.waiting += self.mailboxes.lengths().map(|(_, length, _)| length).sum::<usize>();
        let delay = self.inboxes.oldest().map_or(Duration::ZERO, |sent_at| wall.since(sent_at));
        report.message_delay = report.message_delay.max(delay);
        report.largest.extend(self.largest.iter().map(|(key, bytes)| (key.bytes().clone(), bytes)));
        for (key, reason) in self.jobs.reasons().iter().chain(self.timers.reasons()) {
            report.failing.push((key.bytes().clone(), reason.clone()));
        }
        for message in self.inboxes.failed() {
            let reason = format!("message {:?}: {}", message.method, message.cause);
            report.failing.push((message.to.key.bytes().clone(), reason));
        }
    }

    pub(crate) fn presence(&self, now: Time, kind: &KindState, key: &Key) -> Presence {
        let turn = self.running.values().find(|turn| turn.key == *key).map(|turn| {
            let routine = turn.purpose.routine();
            let method = kind.method_name(routine).map(|name| format!("the method {name:?}"));
            (method.unwrap_or_else(|| routine.to_string()), now.since(turn.began))
        });
        let mailbox = self.mailboxes.lengths().find(|(other, ..)| *other == key);
        Presence {
            is_awake: turn.is_some() || self.activations.get(key).is_some_and(|own| own.is_awake()),
            turn,
            waiting: mailbox.map_or(0, |(_, length, _)| length),
            timer_failure: self.timers.reasons().get(key).cloned(),
        }
    }

    fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
    }

    fn epoch(&self) -> u64 {
        let Phase::Open { epoch } = self.phase else { panic!("rule 1: work follows the open") };
        epoch
    }

    fn own_record(&mut self) -> &mut LiveShardRecord {
        let OwnRecord::Known(own) = &mut self.own else {
            panic!("rule 4: the record of the shard precedes all others");
        };
        own
    }

    fn activation(&mut self, key: &Key) -> &mut Activation<S::Value> {
        self.activations.get_mut(key).expect("an entity stays while it has mail or a turn")
    }

    fn entity_id(&self, key: &Key) -> EntityId {
        EntityId { key: key.clone(), shard: self.shard.clone() }
    }

    fn name_of(&self, key: &Key) -> EntityName {
        EntityName { kind: self.shard.shared_kind(), key: key.clone() }
    }

    fn report(&self, cx: &mut Context<'_, S>, key: Option<&Key>, kind: EventKind) {
        cx.outputs.report(cx.now, &self.shard, key, kind);
    }

    fn report_step(&self, cx: &mut Context<'_, S>, key: Option<&Key>, kind: EventKind) {
        if cx.config.reports_steps {
            self.report(cx, key, kind);
        }
    }
}
