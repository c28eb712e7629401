//! Children that stop while a node sees too few members, on real sockets.

use std::time::Duration;

use ordu::config::Quorum;
use ordu::{Mode, Node, NodeBuilder, StartChildError, StopReason, SupervisorConfig};

use crate::cluster::{started, wait_until};

/// Panics if it is stopped for an unexpected reason.
#[derive(Default)]
struct Cart;

#[ordu::process(kind = "cart", stateless)]
impl Cart {
    fn ping(&self) {}

    #[ordu(stop)]
    fn stop(&mut self, reason: StopReason) {
        let is_expected = matches!(reason, StopReason::NoQuorum | StopReason::NodeDown);
        assert!(is_expected, "unexpected stop reason: {reason:?}");
    }
}

fn node_builder(node: &str) -> NodeBuilder {
    let node = Node::builder(node)
        .voters(["a", "b"])
        .supervisor(SupervisorConfig::stopping("carts", Quorum::Voters))
        .kind::<Cart>(());
    node.configure(|config| {
        config.failure_timeout = Duration::from_millis(600);
        config.heartbeat_interval = Duration::from_millis(100);
    })
}

/// B124. Children need two nodes. They stop when the second node is lost, and start again when it
/// returns.
#[tokio::test]
async fn children_run_while_enough_nodes_are_up() {
    let a = started(node_builder("a")).await;
    let carts = a.supervisor("carts");
    let refused = carts.ensure::<Cart>("cart", ()).await;
    let refusal = StartChildError::NoQuorum { up: 1, of: 2, child: None };
    assert_eq!(refused.map(drop), Err(refusal));
    let view = carts.quorum().await.unwrap();
    assert_eq!((view.mode, view.may_run), (Mode::Stopping(Quorum::Voters), false));

    let b = started(node_builder("b").seeds([a.local_addr()])).await;
    wait_until("two nodes to be up", async || carts.quorum().await.unwrap().may_run).await;
    let cart = carts.ensure::<Cart>("cart", ()).await.unwrap();
    assert_eq!(cart.ping().await, Ok(()));

    b.abort().await;
    wait_until("one node to remain", async || !carts.quorum().await.unwrap().may_run).await;
    wait_until("the child to stop", async || cart.process_id().is_none()).await;
    let refused = carts.ensure::<Cart>("cart", ()).await;
    assert!(matches!(refused, Err(StartChildError::NoQuorum { up: 1, of: 2, .. })));

    let b = started(node_builder("b").seeds([a.local_addr()])).await;
    wait_until("the child to run again", async || cart.process_id().is_some()).await;
    assert_eq!(carts.children().len(), 1, "the same child");
    b.abort().await;
    a.abort().await;
    assert_eq!(carts.quorum().await, None, "a stopped node reports nothing");
}
