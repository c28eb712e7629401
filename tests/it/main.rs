//! The integration tests of the workspace, except for those of real nodes under faults.

#![allow(clippy::unwrap_used, reason = "a test may panic")]
#![allow(clippy::disallowed_methods, reason = "real processes and sockets take real time")]

mod behaviours;
mod dependencies;
mod deploy;
mod discovery;
mod errors;
mod fuzz;
mod mutants;
mod structure;
mod tidy;
