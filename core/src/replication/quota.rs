//! Limits the memory that copies of journals take.
//!
//! Each copy counts towards one *quota*. All incarnations of a node share a quota, once they have
//! had a session with this node. All other journals share one further quota, because a peer may
//! have invented their owners. A faulty peer therefore gains nothing from new incarnations or
//! invented members.
//!
//! Relayed deltas can fill only half of a quota. The other half is reserved for the owner, so that
//! a faulty relay cannot block the owner's writes.

use core::time::Duration;

use crate::crdt::Delta;
use crate::replication::Replication;
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{MemberId, NodeId, Time};

impl Replication {
    /// Returns the size up to which `delta` from the peer `from` may extend its copy, or `None` if
    /// the delta is known to fit.
    ///
    /// Takes O(n) time for n journals if all copies together exceed half of a quota.
    pub(super) fn size_max(&mut self, from: &MemberId, delta: &Delta) -> Option<usize> {
        let (owner, growth) = (&delta.member_id, delta.growth_max());
        if let Some(rest) = self.spare_bytes.checked_sub(growth) {
            self.spare_bytes = rest;
            return None;
        }
        let relayed_max = self.settings.quota_bytes / 2;
        let (quota, mut total, mut others) = (self.quota_of(owner), growth, 0);
        for (member_id, held) in &self.held {
            total += held.copy.size();
            if member_id != owner && self.quota_of(member_id) == quota {
                others += held.copy.size();
            }
        }
        self.spare_bytes = relayed_max.saturating_sub(total);
        let max = if from == owner { self.settings.quota_bytes } else { relayed_max };
        Some(max.saturating_sub(others))
    }

    /// Returns the node that pays for the copy of `owner`'s journal, or `None` for the shared
    /// quota.
    fn quota_of<'a>(&self, owner: &'a MemberId) -> Option<&'a NodeId> {
        let was_peer = self.held.get(owner).is_some_and(|held| held.is_direct);
        (was_peer || self.peer_of(owner).is_some()).then(|| owner.node())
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
            let relayed = self.held.iter().filter(|(owner, _)| self.quota_of(owner).is_none());
            let smallest = relayed.min_by_key(|(_, held)| held.copy.size());
            if let Some(smallest) = smallest.map(|(owner, _)| owner.clone()) {
                self.remove(&smallest);
            }
        }
        self.admit(now, peer, Duration::ZERO);
    }
}
