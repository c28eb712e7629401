//! Whole nodes on the in-memory network and on tokio's paused clock, and processes for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use ordu::config::{BoxFuture, Runtime};
use ordu::inspect::MemberId;
use ordu::internal::inspect::{Incarnation, Problem};
use ordu::test::Network;
use ordu::{Address, Context, Node, NodeBuilder, NodeId, ProcessId, StartReason, Time, WallTime};
use ordu_transport_mem::{Config, Hub, Mem};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The in-memory [`Network`], with a wall clock for each node. Tests
/// pause tokio's clock, so they wait no real time.
pub struct Rig {
    /// Nodes that come directly from this network share one clock, which shows another year. So a
    /// test takes all its nodes either from here or from the rig.
    pub network: Network,
    origin: Instant,
    nodes: AtomicU8,
}

impl Rig {
    pub fn new() -> Self {
        Self { network: Network::new(), origin: Instant::now(), nodes: AtomicU8::new(0) }
    }

    pub fn hub(&self) -> &Hub {
        self.network.hub()
    }

    /// Returns a node that listens at the address `name`.
    pub fn node(&self, name: &str) -> NodeBuilder {
        self.node_at(name, name, Arc::default())
    }

    /// Returns a node with a wall clock that is `ahead_ms` ahead.
    pub fn node_at(&self, name: &str, at: &str, ahead_ms: Arc<AtomicU64>) -> NodeBuilder {
        let (builder, transport) = self.bind(name, at, ahead_ms);
        builder.transport(Arc::new(transport))
    }

    /// Like [`Rig::node_at`], but the caller sets the transport.
    pub fn bind(&self, name: &str, at: &str, ahead_ms: Arc<AtomicU64>) -> (NodeBuilder, Mem) {
        let random = self.nodes.fetch_add(1, Ordering::Relaxed) + 1;
        let runtime = Arc::new(Machine { origin: self.origin, random, ahead_ms });
        let node = node_id(name);
        let address = Address::new(at).unwrap();
        let config = Config { cluster: "ordu".into(), node, address };
        let transport = Mem::bind(self.hub(), runtime.clone(), config).unwrap();
        (Node::builder(name).runtime(runtime), transport)
    }

    /// Returns the runtime of a machine without a node.
    pub fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(Machine { origin: self.origin, random: 0, ahead_ms: Arc::default() })
    }

    /// Starts the nodes `a` and `b`, which can run a [`Puppet`].
    pub async fn pair(&self, configure: fn(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
        cluster(|name| configure(self.node(name).child::<Puppet>(()))).await
    }

    /// Starts the nodes `a`, `b` and so on, which can run a [`Counter`].
    pub async fn nodes<const N: usize>(
        &self,
        configure: impl Fn(&str, NodeBuilder) -> NodeBuilder,
    ) -> [Node; N] {
        cluster(|name| configure(name, self.node(name).child::<Counter>(()))).await
    }
}

/// Starts the nodes `a`, `b` and so on, and waits until they have converged.
pub async fn cluster<const N: usize>(builder: impl Fn(&str) -> NodeBuilder) -> [Node; N] {
    let mut nodes = Vec::new();
    for name in &["a", "b", "c", "d", "e"][..N] {
        nodes.push(started(builder(name).seeds(nodes.first().map(Node::local_addr))).await);
    }
    nodes[N - 1].wait_converged().timeout(TIMEOUT).await.unwrap();
    nodes.try_into().unwrap()
}

pub async fn started(builder: NodeBuilder) -> Node {
    let node = builder.start().await.unwrap();
    node.wait_ready().timeout(TIMEOUT).await.unwrap();
    node
}

/// Starts a single node with the registry `carts` and the groups `rooms`.
pub async fn lone_node() -> Node {
    started(isolated_node().child::<Counter>(()).registry("carts").groups("rooms")).await
}

/// Returns the builder of a node that waits forever for an unreachable seed.
pub fn isolated_node() -> NodeBuilder {
    Rig::new().node("a").seeds(["unreachable:1"])
}

struct Machine {
    origin: Instant,
    random: u8,
    ahead_ms: Arc<AtomicU64>,
}

impl Runtime for Machine {
    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    fn wall(&self) -> WallTime {
        let millis = 1_000_000 + self.now().as_micros() / 1_000;
        WallTime::from_millis(millis + self.ahead_ms.load(Ordering::Relaxed))
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        let wait = at.since(self.now()).max(Duration::from_micros(1));
        Box::pin(async move { tokio::time::sleep(wait).await })
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        bytes.fill(self.random);
    }
}

pub async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Waits until `is_so` returns `true`. Panics after 20 s.
pub async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns the problems of `node`, and checks that their codes are documented.
pub async fn problems(node: &Node) -> Vec<Problem> {
    let problems = node.health().await.problems;
    for problem in &problems {
        let code = problem.code();
        let guide = concat!(
            include_str!("../../../docs/src/monitoring.md"),
            include_str!("../../../entities/docs/src/operations.md"),
        );
        assert_eq!(serde_json::to_value(problem).unwrap()["code"], code);
        assert!(guide.contains(&format!("| `{code}` |")), "the guide omits {code}");
    }
    problems
}

pub async fn codes(node: &Node) -> Vec<&'static str> {
    problems(node).await.iter().map(Problem::code).collect()
}

pub fn node_id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Returns the id of a process that does not exist.
pub fn some_process() -> ProcessId {
    let member_id = MemberId::new(node_id("b"), Incarnation { counter: 1, nonce: 1 });
    ProcessId { member_id, number: 1 }
}

#[ordu::child]
pub async fn waiter(cx: Context) {
    cx.stopped().await;
}

/// Starts a process that runs until its node stops.
pub async fn idle(node: &Node) -> ProcessId {
    node.spawn::<waiter>((), ()).await.unwrap().process_id().unwrap()
}

/// Adds up the numbers of its calls and its groups. Each process starts at zero.
#[derive(Default)]
pub struct Counter(u64);

#[ordu::child(kind = "counter", stateless)]
impl Counter {
    pub fn add(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }

    pub fn host(&self, cx: &mut Context<Self>) -> String {
        cx.process_id().node().to_string()
    }

    pub fn start_reason(&self, cx: &mut Context<Self>) -> StartReason {
        cx.start_reason()
    }

    pub fn text(&self, bytes: usize) -> String {
        "x".repeat(bytes)
    }

    pub fn panic(&self) {
        panic!("on demand")
    }

    pub fn finish(&self, cx: &mut Context<Self>) {
        cx.stop();
    }

    pub async fn hang(&self, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_secs(3_600)).await;
    }

    #[ordu(receive)]
    fn receive(&mut self, more: u64) {
        self.0 += more;
    }
}

/// A process that shows the text that it has last received.
#[derive(Default, Serialize, Deserialize)]
pub struct Puppet(Option<String>);

#[ordu::child(kind = "puppet")]
impl Puppet {
    pub fn show(&mut self, text: String) {
        self.0 = Some(text);
    }

    pub async fn sleep(&self, seconds: u64, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_secs(seconds)).await;
    }

    pub fn fail(&self, cx: &mut Context<Self>) {
        cx.fail("as ordered");
    }

    /// Keeps the text of the winner, if it has one.
    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.0 = self.0.take().or(other.0);
    }

    #[ordu(inspect)]
    fn inspect(&self) -> Option<String> {
        assert_ne!(self.0.as_deref(), Some("panic"));
        self.0.clone()
    }
}
