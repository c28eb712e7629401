//! Tracks the journal versions that other members have acknowledged.

use crate::crdt::Version;
use crate::types::{Map, MemberId, MemberKey};

#[derive(Clone, Debug, Default)]
pub(super) struct Acks {
    members: Map<MemberKey, Reports>,
}

/// What one member has reported about its copies. The keys are the owners of the journals.
#[derive(Clone, Debug, Default)]
struct Reports {
    /// The highest acknowledged version of each journal.
    heads: Map<MemberKey, Version>,
    /// The journals that the member's last digest listed, each with the highest version that the
    /// member has reported since. Unlike `heads`, this recovers from a false report.
    listed: Option<Map<MemberKey, Version>>,
}

impl Acks {
    /// Records that the member `by` holds the journal of `of` up to `head`.
    pub(super) fn record(&mut self, by: &MemberId, of: &MemberId, head: Version) {
        let reports = self.members.get_or_default(by.key());
        let acked = reports.heads.get_or_default(of.key());
        *acked = head.max(*acked);
        if let Some(listed) = reports.listed.as_mut().and_then(|it| it.get_mut(&of.key())) {
            *listed = head.max(*listed);
        }
    }

    pub(super) fn acked(&self, journal: &MemberId, by: &MemberId) -> Version {
        let reports = self.members.get(&by.key());
        reports.and_then(|reports| reports.heads.get(&journal.key())).copied().unwrap_or(0)
    }

    /// Returns the highest version of `journal` that a member holds. A member does not count if
    /// its last digest omits the journal.
    pub(super) fn highest(&self, journal: &MemberId) -> Version {
        let names_it = |listed: &Map<_, _>| listed.contains_key(&journal.key());
        let holders = self.members.values().filter(|it| it.listed.as_ref().is_none_or(names_it));
        holders.filter_map(|it| it.heads.get(&journal.key())).copied().max().unwrap_or(0)
    }

    /// Returns the version up to which `by` holds `journal`, or 0 if its last digest omits it.
    pub(super) fn held(&self, journal: &MemberId, by: &MemberId) -> Version {
        let acked = self.acked(journal, by);
        let listed = self.members.get(&by.key()).and_then(|reports| reports.listed.as_ref());
        let Some(listed) = listed else { return acked };
        listed.get(&journal.key()).map_or(0, |head| acked.min(*head))
    }

    /// Returns whether the last digest of `by` lists `journal`, even as an empty copy.
    pub(super) fn is_listed(&self, journal: &MemberId, by: &MemberId) -> bool {
        let listed = self.members.get(&by.key()).and_then(|reports| reports.listed.as_ref());
        listed.is_some_and(|listed| listed.contains_key(&journal.key()))
    }

    pub(super) fn set_listed(&mut self, by: &MemberId, journals: Map<MemberKey, Version>) {
        self.members.get_or_default(by.key()).listed = Some(journals);
    }

    /// Drops the acknowledgements of `by`, which has lost its copies in a restart.
    pub(super) fn handle_restart(&mut self, by: &MemberId) {
        if let Some(reports) = self.members.get_mut(&by.key()) {
            reports.heads.clear();
        }
    }

    pub(super) fn remove_member(&mut self, by: &MemberId) {
        self.members.remove(&by.key());
    }

    pub(super) fn remove_journal(&mut self, journal: &MemberId) {
        for reports in self.members.values_mut() {
            reports.heads.remove(&journal.key());
        }
    }
}
