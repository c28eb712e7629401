//! All that a source knows about one child.

use serde::{Deserialize, Serialize};

use crate::model::snapshot::{Child, Event};

/// All that a source knows about one child.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildDetail {
    /// The child, as in a snapshot.
    pub child: Child,
    /// The id of its process, if it is running.
    pub process: Option<String>,
    /// The id of its parent, if it is nested.
    pub parent: Option<String>,
    /// Why it runs on its node or does not run, for people.
    pub sentences: Vec<String>,
    /// The same facts, for programs.
    pub explanation: Explanation,
    /// Its latest events, oldest first. Each entry is one event.
    pub history: Vec<Event>,
    /// The mailbox of its process, if the source can read it.
    pub mailbox: Option<Mailbox>,
    /// The state of its process, if the process allows inspection.
    pub state: Option<serde_json::Value>,
    /// Why `state` is missing.
    pub state_note: Option<String>,
}

/// Why a child runs on its node, or does not run.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Explanation {
    /// The name of the placement strategy.
    pub strategy: String,
    /// The key that determines the position on the ring: its text, or else hexadecimal digits.
    pub placement_key: String,
    /// The member that starts the child if it is not running.
    pub owner: Option<String>,
    /// The member on which the child belongs, if it runs on another one.
    pub preferred_node: Option<String>,
    /// Why the owner does not start the child yet, for example `no_quorum`.
    pub delay: Option<String>,
    /// Whether the child is in quarantine.
    pub quarantined: bool,
    /// The claims of nodes to run the child, including those of nodes that are down.
    pub claims: Vec<Claim>,
    /// The live members, in ring order.
    pub candidates: Vec<Candidate>,
    /// The nodes on which the child has exceeded its restart budget.
    pub given_up: Vec<GivenUp>,
    /// The last eight moves, oldest first.
    pub moves: Vec<PastMove>,
}

/// The claim of a node to run a child.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Claim {
    /// The claiming node.
    pub node: String,
    /// The id of its process.
    pub process: String,
    /// Whether the process runs; `false` while it starts, stops or waits for a restart.
    pub running: bool,
    /// Whether the node is up.
    pub visible: bool,
    /// The number of this run of the child, from 1.
    pub epoch: u64,
    /// How often the child was taken over from a node that was down.
    pub takeovers: u32,
    /// The number of planned moves since the last takeover.
    pub moves: u64,
    /// The ballot of the lease, in decimal digits.
    pub ballot: Option<String>,
    /// When the node claimed the child, on its wall clock.
    pub wall_ms: u64,
}

/// A live member, and whether it can run a child.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Candidate {
    /// The member.
    pub node: String,
    /// Why it cannot run the child, for example `is cordoned`; `None` if it can.
    pub exclusion: Option<String>,
    /// The number of its other children.
    pub children: usize,
    /// The number of its other children with the same placement key.
    pub with_same_key: usize,
}

/// A node that no longer restarts a child.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GivenUp {
    /// The node.
    pub node: String,
    /// The number of failures within the period of the restart budget.
    pub failures: u32,
    /// The last failure.
    pub reason: String,
}

/// A completed move or failover of a child.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PastMove {
    /// When the new node created the process, on its wall clock.
    pub wall_ms: u64,
    /// The previous node.
    pub from: String,
    /// The new node.
    pub to: String,
    /// Why the child left the previous node, for example `node_lost` or `moved`.
    pub cause: String,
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
