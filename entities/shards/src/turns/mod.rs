//! What surrounds a turn in memory: the awake entity, the requests that wait for it, and the
//! replies and effects that wait for its commit.
//!
//! `epoch::dispatch` begins turns, and `epoch::staging` ends them.

pub(crate) mod activation;
pub(crate) mod context;
pub(crate) mod effects;
pub(crate) mod feeds;
pub(crate) mod gate;
pub(crate) mod idle;
pub(crate) mod job_attempts;
pub(crate) mod kind;
pub(crate) mod read_gate;
pub(crate) mod waiting_requests;
