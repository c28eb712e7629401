//! Leases, their voters, and quorums.

pub(crate) mod drift;
mod exclusive;
mod minorities;
mod voter_changes;
