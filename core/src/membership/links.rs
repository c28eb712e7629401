//! The direct links between members, as reported in their last heartbeats.
//!
//! Members relay each other's heartbeat counters. A member's counter can therefore rise even if the
//! direct link to that member is broken. To reveal broken links, a heartbeat also reports how long
//! ago its sender last received a frame directly from each member. A node stores about 20 bytes per
//! link: 200 kB for 100 members, 20 MB for 1,024.

use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::LinkView;
use crate::membership::{IncarnationRecord, Liveness, Membership};
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{Map, MemberId, MemberKey, NodeId, Time};
use crate::wire::message::{Heartbeat, Link};

/// The state of a member's direct links, from its last heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LinkReports {
    /// The arrival time of the heartbeat that carried these reports.
    at: Time,
    heard: Map<MemberKey, LinkReport>,
}

/// The state of one direct link, as reported by the member at its receiving end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct LinkReport {
    /// Milliseconds since the last frame on the link, at most `u32::MAX`.
    silent_ms: u32,
    link: Link,
}

impl LinkReports {
    /// Extracts from `heartbeat` the state of the sender's direct links to other members. `at` is
    /// the arrival time of the heartbeat.
    pub(super) fn of(heartbeat: &Heartbeat, at: Time) -> Self {
        let rows = heartbeat.heartbeat_rows.iter().take(INCARNATIONS_MAX);
        let heard = rows.map(|row| {
            let silent_ms = u32::try_from(row.silent_ms).unwrap_or(u32::MAX);
            (row.member_id, LinkReport { silent_ms, link: row.link })
        });
        Self { at, heard: heard.collect() }
    }

    /// Returns whether the member reported that it has no open session with `subject`.
    pub(super) fn is_cut_off(&self, subject: MemberKey) -> bool {
        self.heard.get(&subject).is_some_and(|report| report.link != Link::Open)
    }
}

impl Membership {
    /// Returns the links between all members that are up. Takes O(n² log n) time for n members.
    ///
    /// If both directions of a link failed within half a failure timeout of each other, both are
    /// reported as broken. Otherwise, only the direction that failed first is reported as broken.
    pub(crate) fn links(&self) -> Vec<LinkView> {
        let present = self.nodes.keys().filter_map(|node| self.present(node));
        let up: Vec<&IncarnationRecord> = present.filter(|record| record.state.is_up()).collect();
        let silence = |link: &LinkView| link.silence.saturating_add(link.age);
        let mut links = Vec::new();
        for observer in &up {
            for subject in up.iter().filter(|subject| subject.member_id != observer.member_id) {
                let Some(mut link) = self.link_between(observer, subject) else { continue };
                let back = self.link_between(subject, observer).filter(|back| back.broken);
                let later = silence(&link).saturating_add(self.suspect_after());
                link.broken &= back.is_none_or(|back| silence(&back) < later);
                links.push(link);
            }
        }
        links
    }

    /// Returns whether the last heartbeat of `member` mentions the incarnation `member_id`. Also
    /// returns `true` if no heartbeat has arrived since `member` came up. Heartbeats omit the
    /// incarnations that their sender considers permanently gone.
    pub(crate) fn may_mention(&self, member: &MemberId, member_id: &MemberId) -> bool {
        let link_reports = self.record(member).and_then(|record| record.link_reports.as_ref());
        link_reports.is_none_or(|link_reports| link_reports.heard.contains_key(&member_id.key()))
    }

    /// Returns whether the last heartbeat of `node` reports an open session with `subject`.
    pub(crate) fn reaches(&self, node: &NodeId, subject: &MemberId) -> bool {
        let link_reports = self.present(node).and_then(|record| record.link_reports.as_ref());
        let report = link_reports.and_then(|link_reports| link_reports.heard.get(&subject.key()));
        report.is_some_and(|report| report.link == Link::Open)
    }

    /// Returns the time since the last frame arrived directly from the node of `record`.
    pub(super) fn silent(&self, record: &IncarnationRecord) -> Duration {
        let known = &self.nodes[record.member_id.node()];
        self.now.since(known.heard.unwrap_or(known.since))
    }

    /// Returns the state of the direct link between the members `by` and `of`, as `by` sees it.
    /// Returns `None` if `by` has not reported the link.
    fn link_between(&self, by: &IncarnationRecord, of: &IncarnationRecord) -> Option<LinkView> {
        let (session, silence, age) = if self.is_own(by) {
            (self.link(of), self.silent(of), Duration::ZERO)
        } else {
            let link_reports = by.link_reports.as_ref()?;
            let report = link_reports.heard.get(&of.member_id.key())?;
            let silence = Duration::from_millis(u64::from(report.silent_ms));
            (report.link, silence, self.now.since(link_reports.at))
        };
        // A member is suspect if its heartbeats arrive neither directly nor through other members.
        // If `of` is suspect, the fault lies with `of`, so the link does not count as broken.
        let is_silent = !self.is_own(of) && of.state == Liveness::Suspect;
        let broken = self.suspect_after() <= silence && !is_silent;
        let (observer, subject) = (by.member_id.node().clone(), of.member_id.node().clone());
        Some(LinkView { observer, subject, session, silence, age, broken })
    }
}
