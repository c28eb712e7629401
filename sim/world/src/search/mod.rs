//! Runs many plans in search of failures, and shrinks and explains those that it finds.

pub mod explain;
pub(crate) mod failure;
pub mod shrink;
pub mod soak;
