//! One epoch of one shard on this node. When the epoch ends, all its entities are dropped from
//! memory.
//!
//! This file opens the epoch, finds due work, and sends and confirms commits. The others are:
//!
//! | file | concern |
//! |---|---|
//! | `queueing` | puts requests into the queues of their entity |
//! | `dispatch`, `staging` | begins turns; ends them |
//! | `delivery` | the part of `dispatch` for timers and messages |
//! | `order` | decides between timers and messages |
//! | `commands`, `growth` | what a turn does to stored calls; whether a full store refuses it |
//! | `reads`, `transaction` | reads records and rows; the one path of all writes |
//! | `row_work`, `jobs` | the transactions that need no turn; those of jobs |
//! | `steps` | reads the steps of jobs |
//! | `notes` | tells the history about ended jobs and repairs |
//! | `deletions` | lets a deletion wait for earlier messages |
//! | `maintenance` | cleanup, deadlines and lost attempts |
//! | `housekeeping` | timeouts and periodic upkeep |
//! | `own_record` | the shard's record: lost commits, halts and pauses |
//! | `ending` | the release of the shard, and the end of the epoch |
//! | `reports` | what operators see |

mod commands;
mod deletions;
mod delivery;
mod dispatch;
mod ending;
mod growth;
mod housekeeping;
mod jobs;
mod maintenance;
mod notes;
mod order;
mod own_record;
mod queueing;
mod reads;
mod reports;
mod row_work;
mod staging;
mod steps;
mod transaction;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::{Map, Set};
use ordu_core::{Blob, Time, WallTime};

use crate::bounds::Bounds;
use crate::calls::idempotency::IdempotencyKey;
use crate::calls::protocol::EntityCallId;
use crate::commits::commit_queue::CommitQueue;
use crate::commits::pinned_rows::PinnedRows;
use crate::commits::store_client::{Completion, EpochId, ReadPurpose, Scan};
use crate::epoch::maintenance::Maintenance;
use crate::epoch::steps::StepReads;
use crate::epoch::transaction::{Draft, Transaction};
use crate::interface::event::{AbortCause, EventKind, Routine};
use crate::interface::{EntityId, Finished, Output, Shell, TurnId};
use crate::ownership::lineage::ObservedCommits;
use crate::ownership::release::Release;
use crate::records::largest::Largest;
use crate::records::shard_record::LiveShardRecord;
use crate::rows::{DEADLINES, JOBS, MESSAGES, SEND_IDS, TIMERS};
use crate::store::{Commit, CommitId, DueRow, Key, Page, Selection, Shard};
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
use crate::turns::gate::{Held, Waiter};
use crate::turns::read_gate::ReadGate;
use crate::turns::waiting_requests::Mailboxes;

/// How often [`ShardEpoch::keep_house`] runs.
pub(crate) const HOUSEKEEPING_PERIOD: Duration = Duration::from_secs(1);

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
        // No work may precede the check of the lineage (rule 12).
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
        // The first commit with writes also saves the shard record, with its lineage (rule 12).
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
