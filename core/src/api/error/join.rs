//! Errors of a request to join running nodes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::api::error::RequestError;
use crate::api::transport::RejectionKind;
use crate::types::NodeId;

/// Why running nodes have not become one cluster.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// Some nodes have not joined. The other nodes of the request are members, and stay so.
    #[error("{}", describe(failures))]
    Incomplete {
        /// Each node that has not joined with the cause, ordered by name.
        failures: Vec<(NodeId, JoinFailure)>,
    },
    /// The request gives one name two addresses. Nothing was changed.
    #[error("node {node} has two addresses; give each node its own name, and one address")]
    TwoAddresses {
        /// The repeated name.
        node: NodeId,
    },
    /// The members and the named nodes are too many for one cluster. Nothing was changed.
    #[error("the cluster would have {count} members; the maximum is {max}")]
    TooManyMembers {
        /// The number of members after the join.
        count: usize,
        /// The limit.
        max: usize,
    },
    /// The request failed with an error that is common to most requests.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Why one node has not joined.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum JoinFailure {
    /// The address refuses connections, or belongs to this node.
    #[error("no other node listens at its address; start the node, or correct the address")]
    NotListening,
    /// No session with the node was open at the deadline. If a node with another name listens at
    /// the address, that node can have joined instead.
    #[error("no node with this name has answered; check the name, the address and the network")]
    Unreachable,
    /// The two nodes differ in their credentials, their cluster name or a shared setting.
    #[error("{reason}")]
    Rejected {
        /// What differs.
        kind: RejectionKind,
        /// The details, and how to solve the problem.
        reason: String,
    },
    /// The member list of this node omits that node.
    #[error("the member list omits it; add it to the list in advance")]
    NotListed,
    /// The member list of that node omits this node.
    #[error("its member list omits this node; add this node to that list in advance")]
    NotListedThere,
    /// The node has a session. At the deadline it was not ready, or did not know all other nodes.
    #[error("it is connected, but has not finished joining; retry the request to wait longer")]
    TimedOut,
}

fn describe(failures: &[(NodeId, JoinFailure)]) -> String {
    let sentences = failures.iter().map(|(node, cause)| format!("{node} has not joined: {cause}"));
    Vec::from_iter(sentences).join(". ")
}
