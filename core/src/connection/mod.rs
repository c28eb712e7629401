//! The protocol of a connection between two nodes, without I/O.
//!
//! Every byte stream between two nodes speaks this protocol: the sockets of `ordu-transport-tcp`,
//! the connections of a [`Driver`](crate::driver::Driver), and the tunnels around a broken link.
//!
//! ```text
//! dials ───▶ handshake ─▶ endpoint ─┬─▶ stream::Reader ─▶ frames
//! permits ─▶ (crypto)     (table)   └─◀ stream::Writer ◀─ queue
//! ```
//!
//! As in quinn-proto, the state of the node and the state of each connection are separate values.
//! The [`Endpoint`](endpoint::Endpoint) decides which connection becomes the session with a peer.
//! After that, the two directions of the connection need nothing else, so the TCP transport runs
//! each in its own task. A driver and a relay have one thread, and keep all these values in a
//! [`Connections`](connections::Connections).

#![allow(missing_docs, reason = "only the credentials are exported outside `internal`")]

pub(crate) mod connections;
pub(crate) mod crypto;
pub(crate) mod dials;
pub(crate) mod endpoint;
#[cfg(all(feature = "secret", any(test, fuzzing)))]
pub(crate) mod fuzz;
#[cfg(all(feature = "secret", any(test, fuzzing)))]
mod fuzz_input;
pub(crate) mod handshake;
pub(crate) mod permits;
pub(crate) mod queue;
pub(crate) mod records;
pub(crate) mod stream;
mod table;
