//! Errors of the operations on children.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::api::error::RequestError;
use crate::api::explain::GivenUp;
use crate::quorum::Mode;
use crate::spec::{ChildOutcome, Exclusion};
use crate::types::{ChildId, NodeId, Scope};

/// Why a child was not started.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StartChildError {
    /// A child with this name exists, but its kind differs from the requested kind. Nothing was
    /// started. Choose another name, or request the existing kind.
    #[error("child {child} has this name, but is of kind {kind:?}, not {expected:?}")]
    OtherKind {
        /// The id of the existing child.
        child: ChildId,
        /// The kind of the existing child.
        kind: String,
        /// The requested kind.
        expected: String,
    },
    /// A child with this name exists, but was created while its supervisor had another mode than
    /// this node declares. Nothing was started.
    #[error(
        "child {child} was created in the mode {mode:?}, but this node declares another mode for \
         its supervisor; terminate the child, and start it again"
    )]
    OtherMode {
        /// The id of the existing child.
        child: ChildId,
        /// The mode in which the existing child runs.
        mode: Mode,
    },
    /// The start function returned an error, panicked or timed out. The child has ended. Fix the
    /// cause, and start it again.
    #[error("the child did not start: {reason}")]
    Failed {
        /// The text of the error, the panic or the timeout.
        reason: String,
    },
    /// The child's start function returned no process to run. The child has ended.
    #[error("the start function of the child returned nothing to run")]
    Ignored,
    /// The child ended before a start of its process was known. For example, its parent ended, or
    /// another request terminated it.
    #[error("the child ended during its start: {outcome:?}")]
    Ended {
        /// How the child ended.
        outcome: ChildOutcome,
    },
    /// The deadline passed, and the child may still start. Wait for it, or terminate it by its id.
    /// As with any new child, it ends if its first start fails, or if it finds no room.
    #[error("child {child} did not start in time, and may still start; wait for it, or ask again")]
    TimedOut {
        /// The id by which to wait for the child, or to terminate it.
        child: ChildId,
    },
    /// No live member can run this kind of child: none lists the kind in `Config::kinds`. Nothing
    /// was started. Correct the kind, or start a node that lists it. In the crate `ordu`,
    /// `NodeBuilder::child` adds a kind.
    #[error("no member has code for kind {kind:?}; correct it, or start a node with the code")]
    UnknownKind {
        /// The requested kind.
        kind: String,
    },
    /// No member declares the supervisor, although some declare a [mode](crate::Config::modes) for
    /// another one. Nothing was started, because a misspelt exclusive supervisor would run its
    /// children without leases. Only a [`Driver`](crate::driver::Driver) returns this error.
    #[error(
        "no member declares the supervisor {scope:?}; correct its name, or add it to Config::modes"
    )]
    UnknownSupervisor {
        /// The supervisor of the request.
        scope: Scope,
    },
    /// No member can run the child now. It is pending, and may start once a member can run it.
    /// To resolve the error, reduce the child's requirements, free some capacity, or terminate the
    /// child. If no member supports the child's kind, start a node that lists the kind in
    /// `Config::kinds`.
    ///
    /// The node normally waits until the request times out, and then returns this error. The error
    /// comes at once only if the child existed before the request and no member supports its kind.
    ///
    /// A new child ends if the request that has created it [finds no room](Self::is_lack_of_room).
    #[error("{}: {}", without_member(*child, members), listed(members))]
    NoEligibleMember {
        /// The id by which to wait for the child, or to terminate it.
        child: ChildId,
        /// For each member that is up, the reason why that member cannot run the child.
        members: Vec<(NodeId, Exclusion)>,
    },
    /// The placement strategy has failed, for example by a panic. The child is pending, and the
    /// strategy is called again at each heartbeat. Correct the strategy, or terminate the child.
    #[error(
        "child {child} is waiting, but its placement strategy {strategy:?} failed on node {node} \
         ({reason}); correct the strategy, or end the child"
    )]
    StrategyFailed {
        /// The pending child.
        child: ChildId,
        /// The name of the strategy.
        strategy: String,
        /// The node that has called the strategy.
        node: NodeId,
        /// The first error of the strategy on that node.
        reason: String,
    },
    /// The child failed repeatedly on several nodes, and no node starts it any more. Fix the cause
    /// and send `Command::Release`, or terminate the child.
    #[error(
        "child {child} is in quarantine: given up by {}; fix the cause and release it, or \
         terminate it",
        nodes_with_reasons(given_up)
    )]
    Quarantined {
        /// The id by which to release or terminate the child.
        child: ChildId,
        /// The nodes on which the child exceeded its restart budget, each with the last failure.
        given_up: Vec<GivenUp>,
    },
    /// The parent of the child has ended, or is unknown to this node. Nothing was started.
    #[error("parent {parent} has ended or is unknown to this node")]
    NoParent {
        /// The parent that the specification names.
        parent: ChildId,
    },
    /// The [`Mode`] of the supervisor requires a quorum, and this node sees too few
    /// members or voters. If the `child` field is `None`, nothing was started. Ask a node that sees
    /// more members, repair the network, or wait.
    #[error("no quorum: {up} of {of} are up, as seen by this node; {}", without_quorum(*child))]
    NoQuorum {
        /// The number of members or voters that are up.
        up: usize,
        /// The total number of members or voters.
        of: usize,
        /// The id of the child, if the start request was accepted despite the missing quorum. The
        /// child starts once there is a quorum. Wait for the child, or terminate it by its id.
        child: Option<ChildId>,
    },
    /// The request failed with an error that is common to most requests.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Why an operation on an existing child failed. Unless a variant says otherwise, the child is
/// unchanged.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ChildError {
    /// The request names one process or a registered name, and no child.
    #[error("the handle does not refer to a child; get one from the supervisor")]
    NoChild,
    /// This node does not know the child. The child has ended, or this node has not yet learned
    /// that the child was started.
    #[error("unknown child {child}: it has ended, or its start has not reached this node yet")]
    Unknown {
        /// The child that the request names.
        child: ChildId,
    },
    /// The child has failed too often, and is in quarantine. Only `Command::Release` can restart
    /// it.
    #[error("child {child} is in quarantine; release it to start it")]
    Quarantined {
        /// The child that the request names.
        child: ChildId,
    },
    /// The child cannot restart, because this node has no session with the node that runs the
    /// child. Ask another node, or try again.
    #[error("no connection to the node that runs child {child}")]
    Unreachable {
        /// The child that the request names.
        child: ChildId,
    },
    /// The deadline passed. The request may still take effect, so repeat it to find out. Until a
    /// terminate request has succeeded, the child can keep running, or start again, on nodes that
    /// have not heard of it.
    #[error("child {child} did not stop, restart or move in time")]
    TimedOut {
        /// The child that the request names.
        child: ChildId,
    },
    /// The request failed with an error that is common to most requests.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The child cannot move to a node that is no member, is down or leaving, or runs no children.
    /// If the node has gone during the move, the child still prefers it.
    #[error("{node} is no worker that is up")]
    UnknownNode {
        /// The node that the request names.
        node: NodeId,
    },
    /// The child cannot move to the node. Nothing was changed.
    #[error("child {child} cannot move to {node}, which {exclusion}")]
    Ineligible {
        /// The child that the request names.
        child: ChildId,
        /// The node that the request names.
        node: NodeId,
        /// Why that node cannot run the child.
        exclusion: Exclusion,
    },
    /// The restart was accepted, but has no new process yet, because the present one waits for the
    /// caller. It takes place when that method has returned. Don't repeat the request.
    #[error("child {child} restarts once the method that has asked for it returns")]
    Deferred {
        /// The child that the request names.
        child: ChildId,
    },
}

impl StartChildError {
    /// Returns whether a member could run the child if it were not full. A child that has never run
    /// then ends with the request that has created it, so repeat the request later.
    pub fn is_lack_of_room(&self) -> bool {
        matches!(self, Self::NoEligibleMember { members, .. } if has_full_member(members))
    }
}

fn has_full_member(members: &[(NodeId, Exclusion)]) -> bool {
    members.iter().any(|(_, exclusion)| *exclusion == Exclusion::Full)
}

fn without_member(child: ChildId, members: &[(NodeId, Exclusion)]) -> String {
    if has_full_member(members) {
        format!("no member has room for child {child}")
    } else {
        format!("child {child} may start later, but no member can run it now")
    }
}

fn without_quorum(child: Option<ChildId>) -> String {
    match child {
        Some(child) => format!("child {child} may start once there is a quorum"),
        None => String::from("nothing was started; ask a node that sees more members, or wait"),
    }
}

fn listed(members: &[(NodeId, Exclusion)]) -> String {
    let lines = members.iter().map(|(node, exclusion)| format!("{node}: {exclusion}"));
    let lines: Vec<String> = lines.collect();
    if lines.is_empty() { String::from("no eligible member is up") } else { lines.join(", ") }
}

fn nodes_with_reasons(given_up: &[GivenUp]) -> String {
    let lines = given_up.iter().map(|by| format!("{} ({})", by.node, by.reason));
    lines.collect::<Vec<_>>().join(", ")
}
