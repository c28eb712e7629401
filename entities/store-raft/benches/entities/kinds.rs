//! What further kinds of entities cost at the start of a node, and while it is idle.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use ordu::placement::Rebalance;
use ordu::store::{
    self, Commit, DueQuery, DueRow, Key, Manifest, Page, Row, RowId, Shard, Store, StoreError,
};
use ordu::{Node, NodeBuilder};
use ordu_store_postgres::{Postgres, TestServer};
use tokio::time::sleep;

use crate::{SECOND, median};

const ROUND_TRIP: Duration = Duration::from_millis(10);
const TIMEOUT: Duration = Duration::from_secs(300);
const STARTS: u32 = 5;

/// The default number of shards of each kind.
const SHARDS: usize = 64;

/// Long enough to include a query for timers from each shard.
const IDLE: Duration = Duration::from_secs(30);

macro_rules! kinds {
    ($($type:ident $kind:tt,)*) => {
        $(
            #[derive(Default, serde::Serialize, serde::Deserialize)]
            struct $type(u64);

            #[ordu::entity(kind = $kind)]
            impl $type {
                fn add(&mut self) {
                    self.0 += 1;
                }
            }
        )*

        /// Each function adds one kind.
        const KINDS: &[fn(NodeBuilder) -> NodeBuilder] = &[$(|node| node.entity::<$type>(())),*];
    };
}

kinds! {
    K01 "k01", K02 "k02", K03 "k03", K04 "k04", K05 "k05", K06 "k06",
    K07 "k07", K08 "k08", K09 "k09", K10 "k10", K11 "k11", K12 "k12",
    K13 "k13", K14 "k14", K15 "k15", K16 "k16", K17 "k17", K18 "k18",
    K19 "k19", K20 "k20", K21 "k21", K22 "k22", K23 "k23", K24 "k24",
    K25 "k25", K26 "k26", K27 "k27", K28 "k28", K29 "k29", K30 "k30",
}

/// Returns a node with the last `count` kinds.
fn builder(name: &str, count: usize) -> NodeBuilder {
    KINDS[KINDS.len() - count..].iter().fold(Node::builder(name), |builder, add| add(builder))
}

pub(crate) async fn run(server: &TestServer) {
    let distant = server.url_at(&start_proxy(server.port()));
    // The first start also creates the tables.
    builder("a", 1).store(Postgres::new(server.url())).start().await.unwrap().abort().await;
    for count in [1, KINDS.len()] {
        first_answer(&distant, count).await;
    }
    for count in [1, KINDS.len()] {
        idle(&server.url(), count).await;
    }
}

/// The call is a durable write to the last kind, with another key after each start.
async fn first_answer(url: &str, count: usize) {
    let mut since_start = Vec::new();
    let mut since_ready = Vec::new();
    for key in 0..STARTS {
        let started = Instant::now();
        let node = builder("a", count).store(Postgres::new(url)).start().await.unwrap();
        node.wait_ready().timeout(TIMEOUT).await.unwrap();
        let ready = Instant::now();
        node.entity::<K30>(key.to_string()).add().timeout(TIMEOUT).await.unwrap();
        since_ready.push(ready.elapsed().as_secs_f64());
        since_start.push(started.elapsed().as_secs_f64());
        node.abort().await;
    }
    println!(
        "kinds: {count}; first answer {:.0} ms after `wait_ready`, {:.0} ms after the start",
        1e3 * median(since_ready),
        1e3 * median(since_start)
    );
}

async fn idle(url: &str, count: usize) {
    let counts = Arc::new(Counts::default());
    let mut nodes = Vec::<Node>::new();
    for name in ["a", "b", "c"] {
        let store = Counted { store: Postgres::new(url), counts: Arc::clone(&counts) };
        let seed = nodes.first().map(|first| first.local_addr().to_string());
        let builder =
            builder(name, count).store(store).may_create_cluster(seed.is_none()).seeds(seed);
        let builder = builder.rebalance(Rebalance::Active { stable_for: Duration::ZERO });
        let node = builder.start().await.unwrap();
        node.wait_ready().timeout(TIMEOUT).await.unwrap();
        nodes.push(node);
    }
    while 0 < counts.opens.swap(0, Ordering::Relaxed) || !is_spread(&nodes[0], count * SHARDS) {
        sleep(2 * SECOND).await;
    }
    counts.operations.store(0, Ordering::Relaxed);
    sleep(IDLE).await;
    let rate = f64::from(counts.operations.load(Ordering::Relaxed)) / IDLE.as_secs_f64();
    assert_eq!(counts.opens.load(Ordering::Relaxed), 0, "no shard moves in an idle cluster");
    println!("kinds: {count}; three idle nodes send {rate:.1} operations/s");
    for node in nodes {
        node.abort().await;
    }
}

/// Returns whether all `shards` run, and no node has more than 40 % of them.
fn is_spread(node: &Node, shards: usize) -> bool {
    let children = node.supervisor("shards").children().into_iter();
    let mut owners =
        Vec::from_iter(children.filter_map(|shard| Some(shard.process?.node().clone())));
    owners.sort();
    owners.len() == shards && owners.chunk_by(|a, b| a == b).all(|own| 5 * own.len() <= 2 * shards)
}

/// Returns an address that leads to `port`, and adds [`ROUND_TRIP`].
fn start_proxy(port: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for client in listener.incoming().map(Result::unwrap) {
            let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            delay(client.try_clone().unwrap(), server.try_clone().unwrap());
            delay(server, client);
        }
    });
    address
}

/// Forwards one direction. It keeps reading while bytes wait, so it does not limit the bandwidth.
fn delay(mut from: TcpStream, mut to: TcpStream) {
    to.set_nodelay(true).unwrap();
    let (sender, in_flight) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            drop(sender.send((Instant::now() + ROUND_TRIP / 2, buffer[..length].to_vec())));
        }
    });
    thread::spawn(move || {
        for (arrival, bytes) in in_flight {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        drop(to.shutdown(Shutdown::Both));
    });
}

#[derive(Default)]
struct Counts {
    /// Each is one round trip to PostgreSQL.
    operations: AtomicU32,
    /// The operations that have opened shards.
    opens: AtomicU32,
}

struct Counted {
    store: Postgres,
    counts: Arc<Counts>,
}

impl Counted {
    fn count(&self) -> &Postgres {
        self.counts.operations.fetch_add(1, Ordering::Relaxed);
        &self.store
    }
}

#[async_trait]
impl Store for Counted {
    async fn prepare(&self, proposed: &Manifest) -> Result<Manifest, StoreError> {
        self.count().prepare(proposed).await
    }

    async fn open(&self, shards: &[Shard], step: u64) -> Result<Vec<u64>, StoreError> {
        let epochs = self.count().open(shards, step).await;
        self.counts.opens.fetch_add(1, Ordering::Relaxed);
        epochs
    }

    async fn heartbeat(
        &self,
        beat: &store::HeartbeatUpdate,
    ) -> Result<Vec<(u64, ordu::Blob)>, StoreError> {
        self.count().heartbeat(beat).await
    }

    async fn read(&self, reads: &[store::Read]) -> Result<Vec<Page>, StoreError> {
        self.count().read(reads).await
    }

    async fn commit(&self, commits: &[Commit]) -> Result<Vec<bool>, StoreError> {
        self.count().commit(commits).await
    }

    async fn due(&self, queries: &[DueQuery]) -> Result<Vec<Vec<DueRow>>, StoreError> {
        self.count().due(queries).await
    }

    async fn scan(
        &self,
        kind: &str,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Key>, StoreError> {
        self.count().scan(kind, after, limit).await
    }

    async fn kinds(&self) -> Result<Vec<String>, StoreError> {
        self.count().kinds().await
    }

    async fn export(
        &self,
        after: Option<&RowId>,
        limit: usize,
    ) -> Result<Vec<(RowId, Row)>, StoreError> {
        self.count().export(after, limit).await
    }
}
