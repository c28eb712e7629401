//! Entry points for fuzzers: functions that take bytes and panic on a bug.
//!
//! This module exists only in tests and fuzzers.

pub use crate::connection::handshake::fuzz::{HandshakeRun, handshake};
pub use crate::connection::records::fuzz::{FrameRun, frame};

#[cfg(test)]
mod tests;
