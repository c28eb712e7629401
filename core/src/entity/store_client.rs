//! The way from all shards of a node to the store.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;

use crate::entity::commit_queue::{BATCH_BYTES, bytes_of};
use crate::entity::interface::ShardId;
use crate::entity::request_queue::{Batched, Outgoing, RequestQueue};
use crate::entity::store::{Answer, Attempt, Commit, DueQuery, Failure, Key, Operation, Shard};
use crate::types::{Blob, Time, WallTime};

/// How many shards share an operation.
const SHARDS_MAX: usize = 4_096;

/// Identifies one epoch on this node, also before the store has given it a number.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct EpochId {
    pub(super) shard: ShardId,
    pub(super) ticket: u64,
}

/// What the store has answered to an epoch.
pub(super) enum Completion {
    Opened {
        epoch: u64,
    },
    Loaded(Loaded),
    Accepted(Commit),
    /// With `is_in_doubt`, an earlier attempt may have taken effect before the next owner came.
    Refused {
        is_in_doubt: bool,
    },
    Page(Vec<(WallTime, Key)>),
}

pub(super) struct Loaded {
    pub(super) key: Key,
    /// The ticket of the attempt. The store has read after all that has a lower ticket.
    pub(super) ticket: u64,
    pub(super) epoch: u64,
    pub(super) bytes: Option<Blob>,
}

pub(super) struct StoreClient {
    opens: RequestQueue<Pending<Shard>>,
    loads: RequestQueue<Pending<(Shard, Key)>>,
    commits: RequestQueue<Pending<Commit>>,
    pages: RequestQueue<Pending<DueQuery>>,
    /// The epochs with a batch to commit. That batch grows until there is room for it.
    announced: VecDeque<EpochId>,
}

struct Pending<R> {
    epoch: EpochId,
    request: R,
    attempts: usize,
}

impl StoreClient {
    pub(super) fn new() -> Self {
        Self {
            opens: RequestQueue::new(),
            loads: RequestQueue::new(),
            commits: RequestQueue::new(),
            pages: RequestQueue::new(),
            announced: VecDeque::new(),
        }
    }

    pub(super) fn open(&mut self, epoch: EpochId, shard: Shard) {
        self.opens.push(Pending::new(epoch, shard));
    }

    pub(super) fn load(&mut self, epoch: EpochId, shard: Shard, key: Key) {
        self.loads.push(Pending::new(epoch, (shard, key)));
    }

    pub(super) fn read_page(&mut self, epoch: EpochId, query: DueQuery) {
        self.pages.push(Pending::new(epoch, query));
    }

    pub(super) fn announce_commit(&mut self, epoch: EpochId) {
        self.announced.push_back(epoch);
    }

    /// Drops the opens and the pages of ended epochs. Such an open would fence the next owner.
    pub(super) fn retain_epochs(&mut self, is_current: impl Fn(EpochId) -> bool) {
        self.opens.retain(|open| is_current(open.epoch));
        self.pages.retain(|page| is_current(page.epoch));
    }

    /// Drops the loads for which no request waits any more, so that an outage piles up none.
    pub(super) fn retain_loads(&mut self, is_wanted: impl Fn(EpochId, &Key) -> bool) {
        self.loads.retain(|Pending { epoch, request: (_, key), .. }| is_wanted(*epoch, key));
    }

    /// Returns from when [`poll_attempt`](Self::poll_attempt) has work, for each type of request.
    pub(super) fn ready_at(&self) -> impl Iterator<Item = Time> {
        let times = [
            self.opens.ready_at(false),
            self.loads.ready_at(false),
            self.commits.ready_at(!self.announced.is_empty()),
            self.pages.ready_at(false),
        ];
        times.into_iter().flatten()
    }

    /// Begins the attempt `id`. `seal` takes the announced commit of an epoch that still runs.
    pub(super) fn poll_attempt(
        &mut self,
        now: Time,
        id: u64,
        mut seal: impl FnMut(EpochId) -> Option<Commit>,
    ) -> Option<Attempt> {
        let next_commit = || {
            let mut announced = core::iter::from_fn(|| self.announced.pop_front());
            announced.find_map(|epoch| Some(Pending::new(epoch, seal(epoch)?)))
        };
        attempt(id, self.commits.send(now, id, next_commit), Operation::Commit)
            .or_else(|| attempt(id, self.opens.send(now, id, || None), Operation::Open))
            .or_else(|| attempt(id, self.loads.send(now, id, || None), Operation::Load))
            .or_else(|| attempt(id, self.pages.send(now, id, || None), Operation::Due))
    }

    pub(super) fn handle_answer(
        &mut self,
        now: Time,
        id: u64,
        answer: Answer,
    ) -> Vec<(EpochId, Completion)> {
        match answer {
            Answer::Open(epochs) => {
                let answered = self.opens.handle_answer(now, id, epochs);
                complete(answered, |_, epoch| Completion::Opened { epoch })
            }
            Answer::Load(records) => {
                complete(self.loads.handle_answer(now, id, records), |load, (epoch, bytes)| {
                    let (_, key) = load.request;
                    Completion::Loaded(Loaded { key, ticket: id, epoch, bytes })
                })
            }
            Answer::Commit(results) => {
                complete(self.commits.handle_answer(now, id, results), |commit, is_accepted| {
                    if is_accepted {
                        Completion::Accepted(commit.request)
                    } else {
                        Completion::Refused { is_in_doubt: 1 < commit.attempts }
                    }
                })
            }
            Answer::Due(pages) => {
                complete(self.pages.handle_answer(now, id, pages), |_, page| Completion::Page(page))
            }
        }
    }

    pub(super) fn handle_failure(&mut self, now: Time, id: u64, failure: &Failure) {
        self.opens.handle_failure(now, id, failure);
        self.loads.handle_failure(now, id, failure);
        self.commits.handle_failure(now, id, failure);
        self.pages.handle_failure(now, id, failure);
    }

    /// Returns why a request does not finish.
    pub(super) fn trouble(&self, now: Time) -> Option<String> {
        self.commits
            .trouble(now)
            .or_else(|| self.opens.trouble(now))
            .or_else(|| self.loads.trouble(now))
            .or_else(|| self.pages.trouble(now))
    }
}

fn attempt<R: Clone>(
    id: u64,
    batch: Option<Outgoing<'_, Pending<R>>>,
    operation: fn(Vec<R>) -> Operation,
) -> Option<Attempt> {
    let Outgoing { requests, since, deadline } = batch?;
    let mut copies = Vec::with_capacity(requests.len());
    for pending in requests {
        pending.attempts += 1;
        copies.push(pending.request.clone());
    }
    Some(Attempt { id, operation: operation(copies), since, deadline })
}

fn complete<R, A>(
    answered: Vec<(Pending<R>, A)>,
    completion: impl Fn(Pending<R>, A) -> Completion,
) -> Vec<(EpochId, Completion)> {
    let pairs = answered.into_iter();
    pairs.map(|(pending, answer)| (pending.epoch, completion(pending, answer))).collect()
}

impl<R> Pending<R> {
    fn new(epoch: EpochId, request: R) -> Self {
        Self { epoch, request, attempts: 0 }
    }
}

impl Batched for Pending<Shard> {
    const BATCH_WEIGHT: usize = SHARDS_MAX;
}

impl Batched for Pending<DueQuery> {
    const BATCH_WEIGHT: usize = SHARDS_MAX;
}

impl Batched for Pending<(Shard, Key)> {
    const BATCH_WEIGHT: usize = 128;
}

impl Batched for Pending<Commit> {
    const BATCH_WEIGHT: usize = BATCH_BYTES;

    fn weight(&self) -> usize {
        let records = self.request.writes.iter().map(|(_, record)| bytes_of(record.as_ref()));
        records.sum::<usize>().max(BATCH_BYTES / SHARDS_MAX)
    }
}
