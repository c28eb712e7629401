//! What operators see: health, statistics and logs.

mod health;
mod inspection;
pub(crate) mod logs;
pub(crate) mod stats;
mod traces;
