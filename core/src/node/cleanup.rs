//! Finds the entries of this node's journal that no member needs any more.

use alloc::vec::Vec;
use core::time::Duration;

use crate::conflicts::MergedLoser;
use crate::crdt::Version;
use crate::node::cluster::Cluster;
use crate::node::view::claim;
use crate::processes::Registry;
use crate::replication::retention::RetentionMark;
use crate::supervisor::{Creation, End};
use crate::types::limits::ENDED_CHILDREN_MAX;
use crate::types::{Blob, MemberId, MemberKey, NodeId, Time};
use crate::wire::entry::{Entry as _, EvictionEntry, GivenUpEntry, Key, Presence, SharedKey};

/// Tracks which versions of this node's journal are old enough for deletions.
#[derive(Debug, Default)]
#[cfg_attr(feature = "flight", derive(serde::Serialize, serde::Deserialize))]
pub(super) struct Cleanup {
    mark: RetentionMark,
    round: Round,
    /// The time at which the watermark last advanced or was reset.
    advanced_at: Time,
    /// The last time at which this node lacked a journal that another member had.
    unshared_until: Time,
}

/// A step toward the next *watermark*, a version of this node's journal. The node can delete the
/// record of a child's end from its journal once the watermark has reached the record's version.
///
/// All members have this node's journal up to the watermark. They also have every entry that a
/// member wrote before its own copy reached the watermark. So no outdated entry that could restart
/// an ended child is still in transit.
///
/// The watermark advances in rounds. In each round, every member must acknowledge this node's
/// journal, then send a heartbeat, and then acknowledge all journals. An unresponsive member blocks
/// the watermark until this node forgets that member.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "flight", derive(serde::Serialize, serde::Deserialize))]
enum Round {
    #[default]
    Idle,
    /// Waits until every member holds this node's journal up to the version in `own`.
    AwaitingAcks { own: Version },
    /// Waits until every member has sent a heartbeat after the time `since`. At that time, all
    /// members held this node's journal up to version `own`.
    AwaitingHeartbeats { own: Version, since: Time },
    /// Waits until every member holds each journal up to the version that `heads` lists for it.
    AwaitingOtherJournals { own: Version, heads: Vec<(MemberId, Version)> },
}

/// The watermark counts as stuck if it has not advanced for this long. It normally advances much
/// more often.
const STUCK_AFTER: Duration = Duration::from_secs(60);

impl Cleanup {
    pub(super) fn new(now: Time) -> Self {
        Self { advanced_at: now, unshared_until: now, ..Self::default() }
    }

    /// Handles a new incarnation of this node, which starts with an empty journal.
    pub(super) fn handle_new_journal(&mut self, now: Time) {
        *self = Self { unshared_until: self.unshared_until, ..Self::new(now) };
    }

    /// Returns the records of ended children that the node must delete, and the version up to which
    /// it may remove the deletion markers of shared entries.
    pub(super) fn handle_heartbeat(&mut self, cluster: &Cluster<'_>) -> (Vec<Key>, Version) {
        // Another member may have a journal that this node lacks. That journal could bring back a
        // deleted value or an ended child. While such a journal exists, keep the records of
        // deletions and ended children.
        let is_all_shared = self.is_all_shared(cluster);
        let old = self.mark.handle_heartbeat(cluster.now, cluster.replication.head());
        let old = if is_all_shared { old } else { 0 };
        let seen = self.advance_watermark(cluster);
        let ends = seen.filter(|_| is_all_shared).map(|seen| unused_ends(cluster, seen));
        (ends.unwrap_or_default(), old)
    }

    /// Returns whether too many records of ended children have piled up. Deleting them needs an
    /// acknowledgement from every member, and down members send none. So the node must then forget
    /// the down member that has been silent for longest, and the watermark begins again.
    pub(super) fn must_forget_member(&mut self, cluster: &Cluster<'_>) -> bool {
        let is_stuck = self.advanced_at + STUCK_AFTER <= cluster.now;
        let has_too_many = ENDED_CHILDREN_MAX < cluster.children.ended().len();
        // In a large cluster, a round can take that long although all members are up.
        let must_forget =
            is_stuck && !cluster.is_all_up() && (has_too_many || cluster.is_full_of_ends());
        if must_forget {
            self.round = Round::Idle;
            self.advanced_at = cluster.now;
        }
        must_forget
    }

    /// Returns a member of a large cluster if its next digest would help to delete the records of
    /// ended children. To hear from all members by chance would take many minutes.
    pub(super) fn missing_digest(&self, cluster: &Cluster<'_>) -> Option<NodeId> {
        if cluster.children.ended().len() == 0 || !cluster.is_all_up() {
            return None;
        }
        let heard = |member| (cluster.replication.holds_all_listed_by(member), member.node());
        let (at, node) = cluster.connected_peers().map(heard).min()?;
        let is_old = at <= Some(self.in_transit_until(cluster));
        (is_old && cluster.membership.table().omits_rows(node)).then(|| node.clone())
    }

    /// Returns whether this node has every journal that the other members have.
    ///
    /// If a member's digest lists a journal that this node lacks, the result is `false`. It stays
    /// `false` until one failure timeout has passed and every other member has then sent a digest.
    /// This delay lets journals in transit arrive, because digests do not list them. Such a journal
    /// can reach a member after all others have deleted it.
    fn is_all_shared(&mut self, cluster: &Cluster<'_>) -> bool {
        let others = cluster.others();
        let heard: Option<Vec<Time>> =
            others.map(|member| cluster.replication.holds_all_listed_by(member)).collect();
        let Some(heard) = heard else {
            self.unshared_until = cluster.now;
            return false;
        };
        let since = self.in_transit_until(cluster);
        heard.into_iter().all(|at| since < at)
    }

    fn in_transit_until(&self, cluster: &Cluster<'_>) -> Time {
        self.unshared_until + cluster.config.failure_timeout + cluster.membership.lag().round_trip()
    }

    /// Takes the next step in computing a new watermark. After the last step, returns the journal
    /// version up to which this node can delete its records of ended children. Runs at every
    /// heartbeat.
    fn advance_watermark(&mut self, cluster: &Cluster<'_>) -> Option<Version> {
        let me = cluster.me?;
        let is_heard = |member: &MemberId, since: Time| {
            let silence = cluster.membership.table().silence(member, cluster.now);
            silence.is_some_and(|silence| since + silence < cluster.now)
        };
        let next = match &self.round {
            Round::Idle => Round::AwaitingAcks { own: cluster.replication.head() },
            &Round::AwaitingAcks { own } if cluster.is_everywhere(me, own) => {
                Round::AwaitingHeartbeats { own, since: cluster.now }
            }
            &Round::AwaitingHeartbeats { own, since }
                if cluster.others().all(|member| is_heard(member, since)) =>
            {
                let replication = cluster.replication;
                let head = |writer: &MemberId| {
                    replication.closed_head(writer).max(replication.acked(writer, writer))
                };
                let heads = replication.writers().map(|writer| (writer.clone(), head(writer)));
                Round::AwaitingOtherJournals { own, heads: heads.collect() }
            }
            Round::AwaitingOtherJournals { own, heads }
                if heads.iter().all(|(journal, head)| cluster.is_everywhere(journal, *head)) =>
            {
                let mark = *own;
                self.round = Round::Idle;
                self.advanced_at = cluster.now;
                return Some(mark);
            }
            Round::AwaitingAcks { .. }
            | Round::AwaitingHeartbeats { .. }
            | Round::AwaitingOtherJournals { .. } => return None,
        };
        self.round = next;
        None
    }
}

/// Returns each `Ended` record in this node's journal for which no other entry mentions a
/// generation that it covers. Records up to version `seen` are safe to delete (see `Round`). A
/// newer record must stay. Without it, an outdated entry that is still in transit could start the
/// child again.
fn unused_ends(cluster: &Cluster<'_>, seen: Version) -> Vec<Key> {
    let Some(me) = cluster.me else { return Vec::new() };
    let children = cluster.children;
    let mut unused = Vec::new();
    for (key, child) in children.ended() {
        let is_needed = |end: &End| {
            let specified = child.generations.creations().iter().map(Creation::generation);
            let mut generations =
                specified.chain(child.claims.iter().map(|claim| claim.entry.generation()));
            // A member that learns of a nested child late needs the end of the parent.
            generations.any(|generation| end.covers(generation))
                || children.nested_in(key, |generation| end.covers(generation)).next().is_some()
        };
        for end in child.generations.ends().iter().filter(|end| end.journals().contains(me)) {
            let record = Key::Ended(key.0, key.1, end.generation());
            if cluster.version_of(me, &record).is_some_and(|at| at <= seen) && !is_needed(end) {
                unused.push(record);
            }
        }
    }
    unused
}

/// Returns whether the record that a local winner has merged the state of the process `number` of
/// `loser` must stay. It is needed while the loser still claims the contested child or name.
///
/// Once the winner has exited, the record stays only until the loser's node has received it.
/// Otherwise the record could stay forever: a loser that has not learned of the merge restarts,
/// and may keep its claim.
pub(super) fn is_merge_needed(
    cluster: &Cluster<'_>,
    registry: &Registry,
    (loser, number): (MemberKey, u64),
    merged_loser: &MergedLoser,
) -> bool {
    let Some(me) = cluster.me else { return true };
    let replication = cluster.replication;
    let is_loser = |member: &&MemberId| member.key() == loser && !cluster.view.has_stopped(member);
    let Some(incarnation) = replication.writers().find(is_loser) else { return false };
    let has_exited = !registry.is_running(merged_loser.winner)
        && !cluster.supervisor.runs().instances().is_present(merged_loser.winner);
    let key = Key::Merged(loser, number).encode();
    let version = replication.journal(me).and_then(|own| own.version(&key));
    if has_exited && version.is_some_and(|at| at <= replication.acked(me, incarnation)) {
        return false;
    }
    let value = replication.value(incarnation, &merged_loser.claim);
    let Some(key) = Key::decode(&merged_loser.claim) else { return false };
    let Some(value) = value else { return false };
    claim(incarnation, &key, value)
        .is_some_and(|(_, claimant)| claimant.rank.process.number == number)
}

/// Returns the obsolete decisions in this node's journal. An eviction is
/// obsolete once the evicted incarnation can no longer reappear. The record of an exceeded
/// restart budget ([`SharedKey::GivenUp`]) is obsolete once its child has ended.
pub(super) fn obsolete_decisions(cluster: &Cluster<'_>, me: &MemberId) -> Vec<SharedKey> {
    let is_obsolete = |(key, value): &(&SharedKey, &Blob)| match key {
        SharedKey::Evicted(node) => {
            let entry = EvictionEntry::decode(value);
            cluster.presence == Presence::Active
                && entry.is_some_and(|entry| !cluster.membership.remembers(node, entry.incarnation))
        }
        SharedKey::GivenUp(scope, child, _) => {
            let child = cluster.children.child(&(*scope, *child));
            let entry = GivenUpEntry::decode(value);
            child
                .zip(entry)
                .is_some_and(|(child, entry)| !child.generations.is_active(entry.generation))
        }
        SharedKey::Meta(..)
        | SharedKey::Members
        | SharedKey::MovesPaused(_)
        | SharedKey::Cordon(_)
        | SharedKey::Rollout(_) => false,
    };
    let obsolete = cluster.shared_entries.values().filter(is_obsolete).map(|(key, _)| key);
    obsolete.filter(|key| cluster.shared_entries.is_held_by(me, key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::{founder, member};

    #[test]
    fn watermark_takes_four_heartbeats_and_waits_for_a_silent_member() {
        let mut node = founder();
        let mut cleanup = Cleanup::new(Time::ZERO);
        let marks = [(); 4].map(|()| cleanup.advance_watermark(&node.cluster()));
        assert_eq!(marks, [None, None, None, Some(node.replication.head())]);

        assert!(node.membership.handle_known_incarnation(&member(1, 1), Duration::ZERO));
        assert_eq!([(); 9].map(|()| cleanup.advance_watermark(&node.cluster())), [None; 9]);
    }
}
