//! Durable entities and their store.

mod admission;
mod call_cost;
mod deploys;
mod everyday;
mod first_tests;
mod handles;
mod history;
mod lists;
mod rows;
mod servers;
mod shards;
mod sick_nodes;
mod slow_turns;
mod stored_calls;
mod turns;
