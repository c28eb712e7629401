//! Changes the voter set while the cluster runs. The voters are the nodes that grant leases.
//!
//! ```text
//!   proposer                      voters before and after
//!     │──── Prepare { ballot } ────────▶│ promises to ignore lower ballots, and persists that
//!     │◀─── what it accepted last ──────│
//!     │  majorities of the voters before and after
//!     │──── Accept { ballot, nodes } ──▶│ accepts, and persists that
//!     │◀─── accepted ───────────────────│
//!     │  majorities of the voters before and after: decided
//!     │──── the new voter set ─────────▶ all members
//! ```
//!
//! Each change adds or removes one voter, so any majority of the old set shares a voter with any
//! majority of the new set. That common voter grants each lease to only one holder at a time, so
//! the two sets never grant conflicting leases. A voter that has switched to the new set grants no
//! leases under the old one.
//!
//! Voter sets that are two or more changes apart can have disjoint majorities. Two disjoint
//! majorities must not grant leases at the same time. After each change, a voter therefore rejects
//! further changes until all leases of the previous set have expired.
//!
//! Voters persist the voter set and their votes. A node must keep this data across restarts, even
//! after it has stopped being a voter. If the data is lost, the operator must rename the node.
//! Alternatively, the operator can configure the node with the current voter set and its epoch
//! (version number).
//!
//! Each voter set has at most one successor. If a proposer fails after voters have accepted its
//! change, the next proposer completes that change. If there is no next proposer, one of the
//! accepting voters completes the change.
//!
//! Source: each change is decided by Paxos, as in Lamport, "Paxos Made Simple", 2001. The
//! restriction to one voter per change is from Ongaro, "Consensus: Bridging Theory and Practice",
//! 2014, §4.2. In contrast to Ongaro, a change needs majorities of both the old and the new voters.

mod acceptor;
mod proposer;

pub(crate) use crate::leases::voter_set::acceptor::Acceptor;
pub(crate) use crate::leases::voter_set::proposer::{Proposer, ProposerOutput};

use alloc::collections::BTreeSet;

use crate::api::ChangeVotersError;
use crate::spec::{VoterChange, VoterSet};
use crate::types::NodeId;
use crate::types::limits::VOTERS_MAX;

impl VoterChange {
    /// Applies this change to a voter set, and returns the resulting voters. Adding a node that is
    /// already a voter, or removing a node that is not a voter, has no effect.
    ///
    /// # Errors
    ///
    /// Fails if the new voter set would be empty, or have more than [`VOTERS_MAX`] voters.
    pub(crate) fn apply(&self, before: &VoterSet) -> Result<BTreeSet<NodeId>, ChangeVotersError> {
        let mut nodes = before.nodes.clone();
        match self {
            Self::Add(node) => nodes.insert(node.clone()),
            Self::Remove(node) => nodes.remove(node),
        };
        match nodes.len() {
            0 => Err(ChangeVotersError::Last),
            count if VOTERS_MAX < count => Err(ChangeVotersError::TooMany { max: VOTERS_MAX }),
            _ => Ok(nodes),
        }
    }
}

#[cfg(test)]
mod tests;
