//! The way from finished turns to the store: a queue for each shard, and shared batches with
//! retries for the whole node.

pub(crate) mod commit_queue;
pub(crate) mod pinned_rows;
pub(crate) mod request_queue;
pub(crate) mod servers;
pub(crate) mod store_client;
