//! Nodes on real threads, and a process that blocks these.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ordu::{Context, Node, NodeBuilder};

use crate::harness::in_memory::{Counter, wait_until};

pub const WORKERS: usize = 2;

pub const FAILURE_TIMEOUT: Duration = Duration::from_secs(1);

pub fn node_builder(node: &str) -> NodeBuilder {
    let node = Node::builder(node).child::<Counter>(()).failure_timeout(FAILURE_TIMEOUT);
    node.configure(|config| config.heartbeat_interval = FAILURE_TIMEOUT / 10)
}

/// Counts itself, and blocks its thread until the test sets the counter to zero.
#[ordu::child(env = Arc<AtomicUsize>)]
async fn blocker(cx: Context<Self>) {
    cx.env().fetch_add(1, Ordering::SeqCst);
    while cx.env().load(Ordering::SeqCst) != 0 {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Blocks `count` threads of `node`, until the test sets the returned counter to zero.
pub async fn block_threads(node: &Node, count: usize) -> Arc<AtomicUsize> {
    let blocked = Arc::new(AtomicUsize::new(0));
    for _ in 0..count {
        node.spawn::<blocker>(Arc::clone(&blocked), ()).await.unwrap();
    }
    wait_until("blocked threads", async || blocked.load(Ordering::SeqCst) == count).await;
    blocked
}
