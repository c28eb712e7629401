//! Children that stop while a node sees too few members, on real sockets.

use std::time::Duration;

use ordu::{
    ChildSpec, Context, Mode, Node, NodeBuilder, Process, Quorum, StartChildError, StartError,
    StopReason, SupervisorConfig,
};

use crate::cluster::{started, wait_until};

/// Panics if it is stopped for an unexpected reason.
struct Cart;

impl Process for Cart {
    const KIND: &'static str = "cart";
    type Args = ();
    type Message = ();
    type Reply = ();

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self)
    }

    async fn handle(&mut self, (): (), _: &mut Context<Self>) {}

    async fn stop(&mut self, reason: StopReason, _: &mut Context<Self>) {
        let is_expected = matches!(reason, StopReason::NoQuorum | StopReason::NodeDown);
        assert!(is_expected, "unexpected stop reason: {reason:?}");
    }
}

fn node_builder(node: &str) -> NodeBuilder {
    let node = Node::builder(node)
        .voters(["a", "b"])
        .supervisor(SupervisorConfig::stopping("carts", Quorum::Voters))
        .kind::<Cart>();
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
    let (carts, spec) = (a.supervisor("carts"), || ChildSpec::new::<Cart>(&()).named("cart"));
    let refused = carts.start_child(spec()).await;
    let refusal = StartChildError::NoQuorum { up: 1, of: 2, child: None };
    assert_eq!(refused.map(|child| child.id()), Err(refusal));
    let view = carts.quorum().await.unwrap();
    assert_eq!((view.mode, view.may_run), (Mode::Stopping(Quorum::Voters), false));

    let b = started(node_builder("b").seeds([a.local_addr()])).await;
    wait_until("two nodes to be up", async || carts.quorum().await.unwrap().may_run).await;
    let cart = carts.start_child(spec()).await.unwrap();
    assert_eq!(cart.call(&()).await, Ok(()));

    b.abort().await;
    wait_until("one node to remain", async || !carts.quorum().await.unwrap().may_run).await;
    wait_until("the child to stop", async || a.registry("default").lookup("cart").is_none()).await;
    let refused = carts.start_child(spec()).await;
    assert!(matches!(refused, Err(StartChildError::NoQuorum { up: 1, of: 2, .. })));

    let b = started(node_builder("b").seeds([a.local_addr()])).await;
    wait_until("the child to run again", async || a.registry("default").lookup("cart").is_some())
        .await;
    assert_eq!(carts.children().len(), 1, "the same child");
    b.abort().await;
    a.abort().await;
    assert_eq!(carts.quorum().await, None, "a stopped node reports nothing");
}
