//! A node leaves when its program receives a signal.

use std::time::Duration;

use ordu::Node;
use ordu::error::{LeaveError, ServeError};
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

#[tokio::test]
async fn node_leaves_when_its_server_fails() {
    let node = started(Node::builder("a")).await;
    let error = node.serve_until_signal(async { Err("the port is gone") }).await.unwrap_err();
    assert!(matches!(&error, ServeError::Server(cause) if cause.to_string() == "the port is gone"));
    assert_eq!(node.wait_stopped().await, Some(ExitReason::Left));
}

#[tokio::test]
async fn endless_server_ends_with_its_node() {
    let node = started(Node::builder("a")).await;
    let serve = node.serve_until_signal(std::future::pending::<std::io::Result<()>>());
    let (served, left) = tokio::join!(serve, node.leave().timeout(Duration::from_secs(3)));
    assert!(served.is_ok() && left.is_ok(), "{served:?}, {left:?}");
}
