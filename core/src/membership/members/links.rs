//! The direct links between members, as reported in their last heartbeats.
//!
//! Members relay each other's heartbeat counters. A member's counter can therefore rise even if the
//! direct link to that member is broken. To reveal broken links, a heartbeat also reports how long
//! ago its sender last received a frame directly from other members. A node stores about 20 bytes
//! per link: 200 kB for 100 members, 20 MB for 1,024.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::LinkView;
use crate::membership::members::{IncarnationRecord, Liveness, Members};
use crate::membership::peers::Peers;
use crate::membership::timeouts::Timeouts;
use crate::types::limits::INCARNATIONS_MAX;
use crate::types::{Map, MemberId, MemberKey, NodeId, Time};
use crate::wire::message::{Heartbeat, HeartbeatRow, LinkStatus};

/// The state of a member's direct links, from its heartbeats.
#[derive(Clone, Debug, Default)]
pub(super) struct LinkReports {
    /// The last heartbeat that contained the full table of rows.
    table: Option<Reported>,
    /// The latest heartbeat, if it was a short one that lists only broken links.
    broken: Option<Reported>,
}

/// The links that one heartbeat reports.
#[derive(Clone, Debug)]
struct Reported {
    /// The arrival time of the heartbeat.
    at: Time,
    heard: Map<MemberKey, LinkReport>,
}

/// The state of one direct link, as reported by the member at its receiving end.
#[derive(Clone, Copy, Debug)]
struct LinkReport {
    /// Milliseconds since the last frame on the link, at most `u32::MAX`.
    silent_ms: u32,
    link: LinkStatus,
}

impl LinkReports {
    pub(super) fn handle_heartbeat(&mut self, at: Time, heartbeat: &Heartbeat) {
        let heard = heartbeat.rows.iter().take(INCARNATIONS_MAX).map(|row| {
            let silent_ms = u32::try_from(row.silent_ms).unwrap_or(u32::MAX);
            (row.member_id, LinkReport { silent_ms, link: row.link })
        });
        let reported = Some(Reported { at, heard: heard.collect() });
        if heartbeat.is_table {
            self.table = reported;
            self.broken = None;
        } else {
            self.broken = reported;
        }
    }

    /// Returns whether the member reported that it has no open session with `subject`.
    pub(super) fn is_cut_off(&self, subject: MemberKey) -> bool {
        self.last(subject).is_some_and(|(_, report)| report.link != LinkStatus::Open)
    }

    /// Returns what the last heartbeat says about `subject`, and when it arrived.
    fn last(&self, subject: MemberKey) -> Option<(Time, LinkReport)> {
        self.broken.as_ref().or(self.table.as_ref())?.get(subject)
    }
}

impl Reported {
    fn get(&self, subject: MemberKey) -> Option<(Time, LinkReport)> {
        Some((self.at, *self.heard.get(&subject)?))
    }
}

impl Members {
    /// Returns the links between all members that are up. Takes O(n² log n) time for n members.
    ///
    /// If both directions of a link failed within half a failure timeout of each other, both are
    /// reported as broken. Otherwise, only the direction that failed first is reported as broken.
    pub(in crate::membership) fn links(
        &self,
        now: Time,
        peers: &Peers,
        suspect_after: Duration,
    ) -> Vec<LinkView> {
        let present = self.current.keys().filter_map(|node| self.present(node));
        let up: Vec<&IncarnationRecord> = present.filter(|record| record.state.is_up()).collect();
        let silence = |link: &LinkView| link.silence.saturating_add(link.age);
        let between = |by, subject| self.link_between(now, (by, subject), peers, suspect_after);
        let mut links = Vec::new();
        for observer in &up {
            for subject in up.iter().filter(|subject| subject.member_id != observer.member_id) {
                let Some(mut link) = between(observer, subject) else { continue };
                let back = between(subject, observer).filter(|back| back.broken);
                let later = silence(&link).saturating_add(suspect_after);
                link.broken &= back.is_none_or(|back| silence(&back) < later);
                links.push(link);
            }
        }
        links
    }

    /// Returns whether `member` may still report the incarnation `member_id`.
    ///
    /// Full heartbeat tables omit retired incarnations. The result is therefore `false` once a
    /// table from `member` omits `member_id`, provided that the table arrived after the last
    /// heartbeat of `member_id`.
    pub(crate) fn may_mention(&self, member: &MemberId, member_id: &MemberId) -> bool {
        let table = self.record(member).and_then(|record| record.link_reports.table.as_ref());
        let heard = self.record(member_id).map_or(Time::ZERO, |record| record.heard);
        table.is_none_or(|table| table.at < heard || table.heard.contains_key(&member_id.key()))
    }

    /// Returns whether the last heartbeat of `node` implies an open session with `subject`.
    pub(crate) fn reaches(&self, node: &NodeId, subject: &MemberId) -> bool {
        let last = self.present(node).and_then(|record| record.link_reports.last(subject.key()));
        last.map_or_else(|| self.omits_rows(node), |(_, report)| report.link == LinkStatus::Open)
    }

    /// Returns whether the last heartbeat of `node` listed only broken links.
    pub(crate) fn omits_rows(&self, node: &NodeId) -> bool {
        self.present(node).is_some_and(|record| record.link_reports.broken.is_some())
    }

    /// Returns a heartbeat with all rows, starting with this node's own.
    pub(in crate::membership) fn table_heartbeat(
        &self,
        now: Time,
        own_counter: u64,
        peers: &Peers,
    ) -> Heartbeat {
        let others = self.incarnations.keys().filter(|key| self.own != Some(**key));
        let rows = self.own.iter().chain(others);
        let rows = rows.filter_map(|key| self.row(now, *key, own_counter, peers));
        Heartbeat { rows: rows.collect(), is_table: true }
    }

    /// Returns the rows of `table` about this node and its broken links. A down member keeps its
    /// row for one failure timeout, because peers that still consider it up need the report.
    pub(in crate::membership) fn shorten(
        &self,
        now: Time,
        table: &Heartbeat,
        timeouts: &Timeouts,
    ) -> Heartbeat {
        let rows = table.rows.iter().filter(|row| {
            let record = &self.incarnations[&row.member_id];
            let is_silent = timeouts.suspect_after() <= Duration::from_millis(row.silent_ms);
            let matters = record.state.is_up() || now.since(record.since) < timeouts.down_after();
            self.is_own(record) || matters && (is_silent || row.link != LinkStatus::Open)
        });
        Heartbeat { rows: rows.cloned().collect(), is_table: false }
    }

    /// Returns the row of the incarnation `member_id`, if it is alive, suspect or down.
    ///
    /// A member in the state `Returning` (it was down and sends heartbeats again) has no row. This
    /// node's copy of that member's journal may be outdated, and a row would announce the copy's
    /// version. A receiver would catch up only to that version, and so mark the member as up too
    /// early.
    pub(in crate::membership) fn row(
        &self,
        now: Time,
        member_id: MemberKey,
        own_counter: u64,
        peers: &Peers,
    ) -> Option<HeartbeatRow> {
        let record = self.incarnations.get(&member_id)?;
        let (counter, age, silent) = if self.is_own(record) {
            (own_counter, Duration::ZERO, Duration::ZERO)
        } else {
            (record.counter, now.since(record.heard), peers.silence(now, record.member_id.node()))
        };
        let in_ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let age_ms = in_ms(age);
        let silent_ms = in_ms(silent);
        let head = record.closed;
        let link = self.link(record, peers);
        let has_row = record.state.is_up() || record.state == Liveness::Down;
        has_row.then_some(HeartbeatRow { member_id, counter, age_ms, head, link, silent_ms })
    }

    fn link(&self, record: &IncarnationRecord, peers: &Peers) -> LinkStatus {
        if self.is_own(record) || peers.is_open(record.member_id.node()) {
            LinkStatus::Open
        } else if record.is_unreachable {
            LinkStatus::Refused
        } else {
            LinkStatus::Closed
        }
    }

    /// Returns the state of the direct link between the members `by` and `of`, as `by` sees it.
    /// Returns `None` if `by` has not reported the link.
    fn link_between(
        &self,
        now: Time,
        (by, of): (&IncarnationRecord, &IncarnationRecord),
        peers: &Peers,
        suspect_after: Duration,
    ) -> Option<LinkView> {
        let (session, silence, age) = if self.is_own(by) {
            (self.link(of, peers), peers.silence(now, of.member_id.node()), Duration::ZERO)
        } else {
            let reports = &by.link_reports;
            let key = of.member_id.key();
            // A short heartbeat omits working links, so fall back to the last full table for them.
            let works = |(_, report): &(Time, LinkReport)| {
                report.link == LinkStatus::Open
                    && u128::from(report.silent_ms) < suspect_after.as_millis()
            };
            let earlier = || reports.table.as_ref()?.get(key).filter(works);
            let (at, report) = reports.last(key).or_else(earlier)?;
            (report.link, Duration::from_millis(u64::from(report.silent_ms)), now.since(at))
        };
        // A member is suspect if its heartbeats arrive neither directly nor through other members.
        // If `of` is suspect, the fault lies with `of`, so the link does not count as broken.
        let is_silent = !self.is_own(of) && of.state == Liveness::Suspect;
        let broken = suspect_after <= silence && !is_silent;
        let observer = by.member_id.node().clone();
        let subject = of.member_id.node().clone();
        Some(LinkView { observer, subject, session, silence, age, broken })
    }
}
