//! Short simulations of partitions, failovers and duplicates, on both transports.
//!
//! A plain `cargo test` runs these. The other simulations of whole nodes are in `tests/simulated`.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod children;
mod names;

use ordu_tests::harness::{counter, simulated as harness, transports};
