//! Checks that a shell, the code around a [`Driver`](ordu_core::driver::Driver), does each
//! [`Obligation`](ordu_core::Obligation).
//!
//! The suite gives each node of the shell a configuration and a [`TestApp`]. It then sends
//! requests, cuts links and stops nodes. It judges by what the processes and the callers observe,
//! and by the reports of the driver.
//!
//! * [`check_tcp`] tests a shell that uses TCP, and cuts the links itself.
//! * [`check`] tests a shell on any other network, with a [`Harness`] of yours.
//! * `ordu_sim::embedding` runs the suite on virtual time, and adds random faults.
//!
//! The page "Testing a shell" of the guide shows how to use them.
//!
//! # What stays untested
//!
//! A shell can pass and still be wrong. Review your code to make sure of the following:
//!
//! * The driver's seed comes from a secure random source, and the monotonic clock is not the wall
//!   clock.
//! * You check the lease before a start, a merge, and each timer or frame of a process.
//! * A voter's record really reaches the disk, and you pass it back to the node after a restart.
//! * A `Tick` never overtakes waiting inputs.
//! * A stalled write does not block the loop, and you handle half-closed sockets. You set
//!   `is_refused` in `DialFailed` only if nothing listens at the address.
//! * You ignore outputs for a process that has just ended, accept a `Start` that reuses its number,
//!   and let processes finish stopping after `Exit`.
//! * You handle a process that panics, never returns or has a full queue.

mod app;
mod checks;
mod cluster;
mod harness;
mod history;
mod tcp;

pub use crate::app::{TestApp, TestProcess};
pub use crate::checks::check;
pub use crate::cluster::ContractViolation;
pub use crate::harness::{Harness, RunningNode};
pub use crate::tcp::check_tcp;

/// What `ordu-sim` needs to run the suite under random faults. Any release can change these items.
#[doc(hidden)]
pub mod internal {
    pub use crate::app::test_app;
    pub use crate::history::{
        EXCLUSIVE, Fact, History, KIND, Message, Run, State, key, spec, target,
    };
}
