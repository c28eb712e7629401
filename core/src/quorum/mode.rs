//! Modes: what happens to children during a network partition.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::quorum::policy::Quorum;
use crate::spec::VoterSet;
use crate::types::Scope;

/// What happens to a supervisor's children during a network partition.
///
/// A child keeps the mode in which it was created, and runs only on members that declare its
/// supervisor with that mode. A rolling deploy can therefore add or remove a supervisor. Two nodes
/// that declare one supervisor with different modes reject each other.
///
/// Only [`Exclusive`](Self::Exclusive) guarantees that a child never runs on two nodes at once.
/// `Quorum` cannot guarantee this, although it requires a quorum. If frames are lost in only one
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
    /// the side without a quorum detects the partition and stops its processes. If only some links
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

    /// Returns the rule by which a majority must store a decision about a child, such as its end.
    /// Any later majority that runs children then contains a member that knows the decision.
    pub(crate) const fn majority_rule(self) -> Option<Quorum> {
        if self.is_exclusive() { Some(Quorum::Voters) } else { self.quorum() }
    }
}

/// The settings on which nodes must agree for leases and quorums to be safe.
///
/// Nodes exchange them in the handshake of every session. A setting that one node lacks, for
/// example because it runs an older release, does not count as a mismatch.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct SharedSettings {
    /// The voter set of the node; `None` if it has none.
    pub voter_set: Option<VoterSet>,
    /// A hash of the lease duration and the maximum clock drift.
    pub digest: u64,
    /// The supervisors that the node declares with a mode other than the default, in order.
    pub modes: Vec<(Scope, Mode)>,
}

impl SharedSettings {
    pub(crate) fn declared_mode(&self, scope: Scope) -> Option<Mode> {
        let index = self.modes.binary_search_by_key(&scope, |(scope, _)| *scope).ok()?;
        Some(self.modes[index].1)
    }

    /// Finds a supervisor that the two nodes declare with different modes, and returns it with the
    /// mode in `other`.
    pub(crate) fn other_mode(&self, other: &Self) -> Option<(Scope, Mode)> {
        self.modes.iter().find_map(|&(scope, own)| {
            other.declared_mode(scope).filter(|theirs| *theirs != own).map(|theirs| (scope, theirs))
        })
    }

    /// Returns whether leases are safe if one node has the settings `self` and another has `other`.
    /// Their voter sets must be equal, or one must be a later version of the other. A node without
    /// voters neither grants nor holds leases, so it agrees with all.
    pub(crate) fn agree_on_voters(&self, other: &Self) -> bool {
        let (Some(own), Some(theirs)) = (&self.voter_set, &other.voter_set) else { return true };
        theirs.is_sound() && own.is_related(theirs) && self.digest == other.digest
    }
}
