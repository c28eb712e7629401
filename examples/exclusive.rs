//! A node of a cluster in which only one process at a time writes to a ledger, even if nodes or the
//! network fail. Start it three times, in three terminals:
//!
//! ```text
//! $ cargo run --example exclusive -- a 5000
//! listening 127.0.0.1:41873
//! $ cargo run --example exclusive -- b 5000 127.0.0.1:41873
//! $ cargo run --example exclusive -- c 5000 127.0.0.1:41873
//! ```
//!
//! The node that runs the ledger prints a line for each write. It consists of the fencing token,
//! which a real store would receive with the write, and the time in microseconds. Kill this node,
//! or freeze it with `kill -STOP` and resume it with `kill -CONT`. Once the lease has expired,
//! another node runs the ledger, with a higher token. The frozen node prints nothing more.
//!
//! A node stops when its standard input is closed.

#![allow(clippy::disallowed_methods, reason = "examples do not run under simulation")]

use std::convert::Infallible;
use std::error::Error;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Command, arg, value_parser};
use ordu::config::Voters;
use ordu::error::StartChildError;
use ordu::{Context, Node, SupervisorConfig};

/// The voters, which grant the leases. Each node must be started with one of these names.
const VOTERS: [&str; 3] = ["a", "b", "c"];
/// The supervisor that runs its children under leases.
const SUPERVISOR: &str = "payments";
/// The time between two writes to the ledger, and between two attempts to start it.
const PAUSE: Duration = Duration::from_millis(20);
/// How long the start may wait for the other nodes.
const START_TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::main]
async fn main() -> ExitCode {
    let command = Command::new("exclusive").args([
        arg!(<NAME> "The name of this node").value_parser(VOTERS),
        arg!(<LEASE_MS> "The duration of a lease").value_parser(value_parser!(u64)),
        arg!([SEED] ... "The addresses of other nodes"),
    ]);
    let mut given = command.get_matches();
    let name: String = given.remove_one("NAME").expect("the name is required");
    let lease = Duration::from_millis(given.remove_one("LEASE_MS").expect("the lease is required"));
    std::thread::spawn(|| {
        io::stdin().lines().map_while(Result::ok).for_each(drop);
        std::process::exit(0)
    });
    let Err(error) =
        run(&name, lease, given.remove_many("SEED").into_iter().flatten().collect()).await;
    eprintln!("node {name} failed: {error}");
    ExitCode::FAILURE
}

async fn run(
    name: &str,
    lease: Duration,
    seeds: Vec<String>,
) -> Result<Infallible, Box<dyn Error>> {
    let is_first = seeds.is_empty();
    let node = Node::builder(name)
        .cluster("exclusive")
        .voters(Voters { lease, ..Voters::try_from(VOTERS)? })
        .supervisor(SupervisorConfig::exclusive(SUPERVISOR))
        .child::<write_ledger>(())
        .failure_timeout(lease)
        .configure(|config| config.heartbeat_interval = lease / 6)
        .seeds(seeds)
        .start()
        .await?;
    writeln!(io::stdout(), "listening {}", node.local_addr())?;

    node.wait_ready().timeout(START_TIMEOUT).await?;
    if is_first {
        let supervisor = node.supervisor_named(SUPERVISOR)?;
        let ledger = || supervisor.ensure::<write_ledger>("ledger", ());
        // Starts are rejected until a quorum of voters is up.
        while let Err(error) = ledger().timeout(START_TIMEOUT).await {
            let StartChildError::NoQuorum { child: None, .. } = error else {
                return Err(error.into());
            };
            tokio::time::sleep(PAUSE).await;
        }
    }
    std::future::pending().await
}

/// Writes to the ledger repeatedly. The node runs this only while it holds the lease.
#[ordu::child]
async fn write_ledger(context: Context) -> io::Result<()> {
    let token = context.fencing_token().expect("the supervisor is exclusive");
    loop {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        writeln!(io::stdout(), "{token} {}", now.as_micros())?;
        context.sleep(PAUSE).await;
    }
}
