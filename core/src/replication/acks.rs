//! Tracks the journal versions that other members have acknowledged.

use crate::crdt::Version;
use crate::types::{Map, MemberId, MemberKey, Set};

#[derive(Clone, Debug, Default)]
pub(super) struct Acks {
    /// The highest acknowledged version, keyed first by the acknowledging member and then by the
    /// owner of the journal.
    heads: Map<MemberKey, Map<MemberKey, Version>>,
    /// The journals that the last digest of each member listed.
    listed: Map<MemberKey, Set<MemberKey>>,
}

impl Acks {
    /// Records that the member `by` holds the journal of `of` up to `head`.
    pub(super) fn record(&mut self, by: &MemberId, of: &MemberId, head: Version) {
        let acked = self.heads.get_or_default(by.key()).get_or_default(of.key());
        *acked = head.max(*acked);
    }

    pub(super) fn acked(&self, journal: &MemberId, by: &MemberId) -> Version {
        self.heads.get(&by.key()).and_then(|heads| heads.get(&journal.key())).copied().unwrap_or(0)
    }

    /// Returns the highest version of `journal` that a member holds. A member does not count if
    /// its last digest omits the journal.
    pub(super) fn highest(&self, journal: &MemberId) -> Version {
        let names_it = |listed: &Set<_>| listed.contains(&journal.key());
        let holders = self.heads.iter().filter(|(by, _)| self.listed.get(*by).is_none_or(names_it));
        holders.filter_map(|(_, heads)| heads.get(&journal.key())).copied().max().unwrap_or(0)
    }

    /// Returns `false` if the last digest of `by` omits `journal`.
    pub(super) fn is_listed(&self, journal: &MemberId, by: &MemberId) -> bool {
        self.listed.get(&by.key()).is_none_or(|listed| listed.contains(&journal.key()))
    }

    pub(super) fn set_listed(&mut self, by: &MemberId, journals: Set<MemberKey>) {
        self.listed.insert(by.key(), journals);
    }

    /// Drops the acknowledgements of `by`, which has lost its copies in a restart.
    pub(super) fn handle_restart(&mut self, by: &MemberId) {
        self.heads.remove(&by.key());
    }

    pub(super) fn remove_member(&mut self, by: &MemberId) {
        self.heads.remove(&by.key());
        self.listed.remove(&by.key());
    }

    pub(super) fn remove_journal(&mut self, journal: &MemberId) {
        for heads in self.heads.values_mut() {
            heads.remove(&journal.key());
        }
    }
}
