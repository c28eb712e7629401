//! Nodes on loopback, and the process that they run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ordu::config::Budget;
use ordu::operations::StartChild;
use ordu::placement::Rebalance;
use ordu::{ChildId, Context, Node, NodeBuilder, Restart};
use ordu_console::{AccessLevel, Console};
use tokio::time::{Instant, sleep};

use crate::http::Http;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A counter that shows its total. It panics if it receives 0.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Counter(u64);

#[ordu::child(kind = "counter")]
impl Counter {
    fn new(total: u64) -> Self {
        Self(total)
    }

    pub(crate) fn add(&mut self, more: u64) -> u64 {
        assert_ne!(more, 0, "\x1b[31mon demand");
        self.0 += more;
        self.0
    }

    #[ordu(inspect)]
    fn show(&self) -> Option<String> {
        Some(format!("{{\"total\": {}}}", self.0))
    }
}

/// Whether a [`Blocker`] may finish its message.
pub(crate) static IS_UNBLOCKED: AtomicBool = AtomicBool::new(false);

/// A process that stays in its handler, and so delays the leave of its node.
#[derive(Default)]
pub(crate) struct Blocker;

#[ordu::child(kind = "blocker", stateless)]
impl Blocker {
    pub(crate) async fn block(&self, context: &mut Context<Self>) {
        while !IS_UNBLOCKED.load(Ordering::Relaxed) {
            context.sleep(Duration::from_millis(5)).await;
        }
    }
}

pub(crate) fn builder(id: &str) -> NodeBuilder {
    let builder = Node::builder(id).cluster("shop").child::<Counter>(()).child::<Blocker>(());
    builder.label("zone", id).rebalance(Rebalance::Passive)
}

pub(crate) async fn started(builder: NodeBuilder) -> Node {
    let node = builder.start().await.expect("the node starts");
    node.wait_ready().timeout(TIMEOUT).await.expect("the node joins");
    node
}

/// Starts the nodes `a` and `b`, and the counters `cart/0` to `cart/19`.
pub(crate) async fn pair(a: NodeBuilder) -> (Node, Node, Http) {
    let a = started(a).await;
    let b = started(builder("b").seeds([a.local_addr()])).await;
    converge(&b).await;
    let http = serve(Console::new(a.clone()).without_token(AccessLevel::Operator)).await;
    // From the first snapshot on, new children count as started.
    http.get("api/overview").await;
    for number in 0..20 {
        let cart = a.supervisor().ensure::<Counter>(format!("cart/{number}"), number);
        start(cart.placement_key(number.to_string())).await;
    }
    converge(&a).await;
    (a, b, http)
}

pub(crate) async fn serve(console: Console) -> Http {
    Http { url: console.serve("127.0.0.1:0").await.expect("the port is free").url() }
}

/// Registers the name of each child for its process.
pub(crate) async fn register_children(node: &Node) {
    for child in node.supervisor().children() {
        let (name, process) = child.name.zip(child.process).expect("a named child runs");
        let register = node.registry().register(name, process);
        register.timeout(TIMEOUT).await.expect("the name is free");
    }
    converge(node).await;
}

pub(crate) async fn start<H: Send + 'static>(child: StartChild<H>) -> H {
    child.timeout(TIMEOUT).await.expect("the child starts")
}

/// Starts the child `fragile` on `node`, and makes it fail into quarantine.
pub(crate) async fn quarantine(node: &Node) -> ChildId {
    let budget = Budget { failures: 0, within: TIMEOUT, nodes: 1 };
    let child = node.supervisor().ensure::<Counter>("fragile", 0);
    let child = child.needs_node(node.id().clone()).restart(Restart::Permanent).budget(budget);
    let child = start(child).await;
    child.add(0).deliver_at_most_once().await.expect("the child runs");
    wait_until("the quarantine", async || {
        !node.supervisor().quarantined().await.expect("the node runs").is_empty()
    })
    .await;
    child.as_handle().child_id().expect("the handle is for a child")
}

pub(crate) async fn converge(node: &Node) {
    node.wait_converged().timeout(TIMEOUT).await.expect("the cluster converges");
}

pub(crate) async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(20)).await;
    }
}
