//! One epoch of one shard on this node. When the epoch ends, all its entities are dropped from
//! memory.
//!
//! This file handles the epoch's life cycle and the store's responses. The others are:
//!
//! | file | concern |
//! |---|---|
//! | `dispatch`, `staging` | begins turns; ends them |
//! | `order` | decides between timers and messages |
//! | `commands`, `growth` | what a turn does to stored calls; whether a full store refuses it |
//! | `transaction` | the one path of all writes |
//! | `row_work`, `jobs` | the transactions that need no turn; those of jobs |
//! | `steps` | reads the steps of jobs |
//! | `notes` | tells the history about ended jobs and repairs |
//! | `deletions` | lets a deletion wait for earlier messages |
//! | `maintenance` | cleanup, deadlines and lost attempts |
//! | `reports` | what operators see |

mod commands;
mod deletions;
mod dispatch;
mod growth;
mod jobs;
mod maintenance;
mod notes;
mod order;
mod reports;
mod row_work;
mod staging;
mod steps;
mod transaction;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::{Map, Set, hash64};
use ordu_core::{Blob, Time, WallTime};

use crate::bounds::Bounds;
use crate::calls::idempotency::IdempotencyKey;
use crate::calls::protocol::{EntityCallId, Response};
use crate::commits::commit_queue::CommitQueue;
use crate::commits::pinned_rows::PinnedRows;
use crate::commits::store_client::{Completion, EpochId, PendingRead, ReadPurpose, Scan};
use crate::epoch::maintenance::Maintenance;
use crate::epoch::steps::StepReads;
use crate::epoch::transaction::{Draft, Transaction};
use crate::interface::event::{AbortCause, EventKind, Routine};
use crate::interface::{Control, EntityId, Finished, Output, Shell, TurnId};
use crate::ownership::history::{HistoryCheck, ObservedCommits};
use crate::ownership::release::Release;
use crate::records::entity_record::EntityRecord;
use crate::records::largest::Largest;
use crate::records::shard_record::{LiveShardRecord, ShardRecord};
use crate::rows::{DEADLINES, JOBS, MESSAGES, Rows, SEND_IDS, TIMERS};
use crate::store::{Commit, CommitId, DueRow, Key, Page, Read, Selection, Shard};
use crate::stored_calls::due_timers::DueTimers;
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::inbox_scheduler::Inboxes;
use crate::stored_calls::job::BACKOFF;
use crate::stored_calls::message::is_message;
use crate::stored_calls::queue::{Queue, is_entity_of};
use crate::stored_calls::row::CallRow;
use crate::stored_calls::scanner::Scanner;
use crate::stored_calls::stuck::StuckCalls;
use crate::stored_calls::suspects::{Failover, Suspects};
use crate::stored_calls::view::CallRole;
use crate::turns::activation::Activation;
use crate::turns::context::Context;
use crate::turns::feeds::Feeds;
use crate::turns::gate::{Abandoned, Held, Waiter};
use crate::turns::read_gate::ReadGate;
use crate::turns::waiting_requests::{Content, Mailboxes};

/// How often [`ShardEpoch::keep_house`] runs.
pub(crate) const HOUSEKEEPING_PERIOD: Duration = Duration::from_secs(1);

/// How long a shard that is being released waits for a store operation. It then gives up, because
/// the next owner may have a better connection.
const STORE_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) struct ShardEpoch<S: Shell> {
    id: EpochId,
    shard: Shard,
    phase: Phase,
    own: OwnRecord,
    /// The last commit of the shard that the store has confirmed to this epoch.
    last: CommitId,
    observed: ObservedCommits,
    activations: Map<Key, Box<Activation<S::Value>>>,
    /// The work that can write the record of its entity, and so runs one piece at a time.
    mailboxes: Mailboxes<S>,
    /// The work that writes only rows, and so waits for no turn.
    row_work: Mailboxes<S>,
    /// The deletions that wait for earlier messages, before they join their mailboxes.
    deletions: Mailboxes<S>,
    pinned: PinnedRows,
    /// The turns whose code has returned, and whose commands wait for rows.
    finishing: Map<Key, Finishing<S>>,
    /// The oldest turn is first.
    running: Map<TurnId, Running<S>>,
    /// The finished turns that reply later.
    replying: Map<TurnId, (Key, Waiter<S>)>,
    feeds: Feeds<S>,
    /// The entities with mail that wait for the commit queue, or because of the release.
    blocked: Set<Key>,
    commits: CommitQueue<Held<S>>,
    reads: ReadGate<S>,
    timers: Scanner,
    jobs: Scanner,
    maintenance: Maintenance,
    due_timers: DueTimers,
    inboxes: Inboxes,
    step_reads: StepReads,
    /// How many jobs have a permit, and wait for their rows.
    starting_jobs: usize,
    stuck: StuckCalls,
    suspects: Suspects,
    opened_at: Time,
    release: Option<Release>,
    /// The entities that a closing shard has not yet asked to run their stop hooks.
    unstopped: Vec<Key>,
    largest: Largest,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Waits before opening the shard, which gives a competing owner time to make progress.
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

/// The shard's own record, which must be read before any entity is loaded.
enum OwnRecord {
    Unread,
    Reading,
    Known(LiveShardRecord),
    Damaged(String),
}

impl OwnRecord {
    fn is_read(&self) -> bool {
        matches!(self, Self::Known(_) | Self::Damaged(_))
    }

    fn known(&mut self) -> &mut LiveShardRecord {
        let Self::Known(own) = self else {
            panic!("rule 4: the record of the shard precedes all others");
        };
        own
    }

    fn is_paused(&self, key: &Key) -> bool {
        matches!(self, Self::Known(own) if own.pauses().contains(key))
    }

    fn are_all_paused(&self) -> bool {
        matches!(self, Self::Known(own) if own.pauses().all)
    }
}

/// A turn that the shell runs.
struct Running<S: Shell> {
    key: Key,
    began: Time,
    purpose: Purpose<S>,
    /// Whether the call id must be committed even if nothing changed, so that a retry cannot run
    /// again. This is set if the turn made an outgoing call or was rolled back.
    must_run_once: bool,
}

struct Finishing<S: Shell> {
    turn: TurnId,
    value: Option<S::Value>,
    finished: Finished<S>,
    /// The rows that the turn has pinned. The first `known` of them have been loaded.
    rows: Vec<Blob>,
    known: usize,
}

enum Purpose<S: Shell> {
    /// Wakes the entity for the mail with this sequence number, which stays in the mailbox. Without
    /// a sequence number, it wakes for the first message of its inbox.
    Start {
        mail: Option<u64>,
    },
    Call(RunningCall<S>),
    /// Handles this timer, which has fired at this time.
    Timer(Box<CallRow>, WallTime),
    /// Handles the first message of the inbox, which stays in the inbox until the turn ends.
    Message,
    Stop,
}

struct RunningCall<S: Shell> {
    waiter: Waiter<S>,
    routine: Routine,
    id: EntityCallId,
    idempotency_key: Option<IdempotencyKey>,
}

impl<S: Shell> Purpose<S> {
    fn routine(&self) -> Routine {
        match self {
            Self::Start { .. } => Routine::Start,
            Self::Call(call) => call.routine,
            Self::Timer(..) => Routine::Timer,
            Self::Message => Routine::Message,
            Self::Stop => Routine::Stop,
        }
    }

    fn into_waiter(self) -> Option<Waiter<S>> {
        match self {
            Self::Call(RunningCall { waiter, .. }) => Some(waiter),
            Self::Start { .. } | Self::Timer(..) | Self::Message | Self::Stop => None,
        }
    }
}

impl<S: Shell> ShardEpoch<S> {
    pub(crate) fn new(
        id: EpochId,
        shard: Shard,
        opens_at: Time,
        observed: ObservedCommits,
        failover: Failover,
        bounds: Bounds,
    ) -> Self {
        Self {
            id,
            shard,
            phase: Phase::Waiting { until: opens_at },
            own: OwnRecord::Unread,
            last: CommitId::default(),
            observed,
            activations: Map::new(),
            mailboxes: Mailboxes::new(),
            row_work: Mailboxes::new(),
            deletions: Mailboxes::new(),
            pinned: PinnedRows::default(),
            finishing: Map::new(),
            running: Map::new(),
            replying: Map::new(),
            feeds: Feeds::new(),
            blocked: Set::new(),
            commits: CommitQueue::new(bounds),
            reads: ReadGate::new(),
            timers: Scanner::new(Queue::Timers, bounds.due_page),
            jobs: Scanner::new(Queue::Jobs, bounds.due_page),
            maintenance: Maintenance::new(bounds.due_page),
            due_timers: DueTimers::new(bounds.due_page),
            inboxes: Inboxes::new(bounds),
            step_reads: StepReads::default(),
            starting_jobs: 0,
            stuck: StuckCalls::default(),
            suspects: Suspects::new(failover),
            opened_at: opens_at,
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
            cx.store.open(cx.now, self.id, self.shard.clone(), self.observed.jumps());
        }
        if !self.is_open() {
            return;
        }
        if matches!(self.own, OwnRecord::Unread) {
            self.own = OwnRecord::Reading;
            self.read(
                cx,
                &self.shard.own_key(),
                Selection::One(Blob::default()),
                ReadPurpose::Shard,
            );
        }
        // No work may precede the check of the history (rule 12).
        if matches!(self.own, OwnRecord::Known(_)) && !self.is_halted() && cx.kind.config().has_code
        {
            self.find_work(cx);
        }
        if self.commits.announce(cx.now) {
            cx.store.announce_commit(cx.now, self.id, self.commits.is_check());
        }
        if self.reads.begin_check(cx.now) {
            let check = Commit::new(
                self.shard.clone(),
                self.epoch(),
                self.commits.next_sequence(),
                Vec::new(),
            );
            cx.store.check(cx.now, self.id, check);
        }
    }

    fn find_work(&mut self, cx: &mut Context<'_, S>) {
        self.begin_maintenance(cx);
        let mut scan = |scan, query| {
            if let Some(query) = query {
                cx.store.find_due(cx.now, self.id, scan, query);
            }
        };
        let shard = &self.shard;
        for (queue, query) in self.maintenance.poll_queries(cx.wall, shard) {
            scan(Scan::Queue(queue), query);
        }
        if self.own.are_all_paused() {
            return;
        }
        while self.due_timers.has_capacity()
            && let Some(timer) = self.timers.pop_due(cx.wall)
        {
            if CallRole::of(&timer.row) == Some(CallRole::Timer) && !self.holds_calls_of(&timer.key)
            {
                self.due_timers.add(timer);
            }
        }
        scan(Scan::Queue(Queue::Timers), self.timers.poll_query(cx.wall, shard));
        scan(Scan::Queue(Queue::Jobs), self.jobs.poll_query(cx.wall, shard));
        scan(Scan::Queue(Queue::Messages), self.inboxes.poll_query(cx.wall, shard));
        while let Some((key, query)) = self.due_timers.poll_query(shard) {
            scan(Scan::Backlog(key), Some(query));
        }
        self.read_inboxes(cx);
    }

    /// Returns whether the timers and messages of an entity must stay in the store for now.
    fn holds_calls_of(&self, key: &Key) -> bool {
        self.own.is_paused(key) || self.suspects.is_on_hold(key)
    }

    /// Looks again for the stored calls that the shard has skipped.
    fn rescan(&mut self) {
        self.timers.restart();
        self.jobs.restart();
        self.inboxes.rescan();
    }

    /// Schedules a rescan to retry a damaged row, which an upgrade or an operator may fix.
    fn rescan_later(&mut self, cx: &Context<'_, S>) {
        let at = cx.wall.saturating_add(BACKOFF.max);
        self.timers.rescan(at);
        self.jobs.rescan(at);
        self.maintenance.rescan(at);
    }

    pub(crate) fn handle_probation_end(&mut self) {
        if self.suspects.take_deferred() {
            self.rescan();
        }
    }

    /// Returns whether a pinned row is known. Otherwise makes sure that it is being read.
    fn load_row(&mut self, cx: &mut Context<'_, S>, key: &Key, row: &Blob) -> bool {
        if self.pinned.is_unread(key, row) && self.is_open() && self.own.is_read() {
            let selection = Selection::One(row.clone());
            if let Some((_, bytes)) = self.commits.unconfirmed(key, &selection).pop() {
                self.pinned.set(key, row, bytes.as_ref());
            } else {
                let sequence_number = cx.sequencer.next();
                self.pinned.begin_read(key, row, sequence_number);
                self.read(cx, key, selection, ReadPurpose::Pinned(sequence_number));
            }
        }
        self.pinned.is_known(key, row)
    }

    fn load_rows(&mut self, cx: &mut Context<'_, S>, key: &Key, rows: &[Blob]) -> bool {
        rows.iter().filter(|row| !self.load_row(cx, key, row)).count() == 0
    }

    /// Pins rows, and begins to read them.
    fn pin(&mut self, cx: &mut Context<'_, S>, key: &Key, rows: &[Blob]) {
        for row in rows {
            self.pinned.pin(key, row);
            self.load_row(cx, key, row);
        }
    }

    fn unpin(&mut self, key: &Key, rows: &[Blob]) {
        for row in rows {
            self.pinned.unpin(key, row);
        }
    }

    fn transaction<'a, 'c>(
        &'a mut self,
        cx: &'a mut Context<'c, S>,
        key: &Key,
    ) -> Transaction<'a, 'c, S> {
        Transaction {
            cx,
            entity: self.name_of(key),
            shard: &self.shard,
            epoch: self.id,
            own: self.own.known(),
            commits: &mut self.commits,
            pinned: &mut self.pinned,
            stuck: &mut self.stuck,
            suspects: &mut self.suspects,
            draft: Draft::default(),
        }
    }

    fn write_own_record(&mut self) {
        let record = self.own.known().encode();
        self.commits.write([(self.shard.own_key(), Blob::default(), Some(record))]);
    }

    fn load(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        self.read(cx, key, Selection::One(Blob::default()), ReadPurpose::Activation);
    }

    /// Reads rows with all staged writes applied. If a single row is requested and has a staged
    /// write, the store is skipped and the result is handled before this method returns.
    fn read(&mut self, cx: &mut Context<'_, S>, key: &Key, rows: Selection, reader: ReadPurpose) {
        assert!(self.is_open(), "rule 1: a read follows the open");
        let unconfirmed = match reader {
            ReadPurpose::Shard | ReadPurpose::Activation | ReadPurpose::Pinned(_) => Vec::new(),
            ReadPurpose::Deletion(_)
            | ReadPurpose::Turn { .. }
            | ReadPurpose::Subscriber(_)
            | ReadPurpose::Cleanup
            | ReadPurpose::Inbox
            | ReadPurpose::Timers(_)
            | ReadPurpose::Steps(_) => self.commits.unconfirmed(key, &rows),
        };
        let is_known = matches!(rows, Selection::One(_)) && !unconfirmed.is_empty();
        let read = Read { shard: self.shard.clone(), key: key.clone(), rows };
        let query = PendingRead { read, reader, unconfirmed, after: self.last };
        if is_known {
            let sequence_number = cx.sequencer.next();
            self.handle_rows(cx, query, sequence_number, Vec::new());
        } else {
            cx.store.read(cx.now, self.id, query);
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
            self.read(cx, &key, rows, ReadPurpose::Turn { turn, number });
        }
    }

    pub(crate) fn waits_for(&self, query: &PendingRead) -> bool {
        let key = &query.read.key;
        match query.reader {
            ReadPurpose::Shard | ReadPurpose::Cleanup | ReadPurpose::Inbox => true,
            ReadPurpose::Activation => {
                self.activations.get(key).is_some_and(|entity| entity.is_loading())
            }
            ReadPurpose::Pinned(sequence_number) => {
                let Selection::One(row) = &query.read.rows else { return false };
                self.pinned.awaits(key, row, sequence_number)
            }
            ReadPurpose::Deletion(sequence_number) => self.deletions.contains(key, sequence_number),
            ReadPurpose::Timers(lookup) => self.timer_read(key) == Some(lookup),
            ReadPurpose::Steps(lookup) => self.step_reads.waits_for(key, lookup),
            ReadPurpose::Turn { turn, .. } => self.is_running(turn),
            ReadPurpose::Subscriber(turn) => self.feeds.is_reading(turn),
        }
    }

    /// Returns whether the batch that was announced has no writes.
    pub(crate) fn only_checks(&self) -> bool {
        self.commits.is_check()
    }

    /// Seals the batch that was announced.
    pub(crate) fn take_commit(&mut self) -> Commit {
        let own_writes = self.commits.own_writes();
        let (sequence, mut writes) = self.commits.send(&self.shard);
        // These messages were inserted by their senders' commits, which this shard's epoch does not
        // fence. So the store must check that the rows still exist (rule 6).
        let expected = (0..own_writes).filter(|index| is_message(&writes[*index].0.row)).collect();
        // The first commit with writes also saves the shard record, with its history (rule 12).
        if let (1, [_, ..], OwnRecord::Known(own)) = (sequence, &writes[..], &self.own) {
            let own_id = self.shard.record_id(self.shard.own_key());
            if writes.iter().all(|(id, _)| *id != own_id) {
                writes.push((own_id, Some(own.encode())));
            }
        }
        Commit {
            shard: self.shard.clone(),
            epoch: self.epoch(),
            sequence,
            writes,
            expected,
            grows: self.commits.grows(),
        }
    }

    pub(crate) fn handle_completion(&mut self, cx: &mut Context<'_, S>, completion: Completion) {
        match completion {
            Completion::Opened { epoch } => {
                assert!(matches!(self.phase, Phase::Opening { .. }), "an epoch opens once");
                self.phase = Phase::Open { epoch };
                self.report_step(cx, None, EventKind::Opened { epoch });
            }
            // The epoch has changed, so the rows may be newer than the entities in memory (rule 1).
            Completion::Read { page, .. } if page.epoch != self.epoch() => {
                self.phase = Phase::Fenced
            }
            // The store lacks a confirmed commit, so the rows may predate acknowledged turns
            // (rule 11).
            Completion::Read { query, page, .. } if page.last < query.after => {
                self.phase = Phase::Fenced
            }
            Completion::Read { query, sequence_number, page: Page { last, rows, .. } } => {
                if last.epoch < self.epoch() && self.last < last {
                    self.last = last;
                    cx.outputs.push(Output::Confirmed(self.shard.clone(), last));
                }
                self.reads.prove(sequence_number, cx.outputs);
                self.handle_rows(cx, query, sequence_number, rows);
            }
            Completion::Checked { sequence_number, is_accepted: true } => {
                self.reads.end_check();
                self.reads.prove(sequence_number, cx.outputs);
            }
            Completion::Checked { is_accepted: false, .. } => self.phase = Phase::Fenced,
            Completion::Accepted(commit) => self.handle_accepted(cx, commit),
            Completion::Refused { is_in_doubt } => {
                self.phase = Phase::Fenced;
                let refused = self.commits.take_sent();
                self.abandon(cx, refused, AbortCause::Fenced, is_in_doubt);
            }
            Completion::Due(scan, page) => self.handle_due(scan, page),
        }
    }

    fn handle_due(&mut self, scan: Scan, page: Vec<DueRow>) {
        match scan {
            Scan::Queue(Queue::Timers) => self.timers.handle_page(page, &self.shard),
            Scan::Queue(Queue::Jobs) => self.jobs.handle_page(page, &self.shard),
            Scan::Queue(queue @ (Queue::Maintenance | Queue::Watched)) => {
                self.maintenance.handle_page(queue, page, &self.shard)
            }
            Scan::Queue(Queue::Messages) => self.inboxes.handle_page(page, &self.shard),
            Scan::Backlog(key) => self.due_timers.handle_page(&key, page),
        }
    }

    pub(crate) fn handle_hint(&mut self, keys: &[Key]) {
        for key in keys.iter().filter(|key| is_entity_of(&self.shard, key)) {
            self.inboxes.hint(key);
        }
    }

    pub(crate) fn handle_lost_member(&mut self) {
        self.maintenance.rescan_watched();
    }

    /// Takes what the store has `found` for the read with `sequence_number`.
    fn handle_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        query: PendingRead,
        sequence_number: u64,
        found: Vec<(Blob, Blob)>,
    ) {
        if !self.waits_for(&query) {
            return;
        }
        let PendingRead { read: Read { key, rows: selection, .. }, reader, unconfirmed, .. } =
            query;
        let rows = Rows::from_page(&selection, found).after(&selection, unconfirmed);
        let only = |mut rows: Rows| rows.found.pop().map(|(_, bytes)| bytes);
        match reader {
            ReadPurpose::Shard => self.handle_own_record(cx, only(rows)),
            ReadPurpose::Activation => self.handle_record(cx, &key, sequence_number, only(rows)),
            ReadPurpose::Pinned(_) => {
                let Selection::One(row) = selection else { panic!("a pinned row is one row") };
                self.handle_pinned_row(cx, &key, &row, only(rows));
            }
            ReadPurpose::Deletion(_) => self.handle_last_messages(cx, &key, rows),
            ReadPurpose::Timers(lookup) => self.handle_timer_rows(cx, &key, lookup, rows),
            ReadPurpose::Steps(lookup) => self.handle_step_rows(cx, &key, lookup, rows),
            ReadPurpose::Turn { turn, number } => {
                cx.outputs.push(Output::Rows { turn, number, rows })
            }
            ReadPurpose::Subscriber(turn) => {
                let reply = self.feeds.handle_rows(turn, rows.found);
                self.commits.hold(reply.expect("the subscriber waits"));
            }
            ReadPurpose::Cleanup => {
                let Selection::Range { range, .. } = selection else {
                    panic!("a cleanup reads a range");
                };
                self.enqueue(cx, &key, cx.now, Content::CleanupPage(Box::new((range, rows))));
            }
            ReadPurpose::Inbox => {
                let Selection::Range { range, .. } = selection else {
                    panic!("an inbox reads a range")
                };
                self.handle_inbox_rows(cx, &key, &range, &rows);
            }
        }
    }

    fn handle_own_record(&mut self, cx: &mut Context<'_, S>, bytes: Option<Blob>) {
        let record = bytes.as_deref().map_or(Ok(ShardRecord::default()), ShardRecord::decode);
        self.own = match record {
            Ok(record) => OwnRecord::Known(LiveShardRecord::new(
                cx.now,
                record,
                hash64(&self.epoch().to_be_bytes()),
            )),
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
        self.opened_at = cx.now;
        self.suspects.open(cx.wall);
        match &mut self.own {
            OwnRecord::Known(own) => {
                let pauses = own.pauses_mut();
                // After a copy into a store with a different shard count, the merged record can
                // list paused entities that belong to other shards.
                pauses.entities.retain(|key| is_entity_of(&self.shard, key));
                if !pauses.all && pauses.resumed_at < cx.config.paused_since {
                    pauses.all = true;
                    self.write_own_record();
                }
            }
            OwnRecord::Damaged(reason) => {
                let damage = EventKind::RecordDamaged(reason.clone());
                self.report(cx, None, damage);
            }
            OwnRecord::Unread | OwnRecord::Reading => unreachable!("it was just read"),
        }
        for key in Vec::from_iter(self.activations.keys().cloned()) {
            self.load(cx, &key);
        }
        for key in Vec::from_iter(self.row_work.keys().chain(self.deletions.keys()).cloned()) {
            self.advance(cx, &key);
        }
    }

    /// Compares the history in the store with the commits that nodes have seen (rules 12 and 13).
    fn check_history(&mut self, bounds: &Bounds) {
        let end = self.end_of_history();
        let OwnRecord::Known(own) = &mut self.own else { return };
        own.history_mut().begin(self.last, end.epoch, bounds);
        match self.observed.judge(own.history(), end) {
            HistoryCheck::Complete => (),
            HistoryCheck::Doubtful => self.phase = Phase::Fenced,
            HistoryCheck::Lost => {
                own.history_mut().halt();
                self.write_own_record();
            }
        }
    }

    fn refuse_waiting(&mut self, cx: &mut Context<'_, S>) {
        let refusal = self.refusal().expect("the shard is halted");
        while let Some((key, queued)) = self.pop_request(cx, None) {
            self.unpin(&key, &queued.rows);
            cx.outputs.respond(queued.arrival.caller, refusal.clone());
            self.advance(cx, &key);
        }
    }

    /// Ends the epoch if `commit` is missing from its history. The next epoch then checks whether
    /// the store has really lost that commit.
    pub(crate) fn handle_seen(&mut self, commit: CommitId) {
        let OwnRecord::Known(own) = &self.own else { return self.observed.add(commit) };
        if !self.is_halted() && own.history().lacks(commit, self.end_of_history()) {
            self.observed.add(commit);
            self.phase = Phase::Fenced;
        }
    }

    /// Applies an operator's command. The response waits for a commit, so the caller is interrupted
    /// if the store has lost writes that the shard has not noticed yet.
    pub(crate) fn control(&mut self, cx: &mut Context<'_, S>, control: Control, waiter: Waiter<S>) {
        let has_changed = match (&mut self.own, control) {
            (OwnRecord::Unread | OwnRecord::Reading, _) => {
                let last_error = cx.store.last_error(cx.now);
                let response = last_error.map_or(Response::NotOwner, Response::StoreUnavailable);
                return cx.outputs.respond(waiter.caller, response);
            }
            (OwnRecord::Known(own), Control::AcceptLoss) if own.history().is_halted() => {
                own.accept_loss();
                self.write_own_record();
                self.report(cx, None, EventKind::LossAccepted);
                true
            }
            (_, Control::AcceptLoss) => false,
            (OwnRecord::Damaged(reason), Control::SetPaused(_)) => {
                return cx.outputs.respond(waiter.caller, row_work::damaged(reason));
            }
            (OwnRecord::Known(own), Control::SetPaused(is_paused)) => {
                let pauses = own.pauses_mut();
                let was_paused = mem::replace(&mut pauses.all, is_paused);
                if !is_paused {
                    pauses.resumed_at = cx.config.paused_since.max(Some(cx.wall));
                }
                self.write_own_record();
                self.rescan();
                was_paused != is_paused
            }
        };
        self.commits.hold(Held::Response(waiter, Response::Exists(has_changed)));
    }

    /// Returns the commits that the next epoch must find.
    pub(crate) fn take_observed(&mut self) -> ObservedCommits {
        self.observed.add(self.last);
        mem::take(&mut self.observed)
    }

    /// Returns the rejection that every request gets while the shard is fenced or halted.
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
        sequence_number: u64,
        bytes: Option<Blob>,
    ) {
        if !self.activation(key).accepts_read(sequence_number) {
            return;
        }
        let record = match (&self.own, &bytes) {
            (OwnRecord::Known(own), None) => Ok(own.empty_record()),
            (OwnRecord::Known(_), Some(bytes)) => {
                EntityRecord::decode(bytes).map_err(|reason| format!("its record: {reason}"))
            }
            (OwnRecord::Damaged(reason), _) => Err(reason.clone()),
            // The entity's record is read again after the shard's record.
            (OwnRecord::Unread | OwnRecord::Reading, _) => return,
        };
        match &record {
            Ok(record) => self.largest.note(key, record.size()),
            Err(reason) => self.report(cx, Some(key), EventKind::RecordDamaged(reason.clone())),
        }
        self.activation(key).load(sequence_number, record, bytes.map_or(0, |bytes| bytes.len()));
        self.advance(cx, key);
    }

    fn handle_accepted(&mut self, cx: &mut Context<'_, S>, commit: Commit) {
        let Commit { epoch, sequence, writes, .. } = commit;
        assert_eq!(epoch, self.epoch(), "rule 3: only a commit of this epoch opens its gate");
        if !writes.is_empty() {
            self.last = CommitId { epoch, sequence };
            self.report_step(cx, None, EventKind::Committed { epoch, sequence });
        }
        let mut appended = Vec::new();
        for held in self.commits.confirm(cx.now, sequence) {
            if let Held::Feeds(changes) = held {
                appended.push(*changes);
            } else {
                held.pass(&self.shard, cx.outputs);
            }
        }
        self.feeds.commit(cx.now, appended, cx.outputs);
        for (id, row) in writes {
            let due = row.as_ref().and_then(|row| row.due);
            match id.row.first() {
                None => {
                    self.maintenance.set(&id.key, &id.row, due);
                    // A sleeping entity was only kept in memory until this write was confirmed.
                    self.advance(cx, &id.key);
                }
                Some(&(DEADLINES | SEND_IDS)) => self.maintenance.set(&id.key, &id.row, due),
                Some(&TIMERS) => self.timers.set(&id.key, &id.row, due),
                Some(&JOBS) => self.jobs.set(&id.key, &id.row, due),
                Some(&MESSAGES) if row.is_none() => {
                    cx.totals.handled_messages = cx.totals.handled_messages.saturating_add(1)
                }
                Some(_) => (),
            }
        }
        self.advance_blocked(cx);
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) has work, or the next timer falls due.
    pub(crate) fn poll_timeout(&self, now: Time, wall: WallTime) -> Option<Time> {
        let open = if let Phase::Waiting { until } = self.phase { Some(until) } else { None };
        let due = [self.timers.next_due(), self.jobs.next_due(), self.maintenance.next_due()]
            .into_iter()
            .flatten();
        let timer = due.filter(|due| wall < *due).min().map(|due| now + due.since(wall));
        let release = self.release.as_ref().map(|release| release.next_check(now));
        let expiries =
            [&self.mailboxes, &self.row_work, &self.deletions].map(Mailboxes::next_expiry);
        [open, timer, release].into_iter().chain(expiries).flatten().min()
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context<'_, S>) {
        self.refuse_expired(cx);
        self.advance_blocked(cx);
    }

    pub(crate) fn skip_time(&mut self, cx: &mut Context<'_, S>, time: Duration) {
        if let OwnRecord::Known(own) = &mut self.own {
            own.skip_time(time);
        }
        self.keep_house(cx);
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
        self.step_reads.keep_house();
        if self.stuck.keep_house(cx.wall) {
            self.maintenance.rescan_watched();
        }
        for (key, row) in self.suspects.survivors(cx.now) {
            // The probation of a timer or a message lasts as long as its turn.
            if CallRole::of(&row) == Some(CallRole::Job) || !self.is_busy(&key) {
                let mut transaction = self.transaction(cx, &key);
                transaction.end_long_probation(&row);
                transaction.stage();
            }
        }
        // A stored call that crashes its node would have run by now, so reset the failover count.
        if BACKOFF.max.saturating_add(cx.kind.config().turn_timeout) <= cx.now.since(self.opened_at)
        {
            self.forget_failovers();
        }
        for reply in self.feeds.keep_house(cx.now) {
            self.commits.hold(reply);
        }
        for caller in self.feeds.take_late(cx.now) {
            let last_error = cx.store.last_error(cx.now);
            cx.outputs
                .respond(caller, last_error.map_or(Response::TooLate, Response::StoreUnavailable));
        }
        self.tell_store_error(cx);
    }

    /// Returns whether an entity runs a turn, or waits for the commit that records its next one.
    fn is_busy(&self, key: &Key) -> bool {
        self.activations.get(key).is_some_and(|entity| {
            entity.is_running() || !self.commits.is_confirmed(entity.recorded_in())
        })
    }

    fn forget_failovers(&mut self) {
        if let OwnRecord::Known(own) = &mut self.own
            && 0 < own.failovers()
        {
            own.set_failovers(0);
            self.write_own_record();
        }
    }

    /// Tells callers what is wrong with the store, shortly before they would give up.
    fn tell_store_error(&mut self, cx: &mut Context<'_, S>) {
        let are_reads_stuck = self.reads.waited(cx.now) >= Some(HOUSEKEEPING_PERIOD);
        let are_commits_stuck = self.commits.is_congested(cx.now);
        if !are_reads_stuck && !are_commits_stuck {
            return;
        }
        let Some(failure) = cx.store.last_error(cx.now).map(Response::StoreUnavailable) else {
            return;
        };
        let soon = cx.now + HOUSEKEEPING_PERIOD + HOUSEKEEPING_PERIOD / 4;
        if are_reads_stuck {
            self.reads.fail(|waiter| waiter.deadline <= soon, &failure, cx.outputs);
        }
        let ends_soon =
            |held: &Held<S>| matches!(held, Held::Response(waiter, _) if waiter.deadline <= soon);
        for held in self.commits.withdraw(|held| are_commits_stuck && ends_soon(held)) {
            if let Held::Response(waiter, _) = held {
                cx.outputs.respond(waiter.caller, failure.clone());
            }
        }
    }

    /// Queues an epoch check, so that even an idle owner finds out when it is fenced. Otherwise it
    /// would miss the timers that another owner has set.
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

    /// Advances a release in progress. If the epoch must [end](Self::end) now, returns the reason.
    pub(crate) fn poll_end(&mut self, cx: &mut Context<'_, S>) -> Option<AbortCause> {
        if matches!(self.phase, Phase::Fenced) {
            return Some(AbortCause::Fenced);
        }
        let release = self.release.as_mut()?;
        if release.is_overdue(cx.now) {
            return Some(AbortCause::Released);
        }
        if release.poll_close(cx.now, !self.running.is_empty()) && cx.kind.config().has_stop_hook {
            self.unstopped = self.activations.keys().cloned().collect();
        }
        while self.running.len() < cx.config.bounds.stop_hooks
            && let Some(key) = self.unstopped.pop()
        {
            self.advance(cx, &key);
        }
        (self.running.is_empty() && !self.waits_for_store(cx.now)).then_some(AbortCause::Released)
    }

    fn waits_for_store(&self, now: Time) -> bool {
        // An open that takes effect after the release would fence the next owner.
        if let Phase::Opening { since } = self.phase {
            return now.since(since) < STORE_WAIT_MAX;
        }
        let commits = self.commits.has_work().then(|| self.commits.waited(now));
        commits.into_iter().chain(self.reads.waited(now)).any(|waited| waited < STORE_WAIT_MAX)
    }

    /// Drops all entities, and sends their callers to the next owner. Returns what still waits for
    /// the commit that is in flight.
    pub(crate) fn end(mut self, cx: &mut Context<'_, S>, loss: AbortCause) -> Vec<Held<S>> {
        for (_, finishing) in mem::take(&mut self.finishing) {
            cx.outputs.drop_value(finishing.value);
            cx.outputs.drop_effects(finishing.finished.effects);
        }
        for (turn, running) in mem::take(&mut self.running) {
            cx.kind.end_turn(running.purpose.routine());
            cx.outputs.push(Output::Cancel(turn));
            self.report(cx, Some(&running.key), EventKind::TurnLost(loss));
            if let Some(waiter) = running.purpose.into_waiter() {
                // The turn cannot commit, but its method may already have done external I/O.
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
        while let Some((_, queued)) = self.pop_request(cx, None) {
            cx.outputs.respond(queued.arrival.caller, Response::NotOwner);
        }
        for caller in self.feeds.take_callers() {
            cx.outputs.respond(caller, Response::Interrupted);
        }
        self.reads.fail(|_| true, &Response::Interrupted, cx.outputs);
        for entity in self.activations.values_mut() {
            entity.end_idle(cx.kind.idle_mut());
            cx.outputs.drop_value(entity.take_value());
        }
        self.inboxes.end(cx.inbox_bytes);
        cx.kind.timers().give_back(self.due_timers.firing());
        cx.kind.jobs().give_back(self.starting_jobs);
        cx.outputs.probations().end(self.suspects.shares());
        let sent = self.commits.take_sent();
        let (unsettled, mut abandoned): (_, Vec<_>) =
            sent.into_iter().partition(Held::outlives_epoch);
        abandoned.extend(self.commits.withdraw(|_| true));
        self.abandon(cx, abandoned, loss, false);
        match loss {
            AbortCause::Fenced => self.report(cx, None, EventKind::Fenced),
            AbortCause::Released | AbortCause::Stopped => {
                self.report_step(cx, None, EventKind::Released)
            }
        }
        unsettled
    }

    fn abandon(
        &self,
        cx: &mut Context<'_, S>,
        outputs: Vec<Held<S>>,
        loss: AbortCause,
        may_have_committed: bool,
    ) {
        let why = Abandoned { now: cx.now, shard: &self.shard, loss, may_have_committed };
        for held in outputs {
            held.abandon(&why, cx.outputs);
        }
    }

    fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
    }

    fn epoch(&self) -> u64 {
        let Phase::Open { epoch } = self.phase else { panic!("rule 1: work follows the open") };
        epoch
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
