//! Tests of leases with real processes.

mod expiry;
mod freeze;
