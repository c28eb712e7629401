//! An in-memory transport for Ordu, and conformance checks for any transport.
//!
//! * [`Mem`] implements [`Transport`](ordu_core::transport::Transport) without sockets. A [`Hub`]
//!   connects the nodes of one process, and can drop and delay their frames.
//! * [`Faulty`] wraps any other transport and cuts it off from chosen peers.
//! * [`conformance`] checks that a transport fulfils the contract of the trait.
//!
//! To test a cluster, begin with [`ordu::test::Network`][network]. It starts nodes on a hub, and
//! has the runtime that [`Mem::bind`] needs.
//!
//! [network]: https://docs.rs/ordu/latest/ordu/test/struct.Network.html

pub mod conformance;
mod faulty;
mod hub;
mod mem;
mod session;

pub use crate::faulty::{FaultControl, Faulty};
pub use crate::hub::Hub;
pub use crate::mem::{BindError, Config, Mem};
