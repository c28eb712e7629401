//! The harnesses, which the tests in `tests/` and `entities/tests/` share.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

#[cfg(unix)]
pub mod counter;
pub mod in_memory;
#[cfg(target_os = "linux")]
pub mod namespaces;
#[cfg(unix)]
pub mod processes;
#[cfg(unix)]
pub mod simulated;
#[cfg(unix)]
pub mod simulated_mix;
pub mod telemetry;
pub mod threads;
#[cfg(unix)]
pub mod transports;
