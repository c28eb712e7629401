//! A cluster at one moment.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::model::entities::EntityName;
use crate::model::events::{Event, EventSummary, Gap};
use crate::model::kinds::Entities;
use crate::model::severity::Severity;

/// A cluster at one moment, as one node sees it.
///
/// Clones share the children and the events. Snapshots reuse these lists while they are
/// unchanged, which saves the comparison of their entries.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Snapshot {
    /// The name of the cluster. It never changes.
    pub cluster: String,
    /// The node that sees the cluster in this way.
    pub observer: String,
    /// The time on the observer's wall clock, since 1970-01-01 UTC.
    pub time_ms: u64,
    /// The names of the [actions](super::Action) that the client may use. `repair` stands for all
    /// changes to entities.
    pub can: Vec<String>,
    /// The health of the cluster.
    pub health: Health,
    /// The members, sorted by id.
    pub members: Vec<Member>,
    /// The known links between members that are up, sorted by receiver and then by sender.
    pub links: Vec<Link>,
    /// The supervisors, sorted by name.
    pub supervisors: Vec<Supervisor>,
    /// The names of the registries, sorted.
    pub registries: Vec<String>,
    /// The names of the namespaces of groups, sorted.
    #[serde(default)]
    pub group_namespaces: Vec<String>,
    /// The children of all supervisors, sorted by id.
    pub children: Arc<Vec<Child>>,
    /// The kinds of entities, with their numbers.
    #[serde(default)]
    pub entities: Entities,
    /// The latest events of all members, sorted by time.
    pub events: Arc<Vec<Event>>,
    /// The totals of the events, and whose events are missing.
    #[serde(default)]
    pub event_summary: EventSummary,
}

/// What is wrong with a node or its cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// Whether the observer accepts requests. A node that joins or leaves is not ready.
    pub ready: bool,
    /// The problems of all members. Unless only the observer has one, their names precede its text.
    pub problems: Vec<Problem>,
    /// Whose events of the last hour may be missing, so that a lost state would not show.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
}

/// One finding of a [`Health`] report.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Problem {
    /// The kind of problem, for programs: one of the health codes of a node, or `state-lost`.
    pub code: String,
    /// How urgent the problem is.
    pub severity: Severity,
    /// What is wrong, in a few words.
    pub title: String,
    /// What exactly is wrong, and what to do.
    pub text: String,
    /// Where to look.
    pub subject: Option<Subject>,
}

/// What a [`Problem`] is about, as in `{"member": "a"}`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// The member with this id.
    Member(String),
    /// The child with this id.
    Child(String),
    /// The kind of entity with this name.
    Kind(String),
    /// One entity.
    Entity(EntityName),
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The id of the node.
    pub id: String,
    /// The current incarnation, which changes with each restart.
    pub incarnation: String,
    /// The address that peers connect to, once known.
    pub address: Option<String>,
    /// `joining`, `alive`, `suspect`, `leaving` or `down`.
    pub status: String,
    /// `worker`, `witness` or `client`.
    pub role: String,
    /// The kinds of processes that the member can run.
    pub kinds: Vec<String>,
    /// The labels that its operator has set.
    pub labels: BTreeMap<String, String>,
    /// The number of its points on the ring.
    pub weight: u16,
    /// Whether it has reached its maximum number of children.
    pub full: bool,
    /// Whether it grants leases.
    pub voter: bool,
    /// `cordoned`, `draining` or `drained`; `None` if it accepts children.
    pub cordon: Option<String>,
    /// The number of children that run on it.
    pub children: usize,
}

/// One direction of the direct link between two members.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Link {
    /// The sender.
    pub from: String,
    /// The receiver, which reports the link.
    pub to: String,
    /// The session of the receiver with the sender: `open`, `closed` or `refused`.
    pub session: String,
    /// Whether the sender is heard only through other members.
    pub broken: bool,
    /// How long a broken link has been silent; `None` if the link is not broken.
    pub silent_ms: Option<u64>,
}

/// A supervisor, with the right of the observer to run its children.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Supervisor {
    /// The name. If the observer does not know it, `#` and the hash of the name.
    pub name: String,
    /// `eventual`, `stopping` or `exclusive`.
    pub mode: String,
    /// Whether the observer may run children.
    pub has_quorum: bool,
    /// The number of members or voters that are up and count towards the quorum.
    pub up: usize,
    /// The number of members or voters that the quorum considers.
    pub of: usize,
    /// Whether an operator has paused rebalancing.
    pub moves_paused: bool,
    /// The number of children, in any state.
    pub children: usize,
    /// How many of these are [shards](Child::is_shard).
    pub shards: usize,
}

/// A child that has not ended.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Child {
    /// The id: 32 hexadecimal digits, unique among all supervisors.
    pub id: String,
    /// The name in its specification.
    pub name: Option<String>,
    /// The kind of its process.
    pub kind: String,
    /// Whether it is a shard, which runs entities.
    pub is_shard: bool,
    /// The name of its supervisor.
    pub supervisor: String,
    /// The node that runs it, or on which it keeps failing.
    pub node: Option<String>,
    /// Whether it runs, or why not.
    pub state: ChildState,
}

/// Whether a child runs, or why not.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChildState {
    /// A process runs the child.
    Running,
    /// The child is starting, moving, or waiting for a restart.
    #[default]
    Waiting,
    /// No member can run the child.
    Stranded,
    /// The child has failed too often, and waits for a release.
    Quarantined,
    /// The child has failed three times in a row, and has not yet run for long since then.
    Failing,
}

impl ChildState {
    /// Returns the word that stands for the state in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Waiting => "waiting",
            Self::Failing => "failing",
            Self::Stranded => "stranded",
            Self::Quarantined => "quarantined",
        }
    }
}
