//! Nodes on an in-memory network. Tests pause tokio's clock, so they wait no real time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use ordu::config::{BoxFuture, Runtime};
use ordu::{Address, Context, Node, NodeBuilder, NodeId, Time, WallTime};
use ordu_transport_mem::{Config, Hub, Mem};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cluster::started;

pub(crate) struct Network {
    pub(crate) hub: Hub,
    origin: Instant,
    nodes: AtomicU8,
}

impl Network {
    pub(crate) fn new() -> Self {
        Self { hub: Hub::new(1), origin: Instant::now(), nodes: AtomicU8::new(0) }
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

    /// Like [`Network::node_at`], but the caller sets the transport.
    pub(crate) fn bind(
        &self,
        name: &str,
        at: &str,
        ahead_ms: Arc<AtomicU64>,
    ) -> (NodeBuilder, Mem) {
        let random = self.nodes.fetch_add(1, Ordering::Relaxed) + 1;
        let runtime = Arc::new(Machine { origin: self.origin, random, ahead_ms });
        let (node, address) = (NodeId::new(name).unwrap(), Address::new(at).unwrap());
        let config = Config { cluster: "ordu".into(), node, address };
        let transport = Mem::bind(&self.hub, runtime.clone(), config).unwrap();
        (Node::builder(name).runtime(runtime), transport)
    }

    /// Returns the runtime of a machine without a node.
    pub(crate) fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(Machine { origin: self.origin, random: 0, ahead_ms: Arc::default() })
    }

    /// Starts the nodes `a` and `b`, which can run a [`Puppet`].
    pub(crate) async fn pair(&self, configure: fn(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
        let a = started(configure(self.node("a").kind::<Puppet>(()))).await;
        let b = started(configure(self.node("b").kind::<Puppet>(()).seeds(["a"]))).await;
        b.wait_converged().await.unwrap();
        [a, b]
    }
}

/// Returns the builder of a node that waits forever for an unreachable seed.
pub(crate) fn isolated_node() -> NodeBuilder {
    Network::new().node("a").seeds(["unreachable:1"])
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

/// Lets virtual time pass.
pub(crate) async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// A process that shows the text that it has last received.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Puppet(Option<String>);

#[ordu::process(kind = "puppet")]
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
