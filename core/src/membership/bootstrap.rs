//! Bootstrap: the state that a new incarnation must receive before it acts as a member.
//!
//! Without the state of the other members, a joining node could register names that are already
//! taken, or start children that have ended. A joining node therefore waits for a digest from each
//! live member. The digest lists the journals that the member stores, with the latest version of
//! each. The bootstrap is complete when the node has copied each listed journal up to that version.
//!
//! The bootstrap always ends. If a member goes down, the node stops waiting for that member's
//! digest. The node also stops waiting for any journal that only the down member listed. If the
//! node receives none of the missing data for a whole failure timeout, it completes the bootstrap
//! without that data.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::crdt::Version;
use crate::types::{Map, MemberId, Time};

/// The journals that a bootstrapping node still lacks.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Bootstrap {
    /// The last time that the bootstrap made progress. Progress means that this node receives
    /// missing journal entries or a member's first digest.
    progressed: Time,
    /// One entry for each member that has sent a digest. The entry lists the journals that this
    /// node must still copy, each with the version to reach.
    missing: Map<MemberId, Map<MemberId, Version>>,
}

impl Bootstrap {
    pub(crate) fn new(now: Time) -> Self {
        Self { progressed: now, missing: Map::new() }
    }

    /// Handles a digest from `member`. `ahead` yields the digest's journal versions that this node
    /// has not reached yet. `names` tests whether the digest lists a given journal.
    ///
    /// A member's first digest determines the journal versions that this node must receive to
    /// complete its bootstrap. A later digest has only one effect: if it no longer lists a journal,
    /// this node stops waiting for that journal.
    pub(crate) fn handle_digest(
        &mut self,
        now: Time,
        member: &MemberId,
        ahead: impl Iterator<Item = (MemberId, Version)>,
        names: impl Fn(&MemberId) -> bool,
    ) {
        if let Some(missing) = self.missing.get_mut(member) {
            missing.retain(|journal, _| names(journal));
        } else {
            self.progressed = now;
            self.missing.insert(member.clone(), ahead.collect());
        }
    }

    /// Records that new data of `journal` has arrived.
    pub(crate) fn handle_progress(&mut self, now: Time, journal: &MemberId) {
        if self.missing.values().any(|missing| missing.contains_key(journal)) {
            self.progressed = now;
        }
    }

    /// Records that this node has copied `journal` without gaps up to the version `head`.
    pub(crate) fn handle_closed(&mut self, journal: &MemberId, head: Version) {
        for missing in self.missing.values_mut() {
            if missing.get(journal).is_some_and(|wanted| *wanted <= head) {
                missing.remove(journal);
            }
        }
    }

    /// Records that this node has dropped `journal` and will not fetch it.
    pub(crate) fn handle_forgotten(&mut self, journal: &MemberId) {
        self.handle_closed(journal, Version::MAX);
    }

    pub(crate) fn handle_down(&mut self, member: &MemberId) {
        self.missing.remove(member);
    }

    pub(crate) fn has_reported(&self, member: &MemberId) -> bool {
        self.missing.contains_key(member)
    }

    /// Returns whether this node has received a digest from `member`, and has copied all journals
    /// that the digest lists.
    pub(crate) fn has_all_from(&self, member: &MemberId) -> bool {
        self.missing.get(member).is_some_and(Map::is_empty)
    }

    /// Returns whether this node has copied all journals that the received digests list.
    pub(crate) fn has_all(&self) -> bool {
        self.missing.values().all(Map::is_empty)
    }

    /// Returns whether the bootstrap has made no progress for the duration `patience`.
    pub(crate) fn is_stuck(&self, now: Time, patience: Duration) -> bool {
        patience <= now.since(self.progressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Incarnation;
    use crate::types::NodeId;

    fn incarnation(name: &str) -> MemberId {
        MemberId::new(NodeId::new(name).unwrap(), Incarnation { counter: 1, nonce: 1 })
    }

    fn at(millis: u64) -> Time {
        Time::ZERO + Duration::from_millis(millis)
    }

    fn reported(bootstrap: &mut Bootstrap, now: Time, member: &str, journals: &[(&str, Version)]) {
        let ahead = journals.iter().map(|&(journal, head)| (incarnation(journal), head));
        let names =
            |journal: &MemberId| journals.iter().any(|&(named, _)| incarnation(named) == *journal);
        bootstrap.handle_digest(now, &incarnation(member), ahead, names);
    }

    #[test]
    fn member_is_complete_once_listed_journals_arrive() {
        let mut bootstrap = Bootstrap::new(at(0));
        assert!(!bootstrap.has_all_from(&incarnation("a")), "it has sent no digest");
        reported(&mut bootstrap, at(1), "a", &[("a", 7), ("b", 3)]);
        reported(&mut bootstrap, at(1), "b", &[("b", 4)]);
        bootstrap.handle_closed(&incarnation("a"), 6);
        bootstrap.handle_closed(&incarnation("b"), 3);
        assert!(!bootstrap.has_all_from(&incarnation("a")));
        bootstrap.handle_closed(&incarnation("a"), 9);
        assert!(bootstrap.has_all_from(&incarnation("a")));
        assert!(!bootstrap.has_all_from(&incarnation("b")) && !bootstrap.has_all());
        bootstrap.handle_closed(&incarnation("b"), 4);
        assert!(bootstrap.has_all_from(&incarnation("b")) && bootstrap.has_all());
    }

    #[test]
    fn later_digests_only_remove_journals() {
        let mut bootstrap = Bootstrap::new(at(0));
        reported(&mut bootstrap, at(1), "a", &[("a", 7), ("b", 3)]);
        reported(&mut bootstrap, at(2), "a", &[("a", 9), ("c", 5)]);
        bootstrap.handle_closed(&incarnation("a"), 7);
        assert!(
            bootstrap.has_all_from(&incarnation("a")),
            "b was removed, and c was not in the first digest"
        );
    }

    #[test]
    fn stopped_members_and_dropped_journals_are_not_awaited() {
        let mut bootstrap = Bootstrap::new(at(0));
        reported(&mut bootstrap, at(1), "a", &[("x", 7)]);
        reported(&mut bootstrap, at(1), "b", &[("x", 6), ("y", 1)]);
        bootstrap.handle_down(&incarnation("a"));
        assert!(!bootstrap.has_all_from(&incarnation("a")), "it must send another digest");
        bootstrap.handle_closed(&incarnation("x"), 6);
        bootstrap.handle_forgotten(&incarnation("y"));
        assert!(bootstrap.has_all());
    }

    #[test]
    fn bootstrap_is_stuck_without_missing_data() {
        let patience = Duration::from_millis(100);
        let mut bootstrap = Bootstrap::new(at(0));
        assert!(!bootstrap.is_stuck(at(99), patience) && bootstrap.is_stuck(at(100), patience));
        reported(&mut bootstrap, at(50), "a", &[("a", 7)]);
        bootstrap.handle_progress(at(120), &incarnation("b"));
        assert!(bootstrap.is_stuck(at(150), patience), "b is not missing");
        bootstrap.handle_progress(at(120), &incarnation("a"));
        assert!(!bootstrap.is_stuck(at(219), patience) && bootstrap.is_stuck(at(220), patience));
    }
}
