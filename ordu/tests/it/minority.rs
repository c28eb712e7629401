//! Children that stop and names that are released while a node sees too few members, on real
//! sockets.

use std::time::Duration;

use ordu::{
    ChildSpec, Context, Incoming, Mode, Node, NodeBuilder, Process, Quorum, RegistryConfig,
    StartChildError, StartError, StopReason, SupervisorConfig, WriteError,
};

use crate::cluster::{started, wait_until};

const TWO_NODES: Quorum = Quorum::Static { size: 2 };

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
        .supervisor(SupervisorConfig::stopping("carts", TWO_NODES))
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
    assert_eq!((view.mode, view.may_run), (Mode::Stopping(TWO_NODES), false));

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

/// A process loses its name when there is no quorum, and receives the reason.
#[tokio::test]
async fn names_are_held_while_enough_nodes_are_up() {
    let tills = || RegistryConfig::stopping("tills", TWO_NODES);
    let a = started(node_builder("a").registry(tills())).await;
    let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
    let spawned = a.spawn(move |mut context| async move {
        if let Incoming::Stop(reason) = context.next().await {
            tell.send(reason).unwrap();
        }
    });
    let (till, names) = (spawned.await.unwrap(), a.registry("tills"));
    let refused = names.register("till/7", &till).await;
    assert_eq!(refused.map(drop), Err(WriteError::NoQuorum { up: 1, of: 2 }));
    let view = names.quorum().unwrap().await.unwrap();
    assert_eq!(
        (view.mode, view.may_run, view.up, view.of),
        (Mode::Stopping(TWO_NODES), false, 1, 2)
    );

    let b = node_builder("b").registry(tills()).seeds([a.local_addr()]);
    let b = started(b).await;
    wait_until("two nodes to be up", async || names.quorum().unwrap().await.unwrap().may_run).await;
    names.register("till/7", &till).await.unwrap();
    wait_until("the name on b", async || b.registry("tills").lookup("till/7").is_some()).await;

    b.abort().await;
    assert_eq!(told.recv().await, Some(StopReason::NoQuorum));
    wait_until("the name to be released", async || names.lookup("till/7").is_none()).await;
    a.abort().await;
    assert!(
        a.registry("default").quorum().unwrap().await.is_none(),
        "a stopped node has no quorum"
    );
}
