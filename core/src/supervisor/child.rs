//! The state of one child, collected from all journals that this node holds.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::api::{ChildMove, ChildView, GivenUp, StartReason};
use crate::placement::candidates::CandidateSet;
use crate::spec::{ChildSpec, Exclusion, Rank, Rule};
use crate::supervisor::Context;
use crate::supervisor::loads::{ChildLocation, PlacementGroup};
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::{Blob, ChildId, MemberId, NodeId, ProcessId, Scope, Set};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, EndedEntry, HandoverEntry, HandoverId, RankInputs,
    SpecEntry,
};

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct JournalEntry<E> {
    /// The incarnation that wrote the entry.
    pub(crate) member_id: MemberId,
    pub(crate) entry: E,
    /// Whether the incarnation `member_id` is up.
    pub(crate) visible: bool,
}

pub(crate) type ChildClaim = JournalEntry<ClaimEntry>;

/// The member that a placement strategy has chosen for a child.
pub(crate) type Assigned = JournalEntry<AssignedEntry>;

impl ChildClaim {
    pub(crate) fn rank(&self) -> Rank {
        self.entry.rank_inputs.rank(&self.member_id)
    }

    /// Returns the record that this node keeps after the claim is deleted. `released` is the reason
    /// for the deletion.
    pub(super) fn deleted(&self, released: DeletionReason) -> DeletedClaim {
        let RankInputs { takeovers, moves, .. } = self.entry.rank_inputs;
        let (node, epoch) = (self.member_id.node().clone(), self.entry.epoch);
        DeletedClaim { node, epoch, takeovers, moves, released }
    }
}

/// A member's announcement that it holds the state of a child's stopped process. The child's next
/// process can fetch the state from that member.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Handover {
    pub(crate) member_id: MemberId,
    /// The local id of the stopped process that the handed-over state comes from.
    pub(crate) number: u64,
    pub(crate) entry: HandoverEntry,
    pub(crate) visible: bool,
}

impl Handover {
    pub(super) fn id(&self) -> HandoverId {
        (self.member_id.key(), self.number)
    }
}

/// The last deleted claim on a child.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct DeletedClaim {
    pub(crate) node: NodeId,
    pub(crate) epoch: u64,
    pub(crate) takeovers: u32,
    pub(crate) moves: u64,
    pub(crate) released: DeletionReason,
}

/// The state of a child, from all journals that this node holds.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Child {
    /// The specification of the child. It is `None` until the specification arrives. It becomes
    /// `None` again once the child has ended and its process has stopped.
    pub(crate) spec: Option<SpecEntry>,
    pub(crate) parent: Option<ChildId>,
    pub(crate) spec_journals: Vec<MemberId>,
    pub(crate) end: Option<EndedEntry>,
    pub(crate) end_journals: Vec<MemberId>,
    pub(crate) claims: Vec<ChildClaim>,
    /// The members that the child's placement strategy has chosen.
    pub(crate) assigned: Vec<Assigned>,
    pub(crate) handovers: Vec<Handover>,
    pub(crate) deleted_claim: Option<DeletedClaim>,
    /// The highest ballot of all claims on the child so far, or 0 if the child needs no lease. A
    /// ballot is a number that orders the lease requests for a child, as in Paxos.
    pub(crate) ballot: u64,
    /// The child's most recent moves between nodes, as seen by this node, oldest first.
    pub(crate) history: Vec<ChildMove>,
    /// The members that are up, and on which the child has exceeded its restart budget, by id.
    pub(crate) given_up: Vec<GivenUp>,
    /// The result of a lookup of the child. `None` means that a lookup does not find the child.
    /// `Some(None)` means that a lookup finds the child, but no process runs it.
    pub(crate) shown: Option<Option<ProcessId>>,
}

impl Child {
    pub(crate) fn visible_claims(&self) -> impl Iterator<Item = &ChildClaim> + Clone {
        self.claims.iter().filter(|claim| claim.visible)
    }

    /// Returns the claim of `member_id` on the child, even if that member is down.
    pub(crate) fn claim_of(&self, member_id: &MemberId) -> Option<&ClaimEntry> {
        let claim = self.claims.iter().find(|claim| claim.member_id == *member_id);
        claim.map(|claim| &claim.entry)
    }

    /// Returns whether `node` has a claim on the child, or holds the child's state while the child
    /// moves to another node. Returns `false` if `node` is down.
    pub(crate) fn is_on(&self, node: &NodeId) -> bool {
        self.visible_claims().any(|claim| claim.member_id.node() == node)
            || self.open_handovers().any(|handover| handover.member_id.node() == node)
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.visible_claims().next().is_some()
    }

    /// Returns the member that has received the handover `id`. A handover passes the child's state
    /// from one process to a later process.
    pub(super) fn recipient_of(&self, id: HandoverId) -> Option<&MemberId> {
        let claims = self.visible_claims().map(|of| (&of.member_id, &of.entry.includes));
        let handovers = self.handovers.iter().filter(|handover| handover.visible);
        let mut lists = claims.chain(handovers.map(|of| (&of.member_id, &of.entry.includes)));
        lists.find(|(_, includes)| includes.contains(&id)).map(|(member_id, _)| member_id)
    }

    /// Iterates over the states that earlier processes of the child have handed over, and that no
    /// process has received yet. Skips the states on members that are down.
    pub(crate) fn open_handovers(&self) -> impl Iterator<Item = &Handover> {
        let is_valid = |handover: &Handover| handover.entry.bytes <= STATE_BYTES_MAX as u64;
        self.unreceived().filter(move |handover| handover.visible && is_valid(handover))
    }

    /// Iterates over the states that earlier processes of the child have handed over, but that no
    /// process has received.
    fn unreceived(&self) -> impl Iterator<Item = &Handover> {
        let claims = self.visible_claims().map(|claim| &claim.entry.includes);
        let handovers = self.handovers.iter().filter(|handover| handover.visible);
        let lists = claims.chain(handovers.map(|handover| &handover.entry.includes));
        let received: Set<HandoverId> = lists.flatten().copied().collect();
        self.handovers.iter().filter(move |handover| !received.contains(&handover.id()))
    }

    /// Returns whether the child lost its state in a move between nodes: no process has received
    /// the state, and the member that has the state is down.
    fn has_lost_state(&self) -> bool {
        self.unreceived().any(|handover| !handover.visible)
            && self.open_handovers().next().is_none()
    }

    /// Returns whether the process `id` has offered its state to the child's next process, or may
    /// still do so. A process can still offer its state as long as it claims the child.
    pub(super) fn may_hand_over(&self, id: HandoverId) -> bool {
        let is_source = |of: &ChildClaim| (of.member_id.key(), of.entry.rank_inputs.number) == id;
        self.handovers.iter().any(|of| of.id() == id) || self.claims.iter().any(is_source)
    }

    /// Returns the specification of the child, or `None` if the child has ended.
    pub(crate) fn active_spec(&self) -> Option<&ChildSpec> {
        self.spec.as_ref().filter(|_| self.end.is_none()).map(|entry| &*entry.spec)
    }

    /// Returns the highest run number (`epoch`) of all known claims on the child, or 0.
    pub(crate) fn epoch(&self) -> u64 {
        let claims = self.claims.iter().map(|claim| claim.entry.epoch);
        claims.chain(self.deleted_claim.as_ref().map(|deleted| deleted.epoch)).max().unwrap_or(0)
    }

    /// Returns the member that the placement strategy most recently chose for this child. Skips
    /// chosen members for which `is_able` returns `false`. Also ignores choices made by a member
    /// that is now down.
    fn latest_choice(&self, is_able: impl Fn(&NodeId) -> bool) -> Option<&NodeId> {
        let visible = self.assigned.iter().filter(|assigned| assigned.visible);
        let choices = visible.map(|assigned| &assigned.entry).filter(|choice| is_able(&choice.to));
        choices.max_by_key(|&choice| (choice.stamp, &choice.to)).map(|choice| &choice.to)
    }

    /// Returns the member that the placement strategy has chosen most recently for the child.
    /// Considers only members that can run the child and that pass `can_claim`.
    pub(super) fn chosen(
        &self,
        candidate_set: &CandidateSet,
        can_claim: impl Fn(&NodeId) -> bool,
    ) -> Option<&NodeId> {
        let is_able = |node: &NodeId| self.exclusion(node, candidate_set).is_none();
        self.latest_choice(|node| is_able(node) && can_claim(node))
    }

    /// Returns the node that claims the child, or else the node that the placement strategy has
    /// chosen. The child counts toward that node's load.
    pub(crate) fn location(&self, scope: Scope) -> Option<ChildLocation> {
        let claimed = self.visible_claims().next().map(|claim| claim.member_id.node());
        let chosen = || self.latest_choice(|_| self.active_spec().is_some());
        let node = claimed.or_else(chosen)?.clone();
        Some(ChildLocation { node, group: self.group(scope) })
    }

    /// Returns the child's supervisor and its `ChildSpec::placement_key`. Returns `None` if the
    /// child has no placement key, or uses the default placement by hash ring.
    pub(crate) fn group(&self, scope: Scope) -> Option<PlacementGroup> {
        let spec = &self.spec.as_ref().filter(|entry| !entry.spec.placement.is_ring())?.spec;
        Some((scope, spec.placement_key.clone()?))
    }

    /// Returns whether the child may still be running on an unreachable member. Call this only if
    /// no member that is up claims the child.
    ///
    /// A member that seems down may still run a child that it claims. During a network partition, a
    /// member may also have made a claim that this node has not received. This node suspects a
    /// missing claim if an earlier claim on the child was deleted, or if only down members store
    /// the child's specification.
    pub(crate) fn may_run_unseen(&self, context: &Context<'_>) -> bool {
        let is_of_others = || {
            self.deleted_claim.is_some()
                || self.spec_journals.iter().all(|by| !context.visible.contains(by))
        };
        !self.claims.is_empty()
            || !context.candidate_set.cluster_health().is_complete && is_of_others()
    }

    /// Returns the latest claim on this child from a member that is down. If there is no such
    /// claim, returns the last deleted claim.
    pub(super) fn last_claim(&self) -> Option<DeletedClaim> {
        let hidden = self.claims.iter().filter(|claim| !claim.visible);
        let hidden =
            hidden.max_by_key(|claim| (claim.entry.rank_inputs.takeovers, claim.entry.epoch));
        hidden
            .map(|claim| claim.deleted(DeletionReason::NodeLost))
            .or_else(|| self.deleted_claim.clone())
    }

    /// Returns the reason for the child's next start, the number of failovers, and the number of
    /// moves since the last failover. The next start counts if it is a failover or a move.
    pub(super) fn succession(&self) -> (StartReason, u32, u64) {
        let Some(last) = self.last_claim() else { return (StartReason::Fresh, 0, 0) };
        let is_lost =
            matches!(last.released, DeletionReason::NodeLost | DeletionReason::LeaseExpired);
        if is_lost || self.has_lost_state() {
            (StartReason::FailedOver, last.takeovers.saturating_add(1), 0)
        } else {
            (StartReason::Moved, last.takeovers, last.moves.saturating_add(1))
        }
    }

    /// Returns why the child's last start failed. Returns `None` once the child has run or has
    /// ended.
    pub(crate) fn start_failure(&self) -> Option<&str> {
        let mut visible = self.visible_claims();
        if self.end.is_some() || visible.clone().any(|claim| claim.entry.running) {
            return None;
        }
        visible.find_map(|claim| claim.entry.failure.as_deref())
    }

    /// Returns whether the child's most recent process was lost to a node failure or an expired
    /// lease.
    pub(crate) fn is_lost(&self) -> bool {
        self.succession().0 == StartReason::FailedOver
    }

    /// Returns the winning claim on this child, ignoring members that are not up. A claim with a
    /// running process beats a claim without one, and `rule` breaks ties.
    fn best_claim(&self, rule: &Rule) -> Option<&ChildClaim> {
        self.visible_claims().min_by(|a, b| {
            b.entry.running.cmp(&a.entry.running).then_with(|| rule.compare(&a.rank(), &b.rank()))
        })
    }

    /// Returns the incarnation with the winning claim on the child. Ignores incarnations that are
    /// not up.
    pub(crate) fn runner(&self, rule: &Rule) -> Option<&MemberId> {
        self.best_claim(rule).map(|claim| &claim.member_id)
    }

    /// Iterates over all members, in the order in which the hash ring prefers them for this child.
    /// Each item includes the reason why the member cannot run the child, if any.
    pub(crate) fn checked_candidates<'a>(
        &'a self,
        id: ChildId,
        candidate_set: &'a CandidateSet,
    ) -> impl Iterator<Item = (&'a NodeId, Option<Exclusion>)> {
        let nodes = candidate_set.ring.candidates(&self.placement_key(id));
        nodes.map(|node| (node, self.exclusion(node, candidate_set)))
    }

    pub(super) fn exclusion(
        &self,
        node: &NodeId,
        candidate_set: &CandidateSet,
    ) -> Option<Exclusion> {
        let Some(entry) = &self.spec else { return Some(Exclusion::Kind) };
        let exclusion = candidate_set.exclusion(node, &entry.spec);
        let is_able = |other: &NodeId| {
            let runs = || self.visible_claims().any(|claim| claim.member_id.node() == other);
            let exclusion = candidate_set.exclusion(other, &entry.spec);
            !self.is_given_up_by(other) && exclusion.is_none_or(|of| of.allows_runs() && runs())
        };
        if exclusion.as_ref().is_some_and(|exclusion| !exclusion.is_temporary()) {
            exclusion
        } else if self.is_given_up_by(node) {
            Some(Exclusion::GaveUp)
        } else if candidate_set.has_wrong_version(node, entry, is_able) {
            Some(Exclusion::Version)
        } else {
            exclusion
        }
    }

    /// Returns the member that is responsible for starting the child. That member either starts the
    /// child itself or chooses another member. Returns `None` if no member can run the child, or if
    /// the child has failed on too many nodes.
    pub(crate) fn owner<'a>(
        &'a self,
        id: ChildId,
        candidate_set: &'a CandidateSet,
    ) -> Option<&'a NodeId> {
        if self.spec.is_none() || self.has_spent_node_budget() {
            return None;
        }
        let place = self.placement_key(id);
        let is_able = |node: &&NodeId| self.exclusion(node, candidate_set).is_none();
        self.chosen(candidate_set, |_| true)
            // Fast path: try the hash ring's first choice for this child. That member can usually
            // run the child, and finding it requires no allocation.
            .or_else(|| candidate_set.ring.owner(&place).filter(is_able))
            .or_else(|| candidate_set.ring.candidates(&place).find(is_able))
    }

    /// Returns whether the child is in quarantine. No node starts a quarantined child. If a child
    /// fails too often on a node, that node gives up restarting it. The quarantine begins once
    /// `budget.nodes` nodes, or all nodes that could run the child, have given up. A child that
    /// another member has started meanwhile is not in quarantine.
    pub(crate) fn is_in_quarantine(&self, id: ChildId, candidate_set: &CandidateSet) -> bool {
        let is_impossible = |(_, exclusion): (&NodeId, Option<Exclusion>)| {
            exclusion.is_some_and(|exclusion| !exclusion.is_temporary())
        };
        !self.given_up.is_empty()
            && self.active_spec().is_some()
            && !self.is_claimed()
            && (self.has_spent_node_budget()
                || self.checked_candidates(id, candidate_set).all(is_impossible))
    }

    /// Returns whether the child makes its parent fail. A child with `escalates` set does so when
    /// too many failures put it in quarantine.
    pub(super) fn escalates(&self, id: ChildId, candidate_set: &CandidateSet) -> bool {
        let escalates = self.active_spec().is_some_and(|spec| spec.escalates);
        escalates && self.is_in_quarantine(id, candidate_set)
    }

    pub(crate) fn is_given_up_by(&self, node: &NodeId) -> bool {
        self.given_up.binary_search_by(|given_up| given_up.node.cmp(node)).is_ok()
    }

    /// A child that has run well until its move can always return to the source of that move.
    fn has_spent_node_budget(&self) -> bool {
        let budget = self.spec.as_ref().and_then(|entry| entry.spec.budget);
        budget.is_some_and(|budget| usize::from(budget.nodes.max(1)) <= self.given_up.len())
            && self.open_handovers().all(|of| self.is_given_up_by(of.member_id.node()))
    }

    pub(crate) fn placement_key(&self, id: ChildId) -> Blob {
        let chosen = self.spec.as_ref().and_then(|entry| entry.spec.placement_key.clone());
        chosen.unwrap_or_else(|| Blob::from(id.to_bytes().as_slice()))
    }

    /// Returns the process that runs the child. Returns `None` once the child is recorded as ended.
    pub(crate) fn process(&self, rule: &Rule) -> Option<ProcessId> {
        self.shown_process(rule).flatten()
    }

    /// Returns the process that runs the child. Returns `Some(None)` if no process runs it now.
    /// Returns `None` if the child has ended or has no specification yet.
    pub(crate) fn shown_process(&self, rule: &Rule) -> Option<Option<ProcessId>> {
        self.active_spec().map(|_| self.running(rule))
    }

    /// Returns the child's running process. Unlike `process`, this method does not check whether
    /// the child is recorded as ended.
    pub(crate) fn running(&self, rule: &Rule) -> Option<ProcessId> {
        let running = self.best_claim(rule).filter(|claim| claim.entry.running);
        running.map(|claim| claim.rank().process)
    }

    /// Returns the user-facing description of the child, with `process` as its current process.
    pub(crate) fn view(&self, id: ChildId, process: Option<ProcessId>) -> Option<ChildView> {
        let spec = &self.spec.as_ref()?.spec;
        let name = spec.name.as_ref().map(|(_, name)| name.clone());
        Some(ChildView { id, kind: spec.kind.clone(), name, process, parent: spec.parent })
    }

    /// If the child has ended, drops its specification and the history of its moves between nodes.
    /// Does nothing while a journal still contains the specification or a claim on the child.
    pub(super) fn drop_ended_state(&mut self) {
        let runs = !self.claims.is_empty() || !self.spec_journals.is_empty();
        if self.end.is_some() && !runs {
            (self.spec, self.deleted_claim) = (None, None);
            (self.claims, self.history) = (Vec::new(), Vec::new());
        }
    }

    pub(super) fn has_no_entries(&self) -> bool {
        self.spec_journals.is_empty()
            && self.end_journals.is_empty()
            && self.claims.is_empty()
            && self.assigned.is_empty()
            && self.handovers.is_empty()
            && self.given_up.is_empty()
    }
}
