//! Connects the state machine to its surroundings: the transport, the processes, files and DNS.

pub(crate) mod discovery;
pub(crate) mod effects;
mod go_away;
mod lag;
pub(crate) mod machine;
mod recorder;
pub(crate) mod retirement;
pub(crate) mod runtime_watch;
pub(crate) mod transport_events;
pub(crate) mod voter_store;
pub(crate) mod watchdog;
