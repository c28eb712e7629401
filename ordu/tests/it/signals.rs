//! A node leaves when its program receives a signal.

use ordu::{ExitReason, Node};
use rustix::process::{Signal, getpid, kill_process};

use crate::cluster::started;

#[tokio::test]
async fn node_leaves_on_sigterm() {
    let node = started(Node::builder("a")).await;
    let leave = node.leave_on_signal().unwrap();
    // The signal arrives before the first poll, and must not end the program.
    kill_process(getpid(), Signal::TERM).unwrap();
    assert_eq!(leave.await, Ok(()));
    assert_eq!(node.wait_stopped().await, Ok(Some(ExitReason::Left)));
}
