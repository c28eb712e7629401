//! Measures three nodes behind HTTP, beside what a user would take instead, and prints one table.
//! `docs/contributing/measurements.md` explains the rows. Needs Linux, and 10 GB of disk.

#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a benchmark prints or fails")]

mod bank;
mod client;
mod counters;
mod local;
mod overload;
mod rooms;
mod servers;
mod service;
mod table;

use std::time::{Duration, Instant};

use clap::{Command, arg, value_parser};
#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;

use crate::service::{Backend, Workload};
use crate::table::Scale;

const PARTS: [&str; 17] = [
    "threads",
    "append",
    "idempotency",
    "followers",
    "etcd",
    "keys",
    "sql",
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

const STORES: [&str; 2] = ["raft", "postgres"];

/// Limits each part, so that a lost answer ends the run.
const TIMEOUT: Duration = Duration::from_secs(1_800);

fn main() {
    if let Some(setup) = ordu_launcher::setup() {
        ordu_launcher::die_with_launcher();
        let runtime = Builder::new_multi_thread().enable_all().build().unwrap();
        return runtime.block_on(servers::run(setup));
    }
    let given = Command::new("ordu-table").args([
        arg!([PART] ... "The rows to measure").value_parser(PARTS).default_values(PARTS),
        arg!(--store <STORE> "Only the rows of this store").value_parser(STORES),
        arg!(--scale <FACTOR> "Multiplies the large sizes, and the time of a turn")
            .value_parser(value_parser!(f64))
            .default_value("1"),
    ]);
    let given = given.get_matches();
    if cfg!(not(target_os = "linux")) {
        eprintln!("this benchmark needs Linux, because it reads /proc");
        std::process::exit(2);
    }
    let scale = Scale::new(*given.get_one("scale").unwrap());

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
    for part in given.get_many::<String>("PART").unwrap() {
        if part == "threads" {
            local::threads(scale);
            continue;
        }
        for store in STORES {
            if given.get_one::<String>("store").is_none_or(|only| only == store) {
                let measure =
                    async { tokio::time::timeout(TIMEOUT, run(part, store, scale)).await };
                runtime.block_on(measure).expect("the part ends in time");
            }
        }
    }
    println!("\nThe run took {:.0?}.", began.elapsed());
}

async fn run(part: &str, store: &str, scale: Scale) {
    if matches!((part, store), ("etcd" | "keys", "postgres") | ("sql" | "transaction", "raft")) {
        return;
    }
    let backend = if store == "raft" { Some(Backend::raft()) } else { Backend::postgres() };
    let Some(backend) = backend else { return table::print_skipped(part, "PostgreSQL") };
    match part {
        "append" => rooms::append(&backend, scale).await,
        "idempotency" => counters::idempotency(&backend, scale).await,
        "followers" => rooms::followers(&backend, scale).await,
        "etcd" => counters::against_etcd(&backend, scale).await,
        "keys" => counters::many_keys(&backend, scale).await,
        "sql" => counters::against_sql(&backend, scale).await,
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
