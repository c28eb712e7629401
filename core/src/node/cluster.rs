//! A read-only view through which the parts of a node query each other's state.

use alloc::vec::Vec;

use crate::api::{Config, Replicas, RequestError};
use crate::crdt::{CausalToken, Version};
use crate::membership::Membership;
use crate::node::view::{View, decode};
use crate::placement::Cordon;
use crate::placement::candidates::CandidateSet;
use crate::quorum::{Mode, Quorums};
use crate::registry::Registry;
use crate::replication::Replication;
use crate::replication::shared_entries::SharedEntries;
use crate::supervisor::{Child, Children, Reports, Supervisor};
use crate::types::limits::ENTRY_OVERHEAD_BYTES;
use crate::types::{Blob, ChildKey, Map, MemberId, MemberKey, NodeId, ProcessId, Time};
use crate::wire::entry::{Key, MemberPhase, SharedKey};

/// A read-only view of a node. Each part receives one with its input, and returns the actions for
/// the node to carry out.
#[derive(Clone, Copy)]
pub(super) struct Cluster<'a> {
    pub(super) now: Time,
    /// The current incarnation of this node; `None` until the node has joined.
    pub(super) me: Option<&'a MemberId>,
    pub(super) presence: MemberPhase,
    pub(super) is_ready: bool,
    pub(super) config: &'a Config,
    pub(super) membership: &'a Membership,
    pub(super) replication: &'a Replication,
    pub(super) view: &'a View,
    pub(super) candidates: &'a CandidateSet,
    pub(super) shared_entries: &'a SharedEntries,
    pub(super) children: &'a Children,
    pub(super) quorums: &'a Quorums,
    pub(super) supervisor: &'a Supervisor,
    pub(super) registry: &'a Registry,
}

/// Returns the [`Cluster`] of a node. This is a macro because a method would borrow the whole node,
/// and callers need to mutate other fields while they hold the view.
macro_rules! cluster {
    ($node:expr) => {
        $crate::node::cluster::Cluster {
            now: $node.now,
            me: $node.me.as_ref(),
            presence: $node.announcement.presence(),
            is_ready: $node.readiness.is_ready(),
            config: &$node.config,
            membership: &$node.membership,
            replication: &$node.replication,
            view: &$node.view,
            candidates: $node.placement_view.candidates(),
            shared_entries: &$node.shared_entries,
            children: &$node.children,
            quorums: &$node.quorums,
            supervisor: &$node.supervisor,
            registry: &$node.registry,
        }
    };
}
pub(super) use cluster;

/// Members.
impl<'a> Cluster<'a> {
    /// Iterates over the other members, including those that are down.
    pub(super) fn others(self) -> impl Iterator<Item = &'a MemberId> {
        self.membership.table().not_forgotten().filter(move |&member| self.me != Some(member))
    }

    /// Iterates over the other members that are up and have an open session with this node.
    pub(super) fn connected_peers(self) -> impl Iterator<Item = &'a MemberId> {
        let peers =
            self.membership.peers().filter_map(move |peer| self.membership.table().current(peer));
        peers.filter(move |member_id| self.membership.table().is_visible(member_id))
    }

    /// Returns whether `node` is a member, even one that is down.
    pub(super) fn is_member(self, node: &NodeId) -> bool {
        self.membership.table().member(node).is_some()
    }

    pub(super) fn is_all_up(self) -> bool {
        self.others().all(|member| self.membership.table().is_visible(member))
    }

    /// Returns whether this node is the only member that is up, not counting clients. That is never
    /// true of a client, whose copies the cluster does not rely on.
    ///
    /// Does not use `View::visible`. While a peer restarts, that set briefly contains
    /// neither the old nor the new incarnation of the peer.
    pub(super) fn is_only_member(self) -> bool {
        let is_up = |member_id: &&MemberId| self.membership.table().is_visible(member_id);
        let mut up = self.membership.table().counting().filter(is_up);
        self.config.role.counts() && up.all(|member_id| self.me == Some(member_id))
    }

    /// Returns the number of active members, and the total number of members. An active member is
    /// up, and is neither joining nor leaving. Client nodes are not counted. If the cluster has a
    /// list of allowed members, only listed nodes count as active. The total is then the length of
    /// the list.
    pub(super) fn quorum(self) -> (usize, usize) {
        let live = self.membership.live().map(|(node, _)| node);
        match self.membership.listed() {
            Some(listed) => (live.filter(|node| listed.contains(*node)).count(), listed.len()),
            None => (live.count(), self.membership.table().counting().count()),
        }
    }

    /// Returns whether the cluster has a member list that omits this node.
    pub(super) fn is_delisted(self) -> bool {
        self.membership.listed().is_some_and(|listed| !listed.contains(&self.config.id))
    }

    /// Returns whether every live member knows that `member_id` has stopped.
    ///
    /// A member knows this once its heartbeats omit `member_id`. The result is also `true` if a
    /// newer incarnation has replaced `member_id`.
    pub(super) fn is_known_stopped(self, member_id: &MemberId) -> bool {
        let mut others = self.view.visible().iter().filter(move |&member| self.me != Some(member));
        self.membership.table().is_superseded(member_id)
            || others.all(|member| !self.membership.table().may_mention(member, member_id))
    }

    pub(super) fn is_own(self, process: &ProcessId) -> bool {
        self.me == Some(&process.member_id)
    }

    /// Returns whether this node is being drained, is leaving, or has left.
    pub(super) fn is_emptying(self) -> bool {
        self.candidates.restrictions.cordons.get(&self.config.id) == Some(&Cordon::Drained)
            || matches!(self.presence, MemberPhase::Leaving | MemberPhase::Left)
    }

    /// Returns how many child states `member_id` has lost while draining or leaving.
    pub(super) fn lost_states(self, member_id: &MemberId) -> usize {
        decode(self.replication.value(member_id, &Key::LostStates.encode())).unwrap_or(0)
    }
}

/// Journals, and the members that hold them.
impl<'a> Cluster<'a> {
    pub(super) fn version_of(self, member_id: &MemberId, key: &Key) -> Option<Version> {
        self.replication.journal(member_id)?.version(&key.encode())
    }

    /// Iterates over the entries of `member_id`. Skips entries with unknown keys.
    pub(super) fn decoded(self, member_id: &MemberId) -> impl Iterator<Item = (Key, &'a Blob)> {
        let entries = self.replication.entries(member_id);
        entries.filter_map(|(key, _, value)| Some((Key::decode(key)?, value)))
    }

    /// Returns the keys of those entries in `member_id`'s journal that must outlive the member.
    /// Skips malformed keys.
    pub(super) fn shared_keys(self, member_id: &MemberId) -> Vec<Blob> {
        let shared = self.replication.entries(member_id).filter(|(key, _, value)| {
            Key::is_shared_key(key) && Key::decode(key).is_some()
                || Key::is_unknown_shared(key, value)
        });
        shared.map(|(key, ..)| key.clone()).collect()
    }

    /// Returns the version up to which this node has applied the journal of `member_id`, to its
    /// view and to its voter. During a backlog, the copy of the journal is ahead of this version.
    pub(super) fn applied_head(self, member_id: &MemberId) -> Version {
        let head = self.replication.closed_head(member_id);
        let lags = self.view.backlog().keys(member_id).next().is_some();
        if lags { head.min(self.membership.table().closed(member_id)) } else { head }
    }

    /// Returns the version up to which lookups reflect the journal of `member_id`. A reply must not
    /// confirm a later write. This lags behind [`applied_head`](Self::applied_head) while the view
    /// adds the entries of a member that was down.
    pub(super) fn shown_head(self, member_id: &MemberId) -> Version {
        let added = self.view.added_so_far(member_id).unwrap_or(Version::MAX);
        self.applied_head(member_id).min(added)
    }

    /// Finds a write that `token` lists but this node lacks, and returns its journal and version.
    /// Skips members that have stopped or were removed from the cluster, because their missing
    /// entries may never arrive.
    pub(super) fn missing_version(self, token: &CausalToken) -> Option<(MemberId, Version)> {
        let is_missing = |&(journal, version): &(&MemberId, Version)| {
            self.shown_head(journal) < version
                && !self.view.has_stopped(journal)
                && !self.replication.is_forgotten(journal)
        };
        token.iter().find(is_missing).map(|(journal, version)| (journal.clone(), version))
    }

    /// Returns how many members must hold an entry to satisfy `replicas`.
    pub(super) fn required_holders(self, replicas: Replicas) -> usize {
        let members = || self.membership.table().counting().count();
        match replicas {
            Replicas::One => 1,
            Replicas::Two => 2,
            Replicas::Majority => members() / 2 + 1,
            Replicas::All => members().max(1),
            Replicas::Up => self.view.visible().len(),
        }
    }

    /// Returns whether enough members are known to hold `journal` up to `version` to satisfy
    /// `replicas`.
    pub(super) fn is_held_by(self, replicas: Replicas, journal: &MemberId, version: u64) -> bool {
        if replicas == Replicas::One {
            return true;
        }
        let holds = |by: &&MemberId| self.holds(by, journal, version);
        if replicas == Replicas::Up {
            return self.view.visible().iter().all(|by| holds(&by));
        }
        let holders = self.membership.table().counting().filter(holds).count();
        // `holders` omits nodes with the client role. For `Replicas::Two`, add the client's own
        // copy if `journal` belongs to a client. One more copy is enough for the write to survive
        // the client's failure.
        let client = replicas == Replicas::Two && !self.membership.table().counts(journal);
        self.required_holders(replicas) <= holders + usize::from(client)
    }

    /// Returns whether the members that hold `journal` up to `version` would have the quorum of
    /// `mode` by themselves. The eventual mode needs none, but the copy of a client never suffices:
    /// a client drops its copies after a long absence.
    pub(super) fn is_on_majority(self, mode: Mode, journal: &MemberId, version: Version) -> bool {
        let table = self.membership.table();
        let Some(rule) = mode.majority_rule() else {
            return self.config.role.counts()
                || table.counting().any(|member| self.holds(member, journal, version));
        };
        let mut members = table.seen(self.membership.listed());
        for (node, observation) in &mut members {
            let holds = |member: &MemberId| {
                if self.me == Some(member) {
                    version <= self.replication.closed_head(journal) || member == journal
                } else {
                    self.holds(member, journal, version)
                }
            };
            if !table.current(node).is_some_and(holds) {
                *observation = observation.down();
            }
        }
        rule.tally(&members, self.quorums.voters()).is_met
    }

    /// Returns whether all members, even those that are down, hold `journal` up to `version`. Also
    /// returns `true` if this node has deleted the journal.
    pub(super) fn is_everywhere(self, journal: &MemberId, version: Version) -> bool {
        let mut members = self.membership.table().not_forgotten();
        self.replication.journal(journal).is_none()
            || members.all(|member| self.holds(member, journal, version))
    }

    /// Returns, for each peer, the `awaited` journals that it has not yet acknowledged up to the
    /// awaited version. Omits the peers that acknowledge all journals in each heartbeat.
    pub(super) fn missing_acks(
        self,
        awaited: impl Iterator<Item = (&'a MemberId, Version)>,
    ) -> Vec<(NodeId, Vec<MemberKey>)> {
        let mut highest = Map::<&MemberId, Version>::new();
        for (journal, version) in awaited {
            let known = highest.get_or_default(journal);
            *known = version.max(*known);
        }
        let of_peer = |peer: &MemberId| {
            let lacks =
                highest.iter().filter(|(journal, version)| !self.holds(peer, journal, **version));
            (peer.node().clone(), lacks.map(|(journal, _)| journal.key()).collect())
        };
        let omits_rows = |peer: &&MemberId| self.membership.table().omits_rows(peer.node());
        self.connected_peers().filter(omits_rows).map(of_peer).collect()
    }

    /// Returns whether `member` is known to hold `journal` up to `version`.
    pub(super) fn holds(self, member: &MemberId, journal: &MemberId, version: Version) -> bool {
        member == journal || version <= self.replication.acked(journal, member)
    }
}

/// Children.
impl<'a> Cluster<'a> {
    pub(super) fn reports(self) -> Reports<'a> {
        let Self { children, candidates, config, quorums, .. } = self;
        Reports { children, candidates, config, quorums, declined: self.supervisor.declined() }
    }

    /// Returns the child identified by `key` if it has a specification and has not ended.
    pub(super) fn active_child(self, key: ChildKey) -> Option<&'a Child> {
        self.children.child(&key).filter(|child| child.settings().is_some())
    }

    pub(super) fn has_own_entry(self, key: &Key) -> bool {
        self.me.is_some_and(|me| self.replication.value(me, &key.encode()).is_some())
    }

    /// Iterates over the journal keys of the end records of the child `key`.
    pub(super) fn end_keys(self, key: ChildKey) -> impl Iterator<Item = Key> {
        let ends = self.children.child(&key).into_iter().flat_map(|child| child.generations.ends());
        ends.map(move |end| Key::Ended(key.0, key.1, end.generation()))
    }

    /// Returns this node's journal, and the version of its latest end record of the child `key`.
    pub(super) fn own_end(self, key: ChildKey) -> Option<(MemberId, Version)> {
        let me = self.me?;
        Some((me.clone(), self.end_keys(key).filter_map(|end| self.version_of(me, &end)).max()?))
    }

    /// Iterates over the ends of the child `key` that the majority of `mode` is not known to hold.
    /// Yields the key, the journal and the version of a record, which any node may have written.
    pub(super) fn unconfirmed_ends(
        self,
        key: ChildKey,
        mode: Mode,
    ) -> impl Iterator<Item = (Key, &'a MemberId, Version)> {
        let child = self.children.child(&key).into_iter();
        child.flat_map(|child| child.generations.latest_ends()).filter_map(move |end| {
            let record = Key::Ended(key.0, key.1, end.generation());
            let in_journal = |journal| Some((journal, self.version_of(journal, &record)?));
            let copies = || end.journals().iter().filter_map(in_journal);
            if copies().any(|(journal, version)| self.is_on_majority(mode, journal, version)) {
                return None;
            }
            // Nobody acknowledges the journal of a stopped member for long.
            let (journal, version) = copies().min_by_key(|(it, _)| self.view.has_stopped(it))?;
            Some((record, journal, version))
        })
    }

    /// Returns the records of repeated failures of the child `key`. Deleting them allows the nodes
    /// on which the child failed to run it again. Includes the records of members that are down,
    /// because these records would take effect again when the members come back up.
    pub(super) fn given_up_records(self, key: ChildKey) -> Vec<SharedKey> {
        let record = |(node, _): (&NodeId, _)| SharedKey::GivenUp(key.0, key.1, node.clone());
        let records = self.membership.table().members().map(record);
        records.filter(|record| self.shared_entries.has_value(record)).collect()
    }
}

/// The capacity of this node's journal, which must stay small enough for peers to accept it.
///
/// | size, in multiples of `max_journal_bytes` | effect |
/// |---|---|
/// | 1 | Requests that add to the journal fail, on this node and on peers that see this size. |
/// | 1.5 | The node claims no more children, and copies no entries of stopped members. |
/// | 1.5 | The node refuses requests of peers that would add to its journal. |
/// | 4 | Peers refuse updates that grow their copy beyond this size, and report that. |
///
/// However large the journal is, the node still deletes entries and records the status changes of
/// its children.
impl Cluster<'_> {
    pub(super) fn check_capacity(self, writer: &MemberId) -> Result<(), RequestError> {
        let max = self.config.journal_limit();
        if self.replication.journal(writer).is_some_and(|journal| max <= journal.size()) {
            return Err(RequestError::JournalFull { node: writer.node().clone(), max });
        }
        Ok(())
    }

    pub(super) fn check_own_capacity(self) -> Result<(), RequestError> {
        self.me.map_or(Ok(()), |me| self.check_capacity(me))
    }

    /// Returns how many bytes remain until this node's journal reaches 1.5 times its limit.
    pub(super) fn reserve_bytes(self) -> usize {
        let max = self.config.journal_limit();
        (max + max / 2).saturating_sub(self.replication.own_size())
    }
}

pub(super) fn entry_bytes(key: &Blob, value: &Blob) -> usize {
    ENTRY_OVERHEAD_BYTES + key.len() + value.len()
}
