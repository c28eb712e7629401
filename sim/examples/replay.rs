//! Demonstrates that a seed determines the whole run: runs a step-driven simulation, and real nodes
//! under madsim, and prints the hash of each trace. Run it twice with the same `--seed`, and once
//! with another.
//!
//! ```sh
//! cargo run -p ordu-sim --features madsim --example replay -- --seed 7
//! ```

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use ordu_sim::shell::{Cluster, Log, Medium, simulate};
use ordu_sim::{N1, N2, N3, Network, World, named};
use serde::{Deserialize, Serialize};

const CHILDREN: usize = 6;
const TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let seed = match seed(std::env::args().skip(1)) {
        Ok(seed) => seed,
        Err(wrong) => {
            eprintln!("{wrong}; usage: replay [--seed NUMBER]");
            return ExitCode::from(2);
        }
    };
    match print(seed, &mut io::stdout().lock()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("cannot write: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Parses `--seed`. Default: 1.
fn seed(mut arguments: impl Iterator<Item = String>) -> Result<u64, String> {
    let Some(flag) = arguments.next() else { return Ok(1) };
    if flag != "--seed" {
        return Err(format!("unknown option {flag:?}"));
    }
    let number = arguments.next().ok_or("--seed needs a number")?;
    if let Some(more) = arguments.next() {
        return Err(format!("unexpected argument {more:?}"));
    }
    number.parse().map_err(|_| format!("invalid seed {number:?}"))
}

fn print(seed: u64, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "seed {seed}")?;
    writeln!(out, "step-driven    trace_hash {:016x}", step_driven(seed))?;
    for (label, medium) in [("madsim, tcp   ", Medium::Tcp), ("madsim, memory", Medium::Mem)] {
        let hash = simulate(seed, move |log| under_madsim(log, medium));
        writeln!(out, "{label} trace_hash {hash:016x}")?;
    }
    Ok(())
}

/// Simulates a partition, a paused machine, a crash and a restart on a lossy network.
fn step_driven(seed: u64) -> u64 {
    let mut world = World::builder(seed, 3).network(Network::lossy()).joined();
    for number in 0..CHILDREN {
        let started = world.start_child(N1, named("counter", &format!("counter/{number}")));
        started.expect("the child starts");
    }
    world.partition(&[N1, N2], &[N3]);
    world.run_for(Duration::from_secs(10));
    world.heal();
    world.run_for(Duration::from_secs(10));
    world.pause(N2);
    world.run_for(Duration::from_secs(5));
    world.thaw(N2);
    world.kill(N3);
    world.run_for(Duration::from_secs(10));
    world.restart(N3);
    world.run_until_converged(TIMEOUT);
    world.trace_hash()
}

/// Runs the same scenario with real nodes.
async fn under_madsim(log: Log, medium: Medium) {
    let mut cluster = Cluster::boot(&log, medium, 3, |_, builder| builder.kind::<Counter>(()));
    cluster.wait_converged(TIMEOUT).await;
    for number in 0..CHILDREN {
        let name = format!("counter/{number}");
        let started = cluster.node(N1).supervisor("default").ensure::<Counter>(name, ()).await;
        started.expect("the child starts");
    }
    cluster.partition(&[N1, N2], &[N3]);
    cluster.pass(Duration::from_secs(10)).await;
    count(&cluster).await;
    cluster.heal();
    cluster.wait_converged(TIMEOUT).await;
    cluster.pause(N2);
    cluster.pass(Duration::from_secs(5)).await;
    cluster.thaw(N2);
    cluster.kill(N3);
    cluster.pass(Duration::from_secs(10)).await;
    cluster.restart(N3);
    cluster.wait_converged(TIMEOUT).await;
    count(&cluster).await;
}

/// Increments each counter from each node, and logs the replies.
async fn count(cluster: &Cluster) {
    for host in cluster.up() {
        let supervisor = cluster.node(host).supervisor("default");
        for number in 0..CHILDREN {
            let total = supervisor.get::<Counter>(format!("counter/{number}")).add(1).await;
            cluster.note(format_args!("{host} counter/{number}: {total:?}"));
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Counter {
    total: u64,
}

#[ordu::process(kind = "counter")]
impl Counter {
    fn add(&mut self, more: u64) -> u64 {
        self.total += more;
        self.total
    }

    #[ordu(merge)]
    fn merge(&mut self, other: Self) {
        self.total += other.total;
    }
}
