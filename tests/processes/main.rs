//! Real processes and sockets under faults. These tests take real time and depend on the speed of
//! the machine. So `cargo test` leaves them out, and `.ci/long processes networks` runs them.

#![cfg(unix)]
#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::disallowed_methods, reason = "real processes and sockets take real time")]

#[cfg(target_os = "linux")]
mod deploys;
mod embedding;
mod leases;
#[cfg(target_os = "linux")]
mod networks;
mod releases;

use ordu_tests::harness::processes as harness;
