//! Requirements on the member that runs a child, and reasons why a member cannot run it.

use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::types::{Labels, NodeId};

/// A requirement on the member that runs a child.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Requirement {
    /// The member has this label.
    Label {
        /// The key of the label, such as `zone`.
        key: String,
        /// The value that the key must have.
        value: String,
    },
    /// The member does not have this label.
    NoLabel {
        /// The key of the label, such as `zone`.
        key: String,
        /// The value that the key must not have.
        value: String,
    },
    /// The member has this node id.
    Node(NodeId),
}

impl Requirement {
    /// Returns whether `node`, with these `labels`, meets the requirement.
    pub fn is_met_by(&self, node: &NodeId, labels: &Labels) -> bool {
        match self {
            Self::Label { key, value } => labels.value(key) == Some(value),
            Self::NoLabel { key, value } => labels.value(key) != Some(value),
            Self::Node(wanted) => wanted == node,
        }
    }
}

/// Why a member cannot run a child. A node checks these reasons in the order listed.
#[derive(
    Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize, thiserror::Error,
)]
#[non_exhaustive]
pub enum Exclusion {
    /// The member has not registered the child's process kind, or the member's role does not allow
    /// it to run children.
    #[error("has no code for the child's kind")]
    Kind,
    /// The member does not declare the child's supervisor with the [`Mode`](crate::Mode) in which
    /// the child was created, for example because it still runs an older release. Deploy a release
    /// that does, or terminate the child.
    #[error("does not declare the supervisor with the mode in which the child was created")]
    Mode,
    /// The child's custom placement strategy is missing from the member's `Config::strategies`.
    #[error("has no code for the placement strategy")]
    Strategy,
    /// The member does not meet this requirement of the child.
    #[error("does not meet the requirement {0}")]
    Requirement(Requirement),
    /// The member has stopped restarting the child after too many failures. Fix the cause, and
    /// release the child.
    #[error("gave up the child after repeated failures")]
    GaveUp,
    /// A [rollout](crate::Command::SetRollout) assigns the child a code version that the member
    /// does not run. Change or end the rollout.
    #[error("has another version of the code than the rollout assigns to the child")]
    Version,
    /// An operator is draining the member: all its children must move to other members. Uncordon
    /// the member to reopen it.
    #[error("is being drained")]
    Drained,
    /// An operator has cordoned the member: it keeps its children, but accepts no new ones.
    /// Uncordon the member to reopen it.
    #[error("is cordoned")]
    Cordoned,
    /// The member has reached its maximum number of children, or its journal is full. Raise the
    /// limit, or add a node.
    #[error("has reached its maximum number of children")]
    Full,
    /// The member is [doubtful](Fitness::Doubtful) for the kind, and a fit one can run the child.
    #[error("doubts that it can run the child's kind; see its health")]
    Doubtful,
    /// The member is [unfit](Fitness::Unfit) for the kind, and a fit one can run the child.
    #[error("cannot run the child's kind now; see its health")]
    Unfit,
}

/// How well a member can run the children of a kind, by its own judgement. It matters only while a
/// fit member can run the child, so a fault of all members moves and strands nothing.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Fitness {
    /// The member knows of no trouble.
    Fit,
    /// The member keeps its children, but gets no new ones.
    Doubtful,
    /// Its children move away, as in a drain.
    Unfit,
    /// Like `Doubtful`, because no task runs on the member's runtime. Such a member cannot answer
    /// questions about its health, so its peers report that for it.
    Blocked,
    /// Like `Unfit`, because the member is finishing its work, and will then leave.
    Stopping,
    /// Like `Unfit`, because the member has been `Blocked` for longer than a method of the kind may
    /// take.
    Hung,
}

impl Fitness {
    /// Returns whether the member's children move away.
    pub const fn is_unfit(self) -> bool {
        matches!(self, Self::Unfit | Self::Stopping | Self::Hung)
    }

    /// Returns whether no task runs on the member's runtime.
    pub const fn is_blocked(self) -> bool {
        matches!(self, Self::Blocked | Self::Hung)
    }

    pub(crate) fn find(by_kind: &[(String, Self)], kind: &str) -> Self {
        by_kind.iter().find(|(name, _)| name == kind).map_or(Self::Fit, |(_, fitness)| *fitness)
    }
}

impl Exclusion {
    /// Returns whether the exclusion is temporary: the member is full, not fit, cordoned or being
    /// drained, or a rollout excludes it.
    pub(crate) fn is_temporary(&self) -> bool {
        self.ends_runs() || self.allows_runs()
    }

    /// Returns whether this exclusion also forces a running child to move off the member.
    pub(crate) fn ends_runs(&self) -> bool {
        matches!(self, Self::Version | Self::Drained | Self::Unfit)
    }

    /// Returns whether this exclusion bars only new children from the member. A child that already
    /// runs there may then stay.
    pub(crate) fn allows_runs(&self) -> bool {
        matches!(self, Self::Cordoned | Self::Full | Self::Doubtful)
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Label { key, value } => write!(f, "label {key:?} = {value:?}"),
            Self::NoLabel { key, value } => write!(f, "label {key:?} != {value:?}"),
            Self::Node(node) => write!(f, "node {node}"),
        }
    }
}
