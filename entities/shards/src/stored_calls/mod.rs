//! Calls that wait in the store until they run: timers, messages between entities, and jobs.
//!
//! These modules define how each of them is stored, and how a shard finds those that are due. A new
//! owner finds them in the same way, which is why they survive a failover.

pub(crate) mod crash_scan;
pub(crate) mod due_index;
pub(crate) mod entity_timers;
pub(crate) mod inbox;
pub(crate) mod inbox_scheduler;
pub(crate) mod job_outcome;
pub(crate) mod jobs;
pub(crate) mod message;
pub(crate) mod timer_queue;
