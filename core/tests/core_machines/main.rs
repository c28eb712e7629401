//! Tests of the core's state machines through their public API, without I/O or real time.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod golden;
mod journals;
mod messages;
mod rules;
