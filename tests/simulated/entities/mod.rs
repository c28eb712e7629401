//! Durable entities and their store.

mod bank;
mod clocks;
mod deployment;
mod histories;
mod lost_writes;
mod plans;
mod sickness;
