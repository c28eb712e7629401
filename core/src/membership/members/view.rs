//! Queries on the table of members.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{MemberStatus, MemberView};
use crate::crdt::Version;
use crate::membership::Familiarity;
use crate::membership::members::{IncarnationRecord, Liveness, Members};
use crate::membership::timeouts::Timeouts;
use crate::quorum::Observation;
use crate::resolution::Side;
use crate::ring::Weight;
use crate::types::{Incarnation, MemberId, MemberKey, NodeId, Set, Sort as _, Time};
use crate::wire::entry::{MemberEntry, MemberPhase};

/// Members that go silent within this time of each other count as lost in the same fault.
const WAVE_GAP: Duration = Duration::from_secs(20);

impl Members {
    /// Returns the current incarnation of this node, or `None` before it has joined.
    pub(crate) fn own(&self) -> Option<&MemberId> {
        self.own.map(|own| &self.incarnations[&own].member_id)
    }

    /// Returns the current incarnation of this node, or [`Incarnation::NONE`] before it has joined.
    /// The envelope of each outgoing message carries this value.
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.own().map_or(Incarnation::NONE, MemberId::incarnation)
    }

    /// Iterates over the members, this node included, in the order of their ids. Omits members that
    /// have left, and members that this node has forgotten.
    pub(crate) fn members(&self) -> impl Iterator<Item = (&NodeId, MemberView)> {
        self.current.keys().filter_map(|node| Some((node, self.member(node)?)))
    }

    /// Returns a view of the member `node`. Returns `None` if `node` has not joined or has left, or
    /// if this node has forgotten it.
    pub(crate) fn member(&self, node: &NodeId) -> Option<MemberView> {
        let record = self.present(node)?;
        let entry = record.entry.as_ref();
        Some(MemberView {
            node: node.clone(),
            incarnation: record.member_id.incarnation(),
            address: entry.map(|entry| entry.address.clone()),
            status: record.status()?,
            role: record.role,
            kinds: entry.map(|entry| entry.kinds.clone()).unwrap_or_default(),
            methods: entry.map(|entry| entry.methods.clone()).unwrap_or_default(),
            labels: entry.map(|entry| entry.labels.clone()).unwrap_or_default(),
            full: entry.is_some_and(|entry| entry.is_full),
            weight: entry.map_or(Weight::DEFAULT, |entry| entry.weight),
            fitness: entry.map(|entry| entry.fitness.clone()).unwrap_or_default(),
            namespaces: entry.map(|entry| entry.namespaces.clone()).unwrap_or_default(),
        })
    }

    /// Returns the members from which quorums are computed, in the order of their ids. If operators
    /// have set a member list, only listed nodes count toward a quorum. The result includes listed
    /// nodes that this node has never seen.
    pub(crate) fn seen(&self, listed: Option<&BTreeSet<NodeId>>) -> Vec<(NodeId, Observation)> {
        let nodes = self.current.keys().chain(listed.into_iter().flatten());
        let nodes: Set<&NodeId> = nodes.collect();
        let seen = |node: &NodeId| {
            let is_listed = listed.is_none_or(|listed| listed.contains(node));
            let record = self.present(node).filter(|record| record.state != Liveness::Retired);
            let is_expected = listed.is_some() && is_listed;
            let Some(record) = record else {
                return is_expected.then(|| (node.clone(), Observation::DOWN));
            };
            let mut observation = if record.state == Liveness::Suspect {
                Observation::SUSPECT
            } else if record.state.is_up() {
                Observation::ALIVE
            } else {
                Observation::DOWN
            };
            // Assume that a member is still joining until its `MemberEntry` arrives.
            if record.entry.is_none() || record.is_bootstrapping() {
                observation = observation.joining();
            }
            if record.is_leaving() {
                observation = observation.leaving();
            }
            if !is_listed || !record.role.counts() {
                observation = observation.uncounted();
            }
            Some((node.clone(), observation))
        };
        nodes.into_iter().filter_map(seen).collect()
    }

    /// Returns the latest known incarnation of `node`, even if it is down or has left.
    pub(crate) fn current(&self, node: &NodeId) -> Option<&MemberId> {
        self.present(node).map(|record| &record.member_id)
    }

    pub(crate) fn by_key(&self, key: MemberKey) -> Option<&MemberId> {
        self.incarnations.get(&key).map(|record| &record.member_id)
    }

    /// Returns the current incarnation of `node`, or [`Incarnation::NONE`] if there is none.
    pub(in crate::membership) fn latest(&self, node: &NodeId) -> Incarnation {
        self.current(node).map_or(Incarnation::NONE, MemberId::incarnation)
    }

    /// Returns whether the entries in the journal of `member_id` are visible to lookups. This is
    /// the case if `member_id` is the current incarnation of its node, and is alive or suspect.
    pub(crate) fn is_visible(&self, member_id: &MemberId) -> bool {
        self.record(member_id).is_some_and(|record| record.state.is_up())
    }

    /// Returns whether `member_id` is up, or sends heartbeats again after it was down.
    pub(crate) fn is_heard(&self, member_id: &MemberId) -> bool {
        let record = self.record(member_id);
        record.is_some_and(|record| !matches!(record.state, Liveness::Down | Liveness::Retired))
    }

    /// Iterates over the active members, ordered by id. Includes this node if `is_joined`. Omits
    /// clients. Also omits members that are joining, leaving or down.
    pub(in crate::membership) fn live(
        &self,
        is_joined: bool,
    ) -> impl Iterator<Item = (&NodeId, &MemberEntry)> {
        self.current.keys().filter_map(move |node| {
            let record = self.present(node)?;
            let entry = record.entry.as_ref()?;
            let is_live = (is_joined || !self.is_own(record))
                && record.role.counts()
                && record.state.is_up()
                && entry.presence == MemberPhase::Active;
            is_live.then_some((node, entry))
        })
    }

    /// Iterates over the other members that are up and not leaving. Includes members that are still
    /// joining. Omits members with the client role.
    pub(crate) fn staying(&self) -> impl Iterator<Item = &MemberId> {
        let stays = |record: &&IncarnationRecord| {
            let is_other = !self.is_own(record) && record.state.is_up();
            is_other && record.role.counts() && !record.is_leaving()
        };
        self.incarnations.values().filter(stays).map(|record| &record.member_id)
    }

    /// Iterates over the members that are up and leaving.
    pub(crate) fn leaving(&self) -> impl Iterator<Item = &MemberId> {
        let leaves = |record: &&IncarnationRecord| record.state.is_up() && record.is_leaving();
        self.incarnations.values().filter(leaves).map(|record| &record.member_id)
    }

    /// Iterates over the incarnations that are up, or that are down but may come back. Includes
    /// this node.
    pub(crate) fn not_forgotten(&self) -> impl Iterator<Item = &MemberId> {
        let lasts = |record: &&IncarnationRecord| record.state != Liveness::Retired;
        self.incarnations.values().filter(lasts).map(|record| &record.member_id)
    }

    /// Iterates over the incarnations that count toward a majority. They include this node, down
    /// members, and incarnations with an unknown role. Clients do not count, nor do incarnations
    /// that have left or were removed.
    pub(crate) fn counting(&self) -> impl Iterator<Item = &MemberId> {
        let counts =
            |record: &&IncarnationRecord| record.state != Liveness::Retired && record.role.counts();
        self.incarnations.values().filter(counts).map(|record| &record.member_id)
    }

    /// Returns whether `member_id` counts toward a majority. Every incarnation counts, except the
    /// current incarnation of a client node.
    pub(crate) fn counts(&self, member_id: &MemberId) -> bool {
        self.record(member_id).is_none_or(|record| record.role.counts())
    }

    /// Returns the time since the last known heartbeat of `member_id`, or `None` if the incarnation
    /// is not known. The result includes time during which this node was paused.
    pub(crate) fn silence(&self, member_id: &MemberId, now: Time) -> Option<Duration> {
        let record = self.record(member_id)?;
        Some(if self.is_own(record) { Duration::ZERO } else { now.since(record.heard) })
    }

    /// Returns how long `node` has been silent while this node ran, if it is a client that is down.
    pub(in crate::membership) fn silence_of_client(
        &self,
        node: &NodeId,
        now: Time,
    ) -> Option<Duration> {
        let record = self.present(node)?;
        let is_lost = record.state == Liveness::Down && !record.role.counts();
        is_lost.then(|| now.since(record.silent_since))
    }

    /// Returns the part of the cluster that this node hears now. Suspects are not on its side,
    /// because an isolated node marks its peers as down one by one.
    pub(crate) fn side(&self) -> Side {
        self.side_by(|state| state == Liveness::Alive)
    }

    /// Members that went silent in an earlier wave don't count if a majority has outlived them.
    /// Otherwise, pods that have died long ago would make every side a minority.
    fn side_by(&self, is_present: impl Fn(Liveness) -> bool) -> Side {
        let counts =
            |record: &&IncarnationRecord| record.state != Liveness::Retired && record.role.counts();
        let counting = self.incarnations.values().filter(counts);
        let present = counting.clone().filter(|record| is_present(record.state)).count();
        let missed = self.missed.values().filter(|(_, counts)| *counts).count();
        let mut all = counting.clone().count().saturating_add(missed);
        if Side::of(present, all) == Side::Majority {
            return Side::Majority;
        }
        let absent = counting.filter(|record| !is_present(record.state));
        let mut heard = Vec::from_iter(absent.map(|record| record.heard));
        heard.order();
        let mut waves = heard.chunk_by(|earlier, later| later.since(*earlier) < WAVE_GAP);
        waves.next_back();
        for wave in waves {
            let survivors = all.saturating_sub(wave.len());
            if Side::of(survivors, all) != Side::Majority {
                break;
            }
            all = survivors;
        }
        Side::of(present, all)
    }

    /// If so many members are down that this node has no majority, returns when it last heard one.
    pub(crate) fn apart_since(&self) -> Option<Time> {
        let is_down = |record: &&IncarnationRecord| record.state == Liveness::Down;
        let down = self.incarnations.values().filter(is_down).filter(|record| record.role.counts());
        let heard = down.map(|record| record.heard).max();
        heard.filter(|_| self.side_by(Liveness::is_up) != Side::Majority)
    }

    /// Returns whether this node has forgotten `member_id`, but would admit it again.
    pub(crate) fn misses(&self, member_id: &MemberId) -> bool {
        let node = member_id.node();
        self.missed.get(node).is_some_and(|(key, _)| *key == member_id.key())
            && !self.forgotten.contains_key(node)
    }

    /// Returns whether more than half of the members that count have been up for `period`.
    pub(crate) fn has_had_majority(&self, now: Time, period: Duration) -> bool {
        let is_steady = |member: &&MemberId| {
            self.up_since(member.node()).is_some_and(|since| period <= now.since(since))
        };
        self.counting().count() < 2 * self.counting().filter(is_steady).count()
    }

    /// Returns the time of the latest heartbeat of a member that is not a client.
    ///
    /// Returns `None` while this node bootstraps and lacks the role of a member that is up, because
    /// the journal of a long-dead member can arrive first.
    pub(in crate::membership) fn last_heard_of_counting(&self) -> Option<Time> {
        let others = || self.incarnations.values().filter(|record| !self.is_own(record));
        let is_ready = self.own().is_some_and(|own| self.is_ready(own));
        if !is_ready && others().any(|record| record.state.is_up() && !record.has_published) {
            return None;
        }
        let counting = others().filter(|record| record.has_published && record.role.counts());
        counting.map(|record| record.heard).max()
    }

    /// Iterates over the descriptions of the members, including those that are down.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &MemberEntry> {
        let lasting = self.incarnations.values().filter(|record| record.state != Liveness::Retired);
        lasting.filter_map(|record| record.entry.as_ref())
    }

    /// Returns when `node` appeared or returned, or `None` if it is not up.
    pub(crate) fn up_since(&self, node: &NodeId) -> Option<Time> {
        self.present(node).filter(|record| record.state.is_up()).map(|record| record.since)
    }

    /// Returns whether `node` is alive or suspect.
    pub(crate) fn is_up(&self, node: &NodeId) -> bool {
        self.present(node).is_some_and(|record| record.state.is_up())
    }

    /// Returns whether `member_id` has announced that it is ready, and is not retired. A member
    /// entry that this node cannot decode counts as such an announcement.
    pub(crate) fn is_ready(&self, member_id: &MemberId) -> bool {
        self.record(member_id).is_some_and(|record| {
            record.has_published && !record.is_bootstrapping() && record.state != Liveness::Retired
        })
    }

    pub(crate) fn has_left(&self, member_id: &MemberId) -> bool {
        let entry = self.record(member_id).and_then(|record| record.entry.as_ref());
        entry.is_some_and(|entry| entry.presence == MemberPhase::Left)
    }

    /// Returns whether `member_id` is not up, although nothing shows that it has stopped.
    pub(crate) fn is_silent(&self, member_id: &MemberId) -> bool {
        self.record(member_id).is_some_and(IncarnationRecord::is_silent)
    }

    /// Returns the last version of `member_id`'s journal that was passed to
    /// [`handle_closed`](Self::handle_closed), or 0.
    pub(crate) fn closed(&self, member_id: &MemberId) -> Version {
        self.record(member_id).map_or(0, |record| record.closed)
    }

    /// Returns `true` if no known member can be running on the other side of a network partition.
    /// This holds if each known incarnation is up, permanently removed, or known to have stopped. A
    /// down incarnation counts as stopped if it refuses connections and has no session with any
    /// member.
    pub(crate) fn is_complete(&self) -> bool {
        !self.incarnations.values().any(IncarnationRecord::is_silent)
    }

    /// Returns whether a later incarnation of the same node is known.
    pub(crate) fn is_superseded(&self, member_id: &MemberId) -> bool {
        member_id.incarnation() < self.latest(member_id.node())
    }

    /// Returns whether `incarnation` of `node` could still reappear in the cluster. The result is
    /// `false` if `node` is unknown, or if a later incarnation replaced `incarnation` at least
    /// `forget_after` ago.
    pub(in crate::membership) fn remembers(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        now: Time,
        forget_after: Duration,
    ) -> bool {
        self.present(node).is_some_and(|record| {
            record.member_id.incarnation() <= incarnation || now.since(record.since) < forget_after
        })
    }

    /// Returns the pair `(earlier, latest)` if the latest incarnation of `node` replaced an earlier
    /// one that was still up. A `Hello` message with this pair makes the earlier incarnation stop.
    ///
    /// This node needs proof that `latest` ran after `earlier` started, or the result is `None`.
    /// The proof is a frame from `latest`, over a session that began after `earlier` started.
    /// Reports of other members and delayed frames are no proof, because they can describe an
    /// incarnation that stopped long ago.
    pub(in crate::membership) fn succession(
        &self,
        node: &NodeId,
    ) -> Option<(Incarnation, Incarnation)> {
        let later = self.present(node)?;
        let (earlier, since) = later.superseded?;
        (since <= later.session_since?).then(|| (earlier, later.member_id.incarnation()))
    }

    pub(in crate::membership) fn is_empty(&self) -> bool {
        self.incarnations.is_empty()
    }

    /// Iterates over all incarnations in the table, including those that have left.
    pub(in crate::membership) fn remembered(&self) -> impl Iterator<Item = &MemberId> {
        self.incarnations.values().map(|record| &record.member_id)
    }

    /// Returns the last incarnation counter of `node`, if this node has forgotten it.
    pub(in crate::membership) fn forgotten(&self, node: &NodeId) -> Option<u64> {
        self.forgotten.get(node).copied()
    }

    /// Returns whether the latest incarnation of `node` is retired, and so can never return.
    pub(in crate::membership) fn is_retired(&self, node: &NodeId) -> bool {
        self.present(node).is_some_and(|record| record.state == Liveness::Retired)
    }

    pub(in crate::membership) fn has_retired(&self, key: MemberKey) -> bool {
        self.incarnations.get(&key).is_some_and(|record| record.state == Liveness::Retired)
    }

    pub(in crate::membership) fn is_down(&self, key: MemberKey) -> bool {
        self.incarnations.get(&key).is_some_and(|record| record.state == Liveness::Down)
    }

    pub(in crate::membership) fn is_leaving(&self, member_id: &MemberId) -> bool {
        self.record(member_id).is_some_and(IncarnationRecord::is_leaving)
    }

    /// Returns whether `node` may have the state of a cluster, or `None` if it has no incarnation.
    pub(in crate::membership) fn may_hold_state(&self, node: &NodeId) -> Option<bool> {
        let record = self.present(node)?;
        let is_gone = record.state == Liveness::Retired;
        Some(!self.is_own(record) && !is_gone && !record.is_bootstrapping())
    }

    /// Returns whether placement still waits for the journal of `node`, or `None` if it has no
    /// incarnation. `timeout` limits the wait for a member that is up.
    pub(in crate::membership) fn awaits_journal(
        &self,
        now: Time,
        node: &NodeId,
        timeout: Duration,
        timeouts: &Timeouts,
    ) -> Option<bool> {
        let record = self.present(node)?;
        Some(match record.state {
            Liveness::Alive | Liveness::Suspect => {
                !self.is_own(record) && !record.has_published && now.since(record.since) < timeout
            }
            Liveness::Returning { .. } => now.since(record.since) < timeouts.down_after(),
            Liveness::Down | Liveness::Retired => false,
        })
    }

    /// Returns how well this node knows `node`, and the time of `node`'s last heartbeat. Returns
    /// `None` if no incarnation of `node` is known.
    pub(in crate::membership) fn familiarity(&self, node: &NodeId) -> Option<(Familiarity, Time)> {
        let record = self.present(node)?;
        let standing = match record.state {
            Liveness::Retired => Familiarity::NoMember,
            Liveness::Down => Familiarity::Down,
            Liveness::Alive | Liveness::Suspect | Liveness::Returning { .. } => {
                if record.session_since.is_some() {
                    Familiarity::Met
                } else {
                    Familiarity::Reported
                }
            }
        };
        Some((standing, record.heard))
    }

    /// Returns the record of the latest incarnation of `node`, even if it is down or has left.
    pub(super) fn present(&self, node: &NodeId) -> Option<&IncarnationRecord> {
        Some(&self.incarnations[self.current.get(node)?])
    }

    /// Returns the record of `member_id`, if `member_id` is the current incarnation of its node.
    pub(super) fn record(&self, member_id: &MemberId) -> Option<&IncarnationRecord> {
        self.incarnations.get(&member_id.key()).filter(|record| record.member_id == *member_id)
    }

    pub(super) fn is_own(&self, record: &IncarnationRecord) -> bool {
        self.own == Some(record.member_id.key())
    }
}

impl IncarnationRecord {
    fn status(&self) -> Option<MemberStatus> {
        match self.state {
            Liveness::Retired => None,
            Liveness::Down | Liveness::Returning { .. } => Some(MemberStatus::Down),
            Liveness::Alive | Liveness::Suspect if self.is_leaving() => Some(MemberStatus::Leaving),
            Liveness::Alive | Liveness::Suspect if self.is_bootstrapping() => {
                Some(MemberStatus::Joining)
            }
            Liveness::Suspect => Some(MemberStatus::Suspect),
            Liveness::Alive => Some(MemberStatus::Alive),
        }
    }

    fn is_silent(&self) -> bool {
        match self.state {
            Liveness::Alive | Liveness::Suspect | Liveness::Retired => false,
            Liveness::Down => self.isolated.is_none(),
            Liveness::Returning { .. } => true,
        }
    }

    fn is_leaving(&self) -> bool {
        let presence = self.entry.as_ref().map(|entry| entry.presence);
        matches!(presence, Some(MemberPhase::Leaving | MemberPhase::Left))
    }

    fn is_bootstrapping(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.presence == MemberPhase::Bootstrapping)
    }
}
