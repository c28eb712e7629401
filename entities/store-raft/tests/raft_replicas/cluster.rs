//! Nodes with counters, on a network in memory.

use std::cell::Cell;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use ordu::config::{BoxFuture, Runtime};
use ordu::error::UnknownCause;
use ordu::internal::inspect::Problem;
use ordu::store::Store;
use ordu::{Address, Blob, EntityError, Node, NodeBuilder, NodeId, Time, Turn, WallTime};
use ordu_store_raft::{Raft, SimulatedDisk};
use ordu_transport_mem::{Config, Hub, Mem};
use ordu_transport_tcp::TokioNet;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::raw::persist;

pub(crate) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
pub(crate) const KEYS: u64 = 6;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Counter {
    count: u64,
    ballast: Blob,
}

#[ordu::entity(kind = "counter")]
impl Counter {
    pub(crate) fn add(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    pub(crate) fn add_later(&mut self, cx: &mut Turn<Self>) {
        cx.set_timer("add", Duration::from_secs(3_600), cx.handle().add());
    }

    pub(crate) fn grow(&mut self, bytes: usize) {
        self.ballast = vec![7; bytes].into();
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }
}

/// Adds 1 to each counter, and checks that all have the value `expected` then.
pub(crate) async fn add(node: &Node, expected: u64) {
    for key in 0..KEYS {
        let add = node.entity::<Counter>(key.to_string()).add().timeout(Duration::from_secs(60));
        assert_eq!(add.await, Ok(expected), "counter {key} through {}", node.id());
    }
}

/// Checks that a read fails, and returns the cause.
pub(crate) async fn refusal(node: &Node) -> String {
    match node.entity::<Counter>("0").count().timeout(Duration::from_secs(20)).await {
        Err(EntityError::Unknown(UnknownCause::StoreUnavailable { reason })) => reason,
        other => panic!("the call must wait for the store: {other:?}"),
    }
}

pub(crate) async fn degradation(node: &Node) -> String {
    let reason =
        |problem| if let Problem::StoreDegraded { reason } = problem { Some(reason) } else { None };
    Vec::from_iter(node.health().await.problems.into_iter().filter_map(reason)).join("\n")
}

pub(crate) async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// The clock of tokio, which a test can pause.
struct Clock {
    began: Instant,
    /// The wall time at `began`, in milliseconds.
    wall_ms: u64,
    /// `None` draws the same numbers in each run of a test.
    random: Option<TokioNet>,
}

impl Runtime for Clock {
    fn spawn(&self, task: BoxFuture<()>) {
        tokio::spawn(task);
    }

    fn now(&self) -> Time {
        Time::ZERO + self.began.elapsed()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(self.wall_ms + self.now().as_micros() / 1_000)
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        Box::pin(sleep(at.since(self.now()).max(Duration::from_micros(1))))
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        thread_local!(static DRAWS: Cell<u64> = const { Cell::new(0) });
        if let Some(random) = &self.random {
            return random.fill_random(bytes);
        }
        let seed = std::env::var("ORDU_SEED_BASE").ok();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        bytes.fill_with(|| hasher.hash_one((&seed, DRAWS.replace(DRAWS.get() + 1))) as u8);
    }
}

pub(crate) struct Network {
    pub(crate) hub: Hub,
    clock: Arc<Clock>,
}

impl Network {
    /// The wall clock begins at `hours` after 1970.
    pub(crate) fn at(hours: u64) -> Self {
        Self::new(hours, Some(TokioNet::current()))
    }

    fn new(hours: u64, random: Option<TokioNet>) -> Self {
        let clock = Clock { began: Instant::now(), wall_ms: hours * 3_600_000, random };
        Self { hub: Hub::new(1), clock: Arc::new(clock) }
    }

    pub(crate) fn builder(&self, name: &str, seeds: &[&str], store: impl Store) -> NodeBuilder {
        let node = NodeId::new(name).unwrap();
        let address = Address::new(name).unwrap();
        self.hub.kill(&node);
        let config = Config { cluster: "ordu".into(), node, address };
        let runtime: Arc<dyn Runtime> = Arc::clone(&self.clock) as _;
        let transport = Mem::bind(&self.hub, Arc::clone(&runtime), config).unwrap();
        Node::builder(name)
            .runtime(runtime)
            .transport(Arc::new(transport))
            .seeds(seeds.iter().copied().filter(|seed| *seed != name))
            .store(store)
            .shards(4)
    }
}

/// Five machines, of which the first `named` form the store.
pub(crate) struct Cluster {
    pub(crate) network: Network,
    pub(crate) disks: [SimulatedDisk; 5],
    erasure_period: Duration,
    named: usize,
    running: [Option<(Node, Raft)>; 5],
}

impl Cluster {
    pub(crate) fn new(named: usize) -> Self {
        Self {
            network: Network::new(1, None),
            disks: Default::default(),
            erasure_period: Duration::MAX,
            named,
            running: Default::default(),
        }
    }

    /// Returns a store of three, with all counters at 1.
    pub(crate) async fn formed() -> Self {
        Self::erasing_every(Duration::MAX).await
    }

    /// Like [`Cluster::formed`].
    pub(crate) async fn erasing_every(erasure_period: Duration) -> Self {
        let mut cluster = Self { erasure_period, ..Self::new(3) };
        cluster.start_ready(&[0, 1, 2]).await;
        add(cluster.node(0), 1).await;
        cluster
    }

    pub(crate) async fn start(&mut self, index: usize) {
        let raft = Raft::simulated(&self.disks[index]).replicas(NAMES[..self.named].to_vec());
        let raft = raft.erase_every(self.erasure_period);
        let builder = self.network.builder(NAMES[index], &NAMES[..3], raft.clone());
        self.running[index] = Some((builder.entity::<Counter>(()).start().await.unwrap(), raft));
    }

    pub(crate) async fn start_ready(&mut self, indices: &[usize]) {
        for index in indices {
            self.start(*index).await;
        }
        for index in indices {
            self.node(*index).wait_ready().await.unwrap();
        }
    }

    pub(crate) async fn crash(&mut self, index: usize) {
        self.disks[index].crash();
        self.network.hub.kill(self.node(index).id());
        self.node(index).abort().await;
    }

    pub(crate) fn node(&self, index: usize) -> &Node {
        &self.running[index].as_ref().unwrap().0
    }

    pub(crate) fn raft(&self, index: usize) -> &Raft {
        &self.running[index].as_ref().unwrap().1
    }

    pub(crate) async fn leader_seen_by(&self, index: usize) -> usize {
        let leader = persist(async || self.raft(index).status().await).await.leader;
        NAMES.iter().position(|name| *name == leader.as_str()).unwrap()
    }

    /// Returns the three replicas, the leader first.
    pub(crate) async fn roles(&self) -> [usize; 3] {
        let first = self.leader_seen_by(0).await;
        [0, 1, 2].map(|offset| (first + offset) % 3)
    }

    pub(crate) fn cut(&self, a: usize, b: usize) {
        self.network.hub.cut(self.node(a).id(), self.node(b).id());
    }
}
