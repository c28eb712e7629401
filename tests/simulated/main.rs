//! Whole nodes on simulated machines, on both transports, under scripted and random faults.
//!
//! The tests that use `transports::on_all_transports` also run once on real sockets, which shows
//! that the simulation agrees with them.
//!
//! A plain `cargo test` leaves this package out, and runs the short ones in `tests/partitions`.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::print_stdout, reason = "a soak prints its sums")]

mod children;
mod conflicts;
mod deploys;
mod kept_seeds;
mod kit;
mod membership;
mod messages;
mod mixed;
mod model;
mod names;
mod releases;
mod runtime;
mod simulator;
mod soak;
mod stress;

use ordu_tests::harness::{counter, simulated as harness, transports};
