//! Calls that wait in the store until they run: timers, messages and jobs.
//!
//! All three are one kind of row (`row`) with one life cycle. `timer`, `message` and `job` have
//! what sets them apart. Each row is listed in a `queue` of the store's due index, and a `scanner`
//! reads each queue. A new owner finds the calls in the same way, which is why they survive a
//! failover.
//!
//! `due_timers`, `inbox` and `inbox_scheduler` decide which call of an entity runs next. `suspects`
//! finds a call that kills its process, and `view` and `stuck` show calls to operators. A `note`
//! tells the history what has happened to a call.

pub(crate) mod call;
pub(crate) mod due_timers;
pub(crate) mod entity_name;
pub(crate) mod id;
pub(crate) mod inbox;
pub(crate) mod inbox_scheduler;
pub(crate) mod job;
pub(crate) mod job_outcome;
pub(crate) mod message;
pub(crate) mod note;
pub(crate) mod queue;
pub(crate) mod row;
pub(crate) mod scanner;
pub(crate) mod step;
pub(crate) mod stuck;
pub(crate) mod suspects;
pub(crate) mod timer;
pub(crate) mod view;
