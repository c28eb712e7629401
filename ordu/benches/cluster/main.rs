//! Benchmarks a cluster of node processes on this machine.
//!
//! ```sh
//! cargo bench -p ordu --bench cluster                # all measurements
//! cargo bench -p ordu --bench cluster -- children    # or states, rebalancing,
//!                                                    # names, channels, rotation
//! cargo bench -p ordu --bench cluster -- --json
//! cargo bench -p ordu --bench cluster -- attacks     # a hostile member; runs only on request
//! cargo bench -p ordu --bench cluster -- overload    # starved nodes; runs only on request
//! ```
//!
//! Times depend on the machine, so compare them only with other times of the same run.
//! `benches/peers` runs this benchmark beside ractor, kameo and bare tokio. The values of Horde,
//! Syn and others in the output were measured earlier, on a machine with two cores.

#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]
#![allow(clippy::disallowed_methods, reason = "real processes need the real clock")]

mod attacks;
#[path = "../../../transport-tcp/tests/it/authority.rs"]
mod authority;
mod comparison;
mod counting;
mod node;
#[cfg(unix)]
mod overload;
mod process;
mod protocol;
mod rotation;
mod rows;

use std::process::ExitCode;

use crate::rows::Row;

/// The argument that starts a node process instead of the benchmark.
const NODE_FLAG: &str = "--bench-node";

fn main() -> ExitCode {
    // Cargo also passes `--bench`, which is ignored.
    let is_flag = |word: &String| word.starts_with("--");
    let (flags, groups): (Vec<String>, Vec<String>) = std::env::args().skip(1).partition(is_flag);
    let has = |flag: &str| flags.iter().any(|word| word == flag);
    if has(NODE_FLAG) {
        node::main();
        return ExitCode::SUCCESS;
    }
    if let [first, names @ ..] = &groups[..]
        && first == "attacks"
    {
        attacks::print_table(names);
        return ExitCode::SUCCESS;
    }
    #[cfg(unix)]
    if let [first, names @ ..] = &groups[..]
        && first == "overload"
    {
        return overload::run(names);
    }
    let (json, mut rows) = (has("--json"), Vec::new());
    rows::measure(&groups, |row| {
        if json {
            rows.push(row);
        } else {
            print_row(&row);
        }
    });
    if json {
        println!("{}", serde_json::to_string(&rows).expect("rows are serializable"));
    }
    ExitCode::SUCCESS
}

fn print_row(row: &Row) {
    let Row { work, value, unit, target, peers } = row;
    println!("{work}\n  {value:.1} {unit}   (target: {target})");
    if !peers.is_empty() {
        println!("  other projects: {peers}");
    }
}
