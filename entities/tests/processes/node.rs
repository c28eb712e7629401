//! The program of a node with entities, which is this test binary again.

use std::fs::File;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{process, thread};

use futures_util::future::OptionFuture;
use ordu::inspect::MemberStatus;
use ordu::internal::inspect::Problem;
use ordu_entity_tests::{Load, RECOVERY, Workload, accounts, books, history};
use ordu_launcher::wait_for;
use ordu_store_postgres::Postgres;
use ordu_store_raft::Raft;
use ordu_transport_tcp::TokioNet;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use crate::harness::{builder, now, runtime};
use ordu_tests::harness::namespaces::PORT;

const WORKERS: usize = 2;

const PAUSE: Duration = Duration::from_millis(100);

/// The node answers once it is ready. It calls its entities until `Leave` or `Check`.
#[derive(Deserialize, Serialize)]
pub(super) enum Request {
    Ready,
    /// The answer is a [`Condition`].
    Health,
    /// The answer is the host that leads the replicas.
    Leader,
    AddReplica(String),
    RemoveReplica(String),
    /// The answer is the [`Status`](ordu_store_raft::Status) of the store, if it has a leader.
    Status,
    /// Gives the shop of the bank a backlog of 10 s.
    Rush,
    BackUp(PathBuf),
    /// Blocks all threads of the runtime for so long. The answer comes afterwards.
    Block(Duration),
    Leave,
    Check,
}

/// What the health of a node says.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Condition {
    pub(super) is_ready: bool,
    /// The code and the text of each problem.
    pub(super) problems: Vec<(String, String)>,
    pub(super) fences: u64,
}

impl Condition {
    pub(super) async fn read(node: &ordu::Node) -> Self {
        let health = node.health().await;
        let describe = |problem: &Problem| (problem.code().to_owned(), problem.to_string());
        Self {
            is_ready: health.is_ready,
            problems: health.problems.iter().map(describe).collect(),
            fences: node.stats().entities.fences,
        }
    }

    pub(super) fn has(&self, code: &str) -> bool {
        self.problems.iter().any(|(own, _)| own == code)
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct Setup {
    pub(super) host: usize,
    pub(super) ips: Vec<String>,
    /// The URL of PostgreSQL, or the directory of the replica.
    pub(super) url: String,
    pub(super) shards: u32,
    pub(super) history: PathBuf,
    pub(super) turn_timeout: Option<Duration>,
}

/// The entry point of a node. It does nothing when it runs as an ordinary test.
#[test]
fn run_lists() {
    run::<history::Event>(false);
}

/// Like [`run_lists`].
#[test]
fn run_bank() {
    run::<books::Event>(false);
}

/// Like [`run_lists`]. The bank writes its events to the file `books`, beside the history.
#[test]
fn run_lists_and_bank() {
    run::<history::Event>(true);
}

/// Like [`run_lists`].
#[test]
fn run_alarms() {
    super::alarm_node::run();
}

/// Like [`run_lists`].
#[test]
fn run_depot() {
    super::depot_node::run();
}

fn new_load<E: Serialize + 'static>(host: usize, runtime: &Runtime, file: &Path) -> Arc<Load<E>> {
    let file = File::options().create(true).append(true).open(file).unwrap();
    let sink = move |entry| {
        // A kill can cut a line off, so each entry begins a new one.
        let line = format!("\n{}", serde_json::to_string(&entry).unwrap());
        (&file).write_all(line.as_bytes()).unwrap();
    };
    Load::new(host, Arc::new(TokioNet::new(runtime.handle().clone())), now, sink)
}

fn run<E: Serialize + 'static>(adds_bank: bool)
where
    Load<E>: Workload,
{
    let Some(Setup { host, ips, url, shards, history, turn_timeout }) = ordu_launcher::setup()
    else {
        return;
    };
    let seeds = Vec::from_iter(ips.iter().map(|ip| format!("{ip}:{PORT}")));
    // The test does not wait for the start, which can need the other nodes.
    let requests = ordu_launcher::requests(&seeds[host]);
    let runtime = runtime(WORKERS);
    let load = new_load::<E>(host, &runtime, &history);
    if let Some(timeout) = turn_timeout {
        load.turn_timeout.set(timeout).unwrap();
    }
    let books = history.with_file_name("books");
    let bank = adds_bank.then(|| new_load::<books::Event>(host, &runtime, &books));
    let raft = Raft::new(&url).replicas((0..ips.len()).map(|host| host.to_string()));
    // Frequent erasures let the faults also meet checkpoints, compactions and snapshots.
    let raft = raft.erase_every(Duration::from_secs(5));
    let builder = builder(&host.to_string(), &seeds)
        .may_create_cluster(true)
        .listen((Ipv4Addr::UNSPECIFIED, PORT))
        .advertise(&*ips[host])
        .shards(shards);
    let builder = match url.contains("://") {
        true => builder.store(Postgres::new(&url)),
        false => builder.store(raft.clone()),
    };
    let builder = match &bank {
        Some(bank) => bank.add_entities(builder),
        None => builder,
    };
    let node = runtime.block_on(load.add_entities(builder).start()).unwrap();
    runtime.block_on(async { node.wait_ready().await }).unwrap();
    let callers = Arc::clone(&load);
    let own = node.clone();
    let customers = bank.clone();
    let mut callers = runtime.spawn(async move {
        let customers = customers.as_ref().map(|bank| bank.run(&own, 4 * PAUSE));
        tokio::join!(callers.run(&own, 4 * PAUSE), OptionFuture::from(customers));
    });
    for (request, caller) in requests {
        if matches!(request, Request::Leave | Request::Check) {
            load.stop();
            bank.iter().for_each(|bank| bank.stop());
            runtime.block_on(&mut callers).unwrap();
        }
        match request {
            Request::Ready => (),
            Request::Health => {
                caller.answer(runtime.block_on(Condition::read(&node)));
                continue;
            }
            Request::Leader => {
                let leader = runtime.block_on(raft.status()).unwrap().leader;
                caller.answer(leader.as_str().parse::<usize>().unwrap());
                continue;
            }
            Request::AddReplica(host) => runtime.block_on(raft.add_replica(&host)).unwrap(),
            Request::RemoveReplica(host) => runtime.block_on(raft.remove_replica(&host)).unwrap(),
            Request::Status => {
                caller.answer(runtime.block_on(raft.status()).ok());
                continue;
            }
            Request::Rush => {
                let rush = || runtime.block_on(accounts::rush(&node, 0, 200)).ok();
                wait_for("the rush", RECOVERY, rush);
            }
            Request::BackUp(path) => drop(runtime.block_on(raft.backup(path)).unwrap()),
            Request::Block(time) => {
                let until = Instant::now() + time;
                for _ in 0..WORKERS {
                    runtime.spawn(async move { thread::sleep(until - Instant::now()) });
                }
                thread::sleep(time);
            }
            // Other faults can make it fail.
            Request::Leave => drop(runtime.block_on(async { node.leave().await })),
            Request::Check => {
                let alive =
                    || node.members().into_iter().filter(|of| of.status == MemberStatus::Alive);
                wait_for("all members", RECOVERY, || (alive().count() == ips.len()).then_some(()));
                runtime.block_on(load.check_recovery(&node)).unwrap();
                if let Some(bank) = &bank {
                    runtime.block_on(bank.check_recovery(&node)).unwrap();
                }
            }
        }
        caller.answer(());
    }
    process::exit(0);
}
