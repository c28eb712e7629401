//! What has happened in a cluster.

use serde::{Deserialize, Serialize};

use crate::model::severity::Severity;

/// One event, or an entry of the timeline. Similar events share an entry while each follows the
/// previous one within two seconds.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// Identifies an entry among those of one console. For a single event, it is its number on the
    /// node that has recorded it.
    pub id: u64,
    /// The time of the first event, on the wall clock of the node that has recorded it.
    pub time_ms: u64,
    /// How urgent the event is.
    pub severity: Severity,
    /// The kind of event, for programs: for example `member_down` or `child_failed_over`.
    pub kind: String,
    /// What has happened, for people.
    pub text: String,
    /// The number of events in this entry.
    pub count: u64,
    /// The id of the child that all these events concern.
    pub child: Option<String>,
    /// The name of that child, or else the registered name that all these events concern.
    pub name: Option<String>,
    /// The member that all these events concern.
    pub member: Option<String>,
    /// Whether a state was lost.
    #[serde(default)]
    pub is_loss: bool,
    /// If `count` is above 1, the parameter `entry` that lists the single events on any console.
    pub entry: Option<String>,
}

/// One page of single events.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Events {
    /// The events, newest first.
    pub events: Vec<Event>,
    /// The number of matching events on all pages.
    pub total: usize,
    /// The parameter `after` for the next page; `None` on the last page.
    pub next: Option<String>,
    /// Whose events may be missing.
    pub gaps: Vec<Gap>,
}

/// The totals of all events that a console knows.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EventSummary {
    /// How often a child has run twice, or a name has had two holders.
    pub duplicates: usize,
    /// How many events tell of a lost state.
    pub losses: usize,
    /// Whose events may be missing.
    pub gaps: Vec<Gap>,
}

/// Some nodes whose events a console lacks, wholly or in part.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Gap {
    /// Why the events are missing.
    pub cause: GapCause,
    /// The nodes, sorted.
    pub nodes: Vec<String>,
    /// The same for people.
    pub text: String,
}

/// Why a console lacks events of a node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum GapCause {
    /// The node is down, or does not answer. Its events fill in when it answers again.
    Unreachable,
    /// The events are still on their way.
    Loading,
    /// The node keeps no record, for example because it runs only `ordu-core`.
    Unsupported,
    /// The node has stopped, and its record with it.
    Stopped,
    /// The oldest failures, duplicates and actions have made room for newer ones.
    FaultsDropped,
    /// The oldest starts, moves and ends have made room for newer ones.
    StartsDropped,
}
