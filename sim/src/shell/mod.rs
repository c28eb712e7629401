//! Runs the `ordu` shell and the transports on madsim's runtime, network and clock.
//!
//! [`simulate`] runs one simulation. [`replay`] runs it twice and compares the logs. A
//! [`BareCluster`] runs real nodes on either [`Medium`], injects kills, freezes and partitions, and
//! logs what users observe. A [`Lab`] kills and freezes machines that run other code.
//! [`MadsimRuntime`] is the runtime and the network of one node. A [`Storage`] keeps the entities
//! of a cluster.
//!
//! A `Simulation` adds tokio, fakes and checks to such a cluster. Users see only that. The code of
//! a user runs in a `tokio_bridge`, and its system calls go to the `system`, which has the
//! `sockets` and the blocking `threads`. `spin` and `watchdog` report code that never waits.
//!
//! # Limits
//!
//! The sessions between nodes use madsim's network, and the front page of the crate lists what that
//! does not simulate. Ordu's own tests cover those cases with a simulator of the state machines
//! alone, with the in-memory transport and with real sockets.

mod cluster;
pub(crate) mod lab;
#[cfg(feature = "entities")]
mod memory_storage;
mod outside;
mod runtime;
pub(crate) mod simulation;
pub(crate) mod sockets;
mod spin;
pub(crate) mod storage;
pub(crate) mod system;
mod threads;
mod timer;
pub(crate) mod tokio_bridge;
mod watchdog;

pub use crate::shell::cluster::{BareCluster, Machine, Medium};
pub use crate::shell::lab::Lab;
pub use crate::shell::outside::spawn;
pub use crate::shell::runtime::MadsimRuntime;
pub use crate::shell::simulation::{Log, replay, simulate};
#[cfg(feature = "entities")]
pub use crate::shell::{memory_storage::MemoryStorage, storage::Storage};
