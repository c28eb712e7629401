//! Durable entities and their store.

mod handles;
mod rows;
mod shards;
mod sick_nodes;
mod slow_turns;
mod stored_calls;
mod turns;
