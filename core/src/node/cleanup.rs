//! Finds the entries of this node's journal that no member needs any more.
//!
//! The hard case is a *tombstone*: an entry that cancels entries in other journals. The end record
//! of a child cancels its specification, and a write of a shared entry cancels the writes that it
//! supersedes. If a cancelled entry outlived its tombstone, in some copy of a journal or in a delta
//! that is still in flight, a terminated child would run again or a deleted value would return.
//!
//! # The protocol
//!
//! A node that has tombstones to delete runs two *surveys*, in which every member answers with a
//! digest. A reply repeats the id of its survey, which proves that it was made after the survey
//! began. When it arrives is irrelevant: timers only decide when to ask again.
//!
//! 1. The first survey tells how much of this node's journal each member has *seen*, and where the
//!    member's own journal ends. This node waits until its copies have caught up with these ends.
//! 2. It then takes a *snapshot*: the heads of all its journals, and the tombstones that every
//!    member has seen and that cancel nothing in these journals.
//! 3. In the second survey, every member must confirm the snapshot. It holds exactly the same
//!    journals, those of members at the same or a later version, and those of stopped writers at
//!    the same version. And it has not dropped any journal since its first reply.
//!
//! A member that is behind is asked again. Any other difference, or a change of the members, starts
//! the protocol over. Members that are down block it until they return or are forgotten.
//!
//! # Why it is safe
//!
//! After its confirmation, no member holds or accepts a cancelled entry, in any kind of journal:
//!
//! * **The journal of a member.** A member that has seen the tombstone no longer adopts what it
//!   cancels, and the snapshot includes all that the member wrote before. So the journal is clean
//!   from the snapshot on. All copies have reached that version, and they ignore older deltas.
//! * **The journal of a stopped writer, if it is in the snapshot.** All members hold the same clean
//!   version, so none of them can have sent a later one.
//! * **Any other journal.** No member held it at its second reply or dropped it after the first, so
//!   a delta of it was sent before the first survey ended. Such a delta answers a request, and a
//!   node creates its copy before it asks. The receiver therefore either lists that copy in the
//!   second survey, or has deleted it and refuses the delta.
//!
//! A node that fetches entries from a member appears in that member's digests. So it either takes
//! part in the surveys, or it came after the confirmation and got clean copies. A node that has
//! left still passes on journals without being surveyed, so its peers hold back their replies until
//! it has disconnected. They also do so while an evicted or unlisted member hands over.
//!
//! A member that was removed or forgotten while it was down is not surveyed, so it can keep
//! cancelled entries. Nodes that know of its removal accept nothing from it. What the argument
//! cannot cover is that it passes these entries to a node that does not know, such as one that has
//! just started, or that it returns as a new incarnation. To the other members, the entries then
//! look like new ones from the other side of a partition. Telling them apart would need a record
//! that outlives the cleanup. A node that happens to remember the end records it again.
//!
//! One survey would not be enough, because a journal can pass from a member that has yet to reply
//! to one that already has. Two surveys with unchanged counters rule this out, as in Mattern,
//! "Algorithms for Distributed Termination Detection", Distributed Computing 2, 1987.

use alloc::vec::Vec;
use core::time::Duration;

use crate::conflicts::MergedLoser;
use crate::crdt::Version;
use crate::node::cluster::Cluster;
use crate::node::view::claim;
use crate::registry::Registry;
use crate::replication::retention::RetentionMark;
use crate::supervisor::{Child, Creation, End};
use crate::types::limits::ENDED_CHILDREN_MAX;
use crate::types::{
    Backoff, Blob, ChildKey, HybridClock, Map, MemberId, MemberKey, NodeId, Random, Set, Time,
};
use crate::wire::entry::{
    EndedEntry, Entry as _, EvictionEntry, GivenUpEntry, Key, MemberPhase, SharedKey,
};
use crate::wire::message::{Digest, DigestRow, Survey};

/// The backoff between survey attempts, which limits the traffic of a blocked cleanup.
const RETRY: Backoff = Backoff { min: Duration::from_millis(500), max: Duration::from_secs(8) };

/// The cleanup counts as stuck once down members have blocked it for this long.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// Decides when the tombstones in this node's journal can be deleted.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    retention: RetentionMark,
    phase: Phase,
    survey_id: u64,
    /// The members that are still to be asked in the current attempt.
    unasked: Vec<NodeId>,
    /// The number of survey attempts since tombstones were last deleted.
    attempts: u32,
    retry_at: Time,
    /// When all members were last up, or one of them was forgotten to unblock the cleanup.
    unblocked_at: Time,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    FirstSurvey(Map<MemberId, Report>),
    SecondSurvey(Snapshot),
}

/// A member's reply to the first survey.
#[derive(Debug)]
struct Report {
    /// The version of the member's copy of this node's journal.
    seen: Version,
    /// The version of the member's own journal.
    written: Version,
    dropped_journals: u64,
}

/// What this node held between the two surveys.
#[derive(Debug)]
struct Snapshot {
    /// The versions of the tombstones in this node's journal that will be deleted.
    tombstones: Set<Version>,
    heads: Map<MemberId, Version>,
    /// All members, including this node.
    members: Set<MemberId>,
    /// The members that have yet to confirm, each with its [`Report::dropped_journals`].
    unconfirmed: Map<MemberId, u64>,
}

impl Cleanup {
    /// Creates the cleanup of the empty journal of `me`.
    pub(super) fn new(now: Time, me: &MemberId) -> Self {
        // A late reply to an earlier incarnation of this node must not match any survey.
        Self { survey_id: me.key().0, unblocked_at: now, ..Self::default() }
    }

    /// Takes the next step of the protocol, and returns the tombstones that are safe to delete.
    /// The view of `cluster` must be up to date with its journals.
    pub(super) fn handle_heartbeat(&mut self, cluster: &Cluster<'_>) -> Vec<Key> {
        let expired = self.retention.handle_heartbeat(cluster.now, cluster.replication.head());
        let Some(me) = cluster.me.filter(|_| cluster.is_all_up()) else { return Vec::new() };
        self.unblocked_at = cluster.now;
        let mut unused = unused_tombstones(cluster, me, expired);
        match &self.phase {
            Phase::Idle => {
                if unused.next().is_some() {
                    self.enter(Phase::FirstSurvey(Map::new()));
                }
            }
            Phase::FirstSurvey(reports) => {
                if let Some(snapshot) = Snapshot::take(cluster, reports, unused) {
                    self.begin_second_survey(cluster.now, snapshot);
                }
            }
            Phase::SecondSurvey(snapshot) => {
                if snapshot.members != members(cluster) {
                    self.enter(Phase::Idle);
                } else if snapshot.unconfirmed.is_empty() {
                    let safe = unused.filter(|(version, _)| snapshot.tombstones.contains(version));
                    let keys = safe.map(|(_, key)| key).collect();
                    self.enter(Phase::Idle);
                    self.attempts = 0;
                    self.retry_at = cluster.now;
                    return keys;
                }
            }
        }
        Vec::new()
    }

    /// Returns the members to ask now, each with the id of the survey. Digests grow with the
    /// cluster, so in a large one a survey is spread over many heartbeats.
    pub(super) fn poll_requests(
        &mut self,
        cluster: &Cluster<'_>,
        random: &mut Random,
    ) -> Vec<(NodeId, u64)> {
        if self.unasked.is_empty() && self.retry_at <= cluster.now && cluster.is_all_up() {
            let awaited = cluster.connected_peers().filter(|member| self.awaits(member));
            self.unasked = awaited.map(|member| member.node().clone()).collect();
        }
        if self.unasked.is_empty() {
            return Vec::new();
        }
        let rows = cluster.replication.writers().count();
        let batch = cluster.config.tuning.heartbeat_rows.div_ceil(rows).max(1);
        let asked = self.unasked.split_off(self.unasked.len().saturating_sub(batch));
        if self.unasked.is_empty() {
            self.attempts = self.attempts.saturating_add(1);
            self.retry_at = cluster.now + RETRY.delay(self.attempts, random);
        }
        asked.into_iter().map(|node| (node, self.survey_id)).collect()
    }

    /// Handles a digest of `from`, if it replies to the current survey.
    pub(super) fn handle_digest(&mut self, me: &MemberId, from: &MemberId, digest: &Digest) {
        let Some(Survey::Reply { id, dropped_journals }) = digest.survey else { return };
        if id != self.survey_id {
            return;
        }
        match &mut self.phase {
            Phase::Idle => (),
            Phase::FirstSurvey(reports) => {
                let head = |writer: &MemberId| {
                    let row = digest.rows.iter().find(|row| row.member_id == *writer);
                    row.map_or(0, |row| row.head)
                };
                let report = Report { seen: head(me), written: head(from), dropped_journals };
                // A member that keeps restarting must not pile up reports.
                reports.retain(|member, _| member.node() != from.node());
                reports.insert(from.clone(), report);
            }
            Phase::SecondSurvey(snapshot) => {
                let Some(&dropped_before) = snapshot.unconfirmed.get(from) else { return };
                if dropped_journals != dropped_before || !snapshot.covers(&digest.rows) {
                    self.enter(Phase::Idle);
                } else if digest.rows.iter().all(|row| snapshot.is_reached_by(row)) {
                    snapshot.unconfirmed.remove(from);
                }
            }
        }
    }

    /// Returns whether too many records of ended children have piled up. Deleting them needs a
    /// reply from every member, and down members send none. So the node must then forget the down
    /// member that has been silent for longest.
    pub(super) fn must_forget_member(&mut self, cluster: &Cluster<'_>) -> bool {
        let is_stuck = self.unblocked_at + STUCK_AFTER <= cluster.now;
        let has_too_many = ENDED_CHILDREN_MAX < cluster.children.ended().len();
        let must_forget = is_stuck && (has_too_many || cluster.is_full_of_ends());
        if must_forget {
            self.unblocked_at = cluster.now;
        }
        must_forget
    }

    fn begin_second_survey(&mut self, now: Time, snapshot: Snapshot) {
        if snapshot.tombstones.is_empty() {
            return self.enter(Phase::Idle);
        }
        self.enter(Phase::SecondSurvey(snapshot));
        self.retry_at = now;
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.survey_id = self.survey_id.wrapping_add(1);
        self.unasked.clear();
    }

    fn awaits(&self, member: &MemberId) -> bool {
        match &self.phase {
            Phase::Idle => false,
            Phase::FirstSurvey(reports) => !reports.contains_key(member),
            Phase::SecondSurvey(snapshot) => snapshot.unconfirmed.contains_key(member),
        }
    }
}

impl Snapshot {
    /// Returns `None` until all members have reported, and this node has what they had written.
    fn take(
        cluster: &Cluster<'_>,
        reports: &Map<MemberId, Report>,
        unused: impl Iterator<Item = (Version, Key)>,
    ) -> Option<Self> {
        let replication = cluster.replication;
        if replication.has_departed_peer() {
            return None;
        }
        let mut seen = replication.head();
        let mut unconfirmed = Map::new();
        for member in cluster.others() {
            let report = reports.get(member)?;
            if replication.closed_head(member) < report.written {
                return None;
            }
            seen = seen.min(report.seen);
            unconfirmed.insert(member.clone(), report.dropped_journals);
        }
        let versions = unused.map(|(version, _)| version);
        let head = |writer: &MemberId| (writer.clone(), replication.closed_head(writer));
        Some(Self {
            tombstones: versions.filter(|version| *version <= seen).collect(),
            heads: replication.writers().map(head).collect(),
            members: members(cluster),
            unconfirmed,
        })
    }

    /// Returns whether `rows` list the same journals as the snapshot, with no later version of any
    /// stopped writer's journal.
    fn covers(&self, rows: &[DigestRow]) -> bool {
        let is_covered = |row: &DigestRow| {
            let Some(&head) = self.heads.get(&row.member_id) else { return false };
            self.members.contains(&row.member_id) || row.head <= head
        };
        self.heads.len() <= rows.len() && rows.iter().all(is_covered)
    }

    fn is_reached_by(&self, row: &DigestRow) -> bool {
        self.heads.get(&row.member_id).is_none_or(|head| *head <= row.head)
    }
}

fn members(cluster: &Cluster<'_>) -> Set<MemberId> {
    cluster.membership.table().not_forgotten().cloned().collect()
}

/// Iterates over the tombstones in the journal of `me` that cancel nothing in any journal on this
/// node, each with its version. Skips tombstones of shared entries that are newer than the version
/// `expired`, because they are still within their retention period.
fn unused_tombstones<'a>(
    cluster: &'a Cluster<'a>,
    me: &'a MemberId,
    expired: Version,
) -> impl Iterator<Item = (Version, Key)> {
    let with_version = move |key| Some((cluster.version_of(me, &key)?, key));
    let ends = cluster.children.ended().flat_map(move |(key, child)| {
        let own = child.generations.ends().iter().filter(move |end| end.journals().contains(me));
        let unused = own.filter(move |end| !is_end_needed(cluster, key, child, end));
        unused.map(move |end| Key::Ended(key.0, key.1, end.generation()))
    });
    let writes = cluster.shared_entries.unused_tombstones(me).filter_map(with_version);
    ends.filter_map(with_version).chain(writes.filter(move |(version, _)| *version <= expired))
}

/// Iterates over the ends that no journal records any more, although a member that is up has a
/// specification which they cancel. This node must write them again.
///
/// The cleanup cannot cause that, but a member that it did not survey can. Only the nodes that had
/// both entries at once remember the end, so they would disagree with all others forever.
pub(super) fn lapsed_ends<'a>(
    cluster: &'a Cluster<'a>,
) -> impl Iterator<Item = (Key, &'a EndedEntry)> {
    let is_held = |creation: &&Creation| {
        creation.journal().is_some_and(|journal| cluster.membership.table().is_visible(journal))
    };
    cluster.children.ended().filter_map(move |(key, child)| {
        let mut held = child.generations.creations().iter().filter(is_held);
        let end = held.find_map(|creation| {
            let mut ends = child.generations.recorded_ends(creation.generation());
            let is_recorded = ends.any(|end| !end.journals().is_empty());
            child.generations.end_of(creation.generation()).filter(|_| !is_recorded)
        })?;
        Some((Key::Ended(key.0, key.1, end.generation()), end.entry()))
    })
}

/// Returns whether an entry still mentions a generation of `child` that `end` covers.
fn is_end_needed(cluster: &Cluster<'_>, key: &ChildKey, child: &Child, end: &End) -> bool {
    let is_covered =
        |generation| end.covers(generation) && !child.generations.has_outlived(generation, end);
    child.generations.creations().iter().map(Creation::generation).any(is_covered)
        || child.claims.iter().any(|claim| is_covered(claim.entry.generation()))
        // A member that learns of a nested child late needs the end of the parent.
        || cluster.children.nested_in(key, is_covered).next().is_some()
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

/// Returns the obsolete decisions in this node's journal.
///
/// An eviction is obsolete once it is `forget_after` old, and this node has forgotten the evicted
/// incarnation. Its age comes from the wall clock, because all members may have restarted since.
/// The record that a node has given a child up ([`SharedKey::GivenUp`]) is obsolete once the child
/// has ended. Without a restart budget, it also is if the child does not run after the longest
/// backoff, so that the child tries this node again.
pub(super) fn obsolete_decisions(
    cluster: &Cluster<'_>,
    me: &MemberId,
    clock: &HybridClock,
) -> Vec<SharedKey> {
    let is_obsolete = |(key, value): &(&SharedKey, &Blob)| match key {
        SharedKey::Evicted(node) => {
            let entry = EvictionEntry::decode(value);
            let written = cluster.shared_entries.last_written(key);
            cluster.presence == MemberPhase::Active
                && written.is_some_and(|stamp| cluster.config.forget_after <= clock.age(stamp))
                && entry.is_some_and(|entry| !cluster.membership.remembers(node, entry.incarnation))
        }
        SharedKey::GivenUp(scope, child, _) => {
            let child = cluster.children.child(&(*scope, *child));
            let entry = GivenUpEntry::decode(value);
            let written = cluster.shared_entries.last_written(key);
            let may_retry = |child: &Child| {
                child.settings().is_some_and(|spec| spec.budget.is_none())
                    && !child.active_claims().any(|claim| claim.entry.running)
                    && written.is_some_and(|stamp| cluster.config.max_backoff <= clock.age(stamp))
            };
            child.zip(entry).is_some_and(|(child, entry)| {
                !child.generations.is_active(entry.generation) || may_retry(child)
            })
        }
        SharedKey::Meta(..)
        | SharedKey::Members
        | SharedKey::MovesPaused(_)
        | SharedKey::Cordon(_)
        | SharedKey::Rollout(_)
        | SharedKey::Given(..) => false,
    };
    let obsolete = cluster.shared_entries.values().filter(is_obsolete).map(|(key, _)| key);
    obsolete.filter(|key| cluster.shared_entries.is_held_by(me, key)).cloned().collect()
}

#[cfg(test)]
mod tests;
