//! Nodes on an in-memory network. Tests pause tokio's clock, so they wait no real time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use ordu::{
    Address, BoxFuture, ChildSpec, Context, Node, NodeBuilder, NodeId, Process, Runtime,
    StartError, State, Time, WallTime,
};
use ordu_transport_mem::{Config, Hub, Mem};
use serde::{Deserialize, Serialize};

use crate::cluster::started;

pub(crate) struct Network {
    pub(crate) hub: Hub,
    clock: Arc<dyn Runtime>,
    nodes: AtomicU8,
}

impl Network {
    pub(crate) fn new() -> Self {
        Self { hub: Hub::new(1), clock: crate::isolated::runtime(), nodes: AtomicU8::new(0) }
    }

    /// Returns a node that listens at the address `name`.
    pub(crate) fn node(&self, name: &str) -> NodeBuilder {
        self.node_at(name, name, Arc::default())
    }

    /// Returns a node with a wall clock that is `ahead_ms` ahead.
    pub(crate) fn node_at(&self, name: &str, at: &str, ahead_ms: Arc<AtomicU64>) -> NodeBuilder {
        let random = self.nodes.fetch_add(1, Ordering::Relaxed) + 1;
        let runtime = Arc::new(Machine { clock: Arc::clone(&self.clock), random, ahead_ms });
        let (node, address) = (NodeId::new(name).unwrap(), Address::new(at).unwrap());
        let config = Config { cluster: "ordu".into(), node, address };
        let transport = Mem::bind(&self.hub, runtime.clone(), config).unwrap();
        Node::builder(name).runtime(runtime).transport(Arc::new(transport))
    }

    /// Starts the nodes `a` and `b`, which can run a [`Puppet`].
    pub(crate) async fn pair(&self, configure: fn(NodeBuilder) -> NodeBuilder) -> [Node; 2] {
        let a = started(configure(self.node("a").kind::<Puppet>())).await;
        let b = started(configure(self.node("b").kind::<Puppet>().seeds(["a"]))).await;
        b.wait_converged().await.unwrap();
        [a, b]
    }
}

struct Machine {
    clock: Arc<dyn Runtime>,
    random: u8,
    ahead_ms: Arc<AtomicU64>,
}

impl Runtime for Machine {
    fn spawn(&self, task: BoxFuture<()>) {
        self.clock.spawn(task);
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(self.clock.wall().as_millis() + self.ahead_ms.load(Ordering::Relaxed))
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        self.clock.sleep_until(at)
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
pub(crate) struct Puppet(Option<String>);

#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    Show(String),
    Sleep { seconds: u64 },
    Fail,
}

impl Puppet {
    pub(crate) fn spec() -> ChildSpec<Self> {
        ChildSpec::new::<Self>(&())
    }
}

impl Process for Puppet {
    const KIND: &'static str = "puppet";
    type Args = ();
    type Message = Order;
    type Reply = ();

    async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> {
        Ok(Self(None))
    }

    async fn handle(&mut self, order: Order, context: &mut Context<Self>) {
        match order {
            Order::Show(text) => self.0 = Some(text),
            Order::Sleep { seconds } => context.sleep(Duration::from_secs(seconds)).await,
            Order::Fail => context.fail("as ordered"),
        }
    }

    fn state(&mut self) -> State<'_> {
        State::new(&mut self.0)
    }

    fn inspect(&self) -> Option<String> {
        assert_ne!(self.0.as_deref(), Some("panic"));
        self.0.clone()
    }
}
