//! Fuzz targets: functions that read bytes and panic if they find a bug.
//!
//! The fuzzer in `fuzz/` calls them. An ordinary test also calls them, with the committed corpus
//! and with random bytes, so each finding of the fuzzer stays tested.

mod bytes;
mod config;
mod delta;
mod message;
mod messages;
mod node;
mod spec;

pub use self::config::{ConfigRun, config};
pub use self::delta::{DeltaRun, delta};
pub use self::message::{MessageRun, message};
pub use self::messages::{MessagesRun, messages};
pub use self::node::{NodeRun, node};
pub use self::spec::{SpecRun, spec};
