//! All integration tests of the workspace, in one binary.

#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::disallowed_methods, reason = "real processes and sockets take real time")]

mod behaviours;
mod dependencies;
mod deploy;
mod discovery;
mod embedding;
mod fuzz;
mod leases;
mod mutants;
#[cfg(target_os = "linux")]
mod networks;
mod processes;
mod promises;
mod sockets;
mod structure;
mod tidy;
