//! Quorums: whether a node may run children during a network partition.
//!
//! [`policy`] contains the quorum rules, and [`state`] applies them after each membership change.
//! When a node loses a quorum, `supervisor/mod.rs` stops children. When the node regains the
//! quorum, `supervisor/mod.rs` starts children again. Leases are a separate mechanism: a majority
//! of the voters grants them, regardless of the quorum rules.

mod mode;
mod policy;
mod state;

pub use crate::quorum::{mode::*, policy::*, state::*};
