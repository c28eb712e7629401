//! Tracks the journal versions that other members have acknowledged.

use crate::crdt::Version;
use crate::types::{Map, MemberId, MemberKey};

#[derive(Clone, Debug, Default)]
pub(super) struct Acks {
    /// The highest acknowledged version, keyed first by the acknowledging member and then by the
    /// owner of the journal.
    heads: Map<MemberKey, Map<MemberKey, Version>>,
    /// The journals that the last digest of each member listed, each with the highest version that
    /// the member has reported since. Unlike `heads`, this recovers from a false report.
    listed: Map<MemberKey, Map<MemberKey, Version>>,
}

impl Acks {
    /// Records that the member `by` holds the journal of `of` up to `head`.
    pub(super) fn record(&mut self, by: &MemberId, of: &MemberId, head: Version) {
        let acked = self.heads.get_or_default(by.key()).get_or_default(of.key());
        *acked = head.max(*acked);
        if let Some(listed) = self.listed.get_mut(&by.key()).and_then(|it| it.get_mut(&of.key())) {
            *listed = head.max(*listed);
        }
    }

    pub(super) fn acked(&self, journal: &MemberId, by: &MemberId) -> Version {
        self.heads.get(&by.key()).and_then(|heads| heads.get(&journal.key())).copied().unwrap_or(0)
    }

    /// Returns the highest version of `journal` that a member holds. A member does not count if
    /// its last digest omits the journal.
    pub(super) fn highest(&self, journal: &MemberId) -> Version {
        let names_it = |listed: &Map<_, _>| listed.contains_key(&journal.key());
        let holders = self.heads.iter().filter(|(by, _)| self.listed.get(*by).is_none_or(names_it));
        holders.filter_map(|(_, heads)| heads.get(&journal.key())).copied().max().unwrap_or(0)
    }

    /// Returns the version up to which `by` holds `journal`, or 0 if its last digest omits it.
    pub(super) fn held(&self, journal: &MemberId, by: &MemberId) -> Version {
        let acked = self.acked(journal, by);
        let Some(listed) = self.listed.get(&by.key()) else { return acked };
        listed.get(&journal.key()).map_or(0, |head| acked.min(*head))
    }

    pub(super) fn set_listed(&mut self, by: &MemberId, journals: Map<MemberKey, Version>) {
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
