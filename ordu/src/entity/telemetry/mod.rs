//! Collects the numbers and events of entities for metrics, health and flight dumps.

pub(crate) mod gauges;
pub(crate) mod kind_meter;
pub(crate) mod stuck_call;
pub(crate) mod trace;
