//! Modes: what happens to children and names during a network partition.

use serde::{Deserialize, Serialize};

use crate::quorum::policy::Quorum;
use crate::spec::VoterSet;
use crate::types::Scope;

/// What happens to a supervisor's children, or to a registry's names, during a network partition.
/// The mode must be the same on all nodes.
///
/// Only [`Exclusive`](Self::Exclusive) guarantees that a child never runs on two nodes at once.
/// `Stopping` cannot guarantee this, although it requires a quorum. If frames are lost in only one
/// direction, node A can see B as up while B sees A as down. Both sides of a partition can then
/// have a quorum.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Mode {
    /// Each side of a partition runs all children, and a name can have a holder on each side. When
    /// the sides reconnect, the conflict [`Rule`](crate::Rule) decides which process continues.
    #[default]
    Eventual,
    /// A node that has no quorum under the given rule stops its children, and starts none until it
    /// has a quorum again. In a registry with this mode, a node without a quorum registers no
    /// names. The node also releases the names that its processes hold, and tells these processes
    /// to stop ([`StopReason::NoQuorum`](crate::StopReason::NoQuorum)).
    ///
    /// Two nodes can still run the same child, or hold the same name. If the network splits in two,
    /// duplicates last until the side without a quorum detects the split and stops its processes.
    /// If only some links fail, or only in one direction, duplicates can last as long as the fault.
    Stopping(Quorum),
    /// A child runs only under a lease, which more than half of the [voters](crate::Voters) must
    /// grant. Two leases on the same child never overlap, provided that no clock drifts by more
    /// than [`rate_error_ppm`](crate::Voters::rate_error_ppm). Without a majority of the voters,
    /// all children stop when their leases expire. If a registry uses this mode, a process needs a
    /// lease to hold a name.
    Exclusive,
}

impl Mode {
    /// Returns the quorum rule of the mode [`Stopping`](Self::Stopping), or `None` for other modes.
    pub const fn quorum(self) -> Option<Quorum> {
        if let Self::Stopping(quorum) = self { Some(quorum) } else { None }
    }

    /// Returns whether a node needs a lease to run a child or to hold a name.
    pub const fn is_exclusive(self) -> bool {
        matches!(self, Self::Exclusive)
    }
}

/// What a [`Mode`] applies to. A supervisor and a registry with the same name can have different
/// modes.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Domain {
    /// The children of a supervisor.
    Supervisor(Scope),
    /// The names of a registry.
    Registry(Scope),
}

/// The settings that must be the same on all nodes for leases to be safe. Nodes exchange these
/// settings in the handshake of every session.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct SharedSettings {
    /// The voter set of the node; `None` if it has none.
    pub voter_set: Option<VoterSet>,
    /// A hash of the lease duration, the maximum clock drift, and the `Mode` of each supervisor and
    /// registry.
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
