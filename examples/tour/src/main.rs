//! The tour: five processes keep supervised children running through various faults.
//!
//! It starts five node processes, which use TCP on loopback, and a supervised child for each of
//! 500 names, or of 5,000 with `--release`. Six acts follow: one process is killed, it restarts
//! under the same name, another is frozen for a while, the network is partitioned and heals, a node
//! leaves, and all processes are killed at once. On Windows, the tour freezes no process.
//!
//! After each act, every node calls every child by name, and every process counts the children that
//! run in it. Each child counts its calls in its state, and the sum of all counters must match the
//! calls. The children of a killed process start from their arguments, so their earlier calls are
//! left out. All other acts keep each state, or merge it.
//!
//! The feature `bank` adds 100 entities, which three nodes keep on their disks. They are accounts,
//! and send money to each other during and after each act. Each answered transfer must arrive once,
//! and the total must stay the same, without an exception.
//!
//! The tour prints the address of a web page, on which the first node shows the cluster.
//!
//! ```sh
//! cargo run -p tour
//! cargo run -p tour --features bank
//! cargo run --release -p tour -- --json my-names.txt
//! ```
//!
//! [`node`] shows how a program uses Ordu, and [`acts`] contains the faults.

#![allow(clippy::print_stdout, reason = "printing is what a tour is for")]
#![allow(clippy::disallowed_methods, reason = "examples do not run under simulation")]

mod acts;
mod arguments;
#[cfg(feature = "bank")]
mod bank;
mod cluster;
mod names;
mod node;
mod progress;
mod protocol;
mod report;

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::time::Duration;

use crate::acts::Fault;
use crate::arguments::Arguments;
use crate::cluster::Cluster;
use crate::progress::Progress;
use crate::protocol::{HAS_BANK, Request};
use crate::report::{Act, Report};

const NODES: usize = 5;
/// The time before each act, in which a person can open the page and read it.
const PAUSE: Duration = Duration::from_secs(5);
/// Exit status if something was lost or duplicated, or if the tour could not continue.
const FAILED: u8 = 1;
/// Exit status if the input is invalid, and the tour did not start.
const INVALID_INPUT: u8 = 2;

/// An error that ends the tour early.
type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    if let Some(setup) = ordu_launcher::setup() {
        return node::main(setup);
    }
    let arguments = Arguments::parse();
    let file = arguments.file.as_deref();
    let source = file.unwrap_or("the bundled names".as_ref()).display();
    let names = names::read(file).map_err(|error| format!("{source}: {error}"));
    let (status, reason) = match (names, arguments.ports()) {
        (Ok(names), Ok(ports)) => match run(&arguments, names, ports) {
            Ok(report) if report.is_clean() => return ExitCode::SUCCESS,
            Ok(_) => return ExitCode::from(FAILED),
            Err(error) => (FAILED, format!("the tour failed: {error}")),
        },
        (Err(error), _) | (Ok(_), Err(error)) => (INVALID_INPUT, error),
    };
    eprintln!("{reason}");
    ExitCode::from(status)
}

#[tokio::main(flavor = "current_thread")]
async fn run(
    arguments: &Arguments,
    names: Vec<String>,
    ports: [u16; NODES],
) -> Result<Report, Failure> {
    let (report, _cluster) = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Failure::from("interrupted")),
        result = tour(arguments, names, ports) => result,
    }?;
    if arguments.stay {
        eprintln!("the cluster keeps running; press Ctrl-C to stop it");
        tokio::signal::ctrl_c().await?;
    }
    Ok(report)
}

/// Starts the cluster, runs the acts and prints their results. Returns the running cluster.
async fn tour(
    arguments: &Arguments,
    names: Vec<String>,
    ports: [u16; NODES],
) -> Result<(Report, Cluster), Failure> {
    let children = names.len();
    let progress = Progress::new();
    if cfg!(debug_assertions) {
        progress.note("this build is not optimized; --release is faster, and runs more children");
    }
    progress.begin(&format!("starting {NODES} processes"));
    let mut cluster = Cluster::start(names, ports, progress.clone()).await?;
    let port = serve_console(&cluster, 0).await?;
    progress.note(&format!("watch the cluster at http://127.0.0.1:{port}/#cluster"));

    let step = format!("starting {children} children");
    cluster.start_children(progress.count(&step, children)).await?;
    progress.begin("waiting for the cluster to converge");
    cluster.wait_until_converged().await?;

    if !arguments.json {
        progress.print(&Act::headings(HAS_BANK));
    }
    progress.begin("playing");
    let is_watched = io::stdout().is_terminal() && !arguments.json && !arguments.fast;
    acts::prepare(&cluster).await?;
    let mut acts = Vec::new();
    for fault in Fault::ALL {
        if fault == Fault::Freeze && cfg!(not(unix)) {
            progress.note("skipping the act `freeze`, which needs the signals of Unix");
            continue;
        }
        tokio::time::sleep(if is_watched { PAUSE } else { Duration::ZERO }).await;
        let act = acts::play(&mut cluster, fault).await?;
        if !arguments.json {
            progress.print(&act.line());
        }
        acts.push(act);
    }
    if arguments.stay {
        // The last act has killed the console's node. An open page reconnects to the new one.
        serve_console(&cluster, port).await?;
    }

    let report = Report::new(children, acts);
    progress.end();
    println!("{}", if arguments.json { serde_json::to_string(&report)? } else { report.summary() });
    Ok((report, cluster))
}

/// Serves the console on the first node, and returns its port.
async fn serve_console(cluster: &Cluster, port: u16) -> Result<u16, Failure> {
    cluster.ask(0, &Request::ServeConsole { port }).await
}
