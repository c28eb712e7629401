//! One epoch of a shard on one node. When it ends, its entities and outputs end with it, and the
//! callers repeat their calls.

use std::collections::VecDeque;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::select;
use ordu_core::transport::BoxFuture;
use ordu_core::{Map, Time};
use tokio::sync::{Notify, SetOnce, oneshot};

use crate::call::entity::Verdict;
use crate::entity::agenda::Agenda;
use crate::entity::lanes::{Committer, Lanes};
use crate::entity::ledger::{Ledger, Writes};
use crate::entity::record::{RecentCalls, Stored, decode_floor, encode_floor};
use crate::instance::Instance;
use crate::instance::delivery::ReplyCell;
use crate::instance::gate::Barrier;
use crate::links::publications::Author;
use crate::node::Node;
use crate::node::local::LocalProcess;
use crate::store::{Commit, Key, Shard};
use crate::telemetry::repeats::counted;
use crate::util::locks::lock;
use crate::util::panics::{catch_future, discard};

/// What waits for a commit.
pub(super) enum Held {
    Answer {
        cell: ReplyCell,
        verdict: Verdict,
        may_stall: bool,
    },
    /// A send, a publication, or the start of a task.
    Output(Key, BoxFuture<()>),
    Waiter(oneshot::Sender<()>),
}

pub(super) struct Tenure {
    local: LocalProcess,
    lanes: Arc<Lanes>,
    shard: Shard,
    epoch: SetOnce<u64>,
    ended: SetOnce<()>,
    /// The floor of each entity without a record. It covers the calls of all removed records.
    floor: Mutex<u64>,
    ledger: Mutex<Ledger<Held>>,
    agenda: Mutex<Agenda>,
    agenda_changed: Notify,
    /// The outputs of committed turns. A task sends those of each entity in their order.
    outboxes: Mutex<Map<Key, VecDeque<BoxFuture<()>>>>,
}

impl Tenure {
    pub(super) fn new(local: LocalProcess, lanes: Arc<Lanes>, shard: Shard) -> Arc<Self> {
        let (epoch, ended, floor, agenda, agenda_changed, outboxes) = Default::default();
        let ledger = Mutex::new(Ledger::new());
        Arc::new(Self {
            local,
            lanes,
            shard,
            epoch,
            ended,
            floor,
            ledger,
            agenda,
            agenda_changed,
            outboxes,
        })
    }

    pub(super) fn instance(&self) -> &Arc<Instance> {
        self.local.instance()
    }

    pub(super) fn node(&self) -> &Node {
        self.local.node()
    }

    pub(super) fn shard(&self) -> &Shard {
        &self.shard
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch.get().copied().unwrap_or_default()
    }

    pub(super) fn now(&self) -> Time {
        self.node().runtime().now()
    }

    /// Takes the shard from its earlier owners. Fails if the shard's own record is damaged.
    pub(super) async fn open(&self) -> Result<(), String> {
        let epoch =
            self.lanes.persist(|store| store.open(std::slice::from_ref(&self.shard))).await[0];
        let own = self.lanes.load(self.shard.clone(), self.shard.own_key()).await;
        if let (_, Some(bytes)) = own.ok_or("the node has stopped")? {
            *lock(&self.floor) = decode_floor(&bytes)?;
        }
        self.epoch.set(epoch).map_err(|error| error.to_string())
    }

    /// Reads a record and its size, which also checks the epoch. Fails if it cannot be decoded.
    pub(super) async fn load(&self, key: &Key) -> Result<(Stored, usize), String> {
        let epoch = *self.epoch.wait().await;
        match self.lanes.load(self.shard.clone(), key.clone()).await.filter(|of| of.0 == epoch) {
            Some((_, Some(bytes))) => Ok((Stored::decode(&bytes)?, bytes.len())),
            Some((_, None)) => {
                let calls = RecentCalls::with_floor(*lock(&self.floor));
                Ok((Stored { calls, ..Stored::default() }, 0))
            }
            None => {
                self.end();
                pending().await
            }
        }
    }

    /// Adds a turn to the next commit, and returns the sequence of that commit.
    pub(super) fn stage(self: &Arc<Self>, writes: Writes, held: Vec<Held>) -> u64 {
        let mut ledger = lock(&self.ledger);
        if self.ended.initialized() {
            return u64::MAX;
        }
        let (was_empty, sequence) = (ledger.is_empty(), ledger.stage(writes, held));
        drop(ledger);
        if was_empty {
            self.lanes.commit(Arc::clone(self) as _);
        }
        sequence
    }

    /// Answers after the commit `sequence`, which began during the call, or else after a new one.
    pub(super) fn stage_answer(self: &Arc<Self>, answer: Held, sequence: Option<u64>) {
        let sequence = sequence.unwrap_or_else(|| self.stage(Vec::new(), Vec::new()));
        let mut ledger = lock(&self.ledger);
        if !self.ended.initialized()
            && let Some(answer) = ledger.attach(sequence, answer)
        {
            self.release(answer);
        }
    }

    fn release(self: &Arc<Self>, held: Held) {
        match held {
            Held::Answer { cell, verdict, .. } => cell.reply(Box::new(verdict)),
            Held::Output(key, output) => self.post(key, output),
            Held::Waiter(waiter) => drop(waiter.send(())),
        }
    }

    /// Removes the record of a deleted entity. The floor of the shard then stands for its calls.
    pub(super) fn stage_removal(self: &Arc<Self>, key: Key, calls: &RecentCalls) -> u64 {
        let mut floor = lock(&self.floor);
        *floor = calls.ceiling().max(*floor);
        let own = encode_floor(*floor);
        self.stage(vec![(key, None), (self.shard.own_key(), Some(own))], Vec::new())
    }

    /// Lets an idle owner learn that it is fenced. It would miss the timers of the other one.
    pub(super) fn check_epoch(self: &Arc<Self>) {
        if self.epoch.initialized() && self.is_flushed() {
            self.stage(Vec::new(), Vec::new());
        }
    }

    /// Waits until the commit `sequence` is durable, and another batch has room.
    pub(super) async fn reach(self: &Arc<Self>, sequence: u64) {
        let must_wait = |ledger: &Ledger<Held>| ledger.committed() < sequence || ledger.is_full();
        if must_wait(&lock(&self.ledger)) {
            Arc::clone(self).passed().await;
        }
    }

    pub(super) fn is_flushed(&self) -> bool {
        lock(&self.ledger).is_empty()
    }

    pub(super) fn unsent(&self, key: &Key) -> usize {
        lock(&self.outboxes).get(key).map_or(0, VecDeque::len)
    }

    /// Takes the callers that wait for a commit.
    pub(super) fn withdraw_callers(&self) -> impl Iterator<Item = ReplyCell> {
        let answers = lock(&self.ledger)
            .withdraw(|held| matches!(held, Held::Answer { may_stall: true, .. }));
        answers
            .into_iter()
            .filter_map(|of| if let Held::Answer { cell, .. } = of { Some(cell) } else { None })
    }

    pub(super) fn agenda(&self) -> MutexGuard<'_, Agenda> {
        lock(&self.agenda)
    }

    pub(super) fn agenda_changed(&self) -> &Notify {
        &self.agenda_changed
    }

    /// Runs `task` until the tenure ends. A panic ends the tenure, and so discards its memory.
    pub(super) fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let (tenure, task) = (Arc::clone(self), Box::pin(task));
        self.node().runtime().spawn(Box::pin(async move {
            let run = async { drop(select(pin!(tenure.ended()), task).await) };
            if let Err(text) = catch_future(run).await {
                let repeats = tenure.node().reporter().repeats();
                counted!(repeats, error, "a task of a shard panicked", text, shard = %tenure.shard);
                tenure.end();
            }
        }));
    }

    pub(super) async fn ended(&self) {
        self.ended.wait().await;
    }

    /// Keeps only the outputs of the commit in progress. If it succeeds, no repetition sends them.
    pub(super) fn end(&self) {
        let mut ledger = lock(&self.ledger);
        self.ended.set(()).ok();
        let void = (ledger.abandon(), ledger.withdraw(|held| !matches!(held, Held::Output(..))));
        drop(ledger);
        discard(void);
    }

    fn post(self: &Arc<Self>, key: Key, output: BoxFuture<()>) {
        let mut outboxes = lock(&self.outboxes);
        if let Some(outbox) = outboxes.get_mut(&key) {
            return outbox.push_back(output);
        }
        outboxes.insert(key.clone(), [output].into());
        drop(outboxes);
        // The task outlives the tenure, and a leave waits for it.
        let (tenure, open) = (Arc::clone(self), self.node().open_calls().open_anyway());
        self.node().runtime().spawn(Box::pin(async move {
            let _open = open;
            while let Some(output) = tenure.next_output(&key) {
                output.await;
            }
        }));
    }

    fn next_output(&self, key: &Key) -> Option<BoxFuture<()>> {
        let mut outboxes = lock(&self.outboxes);
        outboxes.get_mut(key)?.pop_front().or_else(|| outboxes.remove(key).and(None))
    }
}

impl Committer for Tenure {
    fn take_commit(&self) -> Option<(Commit, usize)> {
        let (sequence, writes, bytes) = lock(&self.ledger).send()?;
        let epoch = *self.epoch.get().expect("a turn follows a load");
        Some((Commit { shard: self.shard.clone(), epoch, sequence, writes }, bytes))
    }

    fn settle(self: Arc<Self>, commit: Commit, is_accepted: bool, was_repeated: bool) {
        if !is_accepted {
            self.end();
            let (void, node) = (lock(&self.ledger).withdraw(|_| true), self.node());
            if was_repeated && !void.is_empty() {
                node.reporter().record_unread_messages(
                    &self.instance().label(),
                    "the shard was fenced",
                    void.len() as u64,
                );
                node.links().interrupt();
            }
            return discard(void);
        }
        for (key, record) in &commit.writes {
            let due = record.as_ref().and_then(|record| record.due);
            self.agenda().handle_commit(key, due);
            due.inspect(|_| self.agenda_changed.notify_one());
        }
        // The lock keeps the outputs of the next batch behind these.
        let mut ledger = lock(&self.ledger);
        ledger.confirm().into_iter().for_each(|held| self.release(held));
        if !ledger.is_empty() {
            self.lanes.commit(Arc::clone(&self) as _);
        }
    }
}

impl Barrier for Tenure {
    fn passed(self: Arc<Self>) -> BoxFuture<()> {
        let (waiter, passed) = oneshot::channel();
        self.stage(Vec::new(), vec![Held::Waiter(waiter)]);
        Box::pin(async {
            if passed.await.is_err() {
                pending().await
            }
        })
    }

    fn author(&self) -> Author {
        self.instance().start().map(Author::of).unwrap_or_default()
    }
}
