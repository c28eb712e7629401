//! Measures three nodes under faults and at scale. `docs/contributing/measurements.md` explains the
//! rows. Needs Linux, and 8 GB of disk. Arguments select: `timers`, `scale`, `faults`, `overload`,
//! `kinds`. The last two run their nodes in this process. `benches/table` measures the speed.

#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a benchmark prints or fails")]

mod kinds;
mod overload;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::{Duration, Instant, UNIX_EPOCH};

use clap::{Command, arg};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use ordu::config::Role;
use ordu::placement::Rebalance;
use ordu::store::{Commit, Key, Row, Shard, Store};
use ordu::{Node, NodeBuilder, Turn};
use ordu_launcher::{NodeProcess, this_program};
use ordu_store_postgres::{Postgres, TestServer};
use ordu_store_raft::Raft;
use tempfile::TempDir;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const STATE_BYTES: usize = 1_000;
const KEYS: u32 = 10_000;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Page {
    text: String,
    writes: u32,
}

#[ordu::entity(kind = "page")]
impl Page {
    fn write(&mut self, bytes: usize) {
        self.text = "x".repeat(bytes);
        self.writes += 1;
    }

    fn writes(&self) -> u32 {
        self.writes
    }

    fn arm(&mut self, due: Duration, cx: &mut Turn<Self>) {
        cx.set_timer("write", due - UNIX_EPOCH.elapsed().unwrap(), cx.handle().write(STATE_BYTES));
    }
}

/// `url` names a database, or a directory for the nodes' own disks.
fn builder(name: &str, url: &str) -> NodeBuilder {
    let config = ordu::EntityConfig::new().sleep_after(3_600 * SECOND);
    let builder = Node::builder(name).entity_with::<Page>((), config);
    let builder = match url.contains("://") {
        true => builder.store(Postgres::new(url)),
        false => builder.store(Raft::new(format!("{url}/{name}")).replicas(["n0", "n1", "n2"])),
    };
    let builder = builder.rebalance(Rebalance::Active { stable_for: Duration::ZERO });
    builder.max_awake_bytes(4 << 30)
}

/// This process makes the calls, as a client of the three nodes.
struct Cluster {
    node: Node,
    url: String,
    others: Vec<NodeProcess>,
}

/// What concurrent callers share.
#[derive(Default)]
struct Callers {
    must_stop: AtomicBool,
    next_key: AtomicU32,
}

impl Cluster {
    async fn start(url: String) -> Self {
        let mut others = vec![spawn(0, &url, None)];
        for number in 1..3 {
            others.push(spawn(number, &url, others.first()));
        }
        let client = Node::builder("caller").role(Role::Client);
        let node = client.seeds([&others[0].address]).start().await.unwrap();
        let cluster = Self { node, url, others };
        cluster.others.iter().for_each(|other| other.call(&()));
        cluster.balance().await;
        cluster
    }

    /// Returns when each node has its shards, and all shards have answered.
    async fn balance(&self) {
        self.node.wait_converged().await.unwrap();
        loop {
            let shards = self.node.supervisor("shards").children().into_iter();
            let mut owners =
                Vec::from_iter(shards.filter_map(|shard| Some(shard.process?.node().clone())));
            owners.sort();
            if owners.len() == 64 && owners.chunk_by(|a, b| a == b).all(|own| own.len() <= 22) {
                break;
            }
            sleep(SECOND / 100).await;
        }
        self.each(0..500, async |page| page.writes().await.map(drop).unwrap()).await;
    }

    async fn each(&self, keys: Range<u32>, call: impl AsyncFn(PageHandle)) {
        stream::iter(keys).for_each_concurrent(512, |key| call(page(&self.node, key))).await;
    }

    async fn expect_writes(&self, keys: Range<u32>, writes: u32) {
        self.each(keys, async |page| assert_eq!(page.writes().await, Ok(writes))).await;
    }

    /// Copies the record of an entity with one write. That is faster than millions of calls.
    async fn fill(&self, keys: Range<u32>, bytes: usize) {
        let model = format!("model {keys:?}");
        self.node.entity::<Page>(&*model).write(bytes).timeout(60 * SECOND).await.unwrap();
        let (client, socket) =
            tokio_postgres::connect(&self.url, tokio_postgres::NoTls).await.unwrap();
        tokio::spawn(socket);
        let hash = |name: &str| i64::from(Key::new(name).hash());
        let mut keys: Vec<_> = keys.map(|key| (hash(&key.to_string()), key)).collect();
        keys.sort_unstable();
        let (hashes, keys): (Vec<_>, Vec<_>) = keys.into_iter().unzip();
        let copy =
            "INSERT INTO ordu_rows SELECT h, h >> 26, NULL, NULL, true, 'page', k::text::bytea, '',
            (SELECT bytes FROM ordu_rows WHERE hash = $3 AND key = $4 AND row_key = '')
            FROM unnest($1::bigint[], $2::oid[]) AS new(h, k)";
        client.execute(copy, &[&hashes, &keys, &hash(&model), &model.as_bytes()]).await.unwrap();
        for sql in ["VACUUM ANALYZE", "CHECKPOINT"] {
            client.batch_execute(sql).await.unwrap();
        }
    }

    /// Returns the sorted durations of the writes that `callers` make during `event`.
    async fn write_during(node: &Node, callers: u32, event: impl Future) -> Vec<Duration> {
        let shared = Arc::new(Callers::default());
        let tasks = Vec::from_iter((0..callers).map(|_| {
            let node = node.clone();
            let shared = Arc::clone(&shared);
            let mut waits = Vec::new();
            tokio::spawn(async move {
                while !shared.must_stop.load(Relaxed) {
                    let began = Instant::now();
                    let key = shared.next_key.fetch_add(1, Relaxed) % KEYS;
                    page(&node, key).write(STATE_BYTES).await.expect("no call fails");
                    waits.push(began.elapsed());
                }
                waits
            })
        }));
        event.await;
        shared.must_stop.store(true, Relaxed);
        let mut waits = try_join_all(tasks).await.unwrap().concat();
        waits.sort_unstable();
        waits
    }

    async fn replace(&mut self, number: usize) {
        self.others[number].process.finish(600 * SECOND);
        self.others[number] = spawn(number, &self.url, self.others.get((number + 1) % 3));
        self.others[number].call::<()>(&());
        self.balance().await;
    }

    /// Returns the longest wait of a write until `after` the kill.
    async fn kill(&mut self, number: usize, after: Duration) -> Option<Duration> {
        let kill = async {
            sleep(SECOND).await;
            self.others[number].process.signal(ordu_launcher::Signal::Kill).unwrap();
            sleep(after).await;
        };
        Self::write_during(&self.node, 16, kill).await.pop()
    }

    async fn roll(&mut self) {
        let node = self.node.clone();
        let roll = async {
            for number in 0..3 {
                self.replace(number).await;
            }
        };
        print_waits("rolling restart", &Self::write_during(&node, 16, roll).await);
    }

    /// Returns the resident bytes of the other processes.
    fn memory(&self) -> usize {
        self.others.iter().map(|other| other.process.memory("VmRSS") as usize).sum()
    }

    async fn stop(self) {
        self.node.abort().await;
    }
}

/// Starts a node process. It answers once it is ready, and leaves when its input closes.
fn spawn(number: usize, url: &str, seed: Option<&NodeProcess>) -> NodeProcess {
    let setup = (format!("n{number}"), url, seed.map(|seed| &seed.address));
    NodeProcess::start(&mut this_program(), &setup).unwrap()
}

fn page(node: &Node, key: u32) -> PageHandle {
    node.entity::<Page>(key.to_string())
}

fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Kills the leader, restarts all nodes, and wipes a replica of a million entities.
async fn faults() {
    let directory = TempDir::new().unwrap();
    let mut cluster = Cluster::start(directory.path().display().to_string()).await;
    let node = cluster.node.clone();
    let raft = Raft::without_disk();
    let mut kills = Vec::new();
    let operator = Node::builder("operator").role(Role::Client).store(raft.clone());
    let operator =
        operator.seeds(cluster.others.iter().map(|other| &other.address)).start().await.unwrap();
    operator.wait_ready().await.unwrap();
    for _ in 0..5 {
        let number = raft.status().await.unwrap().leader.as_str()[1..].parse().unwrap();
        kills.extend(cluster.kill(number, 3 * SECOND).await);
        cluster.replace(number).await;
    }
    println!("SIGKILL of the leader, longest waits: {kills:.2?}");
    for _ in 0..3 {
        cluster.roll().await;
    }
    for count in [100_000, 1_000_000] {
        fill(&raft, count).await;
        cluster.kill(2, 3 * SECOND).await;
        std::fs::remove_dir_all(directory.path().join("n2")).unwrap();
        let began = Instant::now();
        let waits = Cluster::write_during(&node, 16, cluster.replace(2)).await;
        let time = began.elapsed();
        let peak = cluster.others[2].process.memory("VmHWM") / 1_024_000;
        println!("{count} entities, wiped: ready after {time:.1?}, with at most {peak} MB");
        print_waits("meanwhile", &waits);
    }
    cluster.stop().await;
}

/// Commits the records of another kind directly. That is faster than a million calls.
async fn fill(store: &Raft, count: u32) {
    let record = Some(Row { bytes: vec![1; STATE_BYTES].into(), due: None, is_listed: true });
    let mut keys = Vec::from_iter((0..count).map(|key| Key::new(key.to_string())));
    keys.sort_unstable();
    for keys in keys.chunk_by(|a, b| a.shard(64) == b.shard(64)) {
        let shard = Shard::new("ballast", keys[0].shard(64), 64);
        let epoch = store.open(std::slice::from_ref(&shard), 1).await.unwrap()[0];
        for (sequence, keys) in (1..).zip(keys.chunks(400)) {
            let writes =
                keys.iter().map(|key| (shard.record_id(key.clone()), record.clone())).collect();
            let commit = Commit::new(shard.clone(), epoch, sequence, writes);
            assert_eq!(store.commit(&[commit]).await, Ok(vec![true]));
        }
    }
}

fn print_waits(row: &str, waits: &[Duration]) {
    let calls = waits.len();
    let most = waits[waits.len() * 99 / 100];
    println!("  {row}: {calls} calls, p99 {most:.0?}, longest {:.0?}", waits[calls - 1]);
}

async fn timers(server: &TestServer) {
    let cluster = Cluster::start(server.url()).await;
    let keys = KEYS..KEYS + 100_000;
    cluster.fill(keys.clone(), STATE_BYTES).await;
    let due = UNIX_EPOCH.elapsed().unwrap() + 40 * SECOND;
    cluster.each(keys.clone(), async |page| page.arm(due).await.unwrap()).await;
    // In a new cluster, all entities sleep.
    cluster.stop().await;
    let cluster = Cluster::start(server.url()).await;
    sleep(due - UNIX_EPOCH.elapsed().unwrap()).await;
    let pending =
        "SET enable_seqscan = off; SELECT 1 FROM ordu_rows WHERE queue = 1 AND 0 < due LIMIT 1";
    while !server.sql(pending).is_empty() {
        sleep(SECOND / 4).await;
    }
    let late = (UNIX_EPOCH + due).elapsed().unwrap();
    cluster.expect_writes(keys, 2).await;
    println!("100,000 timers: all committed after {late:.1?}, each once");
    cluster.stop().await;
}

async fn scale(server: &TestServer) {
    let mut cluster = Cluster::start(server.url()).await;
    for counts in [0, KEYS, 100_000, KEYS + 1_000_000, 5_000_000].windows(2) {
        let keys = counts[0]..counts[1];
        cluster.fill(keys, if counts[0] < 1_000_000 { STATE_BYTES } else { 0 }).await;
        cluster = churn(counts[1], cluster).await;
    }
    let before = cluster.memory();
    cluster.expect_writes(KEYS..KEYS + 1_000_000, 1).await;
    let each = (cluster.memory() - before) / 1_000_000 - STATE_BYTES;
    println!("1 million awake: {each} bytes each beside the state");
    cluster.stop().await;
}

/// Starts the cluster anew. Then kills each node, and restarts each node in order.
async fn churn(entities: u32, old: Cluster) -> Cluster {
    let url = old.url.clone();
    old.stop().await;
    let mut cluster = Cluster::start(url).await;
    println!("{entities} asleep: {} kB for each node", cluster.memory() / 3_000);
    let mut kills = Vec::new();
    let mut joins = Vec::new();
    for number in 0..3 {
        kills.extend(cluster.kill(number, SECOND).await);
        let began = Instant::now();
        cluster.replace(number).await;
        joins.push(began.elapsed());
    }
    println!("  SIGKILL, longest waits: {kills:.2?}\n  joins: {joins:.2?}");
    cluster.roll().await;
    cluster
}

#[tokio::main]
async fn main() {
    if let Some((name, url, seed)) = ordu_launcher::setup::<(String, String, Option<String>)>() {
        let builder = builder(&name, &url).may_create_cluster(seed.is_none()).seeds(seed);
        let node = builder.start().await.unwrap();
        node.wait_converged().await.unwrap();
        let requests = ordu_launcher::requests(node.local_addr());
        node.wait_ready().timeout(600 * SECOND).await.unwrap();
        requests.for_each(|((), caller)| caller.answer(()));
        return node.leave().await.unwrap();
    }
    let all = ["timers", "scale", "faults", "overload", "kinds"];
    let parts = arg!([PART] ... "What to measure").value_parser(all).default_values(all);
    // Cargo passes `--bench`.
    let given = Command::new("entities").args([parts, arg!(--bench).hide(true)]).get_matches();
    for part in given.get_many::<String>("PART").unwrap().map(String::as_str) {
        if let Some(server) = TestServer::start(&["max_connections=300", "shared_buffers=1GB"]) {
            match part {
                "timers" => timers(&server).await,
                "scale" => scale(&server).await,
                "overload" => overload::run(&server).await,
                "kinds" => kinds::run(&server).await,
                _ => faults().await,
            }
        }
    }
}
