//! A node leaves when its program receives a signal.

use ordu::Node;
use ordu::error::LeaveError;
use ordu::inspect::ExitReason;
use rustix::process::{Signal, getpid, kill_process};

use crate::harness::started;

#[tokio::test]
async fn node_leaves_on_sigterm() {
    let node = started(Node::builder("a")).await;
    let leave = node.leave_on_signal().unwrap();
    // The signal arrives before the first poll, and must not end the program.
    kill_process(getpid(), Signal::TERM).unwrap();
    assert_eq!(leave.await, Ok(()));
    assert_eq!(node.wait_stopped().await, Some(ExitReason::Left));
}

#[tokio::test]
async fn other_stop_is_an_error() {
    let host = started(Node::builder("a")).await;
    let guest = Node::builder("b").cluster("bank").seeds([host.local_addr()]);
    let guest = guest.start().await.unwrap();
    // The signal of the other test must not make the node leave.
    guest.wait_stopped().await;
    let error = guest.leave_on_signal().unwrap().await.unwrap_err();
    assert!(matches!(error, LeaveError::Stopped { reason: Some(_) }), "{error}");
    assert!(error.to_string().contains(": it could not join"), "{error}");

    host.abort().await;
    assert_eq!(host.leave_on_signal().unwrap().await, Err(LeaveError::Stopped { reason: None }));
}
