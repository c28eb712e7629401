//! Prints one hash of the traces of many seeds, to compare a 32-bit platform with a 64-bit one.
//!
//! A trace contains every input and output of every node in its wire encoding. So equal hashes mean
//! that both platforms place children, rank claims and encode frames alike.
//!
//! WebAssembly has no output and no environment. So if `ORDU_TRACE_HASH` is set during the build,
//! the program compares its hash with that one, and reports the result as its exit code.

#![allow(clippy::print_stdout, reason = "the hash is the result")]

use std::process::ExitCode;

use ordu_world::plan::{Plan, ProfileChoice};
use ordu_world::{hex, run};

/// The seeds do not fit into 32 bits, so that a truncation shows.
const FIRST_SEED: u64 = 7 << 32;

fn main() -> ExitCode {
    let choices = [ProfileChoice::Directed; 40].into_iter().chain([ProfileChoice::Any; 8]);
    let plans = (FIRST_SEED..).zip(choices).map(|(seed, choice)| Plan::draw(seed, choice));
    let hash = hex(plans.fold(0, |hash, plan| hash ^ run(&plan).trace_hash));
    match option_env!("ORDU_TRACE_HASH") {
        Some(expected) if expected != hash => return ExitCode::FAILURE,
        Some(_) => (),
        None => println!("{hash}"),
    }
    ExitCode::SUCCESS
}
