//! Limits this node's copies of journals: the size of each copy, their total size, and their
//! number.
//!
//! A faulty peer can send journals of members that never existed. This node cannot tell these
//! journals from those of crashed members. Real and forged journals therefore share one limit,
//! `all_journals_bytes_max`. Set that limit above the total size of the cluster's real journals.

use core::time::Duration;

use crate::replication::Replication;
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{MemberId, Time};

/// A copy of a journal may grow to this size even if the other copies have used up
/// `all_journals_bytes_max`. New members can therefore still join.
const COPY_BYTES_MIN: usize = 64 << 10;

impl Replication {
    /// Returns whether this node lacks the journal of `owner` and already has the maximum number of
    /// journals.
    pub(crate) fn has_no_room_for(&self, owner: &MemberId) -> bool {
        INCARNATIONS_MAX <= self.held.len() + 1 && self.journal(owner).is_none()
    }

    /// Returns the maximum size of the copy of `owner`'s journal. Takes O(j) time for j journals.
    ///
    /// The result can exceed `journal_bytes_max`, because a node with a full journal still writes
    /// entries when it takes over or ends a child. Copies of other journals can use up
    /// `all_journals_bytes_max`, but never force this copy to shrink.
    pub(super) fn copy_bytes_max(&self, owner: &MemberId) -> usize {
        let Some(copy) = self.held.get(owner).map(|held| &held.copy) else { return 0 };
        let all = self.held.values().map(|held| held.copy.size()).fold(0, usize::saturating_add);
        let others = all.saturating_sub(copy.size());
        let room = self.settings.all_journals_bytes_max.saturating_sub(others);
        let room = room.max(copy.journal().size()).max(COPY_BYTES_MIN);
        room.min(self.settings.journal_bytes_max.saturating_mul(4))
    }

    /// Creates a copy of a connected peer's journal, unless the copy exists.
    ///
    /// A journal may be forged if its owner has never connected to this node. If the number of
    /// journals is at its limit, this node drops the smallest such journal to make room.
    pub(super) fn admit_peer(&mut self, now: Time, peer: &MemberId) {
        if let Some(held) = self.held.get_mut(peer) {
            held.is_direct = true;
            return;
        }
        if INCARNATIONS_MAX <= self.held.len() + 1 && !self.is_forgotten(peer) {
            let relayed = self
                .held
                .iter()
                .filter(|(owner, held)| !held.is_direct && self.peer_of(owner).is_none());
            let smallest = relayed.min_by_key(|(_, held)| held.copy.size());
            if let Some(smallest) = smallest.map(|(owner, _)| owner.clone()) {
                self.remove(&smallest);
            }
        }
        self.admit(now, peer, Duration::ZERO);
    }
}
