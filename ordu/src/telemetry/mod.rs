//! What a node records about itself: events, logs, spans, counters, symptoms and inputs.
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
#[cfg(feature = "flight")]
pub(crate) mod flight;
pub(crate) mod log;
pub(crate) mod log_limiter;
#[cfg(not(feature = "flight"))]
pub(crate) mod no_flight;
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

#[cfg(not(feature = "flight"))]
pub(crate) use self::no_flight as flight;
#[cfg(not(feature = "opentelemetry"))]
use self::no_propagation as propagation;

/// Returns the lines that a flight dump lists beside the inputs, each with its time.
pub(crate) type FlightNotes = Box<dyn Fn() -> Vec<(ordu_core::Time, String)> + Send + Sync>;
