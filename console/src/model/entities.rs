//! The entities of the observer, and one entity on any node.

use serde::{Deserialize, Serialize};

/// The entities on the observer. Their shards are children of the supervisor `shards`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entities {
    /// The kinds that any member runs, sorted. Empty unless the source is live.
    pub kinds: Vec<String>,
    /// The shards that the observer owns.
    pub shards: usize,
    /// The entities in its memory.
    pub awake: usize,
    /// Its entities with a timer that has failed, or is more than 10 s late.
    pub overdue_timers: usize,
    /// The mean latency of its commits in the last minute; `None` if there were none.
    pub commit_ms: Option<f64>,
    /// The mean number of records in these commits.
    pub batch_size: Option<f64>,
}

/// An entity that has a stored state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entity {
    /// The node that owns its shard.
    pub node: String,
    /// The number of its shard.
    pub shard: u32,
    /// Whether its value is in memory.
    pub awake: bool,
    /// The size of its record, which also contains its timers and recent replies.
    pub bytes: usize,
    /// Its durable timers, the earliest first.
    pub timers: Vec<Timer>,
    /// Its state, if its kind allows inspection.
    pub state: Option<serde_json::Value>,
    /// Why `state` is missing.
    pub state_note: Option<String>,
}

/// A durable timer of an [`Entity`].
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Timer {
    /// The name that the entity has given it.
    pub name: String,
    /// The time until it is due, by the clock of the observer. Negative if it is late.
    pub due_in_ms: i64,
}
