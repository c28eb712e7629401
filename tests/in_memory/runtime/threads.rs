//! Processes that block all threads of their runtime, and a runtime that ends before its node.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use ordu::{CallError, Clock, Context, Node, Replicas};
use ordu_tests::harness::threads::{FAILURE_TIMEOUT, WORKERS, block_threads, node_builder};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};

use crate::harness::{Counter, started};

/// Starts the node `a` on a runtime of its own.
async fn node_with_runtime() -> (Node, Runtime) {
    let start = || {
        let runtime = Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build();
        let runtime = runtime.unwrap();
        (runtime.block_on(started(node_builder("a"))), runtime)
    };
    tokio::task::spawn_blocking(start).await.unwrap()
}

#[ordu::child(env = mpsc::Sender<Clock>)]
async fn sends_its_clock(cx: Context<Self>) {
    cx.env().send(cx.clock()).await.unwrap();
}

/// The other node still considers `a` up, so no child moves. Writes need no process, so they work.
#[tokio::test]
async fn blocked_threads_delay_only_calls_to_processes() {
    let (a, runtime) = node_with_runtime().await;
    // A failed assertion must not wait for the blocked threads.
    mem::forget(runtime);
    let b = started(node_builder("b").seeds([a.local_addr()])).await;
    let mut children = Vec::new();
    for number in 0..20 {
        let child = b.supervisor().ensure::<Counter>(format!("n/{number}"), ());
        children.push(child.await.unwrap());
    }
    let before: Vec<_> =
        children.iter().map(|child| child.as_handle().process_id().unwrap()).collect();
    let on_a = before.iter().find(|process| process.node() == a.id()).expect("a runs a child");
    assert_eq!(b.handle::<Counter>(on_a).add(0).await, Ok(0));

    let blocked = block_threads(&a, WORKERS).await;

    let timeout = 3 * FAILURE_TIMEOUT;
    let call = b.handle::<Counter>(on_a).add(0).timeout(timeout).await;
    assert_eq!(call, Err(CallError::TimedOut { timeout }));
    let register = a.registry().register("alias", on_a);
    register.replicated(Replicas::All).await.unwrap();
    assert!(b.registry().lookup("alias").is_some());
    let after: Vec<_> =
        children.iter().map(|child| child.as_handle().process_id().unwrap()).collect();
    assert_eq!(after, before);

    blocked.store(0, Ordering::SeqCst);
    assert_eq!(b.handle::<Counter>(on_a).add(0).await, Ok(0));
    tokio::join!(a.abort(), b.abort());
}

#[tokio::test]
async fn node_ends_with_the_runtime_of_its_processes() {
    let (a, runtime) = node_with_runtime().await;
    runtime.shutdown_background();
    assert_eq!(a.wait_stopped().await, None);
}

/// The timers of a runtime panic once it has ended.
#[tokio::test]
async fn callers_can_wait_after_the_end_of_the_runtime() {
    let (a, runtime) = node_with_runtime().await;
    let (sender, mut clocks) = mpsc::channel(1);
    a.spawn::<sends_its_clock>(sender, ()).await.unwrap();
    let clock = clocks.recv().await.unwrap();
    let stopped = tokio::spawn(async move { a.wait_stopped().await });
    // The runtime has ended when `drop` returns, and a task must not wait for that.
    tokio::task::spawn_blocking(move || drop(runtime)).await.unwrap();
    assert_eq!(stopped.await.unwrap(), None);
    clock.sleep(Duration::from_millis(10)).await;
}

/// A runtime that shuts down drops its tasks, and a destructor in a task can use the node.
#[tokio::test]
async fn destructor_can_call_while_the_runtime_shuts_down() {
    struct OnDrop<F: FnOnce()>(Option<F>);

    impl<F: FnOnce()> Drop for OnDrop<F> {
        fn drop(&mut self) {
            self.0.take().into_iter().for_each(|run| run());
        }
    }

    let (a, runtime) = node_with_runtime().await;
    let child = a.supervisor().start::<Counter>(()).await.unwrap();
    let (sender, polled) = oneshot::channel();
    let handle = child.clone();
    let guard = OnDrop(Some(move || drop(sender.send(handle.add(0).into_future().now_or_never()))));
    runtime.spawn(async move {
        std::future::pending::<()>().await;
        drop(guard);
    });
    tokio::task::spawn_blocking(move || drop(runtime)).await.unwrap();
    polled.await.expect("the destructor does not panic");
    assert_eq!(a.wait_stopped().await, None);
    let late = child.add(0).await;
    assert!(!matches!(late, Ok(_) | Err(CallError::TimedOut { .. })), "{late:?}");
}

#[derive(Default)]
struct Grinder;

#[ordu::child(kind = "grinder", stateless, env = Arc<AtomicUsize>)]
impl Grinder {
    /// Takes longer than a time slice on any machine.
    fn grind(&mut self, cx: &mut Context<Self>) {
        std::thread::sleep(Duration::from_millis(1));
        cx.env().fetch_add(1, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn busy_process_lets_a_backlog_of_other_tasks_go_first() {
    let node = started(Node::builder("a")).await;
    let runs = Arc::new(AtomicUsize::new(0));
    let grinder = node.spawn::<Grinder>(Arc::clone(&runs), ()).await.unwrap();
    let mut calls = Vec::from_iter((0..500).map(|_| grinder.grind().into_future()));
    assert!(calls.iter_mut().all(|call| call.now_or_never().is_none()));

    let runtime = Handle::current();
    let flood = std::thread::spawn(move || {
        for _ in 0..5_000 {
            runtime.spawn(async {});
        }
        runtime.spawn(async move { runs.load(Ordering::SeqCst) })
    });
    let runs_meanwhile = flood.join().unwrap().await.unwrap();
    assert!((1..30).contains(&runs_meanwhile), "{runs_meanwhile}");
    node.abort().await;
}
