//! Runs the `ordu` shell and the transports on madsim's runtime, network and clock.
//!
//! [`simulate`] runs one simulation. [`replay`] runs it twice and compares the logs. A [`Cluster`]
//! runs real nodes on either [`Medium`], injects kills, freezes and partitions, and logs what users
//! observe. A [`Lab`] kills and freezes machines that run other code. [`MadsimRuntime`] is the
//! runtime and the network of one node. A [`Storage`] keeps the entities of a cluster.
//!
//! [The kit](crate::kit) runs such clusters under random faults.
//!
//! # Limits
//!
//! Madsim does not simulate half-open connections, black holes, resets or back-pressure. A cut link
//! delays the data of its connections, for up to ten seconds after the heal, and refuses new
//! connections at once. Peers notice a killed machine at once, even across a cut. A writer never
//! blocks, and no connection is half closed. All clocks run at one rate,
//! and all links have the same latency and loss. Ordu's own tests cover these cases with a
//! simulator of the state machines alone, with the in-memory transport and with real sockets.

mod cluster;
mod lab;
#[cfg(feature = "entities")]
mod memory_storage;
mod runtime;
pub(crate) mod simulation;
pub(crate) mod storage;
pub(crate) mod tokio_bridge;

pub use crate::shell::cluster::{Cluster, Machine, Medium};
pub use crate::shell::lab::Lab;
pub use crate::shell::runtime::{MadsimRuntime, spawn};
pub use crate::shell::simulation::{Log, replay, simulate};
#[cfg(feature = "entities")]
pub use crate::shell::{memory_storage::MemoryStorage, storage::Storage};
