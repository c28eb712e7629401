//! Queries on the membership state.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{MemberStatus, MemberView};
use crate::crdt::Version;
use crate::membership::{IncarnationRecord, JoinPhase, Liveness, Membership};
use crate::quorum::ObservedMember;
use crate::spec::Weight;
use crate::types::{Incarnation, MemberId, NodeId, Set, Time};
use crate::wire::entry::{MemberEntry, Presence};

impl Membership {
    /// Returns the current incarnation of this node, or `None` before it has joined.
    pub(crate) fn own(&self) -> Option<&MemberId> {
        self.own.map(|own| &self.incarnations[&own].member_id)
    }

    /// Returns the current incarnation of this node, or [`Incarnation::NONE`] before it has joined.
    /// The envelope of each outgoing message carries this value.
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.own().map_or(Incarnation::NONE, MemberId::incarnation)
    }

    /// Returns whether this node has joined and has not stopped.
    pub(crate) fn is_joined(&self) -> bool {
        matches!(self.phase, JoinPhase::Joined)
    }

    /// Iterates over the members, this node included, in the order of their ids. Omits members that
    /// have left, and members that this node has forgotten.
    pub(crate) fn members(&self) -> impl Iterator<Item = (&NodeId, MemberView)> {
        self.nodes.keys().filter_map(|node| Some((node, self.member(node)?)))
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
            labels: entry.map(|entry| entry.labels.clone()).unwrap_or_default(),
            full: entry.is_some_and(|entry| entry.is_full),
            weight: entry.map_or(Weight::DEFAULT, |entry| entry.weight),
        })
    }

    /// Returns the members from which quorums are computed, in the order of their ids. If operators
    /// have set a member list, only listed nodes count toward a quorum. The result includes listed
    /// nodes that this node has never seen.
    pub(crate) fn seen(&self) -> Vec<ObservedMember<'_>> {
        let listed = self.listed();
        let nodes = self.nodes.keys().chain(listed.into_iter().flatten());
        let nodes: Set<&NodeId> = nodes.collect();
        let seen = |node| {
            let is_listed = listed.is_none_or(|listed| listed.contains(node));
            let record = self.present(node).filter(|record| record.state != Liveness::Retired);
            let is_expected = listed.is_some() && is_listed;
            (record.is_some() || is_expected).then(|| ObservedMember {
                node,
                is_reachable: record.is_some_and(|record| record.state.is_up()),
                is_suspect: record.is_some_and(|record| record.state == Liveness::Suspect),
                // Assume that a member is still joining until its `MemberEntry` arrives.
                is_ready: record
                    .is_some_and(|record| record.entry.is_some() && !record.is_bootstrapping()),
                is_leaving: record.is_some_and(IncarnationRecord::is_leaving),
                counts: is_listed && record.is_none_or(|record| record.role.counts()),
            })
        };
        nodes.into_iter().filter_map(seen).collect()
    }

    /// Returns the latest known incarnation of `node`, even if it is down or has left.
    pub(crate) fn current(&self, node: &NodeId) -> Option<&MemberId> {
        self.present(node).map(|record| &record.member_id)
    }

    /// Returns the current incarnation of `node`, or [`Incarnation::NONE`] if there is none.
    pub(super) fn latest(&self, node: &NodeId) -> Incarnation {
        self.current(node).map_or(Incarnation::NONE, MemberId::incarnation)
    }

    /// Returns whether the entries in the journal of `member_id` are visible to lookups. This is
    /// the case if `member_id` is the current incarnation of its node, and is alive or suspect.
    pub(crate) fn is_visible(&self, member_id: &MemberId) -> bool {
        self.record(member_id).is_some_and(|record| record.state.is_up())
    }

    /// Iterates over the active members, ordered by id. The result can include this node. Omits
    /// clients. Also omits members that are joining, leaving or down.
    pub(crate) fn live(&self) -> impl Iterator<Item = (&NodeId, &MemberEntry)> {
        self.nodes.keys().filter_map(|node| {
            let record = self.present(node)?;
            let entry = record.entry.as_ref()?;
            let is_live = (self.is_joined() || !self.is_own(record))
                && record.role.counts()
                && record.state.is_up()
                && entry.presence == Presence::Active;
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

    /// Returns whether this node knows enough about the members to choose nodes for children.
    ///
    /// Without the journal of a member, this node cannot tell which children run on that member.
    /// Placement therefore waits up to the failure timeout for each missing journal. A journal is
    /// missing in these cases:
    ///
    /// * The member is up, but its `MemberEntry` has not arrived.
    /// * The member was down, and is now coming back up. The wait restarts with each part of its
    ///   journal.
    /// * Only the address of the member is known.
    pub(crate) fn is_informed(&self, now: Time) -> bool {
        let patience = self.settings.failure_timeout;
        self.is_joined()
            && self.nodes.iter().all(|(node, known)| match self.present(node) {
                Some(record) if self.is_own(record) => true,
                Some(record) => match record.state {
                    Liveness::Alive | Liveness::Suspect if record.has_published => true,
                    Liveness::Alive | Liveness::Suspect => patience <= now.since(record.since),
                    Liveness::Returning { .. } => self.down_after() <= now.since(record.since),
                    Liveness::Down | Liveness::Retired => true,
                },
                None => known.address.is_none() || patience <= now.since(known.since),
            })
    }

    /// Iterates over the other nodes that may have the state of a cluster, whether they are up or
    /// not. Omits only those that are gone for good, or are known to bootstrap.
    pub(crate) fn state_holders(&self) -> impl Iterator<Item = &NodeId> {
        self.nodes.iter().filter_map(|(node, known)| {
            let may_hold = self.present(node).map_or(known.address.is_some(), |record| {
                let is_gone = record.state == Liveness::Retired;
                !self.is_own(record) && !is_gone && !record.is_bootstrapping()
            });
            may_hold.then_some(node)
        })
    }

    /// Returns when `node` appeared or returned, or `None` if it is not up.
    pub(crate) fn up_since(&self, node: &NodeId) -> Option<Time> {
        self.present(node).filter(|record| record.state.is_up()).map(|record| record.since)
    }

    /// Returns whether `node` is alive or suspect.
    pub(crate) fn is_up(&self, node: &NodeId) -> bool {
        self.present(node).is_some_and(|record| record.state.is_up())
    }

    /// Returns whether `member_id` has announced that it is ready, and is not gone for good. An
    /// announcement that this node cannot decode counts.
    pub(crate) fn is_ready(&self, member_id: &MemberId) -> bool {
        self.record(member_id).is_some_and(|record| {
            record.has_published && !record.is_bootstrapping() && record.state != Liveness::Retired
        })
    }

    /// Returns whether `member_id` has announced that it has left.
    pub(crate) fn has_left(&self, member_id: &MemberId) -> bool {
        let entry = self.record(member_id).and_then(|record| record.entry.as_ref());
        entry.is_some_and(|entry| entry.presence == Presence::Left)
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

    /// Returns whether a peer has answered this node's join request, but is still joining itself.
    pub(crate) fn awaits_founder(&self) -> bool {
        self.nodes.values().any(|known| {
            let session = known.session.as_ref().filter(|session| !session.ending);
            known.current.is_none() && session.is_some_and(|session| session.has_answered)
        })
    }

    /// Returns `true` if no known member can be running on the other side of a network partition.
    /// This holds if each known incarnation is up, permanently removed, or known to have stopped. A
    /// down incarnation counts as stopped if it refuses connections and has no session with any
    /// member.
    pub(crate) fn is_complete(&self) -> bool {
        !self.incarnations.values().any(IncarnationRecord::is_silent)
    }

    /// Returns whether this node may take over the children of down members at `now`.
    ///
    /// This node delays takeovers after its own process was paused, and after a new incarnation
    /// replaces a peer that was still up. It also delays them if more than half of the members go
    /// silent at once.
    pub(crate) fn may_take_over(&self, now: Time) -> bool {
        self.is_joined() && self.takeover_after <= now
    }

    /// Returns the record of the latest incarnation of `node`, even if it is down or has left.
    pub(super) fn present(&self, node: &NodeId) -> Option<&IncarnationRecord> {
        Some(&self.incarnations[&self.nodes.get(node)?.current?])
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
    /// Returns the status of the incarnation, or `None` if it was permanently removed.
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

    pub(super) fn is_leaving(&self) -> bool {
        let presence = self.entry.as_ref().map(|entry| entry.presence);
        matches!(presence, Some(Presence::Leaving | Presence::Left))
    }

    fn is_bootstrapping(&self) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.presence == Presence::Bootstrapping)
    }
}
