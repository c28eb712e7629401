//! Bootstrap: the state that a new incarnation must receive before it acts as a member.
//!
//! Without the state of the other members, a joining node could register names that are already
//! taken, or start children that have ended. A joining node therefore waits for a digest from each
//! live member. The digest lists the journals that the member stores, with the latest version of
//! each. The bootstrap is complete when the node has copied each listed journal up to that version.
//!
//! No timeout ends the wait for the first complete copy. See `Readiness::is_bootstrapped`.

use core::time::Duration;

use crate::crdt::Version;
use crate::types::{Map, MemberId, NodeId, Set, Time};

/// The journals that a bootstrapping node still lacks.
#[derive(Clone, Debug)]
pub(crate) struct Bootstrap {
    /// The last time that the bootstrap made progress. Progress means that this node receives
    /// missing journal entries or a member's first digest.
    progressed: Time,
    /// One entry for each member that has sent a digest, even if the member is down by now.
    reports: Map<MemberId, Report>,
    /// The highest version of each journal that this node has waited for.
    announced: Map<MemberId, Version>,
    /// The nodes that this node need not wait for, because it already has their state.
    excused: Set<NodeId>,
}

/// What a member's digest has listed.
#[derive(Clone, Debug)]
struct Report {
    /// The version of the member's own journal.
    own_head: Version,
    /// The journals that this node must still copy, each with the version to reach.
    missing: Map<MemberId, Version>,
}

impl Bootstrap {
    pub(crate) fn new(now: Time) -> Self {
        Self { progressed: now, reports: Map::new(), announced: Map::new(), excused: Set::new() }
    }

    pub(crate) fn excusing(self, excused: Set<NodeId>) -> Self {
        Self { excused, ..self }
    }

    pub(crate) fn is_excused(&self, node: &NodeId) -> bool {
        self.excused.contains(node)
    }

    /// Handles a digest from `member`, with its own journal at `own_head`. `ahead` has the digest's
    /// journal versions that this node has not reached yet.
    ///
    /// A member's first digest determines the journal versions that this node must receive to
    /// complete its bootstrap. A later digest can only lower them.
    pub(crate) fn handle_digest(
        &mut self,
        now: Time,
        member: &MemberId,
        own_head: Version,
        ahead: Map<MemberId, Version>,
    ) {
        if let Some(report) = self.reports.get_mut(member) {
            report.own_head = report.own_head.min(own_head);
            report.missing.retain(|journal, wanted| {
                *wanted = ahead.get(journal).map_or(0, |head| *head.min(wanted));
                0 < *wanted
            });
            return;
        }
        self.progressed = now;
        for (journal, head) in &ahead {
            let announced = self.announced.get_or_default(journal.clone());
            *announced = *head.max(announced);
        }
        self.reports.insert(member.clone(), Report { own_head, missing: ahead });
    }

    pub(crate) fn handle_progress(&mut self, now: Time, journal: &MemberId) {
        if self.lacks(journal) {
            self.progressed = now;
        }
    }

    /// Records that this node has copied `journal` without gaps up to the version `head`.
    pub(crate) fn handle_closed(&mut self, journal: &MemberId, head: Version) {
        for Report { missing, .. } in self.reports.values_mut() {
            if missing.get(journal).is_some_and(|wanted| *wanted <= head) {
                missing.remove(journal);
            }
        }
    }

    /// Records that this node has dropped `journal` and will not fetch it.
    pub(crate) fn handle_forgotten(&mut self, journal: &MemberId) {
        self.handle_closed(journal, Version::MAX);
    }

    /// Drops the report of `member`, so that its next digest counts as the first.
    pub(crate) fn drop_report(&mut self, member: &MemberId) {
        self.reports.remove(member);
    }

    pub(crate) fn has_reported(&self, member: &MemberId) -> bool {
        self.reports.contains_key(member)
    }

    /// Returns whether this node has received a digest from `member`, and has copied all journals
    /// that the digest lists.
    pub(crate) fn has_all_from(&self, member: &MemberId) -> bool {
        self.reports.get(member).is_some_and(|report| report.missing.is_empty())
    }

    /// Iterates over the members for which [`has_all_from`](Self::has_all_from) is true, each with
    /// the version that its digest gave for its own journal.
    pub(crate) fn complete(&self) -> impl Iterator<Item = (&MemberId, Version)> {
        let complete = self.reports.iter().filter(|(_, report)| report.missing.is_empty());
        complete.map(|(member, report)| (member, report.own_head))
    }

    /// Iterates over the members whose digests list journal versions that this node still lacks.
    pub(crate) fn incomplete(&self) -> impl Iterator<Item = &MemberId> {
        let incomplete = self.reports.iter().filter(|(_, report)| !report.missing.is_empty());
        incomplete.map(|(member, _)| member)
    }

    /// Returns whether any digest lists a version of `journal` that this node has not reached.
    pub(crate) fn lacks(&self, journal: &MemberId) -> bool {
        self.reports.values().any(|report| report.missing.contains_key(journal))
    }

    /// Iterates over the journals that this node has waited for, each with the highest version.
    pub(crate) fn announced(&self) -> impl Iterator<Item = (&MemberId, Version)> {
        self.announced.iter().map(|(journal, head)| (journal, *head))
    }

    pub(crate) fn is_stuck(&self, now: Time, timeout: Duration) -> bool {
        timeout <= now.since(self.progressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;

    fn id(name: &str) -> MemberId {
        MemberId::new(NodeId::new(name).unwrap(), Incarnation { counter: 1, nonce: 1 })
    }

    fn reported(bootstrap: &mut Bootstrap, ms: u64, member: &str, journals: &[(&str, Version)]) {
        let ahead = journals.iter().map(|&(journal, head)| (id(journal), head));
        bootstrap.handle_digest(Time::from_millis(ms), &id(member), 1, ahead.collect());
    }

    #[test]
    fn member_is_complete_once_listed_journals_arrive() {
        let mut bootstrap = Bootstrap::new(Time::ZERO);
        assert!(!bootstrap.has_all_from(&id("a")), "it has sent no digest");
        reported(&mut bootstrap, 1, "a", &[("a", 7), ("b", 3)]);
        reported(&mut bootstrap, 1, "b", &[("b", 4)]);
        bootstrap.handle_closed(&id("a"), 6);
        bootstrap.handle_closed(&id("b"), 3);
        assert!(!bootstrap.has_all_from(&id("a")));
        bootstrap.handle_closed(&id("a"), 9);
        assert!(bootstrap.has_all_from(&id("a")));
        assert!(!bootstrap.has_all_from(&id("b")) && bootstrap.lacks(&id("b")));
        bootstrap.handle_closed(&id("b"), 4);
        assert!(bootstrap.has_all_from(&id("b")) && bootstrap.incomplete().count() == 0);
    }

    #[test]
    fn later_digests_only_remove_journals() {
        let mut bootstrap = Bootstrap::new(Time::ZERO);
        reported(&mut bootstrap, 1, "a", &[("a", 7), ("b", 3)]);
        reported(&mut bootstrap, 2, "a", &[("a", 9), ("c", 5)]);
        bootstrap.handle_closed(&id("a"), 7);
        assert!(
            bootstrap.has_all_from(&id("a")),
            "b was removed, and c was not in the first digest"
        );
    }

    #[test]
    fn dropped_reports_and_journals_are_not_awaited() {
        let mut bootstrap = Bootstrap::new(Time::ZERO);
        reported(&mut bootstrap, 1, "a", &[("x", 7)]);
        reported(&mut bootstrap, 1, "b", &[("x", 6), ("y", 1)]);
        bootstrap.drop_report(&id("a"));
        assert!(!bootstrap.has_all_from(&id("a")), "it must send another digest");
        bootstrap.handle_closed(&id("x"), 6);
        bootstrap.handle_forgotten(&id("y"));
        assert_eq!(bootstrap.incomplete().count(), 0);
    }

    #[test]
    fn bootstrap_is_stuck_without_missing_data() {
        let at = Time::from_millis;
        let timeout = Duration::from_millis(100);
        let mut bootstrap = Bootstrap::new(Time::ZERO);
        assert!(!bootstrap.is_stuck(at(99), timeout) && bootstrap.is_stuck(at(100), timeout));
        reported(&mut bootstrap, 50, "a", &[("a", 7)]);
        bootstrap.handle_progress(at(120), &id("b"));
        assert!(bootstrap.is_stuck(at(150), timeout), "b is not missing");
        bootstrap.handle_progress(at(120), &id("a"));
        assert!(!bootstrap.is_stuck(at(219), timeout) && bootstrap.is_stuck(at(220), timeout));
    }
}
