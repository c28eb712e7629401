//! The voter set, which grants leases, and the types for changing the voter set.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::spec::voters::{EPOCHS_MAX, Voters};
use crate::types::limits::{LINEAGE_MAX, VOTERS_MAX};
use crate::types::{Blob, MemberKey, NodeId, hash64};

/// The first byte of a stored [`VoterRecord`].
const RECORD_FORMAT: u8 = 1;

/// A voter set: the nodes that grant leases.
#[derive(Clone, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct VoterSet {
    /// The sequence number of the voter set. Each change of the voters increases the number by one.
    pub epoch: u64,
    /// The voters, 1 to 7 nodes.
    #[serde(deserialize_with = "crate::codec::ordered::set")]
    pub nodes: BTreeSet<NodeId>,
    /// Hashes of this voter set's predecessors: the oldest one, and up to 15 of the most recent
    /// ones.
    pub lineage: Vec<u64>,
}

impl VoterSet {
    pub(crate) fn of(voters: &Voters) -> Self {
        Self { epoch: voters.epoch, nodes: voters.nodes.clone(), lineage: Vec::new() }
    }

    /// Returns a hash of the epoch and the voters, which identifies this voter set.
    pub(crate) fn fingerprint(&self) -> u64 {
        hash64(&codec::encode(&(self.epoch, &self.nodes)))
    }

    /// Returns the hash of the initial voter set, from which `self` descends.
    fn origin(&self) -> u64 {
        self.lineage.first().copied().unwrap_or_else(|| self.fingerprint())
    }

    /// Returns whether this voter set equals `other` or is a later version of `other`. The voters
    /// agree on one set per epoch (version number). So if two sets descend from the same initial
    /// set (`origin`), the one with the higher epoch is the later version.
    pub(crate) fn follows(&self, other: &Self) -> bool {
        let fingerprint = other.fingerprint();
        let is_later = other.epoch < self.epoch;
        let is_of_its_line = self.lineage.contains(&fingerprint) || self.origin() == other.origin();
        self.fingerprint() == fingerprint || is_later && is_of_its_line
    }

    pub(crate) fn is_related(&self, other: &Self) -> bool {
        self.follows(other) || other.follows(self)
    }

    pub(crate) fn followed_by(&self, nodes: BTreeSet<NodeId>) -> Self {
        let mut lineage = self.lineage.clone();
        lineage.push(self.fingerprint());
        if LINEAGE_MAX < lineage.len() {
            lineage.remove(1);
        }
        Self { epoch: self.epoch.saturating_add(1), nodes, lineage }
    }

    /// Returns whether `nodes` may replace the current voters. A change must add or remove exactly
    /// one node, so that any majority of the old voters overlaps any majority of the new voters.
    pub(crate) fn may_become(&self, nodes: &BTreeSet<NodeId>) -> bool {
        let is_sized = (1..=VOTERS_MAX).contains(&nodes.len());
        is_sized && self.nodes.symmetric_difference(nodes).count() == 1
    }

    pub(crate) fn is_sound(&self) -> bool {
        let is_sized = (1..=VOTERS_MAX).contains(&self.nodes.len());
        is_sized && self.lineage.len() <= LINEAGE_MAX && self.epoch < EPOCHS_MAX
    }
}

impl fmt::Display for VoterSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}:", self.epoch)?;
        self.nodes.iter().try_for_each(|node| write!(f, " {node}"))
    }
}

/// A change of the voter set. Each change adds or removes one voter.
#[derive(Clone, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub enum VoterChange {
    /// Make a member a voter.
    Add(NodeId),
    /// Remove a node from the voters. The node can be up or down.
    Remove(NodeId),
}

/// A ballot as in Paxos: the unique number of an attempt to change the voter set.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Ballot {
    /// The round number. The proposer chooses a round above all rounds that it has seen.
    pub round: u64,
    /// The incarnation that proposes the change.
    pub proposer: MemberKey,
}

/// A proposal that a voter has accepted. The voter may not know whether a majority has accepted it
/// too.
#[derive(Clone, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct Accepted {
    /// The ballot in which the voter accepted the proposal.
    pub ballot: Ballot,
    /// The proposed voters.
    #[serde(deserialize_with = "crate::codec::ordered::set")]
    pub nodes: BTreeSet<NodeId>,
}

/// The record that a voter persists ([`Output::Persist`](crate::Output::Persist)). After a restart,
/// the node needs this record to vote on changes of the voter set.
#[derive(Clone, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct VoterRecord {
    /// The latest voter set that the node knows.
    pub voter_set: VoterSet,
    /// The node's Paxos promise: the node rejects proposals with lower ballots.
    pub promised: Option<Ballot>,
    /// The last proposal that the node has accepted.
    pub accepted: Option<Accepted>,
}

impl VoterRecord {
    /// Encodes the record for storage, in a few hundred bytes.
    pub fn to_bytes(&self) -> Blob {
        codec::encode(&(RECORD_FORMAT, self)).into()
    }

    /// Decodes a stored record.
    ///
    /// # Errors
    ///
    /// Fails if the bytes do not come from [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, VoterRecordError> {
        let (&format, fields) = bytes.split_first().ok_or(VoterRecordError::Malformed)?;
        if format != RECORD_FORMAT {
            return Err(VoterRecordError::UnknownFormat { format });
        }
        let record: Self = codec::decode(fields).map_err(|_| VoterRecordError::Malformed)?;
        let is_next = |accepted: &Accepted| record.voter_set.may_become(&accepted.nodes);
        let is_sound = record.voter_set.is_sound() && record.accepted.iter().all(is_next);
        is_sound.then_some(record).ok_or(VoterRecordError::Malformed)
    }
}

/// The stored voter record cannot be decoded.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum VoterRecordError {
    /// A later release has written the record, or the bytes are no record.
    #[error("the stored voter record has the unknown format {format}; upgrade Ordu")]
    UnknownFormat {
        /// The first byte of the record.
        format: u8,
    },
    /// The record is damaged.
    #[error(
        "cannot decode the stored voter record; start the node under another name, or with the \
         current voters and their epoch"
    )]
    Malformed,
}

/// The state, at startup, of the durable store that holds a node's `VoterRecord`.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub enum VoterStore {
    /// The node has no store for its `VoterRecord`. Without a store, a node cannot vote on changes
    /// of the voter set.
    #[default]
    Absent,
    /// The node has a store, but the store contains no `VoterRecord`.
    Empty,
    /// The node has a store, and the store contains the given `VoterRecord`.
    Holds(VoterRecord),
}

impl VoterStore {
    /// Returns the stored record, if there is one.
    pub fn record(&self) -> Option<&VoterRecord> {
        match self {
            Self::Absent | Self::Empty => None,
            Self::Holds(record) => Some(record),
        }
    }
}

#[cfg(test)]
mod tests {
    use ordu_fixtures::golden::Samples;

    use super::*;

    /// A stored record names the earlier voter sets by their hashes.
    #[test]
    fn golden_lineage_keeps_its_hashes() {
        let [a, b] = ["a", "b"].map(|name| NodeId::new(name).unwrap());
        let first = VoterSet::of(&Voters::new([a.clone()]));
        let second = first.followed_by([a, b].into());
        let mut samples = Samples::default();
        samples.add("lineage of the second voter set", &codec::encode(&second.lineage));
        samples.assert_golden("voter-lineage-1.txt");
    }
}
