//! Nodes and processes that the tests share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu::config::{BoxFuture, Runtime};
use ordu::inspect::MemberId;
use ordu::internal::inspect::{Incarnation, Problem};
use ordu::internal::store::{Row, RowId};
use ordu::store::{Fault, MemoryStore, Store};
use ordu::test::Network;
use ordu::{Address, Context, Node, NodeBuilder, NodeId, ProcessId, StartReason, Time, WallTime};
use ordu_transport_mem::{Config, Hub, Mem};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(20);

/// The in-memory [`Network`], with a wall clock for each node and a store that can fail. Tests
/// pause tokio's clock, so they wait no real time.
pub(crate) struct Rig {
    /// Nodes that come directly from this network share one clock, which shows another year. So a
    /// test takes all its nodes either from here or from the rig.
    pub(crate) network: Network,
    /// The content of the store, without its faults.
    pub(crate) store: MemoryStore,
    shards: u32,
    store_access: Arc<Mutex<StoreAccess>>,
    origin: Instant,
    nodes: AtomicU8,
}

#[derive(Default)]
struct StoreAccess {
    fault_of_all: Option<Fault>,
    fault_by_node: BTreeMap<String, Option<Fault>>,
    operations: usize,
}

impl Rig {
    pub(crate) fn new() -> Self {
        Self::with_shards(1)
    }

    pub(crate) fn with_shards(shards: u32) -> Self {
        Self {
            network: Network::new(),
            store: MemoryStore::new(),
            shards,
            store_access: Arc::default(),
            origin: Instant::now(),
            nodes: AtomicU8::new(0),
        }
    }

    pub(crate) fn hub(&self) -> &Hub {
        self.network.hub()
    }

    /// Returns a node that has the store.
    pub(crate) fn store_node(&self, name: &str) -> NodeBuilder {
        self.add_store(name, self.node(name))
    }

    pub(crate) fn add_store(&self, name: &str, builder: NodeBuilder) -> NodeBuilder {
        let name = name.to_owned();
        let access = Arc::clone(&self.store_access);
        let next_fault = move || {
            let mut access = access.lock().unwrap();
            access.operations += 1;
            access.fault_by_node.get(&name).copied().unwrap_or(access.fault_of_all)
        };
        builder.store(self.store.with_faults(self.runtime(), next_fault)).shards(self.shards)
    }

    /// Starts the nodes `a` and `b` with the store, and waits until their shards have spread.
    pub(crate) async fn store_pair(&self, add: impl Fn(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
        let a = started(add(self.store_node("a"))).await;
        let b = started(add(self.store_node("b")).seeds(["a"])).await;
        pass(30).await;
        [a, b]
    }

    /// Sets what happens to each further operation of the store.
    pub(crate) fn set_fault(&self, fault: impl Into<Option<Fault>>) {
        self.store_access.lock().unwrap().fault_of_all = fault.into();
    }

    /// Overrides [`Rig::set_fault`] for one node.
    pub(crate) fn set_fault_of(&self, node: &Node, fault: Option<Fault>) {
        self.store_access.lock().unwrap().fault_by_node.insert(node.id().to_string(), fault);
    }

    /// Returns how many operations of the store the nodes have begun.
    pub(crate) fn operations(&self) -> usize {
        self.store_access.lock().unwrap().operations
    }

    /// Returns the rows of all entities, with their records.
    pub(crate) async fn rows(&self) -> Vec<(RowId, Row)> {
        let mut rows = self.store.export(None, usize::MAX).await.unwrap();
        rows.retain(|(id, _)| !id.key.bytes().is_empty());
        rows
    }

    pub(crate) async fn rows_besides_records(&self) -> usize {
        let rows = self.store.export(None, usize::MAX).await.unwrap();
        rows.iter().filter(|(id, _)| !id.is_record()).count()
    }

    pub(crate) async fn stores_text(&self, text: &str) -> bool {
        let has_text = |bytes: &[u8]| bytes.windows(text.len()).any(|part| part == text.as_bytes());
        self.rows().await.iter().any(|(id, row)| has_text(&id.row) || has_text(&row.bytes))
    }

    /// Returns a node that listens at the address `name`.
    pub(crate) fn node(&self, name: &str) -> NodeBuilder {
        self.node_at(name, name, Arc::default())
    }

    /// Returns a node with a wall clock that is `ahead_ms` ahead.
    pub(crate) fn node_at(&self, name: &str, at: &str, ahead_ms: Arc<AtomicU64>) -> NodeBuilder {
        let (builder, transport) = self.bind(name, at, ahead_ms);
        builder.transport(Arc::new(transport))
    }

    /// Like [`Rig::node_at`], but the caller sets the transport.
    pub(crate) fn bind(
        &self,
        name: &str,
        at: &str,
        ahead_ms: Arc<AtomicU64>,
    ) -> (NodeBuilder, Mem) {
        let random = self.nodes.fetch_add(1, Ordering::Relaxed) + 1;
        let runtime = Arc::new(Machine { origin: self.origin, random, ahead_ms });
        let node = node_id(name);
        let address = Address::new(at).unwrap();
        let config = Config { cluster: "ordu".into(), node, address };
        let transport = Mem::bind(self.hub(), runtime.clone(), config).unwrap();
        (Node::builder(name).runtime(runtime), transport)
    }

    /// Returns the runtime of a machine without a node.
    pub(crate) fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(Machine { origin: self.origin, random: 0, ahead_ms: Arc::default() })
    }

    /// Starts the nodes `a` and `b`, which can run a [`Puppet`].
    pub(crate) async fn pair(&self, configure: fn(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
        cluster(|name| configure(self.node(name).child::<Puppet>(()))).await
    }

    /// Starts the nodes `a`, `b` and so on, which can run a [`Counter`].
    pub(crate) async fn nodes<const N: usize>(
        &self,
        configure: impl Fn(&str, NodeBuilder) -> NodeBuilder,
    ) -> [Node; N] {
        cluster(|name| configure(name, self.node(name).child::<Counter>(()))).await
    }
}

/// Starts the nodes `a`, `b` and so on, and waits until they have converged.
pub(crate) async fn cluster<const N: usize>(builder: impl Fn(&str) -> NodeBuilder) -> [Node; N] {
    let mut nodes = Vec::new();
    for name in &["a", "b", "c", "d", "e"][..N] {
        nodes.push(started(builder(name).seeds(nodes.first().map(Node::local_addr))).await);
    }
    nodes[N - 1].wait_converged().timeout(TIMEOUT).await.unwrap();
    nodes.try_into().unwrap()
}

pub(crate) async fn started(builder: NodeBuilder) -> Node {
    let node = builder.start().await.unwrap();
    node.wait_ready().timeout(TIMEOUT).await.unwrap();
    node
}

/// Starts a single node with the registry `carts` and the groups `rooms`.
pub(crate) async fn lone_node() -> Node {
    started(isolated_node().child::<Counter>(()).registry("carts").groups("rooms")).await
}

/// Returns the builder of a node that waits forever for an unreachable seed.
pub(crate) fn isolated_node() -> NodeBuilder {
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

pub(crate) async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Waits until `is_so` returns `true`. Panics after [`TIMEOUT`].
pub(crate) async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_so().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns the problems of `node`, and checks that their codes are documented.
pub(crate) async fn problems(node: &Node) -> Vec<Problem> {
    let problems = node.health().await.problems;
    for problem in &problems {
        let code = problem.code();
        let guide = include_str!("../../docs/src/monitoring.md");
        assert_eq!(serde_json::to_value(problem).unwrap()["code"], code);
        assert!(guide.contains(&format!("| `{code}` |")), "the guide omits {code}");
    }
    problems
}

pub(crate) async fn codes(node: &Node) -> Vec<&'static str> {
    problems(node).await.iter().map(Problem::code).collect()
}

pub(crate) fn node_id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

/// Returns the id of a process that does not exist.
pub(crate) fn some_process() -> ProcessId {
    let member_id = MemberId::new(node_id("b"), Incarnation { counter: 1, nonce: 1 });
    ProcessId { member_id, number: 1 }
}

#[ordu::child]
pub(crate) async fn waiter(cx: Context) {
    cx.stopped().await;
}

/// Starts a process that runs until its node stops.
pub(crate) async fn idle(node: &Node) -> ProcessId {
    node.spawn::<waiter>((), ()).await.unwrap().process_id().unwrap()
}

/// Adds up the numbers of its calls and its groups. Each process starts at zero.
#[derive(Default)]
pub(crate) struct Counter(u64);

#[ordu::child(kind = "counter", stateless)]
impl Counter {
    pub(crate) fn add(&mut self, more: u64) -> u64 {
        self.0 += more;
        self.0
    }

    pub(crate) fn host(&self, cx: &mut Context<Self>) -> String {
        cx.process_id().node().to_string()
    }

    pub(crate) fn start_reason(&self, cx: &mut Context<Self>) -> StartReason {
        cx.start_reason()
    }

    pub(crate) fn text(&self, bytes: usize) -> String {
        "x".repeat(bytes)
    }

    pub(crate) fn panic(&self) {
        panic!("on demand")
    }

    pub(crate) fn finish(&self, cx: &mut Context<Self>) {
        cx.stop();
    }

    pub(crate) async fn hang(&self, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_secs(3_600)).await;
    }

    #[ordu(receive)]
    fn receive(&mut self, more: u64) {
        self.0 += more;
    }
}

/// A process that shows the text that it has last received.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Puppet(Option<String>);

#[ordu::child(kind = "puppet")]
impl Puppet {
    pub(crate) fn show(&mut self, text: String) {
        self.0 = Some(text);
    }

    pub(crate) async fn sleep(&self, seconds: u64, cx: &mut Context<Self>) {
        cx.sleep(Duration::from_secs(seconds)).await;
    }

    pub(crate) fn fail(&self, cx: &mut Context<Self>) {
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
