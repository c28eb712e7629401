//! What operators see: health, statistics and logs.

mod health;
mod inspection;
mod logs;
mod stats;
