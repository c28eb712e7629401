//! The state of one child, collected from all journals that this node holds.

use alloc::boxed::Box;
use core::time::Duration;

use crate::api::{ChildMove, ChildView, GivenUp};
use crate::placement::candidates::{CandidateSet, percentile};
use crate::replication::ended_ranges::EndedRanges;
use crate::resolution::{Rank, Rule};
use crate::spec::{ChildSpec, Exclusion};
use crate::supervisor::generations::{Creation, Generations};
use crate::supervisor::handover::Handover;
use crate::supervisor::loads::{ChildLocation, PlacementGroup};
use crate::types::limits::HANDOVERS_MAX;
use crate::types::{
    Blob, ChildId, Generation, MemberId, NodeId, ProcessId, Scope, ShortList, ThinList,
};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, GivenUpEntry, HandoverEntry, Preference,
};

/// The maximum number of parent links of one child. A child has several only if several parents
/// have concurrently created it under the same name.
const PARENTS_MAX: usize = 64;

/// The maximum number of recent moves that a child records.
const MOVES_MAX: usize = 8;

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct JournalEntry<E> {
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

    pub(super) fn as_lost(&self) -> Handover {
        Handover::of_lost(&self.member_id, &self.entry)
    }
}

/// The link from a nested child to one generation of its parent.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct ParentTie {
    parent: ChildId,
    generation: Generation,
    /// How long the nested child may take to stop.
    grace: Duration,
}

/// The state of a child, from all journals that this node holds. Each node has this record for each
/// child of the cluster, so it must stay small.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Child {
    pub(crate) generations: Generations,
    /// The parent links of the active generations. The links of an ended generation are kept until
    /// its process has stopped.
    parents: ThinList<ParentTie>,
    /// The claims in all journals, even in those of members that are down or have stopped.
    pub(crate) claims: ShortList<ChildClaim>,
    /// The members that the child's placement strategy has chosen.
    pub(crate) assigned: ThinList<Assigned>,
    pub(crate) handovers: ThinList<Handover>,
    /// The record of the last run, if its deletion has overtaken the record that replaces it.
    pub(super) overtaken: Option<Box<Handover>>,
    /// The highest fencing token of all claims on the child so far, or 0 if the child needs no
    /// lease. These tokens order the lease requests for a child.
    pub(crate) fencing_token: u64,
    /// The child's most recent moves between nodes, as seen by this node, oldest first.
    pub(crate) moves: ThinList<ChildMove>,
    /// The members that are up, and on which a generation has exceeded its restart budget, by id.
    pub(super) given_up_by: ThinList<(Generation, GivenUp)>,
    /// The result of a lookup of the child. `None` means that a lookup does not find the child.
    /// `Some(None)` means that a lookup finds the child, but no process runs it.
    pub(crate) shown: Option<Option<ProcessId>>,
}

impl Child {
    pub(crate) fn visible_claims(&self) -> impl Iterator<Item = &ChildClaim> + Clone {
        self.claims.iter().filter(|claim| claim.visible)
    }

    /// Iterates over the claims of active generations, on members that are up.
    pub(crate) fn active_claims(&self) -> impl Iterator<Item = &ChildClaim> + Clone {
        self.visible_claims().filter(|claim| self.generations.is_active(claim.entry.generation()))
    }

    /// Returns whether a member that is up still claims a generation that has ended.
    pub(crate) fn is_stopping(&self) -> bool {
        self.visible_claims()
            .any(|claim| self.generations.end_of(claim.entry.generation()).is_some())
    }

    /// Returns whether a member offers the state of a generation that this node does not know yet.
    pub(super) fn has_unknown_state(&self) -> bool {
        self.handovers.iter().any(|handover| {
            handover.offers_state() && !self.generations.is_known(handover.entry.generation)
        })
    }

    /// Iterates over the members that are up and have given up an active generation, by id.
    pub(crate) fn given_up(&self) -> impl Iterator<Item = &GivenUp> {
        let active = self
            .given_up_by
            .iter()
            .filter(|(generation, _)| self.generations.is_active(*generation));
        active.map(|(_, given_up)| given_up)
    }

    /// Returns whether `node` has given up any generation of the child, even an ended one.
    pub(crate) fn was_given_up_by(&self, node: &NodeId) -> bool {
        self.given_up_by.iter().any(|(_, given_up)| given_up.node == *node)
    }

    /// Iterates over the parents, each with the generation that the child belongs to.
    pub(super) fn parents(&self) -> impl Iterator<Item = (ChildId, Generation)> {
        self.parents.iter().map(|tie| (tie.parent, tie.generation))
    }

    /// Returns how long a parent waits for this child to stop.
    pub(super) fn nested_grace(&self) -> Duration {
        self.parents.iter().map(|tie| tie.grace).max().unwrap_or_default()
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
            || self.open_states().any(|handover| handover.member_id.node() == node)
    }

    /// Returns whether the child can [be on](Self::is_on) other nodes than its
    /// [location](Self::location), or not be there.
    pub(super) fn is_in_transit(&self) -> bool {
        !self.handovers.is_empty()
            || !self.assigned.is_empty()
            || self.visible_claims().nth(1).is_some()
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.visible_claims().next().is_some()
    }

    /// Returns whether the child has a specification, has not ended, and has no claim from a member
    /// that is up.
    pub(super) fn is_unclaimed(&self) -> bool {
        self.settings().is_some() && !self.is_claimed()
    }

    /// Returns the specification of the child without its name and arguments, or `None` if no
    /// generation is active.
    pub(crate) fn settings(&self) -> Option<&ChildSpec> {
        self.generations.current().map(Creation::settings)
    }

    /// Returns the member that the placement strategy most recently chose for this child. Skips
    /// chosen members for which `is_able` returns `false`. Also ignores choices made by a member
    /// that is now down.
    fn latest_choice(&self, is_able: impl Fn(&NodeId) -> bool) -> Option<&NodeId> {
        let visible = self.assigned.iter().filter(|assigned| assigned.visible);
        let entries = visible.map(|assigned| &assigned.entry);
        let choices = entries.filter_map(|entry| Some((entry.stamp, entry.to.as_ref().ok()?)));
        choices.filter(|(_, node)| is_able(node)).max().map(|(_, node)| node)
    }

    /// Iterates over the members that are up, and on which the placement strategy has failed for
    /// the current generation. Each comes with the error.
    pub(super) fn strategy_failures(&self) -> impl Iterator<Item = (&MemberId, &str)> {
        self.assigned.iter().filter(|assigned| assigned.visible).filter_map(|assigned| {
            let failure = assigned.entry.to.as_ref().err()?;
            let is_current = failure.generation == self.generations.current()?.generation();
            is_current.then_some((&assigned.member_id, failure.reason.as_str()))
        })
    }

    /// Returns the member that an operator, or else the placement strategy, has chosen for the
    /// child. Considers only members that can run the child and that pass `can_claim`.
    pub(super) fn chosen(
        &self,
        candidate_set: &CandidateSet,
        can_claim: impl Fn(&NodeId) -> bool,
    ) -> Option<&NodeId> {
        let is_able = |node: &NodeId| self.exclusion(node, candidate_set).is_none();
        let is_able = |node: &NodeId| is_able(node) && can_claim(node);
        let preferred = self.preference().map(|preference| &preference.node);
        preferred.filter(|node| is_able(node)).or_else(|| self.latest_choice(is_able))
    }

    /// Returns an operator's choice of a node, once the run is known that it applies to.
    pub(crate) fn preference(&self) -> Option<&Preference> {
        self.preference_without(None)
    }

    /// Returns what [`preference`](Self::preference) was before the claim of `claimant`.
    ///
    /// Only the journals count, because all members must agree on the owner. If one remembered a
    /// run whose records are gone, it could wait for the chosen node, which waits for the ring.
    pub(crate) fn preference_without(&self, claimant: Option<&MemberId>) -> Option<&Preference> {
        let preference = self.generations.current()?.preference();
        preference.filter(|preference| preference.epoch <= self.recorded_epoch(claimant))
    }

    /// Returns why the child can neither start on `node`, nor stay there.
    pub(crate) fn obstacle_on(&self, node: &NodeId, members: &CandidateSet) -> Option<Exclusion> {
        let is_there = || self.visible_claims().any(|claim| claim.member_id.node() == node);
        self.exclusion(node, members).filter(|exclusion| !(exclusion.allows_runs() && is_there()))
    }

    /// Returns whether a request has sent the child away from `node`, by a new requirement or a
    /// move.
    pub(super) fn is_displaced(&self, node: &NodeId, candidate_set: &CandidateSet) -> bool {
        if !self.generations.current().is_some_and(Creation::is_revised) {
            return false;
        }
        let mut claims = self.visible_claims().filter(|claim| claim.member_id.node() == node);
        let is_moved = self.preference().is_some_and(|Preference { node: to, stamp, epoch }| {
            let is_earlier =
                |claim: &ClaimEntry| claim.rank_inputs.stamp < *stamp || claim.epoch <= *epoch;
            to != node && claims.any(|claim| is_earlier(&claim.entry))
        });
        is_moved || self.has_unmet_requirement(node, candidate_set)
    }

    pub(super) fn has_unmet_requirement(&self, node: &NodeId, members: &CandidateSet) -> bool {
        matches!(self.exclusion(node, members), Some(Exclusion::Requirement(_)))
    }

    /// Returns the node that claims the child, or else the node that the placement strategy has
    /// chosen. The child counts toward that node's load.
    pub(crate) fn location(&self, scope: Scope) -> Option<ChildLocation> {
        let claimed = self.visible_claims().next().map(|claim| claim.member_id.node());
        let chosen = || self.latest_choice(|_| self.settings().is_some());
        let node = claimed.or_else(chosen)?.clone();
        Some(ChildLocation { node, group: self.group(scope) })
    }

    /// Returns the child's supervisor and its `ChildSpec::placement_key`. Returns `None` if the
    /// child has no placement key, or uses the default placement by hash ring.
    pub(crate) fn group(&self, scope: Scope) -> Option<PlacementGroup> {
        let spec = self.settings().filter(|spec| !spec.placement.is_ring())?;
        Some((scope, spec.placement_key.clone()?))
    }

    /// Returns why the last start of `generation` failed. Returns `None` once that generation has
    /// run or has ended.
    pub(crate) fn start_failure(&self, generation: Generation) -> Option<&str> {
        let mut claims =
            self.active_claims().filter(|claim| claim.entry.generation() == generation);
        let is_ending = self.generations.recorded_ends(generation).next().is_some();
        if is_ending || claims.clone().any(|claim| claim.entry.running) {
            return None;
        }
        claims.find_map(|claim| claim.entry.failure.as_deref())
    }

    /// Returns the winning claim on this child, ignoring members that are not up. A claim with a
    /// running process beats a claim without one, and `rule` breaks ties.
    fn best_claim(&self, rule: &Rule) -> Option<&ChildClaim> {
        self.active_claims().min_by(|a, b| {
            let by_rule = || {
                let (one, other) = (&a.entry.rank_inputs, &b.entry.rank_inputs);
                one.compare_copy(rule, (&a.member_id, &b.member_id), other)
            };
            b.entry.running.cmp(&a.entry.running).then_with(by_rule)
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
        let Some(current) = self.generations.current() else { return Some(Exclusion::Kind) };
        let spec = current.settings();
        let exclusion = candidate_set.exclusion(node, spec, current.supervisor());
        let is_able = |other: &NodeId| {
            let runs = || self.visible_claims().any(|claim| claim.member_id.node() == other);
            let exclusion = candidate_set.exclusion(other, spec, current.supervisor());
            !self.is_given_up_by(other)
                && exclusion.is_none_or(|exclusion| exclusion.allows_runs() && runs())
        };
        let lack_of_fitness =
            |node: &NodeId| candidate_set.lack_of_fitness(node, &spec.kind, is_able);
        // Fitness takes precedence over a rollout. Otherwise, their combined restrictions could
        // exclude every member.
        let is_fit = |other: &NodeId| is_able(other) && lack_of_fitness(other).is_none();
        // A child without a restart budget is retried forever, so it avoids a node that has given
        // it up only if another node can run it.
        let may_avoid = || spec.budget.is_some() || candidate_set.nodes().any(is_able);
        let bucket = || percentile(current.name().as_ref(), current.generation());
        if exclusion.as_ref().is_some_and(|exclusion| !exclusion.is_temporary()) {
            exclusion
        } else if self.is_given_up_by(node) && may_avoid() {
            Some(Exclusion::GaveUp)
        } else if candidate_set.has_wrong_version(node, &spec.kind, bucket, is_fit) {
            Some(Exclusion::Version)
        } else if exclusion == Some(Exclusion::Drained) {
            exclusion
        } else {
            lack_of_fitness(node).or(exclusion)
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
        if self.settings().is_none() || self.has_spent_node_budget() {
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
        self.given_up().next().is_some()
            && self.settings().is_some_and(|spec| spec.budget.is_some())
            && !self.is_claimed()
            && (self.has_spent_node_budget()
                || self.checked_candidates(id, candidate_set).all(is_impossible))
    }

    /// Returns whether the child makes its parent fail. A child with `escalates` set does so when
    /// too many failures put it in quarantine.
    pub(super) fn escalates(&self, id: ChildId, candidate_set: &CandidateSet) -> bool {
        let escalates = self.settings().is_some_and(|spec| spec.escalates);
        escalates && self.is_in_quarantine(id, candidate_set)
    }

    pub(crate) fn is_given_up_by(&self, node: &NodeId) -> bool {
        self.given_up().any(|given_up| given_up.node == *node)
    }

    /// Returns whether as many nodes have given up the child as its budget allows. Returns `false`
    /// while the source of an unfinished move has not given it up, so that a child that was healthy
    /// before its move can always move back.
    fn has_spent_node_budget(&self) -> bool {
        let budget = self.settings().and_then(|spec| spec.budget);
        // A node that has only passed on a first start has spent nothing.
        let spent = |max: u16| self.given_up().filter(|by| u32::from(max) < by.failures).count();
        budget.is_some_and(|budget| usize::from(budget.nodes.max(1)) <= spent(budget.failures))
            && self.open_states().all(|handover| self.is_given_up_by(handover.member_id.node()))
    }

    pub(crate) fn placement_key(&self, id: ChildId) -> Blob {
        let chosen = self.settings().and_then(|spec| spec.placement_key.clone());
        chosen.unwrap_or_else(|| Blob::from(id.to_bytes().as_slice()))
    }

    /// Returns the process that runs an active generation of the child.
    pub(crate) fn process(&self, rule: &Rule) -> Option<ProcessId> {
        self.run(rule).map(|(process, _)| process)
    }

    /// Returns the process that runs the child. Returns `Some(None)` if no process runs it now.
    /// Returns `None` if the child has ended or has no specification yet.
    pub(crate) fn shown_process(&self, rule: &Rule) -> Option<Option<ProcessId>> {
        self.settings().map(|_| self.process(rule))
    }

    /// Like `process`, but also returns the generation that the process runs.
    pub(crate) fn run(&self, rule: &Rule) -> Option<(ProcessId, Generation)> {
        let running = self.best_claim(rule).filter(|claim| claim.entry.running);
        running.map(|claim| (claim.rank().process, claim.entry.generation()))
    }

    /// Like `run`, but also returns a process that has exited, until its child restarts.
    pub(crate) fn last_start(&self, rule: &Rule) -> Option<(ProcessId, Generation)> {
        let claim = self.best_claim(rule)?;
        let has_started = claim.entry.running || claim.entry.has_exited;
        has_started.then(|| (claim.rank().process, claim.entry.generation()))
    }

    pub(crate) fn view(&self, id: ChildId, process: Option<ProcessId>) -> Option<ChildView> {
        let current = self.generations.current()?;
        let ChildSpec { kind, parent, .. } = current.settings();
        Some(ChildView { id, kind: kind.clone(), name: current.name(), process, parent: *parent })
    }

    /// Drops what remains of ended generations, and updates the parent links.
    pub(super) fn tidy(&mut self) {
        let claims = &self.claims;
        self.generations.forget_creations(|generation| {
            claims.iter().any(|claim| claim.visible && claim.entry.generation() == generation)
        });
        if self.generations.have_ended() {
            self.moves = ThinList::default();
        }
        if !self.is_stopping() {
            self.parents = ThinList::default();
        }
        for creation in self.generations.active() {
            let Some((parent, generation)) = creation.parent() else { continue };
            let tie = ParentTie { parent, generation, grace: creation.settings().grace };
            if !self.parents.contains(&tie) && self.parents.len() < PARENTS_MAX {
                self.parents.edit(|parents| parents.push(tie));
            }
        }
        self.overtaken.take_if(|last| !self.generations.is_active(last.entry.generation));
        self.generations.forget_ends(generations_of(&self.claims, &self.handovers));
    }

    pub(super) fn recall_ends(&mut self, ranges: &mut EndedRanges) {
        self.generations.recall(ranges, generations_of(&self.claims, &self.handovers));
    }

    /// Returns whether a claim or a handover is of a generation without a specification.
    pub(super) fn has_unspecified_run(&self) -> bool {
        let creations = self.generations.creations();
        generations_of(&self.claims, &self.handovers)
            .any(|generation| creations.iter().all(|it| it.generation() != generation))
    }

    /// Returns whether a member that is up claims `generation`.
    pub(crate) fn is_claimed_in(&self, generation: Generation) -> bool {
        self.visible_claims().any(|claim| claim.entry.generation() == generation)
    }

    pub(super) fn has_no_entries(&self) -> bool {
        self.generations.creations().is_empty()
            && self.generations.ends().is_empty()
            && self.claims.is_empty()
            && self.assigned.is_empty()
            && self.handovers.is_empty()
            && self.given_up_by.is_empty()
    }
}

/// Changes of the journals.
impl Child {
    /// Replaces the claim that `member_id` has on the child. `entry` is `None` if it was deleted.
    pub(crate) fn set_claim(
        &mut self,
        member_id: &MemberId,
        entry: Option<ClaimEntry>,
        visible: bool,
    ) {
        let is_it = |claim: &ChildClaim| claim.member_id == *member_id;
        let Some(entry) = entry else {
            let old = self.claims.take(is_it).filter(|(_, old)| old.entry.has_started);
            return self.bridge_records(old.map(|(_, old)| old.as_lost()));
        };
        self.fencing_token = self.fencing_token.max(entry.rank_inputs.fencing_token.unwrap_or(0));
        if let Some(claim) = self.claims.iter_mut().find(|claim| is_it(claim)) {
            // One delta can replace a claim by the next one of the same member.
            let is_last = claim.entry.has_started && !entry.has_started;
            let old = is_last.then(|| claim.as_lost());
            (claim.entry, claim.visible) = (entry, visible);
            return self.bridge_records(old);
        }
        let claim = ChildClaim { member_id: member_id.clone(), entry, visible };
        self.claims.insert(self.claims.len(), claim);
        self.bridge_records(None);
    }

    /// Records that the member `by` has assigned the child to the member named in `entry`. `entry`
    /// is `None` if the assignment was deleted.
    pub(crate) fn assign(&mut self, by: &MemberId, entry: Option<AssignedEntry>, visible: bool) {
        self.assigned.edit(|assigned| {
            assigned.retain(|known| known.member_id != *by);
            assigned.extend(entry.map(|entry| Assigned { member_id: by.clone(), entry, visible }));
        });
    }

    /// Replaces the handover with this number in the journal of `member_id`. `entry` is `None` if
    /// it was deleted.
    pub(crate) fn set_handover(
        &mut self,
        (member_id, number): (&MemberId, u64),
        entry: Option<HandoverEntry>,
        visible: bool,
    ) {
        let mut old = None;
        self.handovers.edit(|handovers| {
            let is_it =
                |known: &mut Handover| (&known.member_id, known.number) == (member_id, number);
            old = handovers.extract_if(.., is_it).last();
            let member_id = member_id.clone();
            handovers.extend(entry.map(|entry| Handover { member_id, number, entry, visible }));
        });
        self.bridge_records(old);
    }

    pub(crate) fn has_handover(&self, member_id: &MemberId, number: u64) -> bool {
        self.handovers.iter().any(|known| (&known.member_id, known.number) == (member_id, number))
    }

    /// Returns whether `member_id` must not add another handover to this child. [`HANDOVERS_MAX`]
    /// does not apply to a member's first handover.
    pub(crate) fn is_full_for(&self, member_id: &MemberId) -> bool {
        HANDOVERS_MAX <= self.handovers.len()
            && self.handovers.iter().any(|known| known.member_id == *member_id)
    }

    /// Records that the child has exceeded its restart budget on `node`. If `entry` is `None`,
    /// removes that record instead, so that `node` may run the child again.
    pub(crate) fn set_given_up(&mut self, node: &NodeId, entry: Option<GivenUpEntry>) {
        self.given_up_by.edit(|spent| {
            spent.retain(|(_, given_up)| given_up.node != *node);
            if let Some(GivenUpEntry { generation, failures, reason, .. }) = entry {
                let place = spent.partition_point(|(_, given_up)| given_up.node < *node);
                spent.insert(place, (generation, GivenUp { node: node.clone(), failures, reason }));
            }
        });
    }

    /// Adds a move to the child's history, unless it is there already.
    pub(crate) fn record_move(&mut self, passage: ChildMove) {
        // The other node was only cut off, and still runs the child. That is a conflict.
        let is_duplicate = passage.cause == DeletionReason::NodeLost
            && self.visible_claims().any(|claim| *claim.member_id.node() == passage.from);
        if is_duplicate || self.moves.contains(&passage) {
            return;
        }
        self.moves.edit(|moves| {
            moves.insert(moves.partition_point(|earlier| earlier.at <= passage.at), passage);
            if MOVES_MAX < moves.len() {
                moves.remove(0);
            }
        });
    }
}

fn generations_of(
    claims: &[ChildClaim],
    handovers: &[Handover],
) -> impl Iterator<Item = Generation> {
    let claimed = claims.iter().map(|claim| claim.entry.generation());
    claimed.chain(handovers.iter().map(|handover| handover.entry.generation))
}

// Chosen so that a boxed `Child` plus the allocator's header is a multiple of 16 bytes.
const _: () = assert!(size_of::<Child>() <= 336);
