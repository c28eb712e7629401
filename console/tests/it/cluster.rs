//! Nodes on loopback, and the process that they run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordu::placement::Rebalance;
use ordu::{
    Budget, ChildId, ChildSpec, Context, Node, NodeBuilder, Process, Restart, StartError, State,
};
use ordu_console::Console;
use tokio::time::{Instant, sleep};

use crate::http::Http;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A counter that shows its total. It panics if it receives 0.
pub(crate) struct Counter(u64);

impl Process for Counter {
    const KIND: &'static str = "counter";
    type Args = u64;
    type Message = u64;
    type Reply = u64;

    async fn start(total: u64, _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self(total))
    }

    async fn handle(&mut self, more: u64, _: &mut Context<Self>) -> u64 {
        assert_ne!(more, 0, "\x1b[31mon demand");
        self.0 += more;
        self.0
    }

    fn state(&mut self) -> State<'_> {
        State::with_merge(&mut self.0, |total, other| *total += other)
    }

    fn inspect(&self) -> Option<String> {
        Some(format!("{{\"total\": {}}}", self.0))
    }
}

/// Whether a [`Blocker`] may finish its message.
pub(crate) static IS_UNBLOCKED: AtomicBool = AtomicBool::new(false);

/// A process that stays in its handler, and so delays the leave of its node.
pub(crate) struct Blocker;

impl Process for Blocker {
    const KIND: &'static str = "blocker";
    type Args = ();
    type Message = ();
    type Reply = ();

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self)
    }

    async fn handle(&mut self, (): (), context: &mut Context<Self>) {
        while !IS_UNBLOCKED.load(Ordering::Relaxed) {
            context.sleep(Duration::from_millis(5)).await;
        }
    }
}

pub(crate) fn builder(id: &str) -> NodeBuilder {
    let builder = Node::builder(id).cluster("shop").kind::<Counter>().kind::<Blocker>();
    builder.label("zone", id).rebalance(Rebalance::Passive)
}

pub(crate) async fn started(builder: NodeBuilder) -> Node {
    let node = builder.start().await.expect("the node starts");
    node.wait_ready().timeout(PATIENCE).await.expect("the node joins");
    node
}

/// Starts the nodes `a` and `b`, and the counters `cart/0` to `cart/19`.
pub(crate) async fn pair(a: NodeBuilder) -> (Node, Node, Http) {
    let a = started(a).await;
    let b = started(builder("b").seeds([a.local_addr()])).await;
    converge(&b).await;
    let http = serve(Console::new(a.clone())).await;
    // From the first snapshot on, new children count as started.
    http.get("api/overview").await;
    for number in 0..20 {
        let spec = ChildSpec::new::<Counter>(&number).named(format!("cart/{number}"));
        start(&a, spec.placement_key(number.to_string())).await;
    }
    converge(&a).await;
    (a, b, http)
}

pub(crate) async fn serve(console: Console) -> Http {
    Http::new(console.serve("127.0.0.1:0").await.expect("the port is free").url())
}

pub(crate) async fn start<P: 'static>(node: &Node, spec: ChildSpec<P>) -> ChildId {
    let child = node.supervisor("default").start_child(spec).timeout(PATIENCE).await;
    child.expect("the child starts").id()
}

/// Starts the child `fragile` on `node`, and makes it fail into quarantine.
pub(crate) async fn quarantine(node: &Node) -> ChildId {
    let budget = Budget { failures: 0, within: PATIENCE, nodes: 1 };
    let spec = ChildSpec::new::<Counter>(&0).named("fragile").needs_node(node.id().clone());
    let child = start(node, spec.restart(Restart::Permanent).budget(budget)).await;
    wait_until("the quarantine", async || {
        let _ = node.registry("default").send::<Counter>("fragile", &0).await;
        !node.supervisor("default").quarantined().await.is_empty()
    })
    .await;
    child
}

pub(crate) async fn converge(node: &Node) {
    node.wait_converged().timeout(PATIENCE).await.expect("the cluster converges");
}

pub(crate) async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
