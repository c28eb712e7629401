//! All that the console knows about one child.

use serde::{Deserialize, Serialize};

use crate::model::events::Event;
use crate::model::groups::Group;
use crate::model::snapshot::Child;

/// All that the console knows about one child.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildDetail {
    /// The child, as in a snapshot.
    pub child: Child,
    /// The id of its process, if it is running.
    pub process: Option<String>,
    /// The id of its parent, if it is nested.
    pub parent: Option<String>,
    /// The member that it prefers, because a request has moved it there.
    pub moved_to: Option<String>,
    /// Why it runs on its node or does not run, for people.
    pub sentences: Vec<String>,
    /// The same facts, for programs: the [`Explanation`](ordu::inspect::Explanation) of the node.
    /// The guide lists its fields.
    pub explanation: serde_json::Value,
    /// Its last 100 events on all members, oldest first. Each entry is one event.
    pub events: Vec<Event>,
    /// Its last failure on any member, with the error.
    pub last_failure: Option<Event>,
    /// Up to 100 names that its process holds, in all registries.
    #[serde(default)]
    pub names: Vec<String>,
    /// Up to 100 groups that its process is in.
    #[serde(default)]
    pub groups: Vec<Group>,
    /// The mailbox of its process, if the console can read it.
    pub mailbox: Option<Mailbox>,
    /// The state of its process, if the process allows inspection.
    pub state: Option<serde_json::Value>,
    /// Why `state` is missing.
    pub state_note: Option<String>,
}

/// The messages that wait for a process.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Mailbox {
    /// The number of messages.
    pub length: usize,
    /// How long the oldest message has waited, if known.
    pub oldest_ms: Option<u64>,
}
