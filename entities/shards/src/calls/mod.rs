//! Calls from outside a shard: their protocol, the caller's admission control and retries, and the
//! two safeguards that make a retried call take effect only once.

pub(crate) mod admission;
pub(crate) mod caller;
pub(crate) mod dedup;
pub(crate) mod error;
pub(crate) mod fair_queue;
pub(crate) mod idempotency;
pub(crate) mod protocol;
mod wire_cause;
