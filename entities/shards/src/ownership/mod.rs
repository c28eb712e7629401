//! Which node may own a shard, how it gives the shard up, and how a new owner notices lost commits.
//!
//! The life cycle of one owned shard is in `owned_shard` and `epoch`, which use all other modules.

pub(crate) mod arbiter;
pub(crate) mod lineage;
pub(crate) mod release;
pub(crate) mod store_watch;
