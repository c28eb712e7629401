//! What a node records about itself: events, logs, spans, counters and symptoms.
//!
//! The `Reporter` passes each event to the log, the subscribers, the counters and the health. It
//! rate-limits repeated log lines. `Node::stats` and `Node::health` combine the counters and the
//! symptoms with a reading of the state machine.

pub(crate) mod alert;
pub(crate) mod callbacks;
pub(crate) mod counters;
pub(crate) mod drops;
pub(crate) mod entity_reports;
pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod log_limiter;
#[cfg(not(feature = "opentelemetry"))]
mod no_propagation;
pub(crate) mod observer;
pub(crate) mod problem;
#[cfg(feature = "opentelemetry")]
mod propagation;
pub(crate) mod queues;
pub(crate) mod reporter;
pub(crate) mod spans;
pub(crate) mod symptoms;

#[cfg(not(feature = "opentelemetry"))]
use self::no_propagation as propagation;
