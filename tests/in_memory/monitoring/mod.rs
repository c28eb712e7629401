//! What operators see: health, statistics, logs and flight dumps.

mod flight;
mod health;
mod inspection;
pub(crate) mod logs;
pub(crate) mod stats;
mod traces;
