//! Quorums: whether a node may run children and hold names during a network partition.
//!
//! [`policy`] contains the quorum rules, and [`state`] applies them after each membership change.
//! If a quorum is lost or regained, `node/quorum.rs` releases names, and `supervisor/mod.rs` stops
//! and starts children. Leases are a separate mechanism: a majority of the voters grants them,
//! regardless of the quorum rules.

mod mode;
mod policy;
mod state;

pub use crate::quorum::{mode::*, policy::*, state::*};
