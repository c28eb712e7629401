//! Integration tests of the public API.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "these are tests, and run on tokio"
)]

#[path = "../../../transport-tcp/tests/it/authority.rs"]
mod authority;
mod busy_entities;
mod children;
mod credentials;
mod entities;
mod entity_types;
mod flight;
mod groups;
mod harness;
mod health;
mod in_memory;
mod inspection;
mod invalid_config;
mod joins;
mod leases;
mod lifecycle;
mod logs;
mod membership;
mod messages;
mod metadata;
mod methods;
mod names;
mod not_ready;
mod overload;
mod placements;
mod planned_moves;
mod queries;
mod releases;
#[path = "../../benches/cluster/rotation.rs"]
mod rotation;
mod rows;
mod shards;
mod sick_nodes;
#[cfg(unix)]
mod signals;
mod slow_links;
#[cfg(unix)]
mod sockets;
mod stats;
mod stored_calls;
mod subscriptions;
mod threads;
mod upgrades;
mod voters;
mod wrong_merges;
