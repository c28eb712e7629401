//! The caller's side: how a handle reaches an entity, retries a call, and subscribes to a log.

mod admission;
pub(crate) mod deadlock;
pub(crate) mod entity_call;
mod error;
pub(crate) mod fence;
pub(crate) mod job_error;
pub(crate) mod log_source;
pub(crate) mod origin;
pub(crate) mod route;
pub(crate) mod shard;
pub(crate) mod steps;
pub(crate) mod subscriber;
