//! The short form of a [`Problem`]: a headline, and the thing that an operator should look at.

use ordu_core::{ChildId, NodeId};
use serde::{Deserialize, Serialize};

use crate::telemetry::problem::Problem;

/// What a [`Finding`](crate::inspect::Finding) is about. If there are several, it is the first one.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Subject {
    /// A member of the cluster.
    Member(NodeId),
    /// A child.
    Child(ChildId),
    /// The kind of entity with this name.
    Kind(String),
    /// One entity.
    Entity {
        /// The name of its kind.
        kind: String,
        /// Its key.
        key: String,
    },
}

pub(crate) const fn title_of(problem: &Problem) -> &'static str {
    match problem {
        Problem::Stopped { .. } => "A node has stopped",
        Problem::Unresponsive => "A node does not respond",
        Problem::RuntimeBlocked { .. } => "A node's runtime is blocked",
        Problem::Joining { .. } => "A node is still joining",
        Problem::Bootstrapping { .. } => "A node is still copying the cluster's state",
        Problem::Alone { .. } => "A node runs alone",
        Problem::DiscoveryFails { .. } => "Discovery fails",
        Problem::InvalidCredentials { .. } => "Credential files are unusable",
        Problem::CertificateExpires { .. } => "A certificate needs renewal",
        Problem::WrongSecret { .. } => "A peer has the wrong secret",
        Problem::WrongCertificate { .. } => "A peer has the wrong certificate",
        Problem::OtherCluster { .. } => "A peer belongs to another cluster",
        Problem::DuplicateName { .. } => "Two nodes have the same name",
        Problem::Incompatible { .. } => "A peer is incompatible",
        Problem::HandshakeFailed { .. } => "A handshake has failed",
        Problem::BrokenLink { .. } => "A link is broken",
        Problem::SharedConnection { .. } => "Messages share the heartbeat connection",
        Problem::NoQuorum { .. } => "A supervisor has no quorum",
        Problem::Stranded { .. } => "Children have nowhere to run",
        Problem::Delayed { .. } => "Children do not start",
        Problem::Failing { .. } => "Children keep failing",
        Problem::OtherArguments { .. } => "A child runs with other arguments",
        Problem::Quarantined { .. } => "Children are in quarantine",
        Problem::StateTooLarge { .. } => "Children are too large to move",
        Problem::DrainStuck { .. } => "A drain cannot finish",
        Problem::StartsFail { .. } => "Children cannot start on a node",
        Problem::Undecodable { .. } => "Data does not decode",
        Problem::MisreadData { .. } => "This release misreads data",
        Problem::Panicked { .. } => "A callback has panicked",
        Problem::StoreUnavailable { .. } => "The store is unavailable",
        Problem::StoreShared { .. } => "Unreachable nodes use the same store",
        Problem::KindUnreadable { .. } => "This release cannot read a kind",
        Problem::Abstaining => "A voter grants no leases yet",
        Problem::StoreDegraded { .. } => "The store is degraded",
        Problem::WritesLost { .. } => "The store has lost writes",
        Problem::CallsStuck { .. } => "Stored calls are stuck",
        Problem::CallsPaused { .. } => "Stored calls are paused",
        Problem::EntityNearLimit { .. } => "An entity is near its size limit",
        Problem::SlowQueues { .. } => "Messages are queueing up",
        Problem::ClockSkew { .. } => "Clocks disagree",
        Problem::JournalFull { .. } => "A journal is full",
        Problem::MembersDown { .. } => "Members are down",
    }
}

#[allow(clippy::wildcard_enum_match_arm, reason = "the other problems concern the node itself")]
pub(crate) fn subject_of(problem: &Problem) -> Option<Subject> {
    match problem {
        Problem::DuplicateName { node }
        | Problem::RuntimeBlocked { node }
        | Problem::ClockSkew { node, .. }
        | Problem::BrokenLink { peer: node, .. }
        | Problem::SharedConnection { peer: node, .. } => Some(Subject::Member(node.clone())),
        Problem::MembersDown { nodes } => nodes.first().cloned().map(Subject::Member),
        Problem::Stranded { children, .. }
        | Problem::Delayed { children, .. }
        | Problem::Failing { children, .. }
        | Problem::Quarantined { children, .. }
        | Problem::StateTooLarge { children, .. } => children.first().copied().map(Subject::Child),
        Problem::KindUnreadable { kind, .. } | Problem::EntityNearLimit { kind, .. } => {
            Some(Subject::Kind(kind.clone()))
        }
        Problem::CallsStuck { first, .. } => {
            Some(Subject::Entity { kind: first.kind.clone(), key: first.key.clone() })
        }
        _ => None,
    }
}
