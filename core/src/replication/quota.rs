//! Limits the size of each copy of a journal, the size of all copies, and their number.
//!
//! A node cannot tell an invented member from one that is down, or an invented incarnation from one
//! that has crashed. So all copies share one limit, which a correct cluster must not reach.

use core::time::Duration;

use crate::replication::Replication;
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{MemberId, Time};

/// A copy can always grow to this size, so that a member can still join.
const COPY_BYTES_MIN: usize = 64 << 10;

impl Replication {
    /// Returns the maximum size of the copy of `owner`'s journal. Takes O(j) time for j journals.
    ///
    /// A correct journal can exceed `journal_bytes_max`, because its writer must still claim, adopt
    /// and end children. If the other copies leave no room, the copy can still change or shrink.
    pub(super) fn copy_bytes_max(&self, owner: &MemberId) -> usize {
        let Some(copy) = self.held.get(owner).map(|held| &held.copy) else { return 0 };
        let all = self.held.values().map(|held| held.copy.size()).fold(0, usize::saturating_add);
        let others = all.saturating_sub(copy.size());
        let room = self.settings.all_journals_bytes_max.saturating_sub(others);
        let room = room.max(copy.journal().size()).max(COPY_BYTES_MIN);
        room.min(self.settings.journal_bytes_max.saturating_mul(4))
    }

    /// Creates a copy of the journal of a peer with a session, if this node has none.
    ///
    /// If this node has the maximum number of journals, it first drops the smallest copy of an
    /// owner that may be invented. Invented journals therefore cannot keep a real member out.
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
