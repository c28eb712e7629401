//! Limits the size of each copy of a journal, and the number of copies.
//!
//! Copies share no limit of bytes. A node cannot tell an invented member from one that is down, or
//! an invented incarnation from one that has crashed. A shared limit would therefore discard the
//! journals of correct members, and with them the specifications of children.

use core::time::Duration;

use crate::replication::Replication;
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{MemberId, Time};

impl Replication {
    /// Returns the maximum size of a copy. A correct journal can exceed `journal_bytes_max`,
    /// because its writer must still claim, adopt and end children.
    pub(super) fn copy_bytes_max(&self) -> usize {
        self.settings.journal_bytes_max.saturating_mul(4)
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
