//! The child that owns a shard, and the checks that decide whether this node is fit to own one.

pub(crate) mod heartbeats;
pub(crate) mod preflight;
mod requests;
pub(crate) mod shard;
