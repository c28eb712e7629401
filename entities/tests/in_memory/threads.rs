//! Entities on runtimes whose threads are blocked.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use ordu::internal::inspect::Problem;
use ordu::placement::Rebalance;
use ordu::store::MemoryStore;
use ordu::{EntityConfig, Node, NodeBuilder, Turn};
use ordu_tests::harness::threads::{FAILURE_TIMEOUT, WORKERS, block_threads, node_builder};
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use tokio::sync::Notify;

use crate::harness::{problems, started, wait_until};

const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Default, Serialize, Deserialize)]
struct Turnstile(u32);

#[ordu::entity(kind = "turnstile", env = Arc<Notify>)]
impl Turnstile {
    async fn wait(&mut self, cx: &mut Turn<Self>) {
        cx.env().notified().await;
        self.0 += 1;
    }

    fn pass(&mut self) -> u32 {
        self.0 += 1;
        self.0
    }

    fn block(&mut self, cx: &mut Turn<Self>) {
        while cx.env().notified().now_or_never().is_none() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn method_that_blocks_its_thread_delays_no_commit() {
    let signal = Arc::new(Notify::new());
    let builder = Node::builder("a").store(MemoryStore::new()).shards(1);
    let node = started(builder.entity::<Turnstile>(Arc::clone(&signal))).await;
    let turnstile = node.entity::<Turnstile>("1");
    signal.notify_one();
    turnstile.wait().timeout(PATIENCE).await.unwrap();

    let mut first = turnstile.wait().timeout(PATIENCE).into_future();
    let mut second = turnstile.block().timeout(PATIENCE).into_future();
    assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
    signal.notify_one();
    let first = first.await;
    signal.notify_one();
    assert_eq!((first, second.await), (Ok(()), Ok(())));
    node.abort().await;
}

/// Starts `a` on a runtime of its own, and `b` on this one. Returns them once `a` owns the shard.
async fn owner_and_heir() -> [Node; 2] {
    let store = MemoryStore::new();
    let builder = |name| {
        let config = EntityConfig::new().turn_timeout(2 * FAILURE_TIMEOUT);
        let builder = node_builder(name).store(store.clone()).shards(1);
        builder.entity_with::<Turnstile>(Arc::default(), config)
    };
    let runtime = Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build().unwrap();
    let a = runtime.spawn(started(builder("a").rebalance(Rebalance::Passive)));
    // A failed assertion must not wait for the blocked threads.
    mem::forget(runtime);
    let a = a.await.unwrap();
    a.entity::<Turnstile>("1").pass().timeout(PATIENCE).await.unwrap();
    let b = started(builder("b").rebalance(Rebalance::Passive).seeds([a.local_addr()])).await;
    [a, b]
}

#[tokio::test]
async fn blocked_runtime_gives_up_its_shards_and_waiting_calls_follow() {
    let [a, b] = owner_and_heir().await;
    let blocked = block_threads(&a, WORKERS).await;
    assert_eq!(b.entity::<Turnstile>("1").pass().timeout(PATIENCE).await, Ok(2));
    assert_eq!(b.stats().entities.shards, 1);
    assert!(problems(&b).await.contains(&Problem::RuntimeBlocked { node: a.id().clone() }));
    assert!(!a.is_in_service());

    // The old owner now finds the first attempt of that call, and must not run it again.
    blocked.store(0, Ordering::SeqCst);
    wait_until("the recovery", async || a.is_in_service() && problems(&b).await.is_empty()).await;
    assert_eq!(a.entity::<Turnstile>("1").pass().timeout(PATIENCE).await, Ok(3));
    assert_eq!(a.stats().entities.shards, 0);
    tokio::join!(a.abort(), b.abort());
}

#[tokio::test]
async fn one_blocked_thread_moves_no_shard() {
    let [a, b] = owner_and_heir().await;
    let blocked = block_threads(&a, 1).await;
    tokio::time::sleep(2 * FAILURE_TIMEOUT).await;
    assert_eq!(b.entity::<Turnstile>("1").pass().timeout(PATIENCE).await, Ok(2));
    assert_eq!(b.stats().entities.shards, 0);
    blocked.store(0, Ordering::SeqCst);
    tokio::join!(a.abort(), b.abort());
}

/// Keeps the queue of its thread from running empty for a few turns, and then blocks the thread.
async fn block_soon(blocked: Arc<AtomicUsize>) {
    let mut turns = 0..10;
    std::future::poll_fn(|context| {
        context.waker().wake_by_ref();
        if turns.next().is_some() { Poll::Pending } else { Poll::Ready(()) }
    })
    .await;
    blocked.fetch_add(1, Ordering::SeqCst);
    while blocked.load(Ordering::SeqCst) != 0 {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// While one thread is occupied, a store worker yields on the other one, which then blocks.
#[tokio::test]
async fn store_worker_that_has_yielded_does_not_wait_for_a_blocked_thread() {
    let runtime = Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build().unwrap();
    let builder = Node::builder("a").store(MemoryStore::new()).shards(1);
    let node = runtime.spawn(started(builder.entity::<Turnstile>(Arc::default())));
    let handle = runtime.handle().clone();
    // A failed assertion must not wait for the blocked threads.
    mem::forget(runtime);
    let node = node.await.unwrap();
    let pass_all = |node: &Node| {
        let pass = |key| node.entity::<Turnstile>(format!("{key}")).pass().timeout(PATIENCE);
        try_join_all((0..4).map(|key| pass(key).into_future()))
    };
    pass_all(&node).await.unwrap();
    // Tokio arranges the tasks as described in most rounds, but not in all.
    for round in 1..=5 {
        let occupied = block_threads(&node, 1).await;
        // A worker yields only after a batch.
        handle.spawn(pass_all(&node)).await.unwrap().unwrap();

        let blocked = Arc::new(AtomicUsize::new(0));
        let calls = pass_all(&node);
        let blocker = block_soon(Arc::clone(&blocked));
        let calls = handle.spawn(async move {
            tokio::spawn(blocker);
            calls.await
        });
        wait_until("a blocked thread", async || blocked.load(Ordering::SeqCst) == 1).await;
        occupied.store(0, Ordering::SeqCst);
        assert_eq!(calls.await.unwrap(), Ok(vec![1 + 2 * round; 4]));
        blocked.store(0, Ordering::SeqCst);
    }
    node.abort().await;
}

#[derive(Default, Serialize, Deserialize)]
struct Report {
    is_built: bool,
}

/// The environment counts the runs of the blocking methods.
#[ordu::entity(kind = "report", env = Arc<AtomicUsize>)]
impl Report {
    fn order(&mut self, hangs: bool, cx: &mut Turn<Self>) {
        cx.send(if hangs { cx.handle().hang() } else { cx.handle().build() });
    }

    /// Takes longer than the default failure timeout.
    fn build(&mut self, cx: &mut Turn<Self>) {
        cx.env().fetch_add(1, Ordering::SeqCst);
        std::thread::sleep(Duration::from_secs(5));
        self.is_built = true;
    }

    /// Blocks until it runs again on another node, which stands for a restart of this one.
    fn hang(&mut self, cx: &mut Turn<Self>) {
        let run = cx.env().fetch_add(1, Ordering::SeqCst) + 1;
        while cx.env().load(Ordering::SeqCst) == run {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn is_built(&self) -> bool {
        self.is_built
    }
}

/// Starts two nodes with one worker thread each, as in containers with one processor.
async fn small_nodes(describe: impl Fn(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
    let store = MemoryStore::new();
    let start = |builder: NodeBuilder| {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let node = runtime.spawn(started(describe(builder.store(store.clone()).shards(1))));
        mem::forget(runtime);
        node
    };
    let a = start(Node::builder("a")).await.unwrap();
    let b = start(Node::builder("b").seeds([a.local_addr()])).await.unwrap();
    b.wait_converged().await.unwrap();
    [a, b]
}

#[tokio::test]
async fn slow_method_that_blocks_the_runtime_commits() {
    let runs = Arc::new(AtomicUsize::new(0));
    let [a, b] = small_nodes(|node| node.entity::<Report>(Arc::clone(&runs))).await;
    let report = b.entity::<Report>("march");
    report.order(false).timeout(PATIENCE).await.unwrap();
    wait_until("the report", async || report.is_built().await == Ok(true)).await;
    assert_eq!(runs.load(Ordering::SeqCst), 1);
    tokio::join!(a.abort(), b.abort());
}

#[tokio::test]
async fn method_that_blocks_forever_is_paused() {
    let runs = Arc::new(AtomicUsize::new(0));
    let timeout = FAILURE_TIMEOUT / 2;
    let [a, b] = small_nodes(|node| {
        let node = node.failure_timeout(timeout);
        let node = node.configure(|config| config.heartbeat_interval = timeout / 10);
        node.entity_with::<Report>(Arc::clone(&runs), EntityConfig::new().turn_timeout(timeout))
    })
    .await;
    // The reply can be stuck behind the message.
    drop(b.entity::<Report>("march").order(true).timeout(PATIENCE).await);
    let is_paused = async || {
        let healths = join_all([&a, &b].map(|node| node.health().timeout(timeout).into_future()));
        let mut problems = healths.await.into_iter().flat_map(|health| health.problems);
        problems.any(|problem| problem.to_string().contains("is paused"))
    };
    tokio::time::timeout(6 * PATIENCE, async {
        while !is_paused().await {
            tokio::time::sleep(timeout).await;
        }
    })
    .await
    .expect("the message is paused");
    assert!(runs.swap(0, Ordering::SeqCst) <= 12);
    assert_eq!(b.entity::<Report>("march").is_built().timeout(PATIENCE).await, Ok(false));
    tokio::join!(a.abort(), b.abort());
}
