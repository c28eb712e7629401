//! Leases, their voters, and quorums.

mod exclusive;
mod terminations;
mod voters;
