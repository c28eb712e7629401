//! Explains to operators why a child runs on a particular node, or why it does not run.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::resolution::Rank;
use crate::spec::Exclusion;
use crate::types::{Blob, ChildId, Name, NodeId, WallTime};
use crate::wire::entry::DeletionReason;

/// A node that no longer restarts a child, because the child failed there more often than the
/// child's [`Budget`](crate::Budget) allows, or could not start there.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GivenUp {
    /// The node.
    pub node: NodeId,
    /// Number of failures within the [period](crate::Budget::within) of the child's restart budget.
    pub failures: u32,
    /// The error message of the child's last failure, truncated to 1,024 bytes.
    pub reason: String,
}

/// The children of one kind that keep failing on this node.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Failing {
    /// The kind.
    pub kind: String,
    /// The children, starting with the one that failed last.
    pub children: Vec<ChildId>,
    /// The error message of the last failure, truncated to 1,024 bytes.
    pub reason: String,
}

/// A child in quarantine. No node starts the child, because the child exceeded its restart budget
/// on too many nodes.
///
/// [`Command::Release`](crate::Command::Release) ends the quarantine. A quarantine normally begins
/// when the child has exceeded its budget on [`Budget::nodes`](crate::Budget::nodes) nodes. It
/// begins earlier if no other member can run the child. In that case, the quarantine ends by itself
/// once a new member can run the child. A node that restarts, leaves or goes down no longer counts.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quarantined {
    /// The child.
    pub child: ChildId,
    /// The child's kind.
    pub kind: String,
    /// The name in the child's specification.
    pub name: Option<Name>,
    /// The nodes that have given the child up, sorted by node id.
    pub given_up: Vec<GivenUp>,
}

/// A live member, and whether it can run a child.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CandidateView {
    /// The member.
    pub node: NodeId,
    /// Why the member cannot run the child; `None` if it can.
    pub exclusion: Option<Exclusion>,
    /// The number of children that run on the member or are assigned to it. The count excludes the
    /// child that the `Explanation` describes.
    pub children: usize,
    /// How many other children on the member have the same supervisor and
    /// `ChildSpec::placement_key` as this child. The number is 0 if this child has no such key or
    /// uses the `Ring` strategy.
    pub with_same_key: usize,
}

/// A move of a child from one node to another.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildMove {
    /// When the new node created the child's process, according to the new node's clock.
    pub at: WallTime,
    /// The previous node.
    pub from: NodeId,
    /// The new node.
    pub to: NodeId,
    /// Why the previous node no longer runs the child.
    pub cause: DeletionReason,
}

/// One node's explanation of why a child runs on a particular node, or does not run.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Explanation {
    /// The name of the child's placement strategy, such as `ring/1`.
    pub strategy: String,
    /// The key that determines the child's position on the consistent-hash ring.
    pub placement_key: Blob,
    /// One entry for each node that claims to run the child, even if that node is down. There is
    /// normally one entry. There is none while the child moves between nodes.
    pub claims: Vec<ClaimView>,
    /// The member that is responsible for starting the child. The initial owner is the first member
    /// in `candidates` that can run the child. That member calls the placement strategy, which
    /// chooses the next owner.
    pub owner: Option<NodeId>,
    /// The member on which the child should run, if the child currently runs on a different member.
    /// [`Rebalance`](crate::placement::Rebalance) determines whether the child moves there.
    pub preferred_node: Option<NodeId>,
    /// The child's most recent moves between nodes, as seen by this node, oldest first. The list
    /// has at most 8 moves.
    pub moves: Vec<ChildMove>,
    /// All live members, in their order on the consistent-hash ring.
    pub candidates: Vec<CandidateView>,
    /// The nodes that have given the child up, sorted by node id.
    pub given_up: Vec<GivenUp>,
    /// Whether the child is in quarantine, so that no node starts it.
    pub quarantined: bool,
    /// Why `owner` does not start the child yet; `None` if nothing prevents the start.
    pub delay: Option<StartDelay>,
}

/// A node's announcement that it runs a child.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClaimView {
    /// The rank of the process. If two nodes run the child, the ranks decide which process
    /// continues.
    pub rank: Rank,
    /// Whether the process is running; `false` while it is starting, stopping, or waiting for a
    /// restart.
    pub running: bool,
    /// Whether the node of the process is up.
    pub visible: bool,
    /// The sequence number of this process among all processes that have run the child. The numbers
    /// start at 1, and do not reset when the child moves to another node.
    pub epoch: u64,
}

/// The reason why the start of a child is delayed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StartDelay {
    /// This node still waits for information about other members, or too few members are up
    /// ([`Config::min_members`](crate::Config::min_members)).
    TooFewMembers,
    /// Failovers are paused, for example because more than half of the members went silent at once.
    /// The child may still run on a member that this node cannot reach.
    MaybePartitioned,
    /// The placement strategy of the child chose no member.
    NoMemberChosen,
    /// This node sees too few members to run the child ([`Mode`](crate::Mode)).
    NoQuorum,
    /// The child and its state are moving to another node. The child has not yet started there.
    AwaitsState,
    /// The placement strategy of the child has failed, for example by a panic.
    StrategyFailed,
}
