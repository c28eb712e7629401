//! Leases, their voters, and quorums.

mod exclusive;
mod voters;
