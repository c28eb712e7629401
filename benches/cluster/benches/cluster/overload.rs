//! A drill: three nodes with many children get a sixth of a core each for a minute.
//!
//! The drill stops and continues the node processes with signals, so it needs Unix. It fails unless
//! the nodes are one cluster again within 30 s of the release, with one process for each child.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ordu_launcher::{NodeProcess, Signal};

use crate::process::{Cluster, await_whole};
use crate::protocol::{Census, Request};

const THROTTLED_FOR: Duration = Duration::from_secs(60);
const RECOVERY_MAX: Duration = Duration::from_secs(30);

/// A node runs in one of this many turns.
const TURNS: usize = 6;

/// The name of each drill, the length of a turn in milliseconds, and whether a fourth node joins.
///
/// No two nodes run in the same turn. So each node sees only silent peers while it runs. A turn
/// of `freeze` is longer than the failure timeout. In a turn of `split`, a node can take over all
/// children.
pub(crate) const DRILLS: [(&str, u64, bool); 6] = [
    ("short", 20, false),
    ("long", 1_000, false),
    ("freeze", 5_000, false),
    ("split", 15_000, false),
    ("short-join", 20, true),
    ("long-join", 1_000, true),
];

pub(crate) fn run(children: usize, is_chosen: impl Fn(&str) -> bool) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for (name, turn_ms, has_newcomer) in DRILLS.into_iter().filter(|drill| is_chosen(drill.0)) {
        match drill(children, Duration::from_millis(turn_ms), has_newcomer) {
            Ok(report) => println!("{name}: passed: {report}"),
            Err(report) => {
                println!("{name}: FAILED: {report}");
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}

fn drill(children: usize, turn: Duration, has_newcomer: bool) -> Result<String, String> {
    let mut cluster = Cluster::start(3);
    // Each node writes a third of the specifications.
    for index in 0..3 {
        cluster.run(index, &Request::Start { count: (children + index) / 3, concurrency: 256 });
    }
    cluster.await_converged();

    let began = Instant::now();
    let is_released = AtomicBool::new(false);
    let newcomer = thread::scope(|scope| {
        scope.spawn(|| throttle(&cluster.nodes, turn, &is_released));
        let newcomer = has_newcomer.then(|| (cluster.start_node(3), began.elapsed()));
        is_released.store(has_newcomer, Ordering::Relaxed);
        newcomer
    });
    let mut joined = String::new();
    if let Some((node, took)) = newcomer {
        let Census { known_when_ready, .. } = node.call(&Request::Census);
        joined = format!("n4 was ready after {took:.1?} with {known_when_ready} children; ");
        if known_when_ready != children {
            return Err(joined);
        }
        cluster.nodes.push(node);
    }

    let released = Instant::now();
    let failovers = await_whole(&cluster.nodes, children, RECOVERY_MAX);
    let failovers = failovers.map_err(|of| format!("{joined}{of}"))?;
    let took = released.elapsed();
    Ok(format!("{joined}one cluster {took:.1?} after the release; {failovers} failovers"))
}

/// Lets each process run in one of [`TURNS`] turns, for a minute or until `is_released` is set.
fn throttle(nodes: &[NodeProcess], turn: Duration, is_released: &AtomicBool) {
    let signal = |node: &NodeProcess, signal| node.process.signal(signal).expect("the node runs");
    let began = Instant::now();
    for number in (0..TURNS).cycle() {
        if THROTTLED_FOR <= began.elapsed() || is_released.load(Ordering::Relaxed) {
            break;
        }
        for (place, node) in nodes.iter().enumerate() {
            let has_turn = number == place * TURNS / nodes.len();
            signal(node, if has_turn { Signal::Thaw } else { Signal::Freeze });
        }
        thread::sleep(turn);
    }
    nodes.iter().for_each(|node| signal(node, Signal::Thaw));
}
