//! The way from the shards of a node to the store. Requests that arrive while all lanes are busy
//! share the next operation.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::Blob;
use tokio::sync::{Notify, oneshot};

use crate::entity::ledger::BATCH_BYTES;
use crate::node::Node;
use crate::store::{Commit, Key, Shard, Store, StoreError};
use crate::telemetry::repeats::counted;
use crate::util::locks::lock;
use crate::util::panics::catch_future;

/// How many commits a node has in progress, and how many loads.
const LANES: usize = 2;

const LOADS_MAX: usize = 128;

/// When the node gives an attempt up. The time doubles, so that a slow store still makes progress.
const PATIENCE_MIN: Duration = Duration::from_secs(3);
const PATIENCE_MAX: Duration = Duration::from_secs(24);

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A shard with a batch to commit.
pub(super) trait Committer: Send + Sync {
    /// Closes the batch, and returns it with its size.
    fn take_commit(&self) -> Option<(Commit, usize)>;

    /// `was_repeated` means that even a refused commit may have taken effect.
    fn settle(self: Arc<Self>, commit: Commit, is_accepted: bool, was_repeated: bool);
}

type Loaded = (u64, Option<Blob>);

pub(super) struct Lanes {
    node: Node,
    store: Arc<dyn Store>,
    commits: LaneQueue<Arc<dyn Committer>>,
    loads: LaneQueue<((Shard, Key), oneshot::Sender<Loaded>)>,
}

struct LaneQueue<T>(Mutex<VecDeque<T>>, Notify);

impl Lanes {
    /// Runs the lanes until the node stops.
    pub(super) fn start(node: &Node, store: Arc<dyn Store>) -> Arc<Self> {
        let (commits, loads) = (LaneQueue::new(), LaneQueue::new());
        let lanes = Arc::new(Self { node: node.clone(), store, commits, loads });
        for lane in 0..2 * LANES {
            let lanes = Arc::clone(&lanes);
            node.runtime().spawn(Box::pin(async move {
                let run = async {
                    loop {
                        if lane < LANES {
                            lanes.commit_next().await
                        } else {
                            lanes.load_next().await
                        }
                    }
                };
                lanes.node.until_stopped(run).await;
                while lanes.commits.pop().is_some() {}
            }));
        }
        lanes
    }

    pub(super) fn commit(&self, shard: Arc<dyn Committer>) {
        self.commits.push(shard);
    }

    /// Returns `None` if the node has stopped.
    pub(super) async fn load(&self, shard: Shard, key: Key) -> Option<Loaded> {
        let (answer, answered) = oneshot::channel();
        self.loads.push(((shard, key), answer));
        answered.await.ok()
    }

    async fn commit_next(&self) {
        self.commits.filled().await;
        let (mut shards, mut commits, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(shard) = self.commits.pop()
        {
            let Some((commit, size)) = shard.take_commit() else { continue };
            shards.push(shard);
            commits.push(commit);
            bytes += size;
        }
        if commits.is_empty() {
            return;
        }
        let node = &self.node;
        let records = commits.iter().map(|commit| commit.writes.len()).sum();
        // A leave waits for the outputs of these turns.
        let _open = (0 < records).then(|| node.open_calls().open_anyway());
        let (began, mut attempts) = (node.runtime().now(), 0);
        let results = self.persist(|store| {
            attempts += 1;
            counted(commits.len(), store.commit(&commits))
        });
        let results = results.await;
        if 0 < records {
            node.entity_store().gauges().count_commit(node.runtime().now().since(began), records);
        }
        for ((shard, commit), is_accepted) in shards.into_iter().zip(commits).zip(results) {
            shard.settle(commit, is_accepted, 1 < attempts);
        }
    }

    async fn load_next(&self) {
        self.loads.filled().await;
        let waiting = std::iter::from_fn(|| self.loads.pop()).filter(|(_, to)| !to.is_closed());
        let (keys, answers): (Vec<_>, Vec<_>) = waiting.take(LOADS_MAX).unzip();
        if !keys.is_empty() {
            let results = self.persist(|store| counted(keys.len(), store.load(&keys))).await;
            answers.into_iter().zip(results).for_each(|(answer, result)| drop(answer.send(result)));
        }
    }

    /// Repeats an operation of the store until it succeeds. Health shows its last error meanwhile.
    pub(super) async fn persist<'a, T, F>(
        &'a self,
        mut attempt: impl FnMut(&'a dyn Store) -> F,
    ) -> T
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let (node, mut pause, mut patience) = (&self.node, PAUSE_MIN, PATIENCE_MIN);
        let unfinished = node.entity_store().gauges().begin_operation(node.runtime().now());
        loop {
            let attempt = Box::pin(catch_future(attempt(&*self.store)));
            let error = match node.scheduler().limit(node.runtime().now() + patience, attempt).await
            {
                Some(Ok(Ok(result))) => return result,
                Some(Ok(Err(error))) => error.to_string(),
                Some(Err(text)) => format!("it panicked: {text}"),
                None => {
                    patience = PATIENCE_MAX.min(2 * patience);
                    "it does not answer".to_owned()
                }
            };
            if unfinished.fail(error.clone()) {
                counted!(
                    node.reporter().repeats(),
                    warn,
                    "an operation of the store has failed; repeating it",
                    error
                );
            }
            node.runtime().sleep_until(node.runtime().now() + pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

async fn counted<T>(
    count: usize,
    operation: impl Future<Output = Result<Vec<T>, StoreError>>,
) -> Result<Vec<T>, StoreError> {
    let results = Some(operation.await?).filter(|results| results.len() == count);
    results.ok_or_else(|| StoreError::new("it has returned a wrong number of results"))
}

impl<T> LaneQueue<T> {
    fn new() -> Self {
        Self(Mutex::default(), Notify::new())
    }

    fn push(&self, request: T) {
        lock(&self.0).push_back(request);
        self.1.notify_one();
    }

    fn pop(&self) -> Option<T> {
        lock(&self.0).pop_front()
    }

    /// Waits for a request, and then lets the tasks that are ready add theirs.
    async fn filled(&self) {
        while lock(&self.0).is_empty() {
            self.1.notified().await;
        }
        tokio::task::yield_now().await;
    }
}
