//! Rebalancing: moves of misplaced children after a membership change. A child is misplaced if it
//! runs on one node, but placement now prefers another node.

use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::{ChildId, NodeId, Scope};

/// Whether a node moves misplaced children. A child is misplaced if it now belongs on another node,
/// for example after a membership change.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Rebalance {
    /// The children stay where they run.
    Passive,
    /// The node stops the children that belong on another node, up to
    /// [`max_concurrent_moves`](crate::Config::max_concurrent_moves) at a time. Each stopped child
    /// starts on the node where it belongs. A child does not move if its specification sets
    /// [`pinned`](crate::ChildSpec::pinned).
    Active {
        /// How long the set of members must be unchanged before children move. If a member was
        /// full, rebalancing also waits until that member has had free capacity for this long.
        stable_for: Duration,
    },
}

impl Rebalance {
    /// Moves children after ten seconds without a membership change.
    pub const ACTIVE: Self = Self::Active { stable_for: Duration::from_secs(10) };
}

impl Default for Rebalance {
    fn default() -> Self {
        Self::ACTIVE
    }
}

/// The misplaced children of a supervisor, and the node to which each would move. A child is
/// misplaced if its placement strategy prefers another node.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MovePlan {
    /// Whether an operator has paused the moves
    /// ([`Command::PauseMoves`](crate::Command::PauseMoves)).
    pub paused: bool,
    /// The moves, in the order of the child ids.
    pub moves: Vec<Move>,
}

/// The move of a child from its current node to the node where it belongs.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Move {
    /// The supervisor of the child.
    pub scope: Scope,
    /// The id of the child.
    pub child: ChildId,
    /// The node where the child runs.
    pub from: NodeId,
    /// The node that the child should move to.
    pub to: NodeId,
}

/// A restriction that an operator has put on a node. The restriction survives restarts of the node,
/// and lasts until an operator removes it.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub enum Cordon {
    /// The node receives no further children, and keeps the ones that it has.
    Closed,
    /// The node receives no further children, and moves its children to other members. A child
    /// stays if no other member can run it.
    Drained,
}

/// A node that an operator has barred from receiving children.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CordonView {
    /// The node.
    pub node: NodeId,
    /// The restriction.
    pub cordon: Cordon,
    /// The number of children that run on the node. A child that is moving away counts as long as
    /// its state is still on the node.
    pub children: usize,
    /// The number of child states that the node's current incarnation has lost while draining.
    pub lost_states: usize,
}
