//! The rows about entities. Most measure three nodes behind HTTP, beside what a user would take
//! instead. They need Linux, and 10 GB of disk. The parts measure:
//!
//! * `orders`, `history`: the realistic turn against hand-written SQL, and with a history against
//!   none.
//! * `etcd`, `sql`: the counters against etcd, and against plain SQL.
//! * `stale`, `idempotency`: stale reads against linearizable ones, and writes with idempotency
//!   keys against writes without.
//! * `keys`, `capacity`: the rate and the time of a restart with 500,000 counters, and memory and
//!   failover with up to 5 million.
//! * `threads`: 256 local callers that write to one node with the memory store.
//! * `append`, `followers`: appends to logs of different sizes, and 1,000 connections that follow
//!   one log as server-sent events.
//! * `transfers`, `fan-out`, `jobs`, `kills`: messages and jobs among 1,000 accounts, and how soon
//!   they resume after a kill.
//! * `backlog`, `transaction`: the delivery of a million waiting messages, also while a `REPEATABLE
//!   READ` transaction stays open.
//! * `burst`, `flood`, `large-flood`, `child-flood`: 10,000 calls at once, and a minute of overload
//!   with small messages, large ones, or busy children.

mod bank;
mod capacity;
mod client;
mod counters;
mod local;
mod orders;
mod overload;
mod rooms;
pub(crate) mod service;

use std::process::ExitCode;
use std::time::{Duration, Instant};

#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;

use self::service::{Backend, Workload};
use crate::table::{self, Scale};

pub(crate) const PARTS: [&str; 21] = [
    "threads",
    "orders",
    "history",
    "stale",
    "append",
    "idempotency",
    "followers",
    "etcd",
    "keys",
    "sql",
    "capacity",
    "transfers",
    "fan-out",
    "jobs",
    "kills",
    "backlog",
    "transaction",
    "burst",
    "flood",
    "large-flood",
    "child-flood",
];

pub(crate) const STORES: [&str; 2] = ["raft", "postgres"];

/// Limits each part, so that a lost answer ends the run.
const TIMEOUT: Duration = Duration::from_secs(3_600);

/// Measures the chosen parts, on both stores unless `only_store` names one.
pub(crate) fn run(
    is_chosen: impl Fn(&str) -> bool,
    only_store: Option<&str>,
    scale: Scale,
) -> ExitCode {
    if cfg!(not(target_os = "linux")) {
        eprintln!("this benchmark needs Linux, because it reads /proc");
        return ExitCode::FAILURE;
    }

    // Each follower takes a socket.
    #[cfg(unix)]
    {
        let files = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();
    }

    // One thread makes the load, so that the servers get the other cores.
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let began = Instant::now();
    table::print_header();
    for part in PARTS.into_iter().filter(|part| is_chosen(part)) {
        if part == "threads" {
            local::threads(scale);
            continue;
        }
        for store in STORES {
            if only_store.is_none_or(|only| only == store) {
                let measure =
                    async { tokio::time::timeout(TIMEOUT, run_part(part, store, scale)).await };
                runtime.block_on(measure).expect("the part ends in time");
            }
        }
    }
    println!("\nThe run took {:.0?}.", began.elapsed());
    ExitCode::SUCCESS
}

async fn run_part(part: &str, store: &str, scale: Scale) {
    if matches!(
        (part, store),
        ("etcd" | "keys", "postgres") | ("orders" | "sql" | "capacity" | "transaction", "raft")
    ) {
        return;
    }
    let backend = if store == "raft" { Some(Backend::raft()) } else { Backend::postgres() };
    let Some(backend) = backend else { return table::print_skipped(part, "PostgreSQL") };
    match part {
        "orders" => orders::against_sql(&backend, scale).await,
        "history" => orders::with_history(&backend, scale).await,
        "stale" => counters::stale_reads(&backend, scale).await,
        "append" => rooms::append(&backend, scale).await,
        "idempotency" => counters::idempotency(&backend, scale).await,
        "followers" => rooms::followers(&backend, scale).await,
        "etcd" => counters::against_etcd(&backend, scale).await,
        "keys" => counters::many_keys(&backend, scale).await,
        "sql" => counters::against_sql(&backend, scale).await,
        "capacity" => capacity::run(&backend, scale).await,
        "transfers" => bank::transfers(&backend, scale).await,
        "fan-out" => bank::fan_out(&backend, scale).await,
        "jobs" => bank::jobs(&backend, scale).await,
        "kills" => bank::kills(&backend, scale).await,
        "backlog" => bank::backlog(&backend, scale).await,
        "transaction" => bank::backlog_beside_transaction(&backend, scale).await,
        "burst" => overload::burst(&backend),
        "flood" => overload::flood(&backend, Workload::Payments { bytes: 100 }, scale).await,
        "large-flood" => {
            overload::flood(&backend, Workload::Payments { bytes: 50_000 }, scale).await
        }
        "child-flood" => overload::flood(&backend, Workload::Children, scale).await,
        _ => unreachable!("clap has checked the name"),
    }
}
