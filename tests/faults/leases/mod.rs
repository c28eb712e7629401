//! Tests of leases with real processes, and on real sockets.

mod expiry;
mod freeze;
mod sockets;
