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
//! The page "Test your shell" of the guide shows all three. The suite does not test the durability
//! of your disk, or a process that never returns.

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
