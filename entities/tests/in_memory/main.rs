//! Entities on whole nodes, on the in-memory network and on tokio's paused clock.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod admission;
mod call_cost;
mod deploys;
mod everyday;
mod first_tests;
mod handles;
mod harness;
mod history;
mod lists;
mod logs;
mod rows;
mod servers;
mod shards;
mod sick_nodes;
mod slow_turns;
mod stored_calls;
mod threads;
mod traces;
mod turns;
mod upgrades;
