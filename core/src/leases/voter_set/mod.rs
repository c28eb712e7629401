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
//! majority of the new set. The voter that is in both majorities keeps its promises, so leases
//! granted by the two sets never overlap. A voter that has adopted the new set grants no leases
//! under the old one.
//!
//! Voter sets that differ by more than one change can have disjoint majorities. Two disjoint
//! majorities must not grant leases at the same time. A voter therefore rejects further changes
//! until all leases granted under the previous set have expired.
//!
//! Voters persist the voter set and their votes. A node must restart with its last persisted
//! record, even if it is no longer a voter. A node that has lost its record must be started under
//! another name, or be configured with the current voter set and its epoch.
//!
//! Each voter set has only one successor. If the proposer of an accepted change fails, the next
//! proposer completes the change. If no other node proposes a change, one of the voters that
//! accepted the change completes it.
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
    /// Applies this change to a voter set, and returns the resulting voters. Adding an existing
    /// voter or removing an absent one has no effect.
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
