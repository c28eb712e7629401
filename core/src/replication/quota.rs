//! Limits the size of each copy of a journal, the size of all copies, and their number.
//!
//! A faulty peer can send journals of members that never existed. They look like the journals of
//! crashed members, so one size limit covers all copies together. Set the limit above what the
//! cluster needs.

use core::time::Duration;

use crate::replication::Replication;
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{MemberId, Time};

/// A copy may reach this size despite `all_journals_bytes_max`, so that new members can still join.
const COPY_BYTES_MIN: usize = 64 << 10;

impl Replication {
    /// Returns whether this node has the maximum number of journals, but none of `owner`.
    pub(crate) fn has_no_room_for(&self, owner: &MemberId) -> bool {
        INCARNATIONS_MAX <= self.held.len() + 1 && self.journal(owner).is_none()
    }

    /// Returns the maximum size of the copy of `owner`'s journal. Takes O(j) time for j journals.
    ///
    /// The result can exceed `journal_bytes_max`, because a node with a full journal still writes
    /// to take over and end children. If other copies exhaust `all_journals_bytes_max`, this copy
    /// may keep its current size.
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
    /// If this node has the maximum number of journals, it first drops the smallest copy among
    /// owners that never connected to it. Forged journals therefore cannot keep a real member out.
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
