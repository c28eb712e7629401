//! What a node records about itself: events, logs, spans, counters, symptoms and inputs.
//!
//! The `Reporter` brings each event to the log, the subscribers, the counters and the health. It
//! counts repeated log lines. `Node::stats` and `Node::health` combine the counters and the
//! symptoms with a reading of the state machine.

pub(crate) mod callbacks;
pub(crate) mod counters;
pub(crate) mod drops;
pub(crate) mod entity_gauges;
pub(crate) mod entity_trace;
pub(crate) mod events;
pub(crate) mod failed_message;
#[cfg(feature = "flight")]
pub(crate) mod flight;
#[cfg(not(feature = "flight"))]
#[path = "no_flight.rs"]
pub(crate) mod flight;
pub(crate) mod kind_meter;
pub(crate) mod log;
pub(crate) mod observer;
pub(crate) mod problem;
pub(crate) mod queues;
pub(crate) mod repeats;
pub(crate) mod reporter;
pub(crate) mod spans;
pub(crate) mod symptoms;
