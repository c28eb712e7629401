//! A shop of several processes behind HTTP. Its carts survive restarts, upgrades and one crash at a
//! time.
//!
//! ```sh
//! cargo run --release -p shop             # restarts, upgrades and kills the shop under load
//! cargo run --release -p shop -- --watch  # keeps the shop running, for you to break it
//! ```
//!
//! [`cart`] and [`server`] are the shop. The other modules play its operator and its customers.
//! Each process serves the console under `/ordu/`.

#![allow(clippy::print_stdout, reason = "the example prints its results")]
#![allow(clippy::disallowed_methods, reason = "examples do not run under simulation")]

mod cart;
mod customers;
mod fleet;
mod server;

use std::ffi::OsString;
use std::mem::take;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use lexopt::prelude::*;
use tokio::time::{sleep, timeout};

use crate::cart::{Cart, Cart2};
use crate::customers::Customers;
use crate::fleet::Fleet;

const HELP: &str = "\
Usage: shop [OPTIONS]

  --watch       keep the shop running, and start each process again when it ends
  --nodes N     the number of processes, 2 to 50 (default: 3)
  --carts N     the number of carts (default: 1000)
  --rate N      the requests per second (default: 500)
  --port N      the first of 100 ports on localhost (default: 7700)
  --no-store    keep no states on disk
  --restarts N  only restart a process N times, without a warning to the load balancer
";

type Failure = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
struct Options {
    nodes: u16,
    carts: u64,
    rate: u32,
    port: u16,
    has_store: bool,
    /// The directory of the stores.
    directory: PathBuf,
    watches: bool,
    restarts: Option<usize>,
    /// The number of this process and the version of its code, if it is a process of the shop.
    serves: Option<(u16, u8)>,
}

impl Options {
    fn parse() -> Result<Self, Failure> {
        let directory = std::env::temp_dir().join(format!("ordu-shop-{}", std::process::id()));
        let (has_store, watches, serves) = (true, false, None);
        let mut options = Self {
            nodes: 3,
            carts: 1_000,
            rate: 500,
            port: 7_700,
            has_store,
            directory,
            watches,
            restarts: None,
            serves,
        };
        let mut parser = lexopt::Parser::from_env();
        while let Some(argument) = parser.next()? {
            match argument {
                Long("nodes") => options.nodes = parser.value()?.parse()?,
                Long("carts") => options.carts = parser.value()?.parse()?,
                Long("rate") => options.rate = parser.value()?.parse()?,
                Long("port") => options.port = parser.value()?.parse()?,
                Long("no-store") => options.has_store = false,
                Long("restarts") => options.restarts = Some(parser.value()?.parse()?),
                Long("watch") => options.watches = true,
                Long("serve") => {
                    options.serves = Some((parser.value()?.parse()?, parser.value()?.parse()?));
                    options.directory = parser.value()?.into();
                }
                Long("help") | Short('h') => return Err(HELP.into()),
                Long(_) | Short(_) | Value(_) => {
                    return Err(format!("{}\n\n{HELP}", argument.unexpected()).into());
                }
            }
        }
        let Self { nodes, carts, rate, port, .. } = options;
        let is_valid = (2..=50).contains(&nodes) && 0 < carts && (1..=100_000).contains(&rate);
        if is_valid && (1..=u16::MAX - 100).contains(&port) {
            Ok(options)
        } else {
            Err(HELP.into())
        }
    }

    /// Returns the arguments that start the process `number`.
    fn arguments(&self, number: u16, version: u8) -> Vec<OsString> {
        let Self { nodes, port, .. } = self;
        let store = if self.has_store { "" } else { "--no-store " };
        let words = format!("{store}--nodes {nodes} --port {port} --serve {number} {version}");
        words.split(' ').map(OsString::from).chain([self.directory.clone().into()]).collect()
    }

    fn http_port(&self, number: u16) -> u16 {
        self.port + number
    }

    fn cluster_port(&self, number: u16) -> u16 {
        self.port + 50 + number
    }
}

#[tokio::main(worker_threads = 2)]
async fn main() -> ExitCode {
    let result = async {
        let options = Options::parse()?;
        match options.serves {
            Some((number, 1)) => server::serve::<Cart>(&options, number).await,
            Some((number, _)) => server::serve::<Cart2>(&options, number).await,
            None => {
                std::fs::create_dir_all(&options.directory)?;
                let result = tokio::select! {
                    result = operate(&options) => result,
                    _ = tokio::signal::ctrl_c() => Ok(()),
                };
                std::fs::remove_dir_all(&options.directory)?;
                result
            }
        }
    };
    result.await.map_or_else(
        |error: Failure| {
            eprintln!("{error}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

/// Starts the shop, creates its carts, and disturbs it or lets the user do so.
async fn operate(options: &Options) -> Result<(), Failure> {
    let (mut fleet, all) = (Fleet::new(options.clone())?, Vec::from_iter(0..options.nodes));
    println!("starting {} processes and {} carts", options.nodes, options.carts);
    fleet.start(&all, 1).await?;
    let customers = Customers::new(options, fleet.balancer.clone());
    for _ in 0..options.carts {
        customers.clone().order().await;
    }
    customers.orders().latencies.clear();
    if options.watches {
        return watch(options, &mut fleet, &customers).await;
    }

    println!("act        requests  failed  lost  twice  request p99/max   moves   pause p99/max");
    if let Some(restarts) = options.restarts {
        let numbers = Vec::from_iter(all.into_iter().cycle().take(restarts));
        return restart_unannounced(&mut fleet, &customers, &numbers).await;
    }
    let acts = [Act::Restart, Act::Upgrade, Act::Rollback, Act::Kill, Act::KillAll];
    for act in acts.into_iter().filter(|act| options.has_store || *act != Act::KillAll) {
        let load = customers.start();
        act.play(&mut fleet, &all).await?;
        load.stop().await?;
        report(&format!("{act:?}"), act, &fleet, &customers).await?;
    }
    Ok(())
}

/// Restarts the processes `numbers` while they receive requests, and prints the errors.
async fn restart_unannounced(
    fleet: &mut Fleet,
    customers: &Customers,
    numbers: &[u16],
) -> Result<(), Failure> {
    let load = customers.start();
    Act::Surprise.play(fleet, numbers).await?;
    load.stop().await?;
    let mut errors = customers.orders().errors.clone();
    report("Surprise", Act::Surprise, fleet, customers).await?;
    errors.sort_unstable();
    for equal in errors.chunk_by(|one, other| one == other) {
        println!("{:>6} times: {}", equal.len(), equal[0]);
    }
    println!("{} refused articles, none of them in a cart", customers.orders().refused.len());
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Act {
    /// Each process leaves and starts again, one after the other.
    Restart,
    /// The same, but each process starts with the second version of the code.
    Upgrade,
    /// The same, but each process returns to the first version.
    Rollback,
    /// Like `Restart`, but each process receives requests until it has ended.
    Surprise,
    /// Each process is killed and starts again with the second version, one after the other.
    Kill,
    /// All processes are killed at once, and start again.
    KillAll,
}

impl Act {
    async fn play(self, fleet: &mut Fleet, all: &[u16]) -> Result<(), Failure> {
        for numbers in all.chunks(if self == Self::KillAll { all.len() } else { 1 }) {
            sleep(Duration::from_secs(1)).await;
            if self.is_planned() {
                fleet.close(numbers[0]).await;
            }
            match self {
                Self::Restart | Self::Upgrade | Self::Rollback | Self::Surprise => {
                    fleet.terminate(numbers[0]).await?
                }
                Self::Kill | Self::KillAll => fleet.kill(numbers).await?,
            }
            let is_old = matches!(self, Self::Restart | Self::Rollback | Self::Surprise);
            fleet.start(numbers, if is_old { 1 } else { 2 }).await?;
        }
        sleep(Duration::from_secs(1)).await;
        Ok(())
    }

    fn is_planned(self) -> bool {
        matches!(self, Self::Restart | Self::Upgrade | Self::Rollback)
    }
}

/// Prints the results of `act`. Fails if an article is lost or doubled, or if a planned act has
/// failed a request.
async fn report(name: &str, act: Act, fleet: &Fleet, customers: &Customers) -> Result<(), Failure> {
    let (lost, twice) = customers.audit().await?;
    let mut orders = customers.orders();
    let (latencies, errors) = (take(&mut orders.latencies), take(&mut orders.errors));
    let pauses = take(&mut *fleet.pauses.lock().expect("the lock is not poisoned"));
    let (requests, failed, moves) = (latencies.len() + errors.len(), errors.len(), pauses.len());
    let (latency, pause) = (tail(latencies), tail(pauses));
    println!(
        "{name:9}{requests:>10}{failed:>8}{lost:>6}{twice:>7}{latency:>17}{moves:>8}{pause:>16}"
    );
    match errors.first() {
        _ if 0 < lost + twice => Err("the carts do not match the confirmed requests".into()),
        Some(error) if act.is_planned() => Err(format!("a request has failed: {error}").into()),
        _ => Ok(()),
    }
}

/// Formats the 99th percentile and the maximum of `durations`.
fn tail(mut durations: Vec<Duration>) -> String {
    durations.sort_unstable();
    let Some(max) = durations.last() else { return "-".into() };
    format!("{}/{} ms", durations[(durations.len() - 1) * 99 / 100].as_millis(), max.as_millis())
}

/// Prints the state of the shop every few seconds, and starts the processes that have ended.
async fn watch(options: &Options, fleet: &mut Fleet, customers: &Customers) -> Result<(), Failure> {
    let port = options.port;
    println!("try: curl localhost:{port}/carts/7    curl -X POST localhost:{port}/carts/7/0");
    println!("     kill PID    kill -KILL PID    kill -STOP PID; sleep 9; kill -CONT PID");
    println!("a process that has ended starts again with version 2; Ctrl-C ends the shop");
    let _load = customers.start();
    loop {
        sleep(Duration::from_secs(3)).await;
        let ended = fleet.ended().await;
        if let Err(error) = fleet.start(&ended, 2).await {
            println!("cannot start a process: {error}");
        }
        println!();
        for number in 0..options.nodes {
            let status = fleet.status(number).await.unwrap_or_else(|error| error.to_string());
            println!("n{number}, PID {}: {status}", fleet.process_id(number).unwrap_or(0));
        }
        let audit = match timeout(Duration::from_secs(3), customers.audit()).await {
            Ok(Ok((lost, twice))) => format!("{lost} articles missing, {twice} twice"),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the carts do not answer in time".to_owned(),
        };
        let mut orders = customers.orders();
        let (confirmed, failed) =
            (take(&mut orders.latencies).len(), take(&mut orders.errors).len());
        println!("{confirmed} requests confirmed, {failed} failed; {audit}");
    }
}
