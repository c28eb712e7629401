//! Modes: what happens to children during a network partition.

use serde::{Deserialize, Serialize};

use crate::quorum::policy::Quorum;
use crate::spec::VoterSet;

/// What happens to a supervisor's children during a network partition. The mode must be the same on
/// all nodes.
///
/// Only [`Exclusive`](Self::Exclusive) guarantees that a child never runs on two nodes at once.
/// `Stopping` cannot guarantee this, although it requires a quorum. If frames are lost in only one
/// direction, node A can see B as up while B sees A as down. Both sides of a partition can then
/// have a quorum.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Mode {
    /// Each side of a partition runs all children. When the sides reconnect, the conflict
    /// [`Rule`](crate::resolution::Rule) decides which process continues.
    #[default]
    Eventual,
    /// A node that has no quorum under the given rule stops its children, and starts none until it
    /// has a quorum again.
    ///
    /// Two nodes can still run the same child. If the network splits in two, duplicates last until
    /// the side without a quorum detects the split and stops its processes. If only some links
    /// fail, or only in one direction, duplicates can last as long as the fault.
    Quorum(Quorum),
    /// A child runs only under a lease, which more than half of the [voters](crate::Voters) must
    /// grant. Two leases on the same child never overlap, provided that no clock drifts by more
    /// than [`rate_error_ppm`](crate::Voters::rate_error_ppm). Without a majority of the voters,
    /// all children stop when their leases expire.
    Exclusive,
}

impl Mode {
    /// Returns the quorum rule of the mode [`Quorum`](Self::Quorum), or `None` for other modes.
    pub const fn quorum(self) -> Option<Quorum> {
        if let Self::Quorum(quorum) = self { Some(quorum) } else { None }
    }

    /// Returns whether a node needs a lease to run a child.
    pub const fn is_exclusive(self) -> bool {
        matches!(self, Self::Exclusive)
    }
}

/// The settings that must be the same on all nodes for leases to be safe. Nodes exchange these
/// settings in the handshake of every session.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct SharedSettings {
    /// The voter set of the node; `None` if it has none.
    pub voter_set: Option<VoterSet>,
    /// A hash of the lease duration, the maximum clock drift, and the `Mode` of each supervisor.
    pub digest: u64,
}

impl SharedSettings {
    /// Returns whether leases are safe if one node has the settings `self` and another has `other`.
    /// Their voter sets must be equal, or one must be a later version of the other. All other
    /// settings must be equal.
    pub(crate) fn agree(&self, other: &Self) -> bool {
        let are_related = match (&self.voter_set, &other.voter_set) {
            (None, None) => true,
            (Some(own), Some(other)) => other.is_sound() && own.is_related(other),
            (Some(_), None) | (None, Some(_)) => false,
        };
        are_related && self.digest == other.digest
    }
}
