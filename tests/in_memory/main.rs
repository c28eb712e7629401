//! Whole nodes on the in-memory network and on tokio's paused clock, through the public API.
//!
//! A test uses the real clock only if it needs the operating system: sockets, files, threads or
//! signals.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod children;
mod conflicts;
mod leases;
mod membership;
mod messages;
mod monitoring;
mod names;
mod releases;
mod runtime;
mod security;

use ordu_tests::harness::in_memory as harness;
