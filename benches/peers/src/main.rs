//! Compares Ordu with ractor, kameo and bare tokio.
//!
//! ```sh
//! cargo run --release --manifest-path benches/peers/Cargo.toml
//! cargo run --release --manifest-path benches/peers/Cargo.toml -- children names
//! ```
//!
//! Measures calls and messages, and prints a table in Markdown. Arguments add these groups of
//! Ordu's benchmark `cluster`. `TOKIO_WORKER_THREADS` sets the number of threads.
//!
//! All projects do the same work: a process receives numbers, and replies with their sum.

mod bare_tokio;
mod table;
mod with_kameo;
mod with_ordu;
mod with_ractor;

use std::process::{Command, Stdio};
use std::{array, env};

use ordu_bench::{ROUNDS, Work, median};
use ordu_launcher::{NodeProcess, this_program};

use crate::table::{Peers, Row};

/// Each work with Ordu's target. The benchmark `cluster` measures Ordu's starts.
const WORKS: [(Work, &str); 8] = [
    (Work::LocalCall, "less than ractor and kameo"),
    (Work::CallByName, "≤ 1.5 × the row above"),
    (Work::LocalCalls, "more than ractor and kameo"),
    (Work::RemoteCall, "≤ 1.3 × bare tokio"),
    (Work::RemoteCalls, "≥ 5 × ractor"),
    (Work::RemoteSends, "≥ 0.25 × bare tokio"),
    (Work::Starts, ""),
    (Work::StartsOnThreeNodes, ""),
];

#[tokio::main]
async fn main() {
    if let Some(()) = ordu_launcher::setup() {
        return serve().await;
    }
    // The benchmark of Ordu parses these.
    let groups = Vec::from_iter(env::args().skip(1));
    let (mut rows, peers) = measure().await;
    if !groups.is_empty() {
        let output = ordu_bench().args(groups).output().expect("failed to run cargo");
        assert!(output.status.success(), "the benchmark of Ordu failed");
        rows.append(&mut serde_json::from_slice(&output.stdout).expect("the output has rows"));
    }
    println!("{}\n\n{}", table::machine(), table::table(rows, &peers));
}

/// Returns the command that runs the benchmark of Ordu.
fn ordu_bench() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    command.args(["bench", "--locked", "-p", "ordu-bench", "--bench", "cluster", "--", "--json"]);
    command.stderr(Stdio::inherit());
    command
}

/// Measures the projects in turns, so that a change in the speed of the machine affects them all.
async fn measure() -> (Vec<Row>, Peers) {
    let server = NodeProcess::start(&mut this_program(), &()).expect("failed to start the server");
    let (tcp, ractor) = server.call(&());

    let bare_tokio = bare_tokio::Processes::connect(tcp).await;
    let ractor = with_ractor::Actors::connect(ractor).await;
    let kameo = with_kameo::Actors::start();
    let ordu = with_ordu::Children::connect(&server.address).await;
    let (mut rows, mut peers) = (Vec::new(), Peers::new());
    for (work, target) in WORKS {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            rounds.push([
                ordu.round(work).await,
                bare_tokio.round(work).await,
                ractor.round(work).await,
                kameo.round(work).await,
            ]);
        }
        let [ordu, bare_tokio, ractor, kameo] =
            array::from_fn(|project| median(rounds.iter().filter_map(|round| round[project])));
        rows.extend(ordu.map(|value| Row::new(work, value, target)));
        peers.insert(work.title(), [bare_tokio, ractor, kameo]);
    }
    (rows, peers)
}

/// Runs the processes that the remote measurements call, until the standard input is closed.
async fn serve() {
    let node = with_ordu::listen().await;
    let ports = (bare_tokio::listen().await, with_ractor::listen().await);
    // Blocks only this thread. The processes run on the worker threads.
    ordu_launcher::requests(node.local_addr()).for_each(|((), caller)| caller.answer(ports));
}
