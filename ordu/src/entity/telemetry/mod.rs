//! Collects the numbers of entities for metrics and health.

pub(crate) mod gauges;
pub(crate) mod kind_meter;
pub(crate) mod stuck_call;
