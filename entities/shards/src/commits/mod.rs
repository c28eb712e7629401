//! Carries finished turns to the store. Each shard has a commit queue, and the node combines those
//! into batches, which it retries until they succeed.

pub(crate) mod commit_queue;
pub(crate) mod pinned_rows;
pub(crate) mod request_queue;
pub(crate) mod servers;
pub(crate) mod store_client;
