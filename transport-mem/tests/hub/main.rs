//! Integration tests of the in-memory transport.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod conformance;
mod faults;
