//! Entities on simulated machines, with either store, under scripted and random faults.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::print_stdout, reason = "a soak prints its sums")]

mod bank;
mod clocks;
mod deployment;
mod disks;
mod histories;
mod kept_seeds;
mod kit;
mod links;
mod lost_writes;
mod mixed;
mod plans;
mod sickness;

use ordu_tests::harness::simulated as harness;
