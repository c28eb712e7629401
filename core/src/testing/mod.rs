//! Helpers for property tests of conflict rules.

pub mod laws;
#[cfg(feature = "proptest")]
pub mod strategies;
