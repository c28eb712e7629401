//! The queues from the shards of a node to one server of the store.
//!
//! A [`StoreClient`] owns all that depends on the speed and the health of its server: batches, the
//! limit on operations in flight, timeouts, backoff and the measured delay.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::Random;
use ordu_core::{Blob, Time};

use crate::bounds::{BATCH_BYTES, SHARDS_MAX};
use crate::commits::commit_queue::bytes_of;
use crate::commits::request_queue::{Batched, Items, Outgoing, RequestQueue};
use crate::interface::{Config, ShardId, TurnId};
use crate::ownership::lineage;
use crate::store::{
    Attempt, Commit, CommitId, DueQuery, DueRow, Failure, Key, Operation, OperationResult, Page,
    Read, Shard,
};
use crate::stored_calls::queue::Queue;

/// The maximum number of entity reads in one operation. It is low because each can return
/// megabytes.
const READS_MAX: usize = 128;

/// Identifies one epoch on this node, also before the store has given it a number.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct EpochId {
    pub(crate) shard: ShardId,
    pub(crate) sequence_number: u64,
}

/// What the store has answered to an epoch.
pub(crate) enum Completion {
    Opened {
        epoch: u64,
    },
    Read {
        query: PendingRead,
        /// The attempt's sequence number. The store did the read after every event with a lower
        /// number.
        sequence_number: u64,
        page: Page,
    },
    /// The answer to [`StoreClient::check`], with the sequence number of its attempt.
    Checked {
        sequence_number: u64,
        is_accepted: bool,
    },
    Accepted(Commit),
    /// The store rejected the commit. If `is_in_doubt` is set, an earlier attempt may still have
    /// been applied before the next owner opened the shard.
    Refused {
        is_in_doubt: bool,
    },
    Due(Scan, Vec<DueRow>),
}

/// What waits for a page of the due index.
pub(crate) enum Scan {
    /// The scanner of this queue.
    Queue(Queue),
    /// This entity, for the timers that it has skipped.
    Backlog(Key),
}

/// A read request, with the context that its epoch needs to handle the result.
pub(crate) struct PendingRead {
    pub(crate) read: Read,
    pub(crate) reader: ReadPurpose,
    /// The selected writes that the store had not confirmed when the read was made (rule 1).
    pub(crate) unconfirmed: Vec<(Blob, Option<Blob>)>,
    /// The last commit that the store had confirmed by then (rule 11).
    pub(crate) after: CommitId,
}

/// What waits for a read.
#[derive(Clone, Copy)]
pub(crate) enum ReadPurpose {
    Shard,
    Activation,
    /// A pinned row, with the sequence number of this read.
    Pinned(u64),
    /// The deletion with this sequence number, which is looking for messages that must run first.
    Deletion(u64),
    Turn {
        turn: TurnId,
        number: u64,
    },
    /// The log subscriber that called this turn. The turn itself has already ended.
    Subscriber(TurnId),
    Cleanup,
    Inbox,
    /// The timers that the messages of an inbox may have to wait for, with the sequence number of
    /// this lookup.
    Timers(u64),
    /// A page of the steps of a job, with the sequence number of this lookup.
    Steps(u64),
}

pub(crate) struct StoreClient {
    server: u32,
    opens: RequestQueue<Pending<Open>>,
    reads: RequestQueue<Pending<PendingRead>>,
    commits: RequestQueue<Pending<Outbound>>,
    /// Epoch checks, which are commits without writes. They have their own queue because read-only
    /// calls wait for them, and should not be delayed by disk writes.
    checks: RequestQueue<Pending<Outbound>>,
    due: RequestQueue<Pending<(Scan, DueQuery)>>,
    /// The epochs with a batch to commit, and since when. A batch grows until there is capacity for
    /// it.
    announced: VecDeque<(EpochId, Time)>,
    announced_checks: VecDeque<(EpochId, Time)>,
    /// Generates the random amount by which opening a shard raises its epoch.
    random: Random,
    is_full: bool,
}

#[derive(Clone)]
struct Open {
    shard: Shard,
    jumps: bool,
}

struct Pending<R> {
    epoch: EpochId,
    request: R,
    since: Time,
    attempts: usize,
}

/// A commit, and what waits for its result.
enum Outbound {
    /// A batch of the epoch's commit queue.
    Batch(Commit),
    /// A check for responses that need no commit.
    Check(Commit),
}

impl Outbound {
    fn commit(&self) -> &Commit {
        let (Self::Batch(commit) | Self::Check(commit)) = self;
        commit
    }
}

impl StoreClient {
    pub(crate) fn new(server: u32, seed: u64, config: &Config) -> Self {
        let mut jitter = Random::new(!seed);
        Self {
            server,
            opens: RequestQueue::new(config, &mut jitter),
            reads: RequestQueue::new(config, &mut jitter),
            commits: RequestQueue::new(config, &mut jitter),
            due: RequestQueue::new(config, &mut jitter),
            announced: VecDeque::new(),
            announced_checks: VecDeque::new(),
            checks: RequestQueue::new(config, &mut jitter),
            random: Random::new(seed),
            is_full: false,
        }
    }

    pub(crate) fn server(&self) -> u32 {
        self.server
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) fn set_full(&mut self, is_full: bool) {
        self.is_full = is_full;
    }

    pub(crate) fn open(&mut self, now: Time, epoch: EpochId, shard: Shard, jumps: bool) {
        self.opens.push(Pending::new(now, epoch, Open { shard, jumps }));
    }

    pub(crate) fn read(&mut self, now: Time, epoch: EpochId, query: PendingRead) {
        self.reads.push(Pending::new(now, epoch, query));
    }

    pub(crate) fn find_due(&mut self, now: Time, epoch: EpochId, scan: Scan, query: DueQuery) {
        self.due.push(Pending::new(now, epoch, (scan, query)));
    }

    /// Queues a commit without writes, which can overtake the batches of its epoch.
    pub(crate) fn check(&mut self, now: Time, epoch: EpochId, check: Commit) {
        self.checks.push(Pending::new(now, epoch, Outbound::Check(check)));
    }

    pub(crate) fn announce_commit(&mut self, now: Time, epoch: EpochId, is_check: bool) {
        if is_check {
            self.announced_checks.push_back((epoch, now));
        } else {
            self.announced.push_back((epoch, now));
        }
    }

    /// Moves announced epoch checks to the commit queue if writes have since joined their batches.
    pub(crate) fn promote_checks(&mut self, is_check: impl Fn(EpochId) -> bool) {
        self.announced.extend(self.announced_checks.iter().filter(|(epoch, _)| !is_check(*epoch)));
        self.announced_checks.retain(|(epoch, _)| is_check(*epoch));
    }

    /// Drops the queued opens and due-index queries of epochs that have ended. Sending a stale open
    /// would fence the shard's next owner.
    pub(crate) fn retain_epochs(&mut self, is_current: impl Fn(EpochId) -> bool) {
        self.opens.retain(|open| is_current(open.epoch));
        self.due.retain(|page| is_current(page.epoch));
    }

    /// Drops the reads that nothing waits for any more, so they do not pile up during an outage.
    pub(crate) fn retain_reads(&mut self, is_wanted: impl Fn(EpochId, &PendingRead) -> bool) {
        self.reads.retain(|pending| is_wanted(pending.epoch, &pending.request));
    }

    /// Returns from when [`poll_attempt`](Self::poll_attempt) has work, for each type of request.
    pub(crate) fn ready_at(&self) -> impl Iterator<Item = Time> {
        let times = [
            self.opens.ready_at(false),
            self.reads.ready_at(false),
            self.commits.ready_at(!self.announced.is_empty()),
            self.checks.ready_at(!self.announced_checks.is_empty()),
            self.due.ready_at(false),
        ];
        times.into_iter().flatten()
    }

    /// Begins the attempt `id`. `seal` takes the announced commit of an epoch that still runs.
    pub(crate) fn poll_attempt(
        &mut self,
        now: Time,
        id: u64,
        mut seal: impl FnMut(EpochId) -> Option<Commit>,
    ) -> Option<Attempt> {
        let mut seal_next = |announced: &mut VecDeque<(EpochId, Time)>| {
            let mut announced = core::iter::from_fn(|| announced.pop_front());
            announced.find_map(|(epoch, since)| {
                Some(Pending::new(since, epoch, Outbound::Batch(seal(epoch)?)))
            })
        };
        let open = |opens: Vec<Open>| {
            let step = lineage::step(self.random.draw(), opens.iter().any(|open| open.jumps));
            Operation::Open(opens.into_iter().map(|open| open.shard).collect(), step)
        };
        let read = |query: &PendingRead| query.read.clone();
        let due = |(_, query): &(Scan, DueQuery)| query.clone();
        let commits = self.commits.send(now, id, || seal_next(&mut self.announced));
        let commits =
            commits.or_else(|| self.checks.send(now, id, || seal_next(&mut self.announced_checks)));
        attempt(id, self.server, commits, |outbound| outbound.commit().clone(), Operation::Commit)
            .or_else(|| {
                attempt(id, self.server, self.opens.send(now, id, || None), Clone::clone, open)
            })
            .or_else(|| {
                attempt(id, self.server, self.reads.send(now, id, || None), read, Operation::Read)
            })
            .or_else(|| {
                attempt(id, self.server, self.due.send(now, id, || None), due, Operation::Due)
            })
    }

    pub(crate) fn has_sent(&self, id: u64) -> bool {
        self.commits.has_sent(id)
            || self.reads.has_sent(id)
            || self.checks.has_sent(id)
            || self.due.has_sent(id)
            || self.opens.has_sent(id)
    }

    pub(crate) fn handle_answer(
        &mut self,
        now: Time,
        id: u64,
        answer: OperationResult,
    ) -> Items<(EpochId, Completion)> {
        match answer {
            OperationResult::Open(epochs) => {
                let answered = self.opens.handle_answer(now, id, epochs);
                complete(answered, |_, epoch| Completion::Opened { epoch })
            }
            OperationResult::Read(pages) => {
                let answered = self.reads.handle_answer(now, id, pages);
                complete(answered, |read, page| Completion::Read {
                    query: read.request,
                    sequence_number: id,
                    page,
                })
            }
            OperationResult::Commit(results) => {
                let queue =
                    if self.checks.has_sent(id) { &mut self.checks } else { &mut self.commits };
                complete(
                    queue.handle_answer(now, id, results),
                    |pending, is_accepted| match pending.request {
                        Outbound::Check(_) => {
                            Completion::Checked { sequence_number: id, is_accepted }
                        }
                        Outbound::Batch(commit) if is_accepted => Completion::Accepted(commit),
                        Outbound::Batch(_) => {
                            Completion::Refused { is_in_doubt: 1 < pending.attempts }
                        }
                    },
                )
            }
            OperationResult::Due(pages) => {
                complete(self.due.handle_answer(now, id, pages), |query, page| {
                    Completion::Due(query.request.0, page)
                })
            }
        }
    }

    pub(crate) fn handle_failure(&mut self, now: Time, id: u64, failure: &Failure) {
        self.opens.handle_failure(now, id, failure);
        self.reads.handle_failure(now, id, failure);
        self.commits.handle_failure(now, id, failure);
        self.checks.handle_failure(now, id, failure);
        self.due.handle_failure(now, id, failure);
    }

    /// Returns how long the oldest commit, check or read has been waiting for its answer.
    pub(crate) fn delay(&self, now: Time) -> Option<Duration> {
        let commits = self.commits.heads().chain(self.checks.heads()).map(|head| head.since);
        let reads = self.reads.heads().map(|head| head.since);
        let announced = self.announced.front().map(|(_, since)| *since);
        commits.chain(reads).chain(announced).min().map(|since| now.since(since))
    }

    /// Returns whether a request is queued or in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.ready_at().next().is_some()
            || self.opens.heads().next().is_some()
            || self.reads.heads().next().is_some()
            || self.commits.heads().chain(self.checks.heads()).next().is_some()
            || self.due.heads().next().is_some()
    }

    /// Counts the overdue operations. This is the maximum over the request types rather than their
    /// sum, because a single locked row can hold up one operation of each type.
    pub(crate) fn overdue(&self, now: Time) -> usize {
        let counts = [
            self.opens.overdue(now),
            self.reads.overdue(now),
            self.commits.overdue(now),
            self.checks.overdue(now),
            self.due.overdue(now),
        ];
        counts.into_iter().fold(0, usize::max)
    }

    /// Describes a request that is failing or slow, if there is one.
    pub(crate) fn last_error(&self, now: Time) -> Option<String> {
        self.commits
            .last_error(now)
            .or_else(|| self.checks.last_error(now))
            .or_else(|| self.opens.last_error(now))
            .or_else(|| self.reads.last_error(now))
            .or_else(|| self.due.last_error(now))
    }
}

fn attempt<R, C>(
    id: u64,
    server: u32,
    batch: Option<Outgoing<'_, Pending<R>>>,
    copy: fn(&R) -> C,
    operation: impl FnOnce(Vec<C>) -> Operation,
) -> Option<Attempt> {
    let Outgoing { requests, since, deadline } = batch?;
    let mut copies = Vec::with_capacity(requests.len());
    for pending in requests {
        pending.attempts += 1;
        copies.push(copy(&pending.request));
    }
    Some(Attempt { id, server, operation: operation(copies), since, deadline })
}

fn complete<R, A>(
    answered: Items<(Pending<R>, A)>,
    completion: impl Fn(Pending<R>, A) -> Completion,
) -> Items<(EpochId, Completion)> {
    let pairs = answered.into_iter();
    pairs.map(|(pending, answer)| (pending.epoch, completion(pending, answer))).collect()
}

impl<R> Pending<R> {
    fn new(since: Time, epoch: EpochId, request: R) -> Self {
        Self { epoch, request, since, attempts: 0 }
    }
}

impl Batched for Pending<Open> {
    const BATCH_WEIGHT: usize = SHARDS_MAX;
}

impl Batched for Pending<(Scan, DueQuery)> {
    const BATCH_WEIGHT: usize = SHARDS_MAX;
}

impl Batched for Pending<PendingRead> {
    const BATCH_WEIGHT: usize = SHARDS_MAX;

    fn weight(&self) -> usize {
        if matches!(self.request.reader, ReadPurpose::Shard) { 1 } else { SHARDS_MAX / READS_MAX }
    }
}

impl Batched for Pending<Outbound> {
    const BATCH_WEIGHT: usize = BATCH_BYTES;

    fn weight(&self) -> usize {
        let writes = self.request.commit().writes.iter();
        let bytes = writes.map(|(id, row)| bytes_of(id.row.len(), row.as_ref()));
        bytes.sum::<usize>().max(BATCH_BYTES / SHARDS_MAX)
    }
}
