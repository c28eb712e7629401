//! Processes that block all threads of their runtime, and a runtime that ends before its node.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use ordu::{CallError, Context, Node, NodeBuilder, Replicas};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::harness::{Counter, started, wait_until};

const WORKERS: usize = 2;

const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);

fn node_builder(node: &str) -> NodeBuilder {
    let node = Node::builder(node).kind::<Counter>(()).failure_timeout(FAILURE_TIMEOUT);
    node.configure(|config| config.heartbeat_interval = FAILURE_TIMEOUT / 10)
}

/// Starts the node `a` on a runtime of its own.
async fn node_with_runtime() -> (Node, Runtime) {
    let start = || {
        let runtime = Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build();
        let runtime = runtime.unwrap();
        (runtime.block_on(started(node_builder("a"))), runtime)
    };
    tokio::task::spawn_blocking(start).await.unwrap()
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
        let child = b.supervisor("default").ensure::<Counter>(format!("n/{number}"), ());
        children.push(child.await.unwrap());
    }
    let before: Vec<_> =
        children.iter().map(|child| child.as_handle().process_id().unwrap()).collect();
    let on_a = before.iter().find(|process| process.node() == a.id()).expect("a runs a child");
    assert_eq!(b.handle::<Counter>(on_a).add(0).await, Ok(0));

    // Each process blocks a thread until the test sets the counter to zero.
    let blocked = Arc::new(AtomicUsize::new(0));
    for _ in 0..WORKERS {
        let blocked = Arc::clone(&blocked);
        let block = async move |_: Context| {
            blocked.fetch_add(1, Ordering::SeqCst);
            while blocked.load(Ordering::SeqCst) != 0 {
                std::thread::sleep(Duration::from_millis(1));
            }
        };
        a.spawn_fn(block).await.unwrap();
    }
    wait_until("blocked threads", async || blocked.load(Ordering::SeqCst) == WORKERS).await;

    let timeout = 3 * FAILURE_TIMEOUT;
    let call = b.handle::<Counter>(on_a).add(0).timeout(timeout).await;
    assert_eq!(call, Err(CallError::TimedOut { timeout }));
    let register = a.registry("default").register("alias", on_a);
    register.replicated(Replicas::All).await.unwrap();
    assert!(b.registry("default").lookup("alias").is_some());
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
    let (sender, clock) = oneshot::channel();
    let process = move |context: Context| async move { drop(sender.send(context.clock())) };
    a.spawn_fn(process).await.unwrap();
    let clock = clock.await.unwrap();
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
    let child = a.supervisor("default").start::<Counter>(()).await.unwrap();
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
