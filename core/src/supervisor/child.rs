//! The state of one child, collected from all journals that this node holds.

use alloc::boxed::Box;
use core::time::Duration;

use crate::api::{ChildMove, ChildView, GivenUp, StartReason};
use crate::placement::candidates::{CandidateSet, percentile};
use crate::resolution::{Rank, Rule};
use crate::spec::{ChildSpec, Exclusion};
use crate::supervisor::generations::{Creation, Generations};
use crate::supervisor::loads::{ChildLocation, PlacementGroup};
use crate::supervisor::transfers::Transfer;
use crate::types::limits::{HANDOVERS_MAX, STATE_BYTES_MAX};
use crate::types::{
    Blob, ChildId, ChildKey, Generation, Map, MemberId, MemberKey, NodeId, ProcessId, Scope, Set,
    ShortList, ThinList, WallTime,
};
use crate::wire::entry::{
    AssignedEntry, ClaimEntry, DeletionReason, GivenUpEntry, HandoverEntry, HandoverId, RankInputs,
};
use crate::wire::message::StateId;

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

    fn runs_under_lease(&self) -> bool {
        self.entry.running && self.entry.rank_inputs.fencing_token.is_some()
    }

    /// Returns the record that this node keeps after the claim is deleted. `released` is the reason
    /// for the deletion.
    pub(super) fn deleted(&self, released: DeletionReason) -> DeletedClaim {
        let RankInputs { takeovers, moves, .. } = self.entry.rank_inputs;
        let node = self.member_id.node().clone();
        let epoch = self.entry.epoch;
        DeletedClaim {
            generation: self.entry.generation(),
            node,
            epoch,
            takeovers,
            moves,
            claimed_at: self.entry.rank_inputs.stamp.wall(),
            fencing_token: self.entry.rank_inputs.fencing_token,
            crashes: self.entry.crashes,
            released,
            has_rival: released == DeletionReason::LostConflict,
            state_lost_at: None,
            runner_up: None,
        }
    }
}

/// A member's announcement that it holds the state of a child's stopped process. The child's next
/// process can fetch the state from that member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Handover {
    pub(crate) member_id: MemberId,
    /// The member's local number for the state. This is the number of the stopped process, unless
    /// the member has taken the state over from another member.
    pub(crate) number: u64,
    pub(crate) entry: HandoverEntry,
    pub(crate) visible: bool,
}

impl Handover {
    /// Returns the id of the state. It stays the same when another member takes the state over, so
    /// a process receives the state only once.
    pub(super) fn id(&self) -> HandoverId {
        self.entry.taken_over.map_or(self.location(), |(id, _)| id)
    }

    fn location(&self) -> (MemberKey, u64) {
        (self.member_id.key(), self.number)
    }

    pub(super) fn source(&self, (scope, child): ChildKey) -> (MemberId, StateId) {
        (self.member_id.clone(), StateId::Moved(scope, child, self.number))
    }

    pub(super) fn is_fetched_by(&self, (scope, child): ChildKey, transfer: &Transfer) -> bool {
        transfer.fetches(&self.member_id, StateId::Moved(scope, child, self.number))
    }

    /// Returns a sort key for handovers of the same state. The highest one supersedes the others.
    pub(super) fn succession(&self) -> (u32, (MemberKey, u64)) {
        (self.entry.taken_over.map_or(0, |(_, times)| times), self.location())
    }
}

/// The last deleted claim on a child.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct DeletedClaim {
    pub(crate) generation: Generation,
    pub(crate) node: NodeId,
    pub(crate) epoch: u64,
    pub(crate) takeovers: u32,
    pub(crate) moves: u64,
    claimed_at: WallTime,
    fencing_token: Option<u64>,
    crashes: u32,
    pub(crate) released: DeletionReason,
    /// Whether an earlier claim has outlived this one, as after a network partition.
    has_rival: bool,
    /// The child's `epoch` when a member stopped with a state that no process had received. Its
    /// offer vanishes with that member's entries, so the loss is remembered here.
    state_lost_at: Option<u64>,
    /// The last deleted claim of another generation. It takes the place of this one if this
    /// generation ends, because the deletion of a claim can arrive before the record of its end.
    runner_up: Option<Box<Self>>,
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
    pub(crate) claims: ShortList<ChildClaim>,
    /// The members that the child's placement strategy has chosen.
    pub(crate) assigned: ThinList<Assigned>,
    pub(crate) handovers: ThinList<Handover>,
    pub(crate) deleted_claim: Option<Box<DeletedClaim>>,
    /// The highest fencing token of all claims on the child so far, or 0 if the child needs no
    /// lease. These tokens order the lease requests for a child.
    pub(crate) fencing_token: u64,
    /// The child's most recent moves between nodes, as seen by this node, oldest first.
    pub(crate) moves: ThinList<ChildMove>,
    /// The members that are up, and on which a generation has exceeded its restart budget, by id.
    pub(super) spent_budgets: ThinList<(Generation, GivenUp)>,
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
            handover.visible && !self.generations.is_known(handover.entry.generation)
        })
    }

    /// Iterates over the members that are up and have given up an active generation, by id.
    pub(crate) fn given_up(&self) -> impl Iterator<Item = &GivenUp> {
        let active = self
            .spent_budgets
            .iter()
            .filter(|(generation, _)| self.generations.is_active(*generation));
        active.map(|(_, given_up)| given_up)
    }

    /// Returns whether `node` has given up any generation of the child, even an ended one.
    pub(crate) fn has_spent_budget_on(&self, node: &NodeId) -> bool {
        self.spent_budgets.iter().any(|(_, given_up)| given_up.node == *node)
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
            || self.open_handovers().any(|handover| handover.member_id.node() == node)
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.visible_claims().next().is_some()
    }

    /// Returns whether the child has a specification, has not ended, and has no claim from a member
    /// that is up.
    pub(super) fn is_unclaimed(&self) -> bool {
        self.settings().is_some() && !self.is_claimed()
    }

    /// Returns the member on which a process has received the state of `handover`, or else the
    /// member that has taken the state over.
    pub(super) fn recipient_of(&self, handover: &Handover) -> Option<&MemberId> {
        let id = handover.id();
        let claims = self.visible_claims().map(|claim| (&claim.member_id, &claim.entry.includes));
        let handovers = self.handovers.iter().filter(|handover| handover.visible);
        let replaces =
            |other: &&Handover| other.id() == id && handover.succession() < other.succession();
        let holder = handovers.clone().find(replaces).map(|other| &other.member_id);
        let mut lists =
            claims.chain(handovers.map(|other| (&other.member_id, &other.entry.includes)));
        lists.find(|(_, includes)| includes.contains(&id)).map(|(by, _)| by).or(holder)
    }

    pub(super) fn handover_at(&self, location: (MemberKey, u64)) -> Option<&Handover> {
        self.handovers.iter().find(|handover| handover.location() == location)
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
        let mut latest = Map::new();
        for handover in handovers.clone().filter(|handover| handover.entry.taken_over.is_some()) {
            let known = latest.get_or_insert_with(handover.id(), || handover.succession());
            *known = handover.succession().max(*known);
        }
        let lists = claims.chain(handovers.map(|handover| &handover.entry.includes));
        let received: Set<HandoverId> = lists.flat_map(|ids| ids.iter()).copied().collect();
        let active = self
            .handovers
            .iter()
            .filter(|handover| self.generations.is_active(handover.entry.generation));
        active.filter(move |handover| {
            !received.contains(&handover.id())
                && latest.get(&handover.id()).is_none_or(|latest| *latest <= handover.succession())
        })
    }

    /// Returns whether the child lost its state in a move between nodes: no process has received
    /// the state, and the member that has the state is down or has stopped.
    fn has_lost_state(&self) -> bool {
        let has_source_stopped = self
            .deleted_claim
            .as_ref()
            .is_some_and(|last| last.state_lost_at.is_some_and(|epoch| last.epoch <= epoch));
        (has_source_stopped || self.unreceived().any(|handover| !handover.visible))
            && self.open_handovers().next().is_none()
    }

    /// Returns whether the process `id` has offered its state to the child's next process, or may
    /// still do so. A process can still offer its state as long as it claims the child.
    pub(super) fn may_hand_over(&self, id: HandoverId) -> bool {
        let is_source =
            |claim: &ChildClaim| (claim.member_id.key(), claim.entry.rank_inputs.number) == id;
        self.handovers.iter().any(|handover| handover.id() == id)
            || self.claims.iter().any(is_source)
    }

    /// Returns the specification of the child without its name and arguments, or `None` if no
    /// generation is active.
    pub(crate) fn settings(&self) -> Option<&ChildSpec> {
        self.generations.current().map(Creation::settings)
    }

    /// Returns the highest run number (`epoch`) of all known claims on the child, or 0.
    pub(crate) fn epoch(&self) -> u64 {
        let claims = self
            .claims
            .iter()
            .filter(|claim| self.generations.end_of(claim.entry.generation()).is_none());
        let claims = claims.map(|claim| claim.entry.epoch);
        claims.chain(self.deleted_claim.as_ref().map(|deleted| deleted.epoch)).max().unwrap_or(0)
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

    /// Returns the claim that the child's next process succeeds: the latest one of a member that is
    /// down, or the last deleted one. Only active generations count.
    pub(super) fn last_claim(&self) -> Option<DeletedClaim> {
        let is_active = |generation| self.generations.is_active(generation);
        let deleted = self.deleted_claim.as_deref().filter(|claim| is_active(claim.generation));
        // The claim of a dead member stays in its journal long after the failover. It must not make
        // each later move look like another failover.
        let is_replaced = |claim: &ChildClaim| {
            deleted.is_some_and(|deleted| !deleted.has_rival && claim.entry.epoch < deleted.epoch)
        };
        self.claims
            .iter()
            .filter(|claim| !claim.visible && is_active(claim.entry.generation()))
            .filter(|claim| !is_replaced(claim))
            .max_by_key(|claim| (claim.entry.rank_inputs.takeovers, claim.entry.epoch))
            .map(|claim| claim.deleted(DeletionReason::NodeLost))
            .or_else(|| deleted.cloned())
    }

    /// Returns the reason for the child's next start, the number of failovers, and the number of
    /// moves since the last failover. The next start counts if it is a failover or a move.
    pub(super) fn succession(&self) -> (StartReason, u32, u64) {
        let Some(last) = self.last_claim() else {
            // A node that has just met the source of a move never saw its claim.
            let has_state = !self.handovers.is_empty() && self.open_handovers().next().is_some();
            return if has_state { (StartReason::Moved, 0, 1) } else { (StartReason::Fresh, 0, 0) };
        };
        // While this node was cut off, another one can have run the child, and now moves it back.
        // That claim is deleted before this node sees it, so only its state tells of the move.
        // Fencing tokens order the processes of an exclusive child, however wrong the clocks are.
        let has_run_since =
            || self.open_handovers().any(|it| last.fencing_token < it.entry.fencing_token);
        let is_lost = last.released == DeletionReason::NodeLost
            || last.released == DeletionReason::LeaseExpired && !has_run_since();
        if is_lost || self.has_lost_state() {
            (StartReason::FailedOver, last.takeovers.saturating_add(1), 0)
        } else {
            (StartReason::Moved, last.takeovers, last.moves.saturating_add(1))
        }
    }

    /// Returns how many consecutive nodes have died while running the child. The count resets if
    /// the last claim is older than `window`.
    pub(super) fn crashes(&self, now: WallTime, window: Duration) -> u32 {
        let last = self.last_claim().filter(|last| last.released == DeletionReason::NodeLost);
        let recent = last.filter(|last| now.since(last.claimed_at) < window);
        recent.map_or(0, |last| last.crashes.saturating_add(1))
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

    /// Returns whether the child's most recent process was lost to a node failure or an expired
    /// lease.
    pub(crate) fn is_lost(&self) -> bool {
        self.succession().0 == StartReason::FailedOver
    }

    /// Returns the winning claim on this child, ignoring members that are not up. A claim with a
    /// running process beats a claim without one, and `rule` breaks ties.
    fn best_claim(&self, rule: &Rule) -> Option<&ChildClaim> {
        self.active_claims().min_by(|a, b| {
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

    /// Returns the node on which the child ran before its current or latest planned move.
    pub(super) fn source_of_move(&self) -> Option<&NodeId> {
        if let Some(handover) = self.open_handovers().next() {
            return Some(handover.member_id.node());
        }
        let last = self.moves.iter().rfind(|passage| passage.cause != DeletionReason::GivenUp)?;
        (last.cause == DeletionReason::Moved).then_some(&last.from)
    }

    pub(crate) fn is_given_up_by(&self, node: &NodeId) -> bool {
        self.given_up().any(|given_up| given_up.node == *node)
    }

    /// Returns whether as many nodes have given up the child as its budget allows. Returns `false`
    /// while the source of an unfinished move has not given it up, so that a child that was healthy
    /// before its move can always move back.
    fn has_spent_node_budget(&self) -> bool {
        let budget = self.settings().and_then(|spec| spec.budget);
        budget.is_some_and(|budget| usize::from(budget.nodes.max(1)) <= self.given_up().count())
            && self.open_handovers().all(|handover| self.is_given_up_by(handover.member_id.node()))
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
        let has_ended =
            |last: &mut Box<DeletedClaim>| self.generations.end_of(last.generation).is_some();
        while let Some(ended) = self.deleted_claim.take_if(has_ended) {
            self.deleted_claim = ended.runner_up;
        }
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
        let claimed = self.claims.iter().map(|claim| claim.entry.generation());
        self.generations.forget_ends(
            claimed.chain(self.handovers.iter().map(|handover| handover.entry.generation)),
        );
    }

    pub(super) fn has_no_entries(&self) -> bool {
        self.generations.creations().is_empty()
            && self.generations.ends().is_empty()
            && self.claims.is_empty()
            && self.assigned.is_empty()
            && self.handovers.is_empty()
            && self.spent_budgets.is_empty()
    }
}

/// Changes of the journals.
impl Child {
    /// Handles a change of the claim that `member_id` has on the child. If the claim was deleted,
    /// `entry` is `None` and the argument `why` gives the reason.
    pub(crate) fn set_claim(
        &mut self,
        member_id: &MemberId,
        entry: Option<ClaimEntry>,
        visible: bool,
        why: DeletionReason,
    ) {
        let (place, before) = self.claims.take(|claim| claim.member_id == *member_id).unzip();
        if let Some(entry) = entry {
            self.fencing_token =
                self.fencing_token.max(entry.rank_inputs.fencing_token.unwrap_or(0));
            match before {
                None => self.record_move(member_id, &entry),
                // A journal keeps only the last write of a key, so a request for the next lease can
                // hide that this one has ended. A later deletion replaces this record.
                Some(before) if before.runs_under_lease() && !entry.running => {
                    self.record_deletion(&before, DeletionReason::LeaseExpired);
                }
                Some(_) => {}
            }
            let claim = ChildClaim { member_id: member_id.clone(), entry, visible };
            self.claims.insert(place.unwrap_or(self.claims.len()), claim);
        } else if let Some(before) = before {
            if why != DeletionReason::Ungranted {
                self.record_deletion(&before, why);
            } else if before.runs_under_lease() {
                // The reason belongs to a later request, which this node has never seen.
                self.record_deletion(&before, DeletionReason::LeaseExpired);
            }
        }
        if let Some(deleted) = &mut self.deleted_claim {
            let is_rival = |claim: &ChildClaim| claim.visible && claim.entry.epoch < deleted.epoch;
            deleted.has_rival |= self.claims.iter().any(is_rival);
        }
    }

    /// Remembers that `claim` was deleted, unless a later claim has been deleted before.
    fn record_deletion(&mut self, claim: &ChildClaim, why: DeletionReason) {
        let deleted = claim.deleted(why);
        let is_active = |claim: &DeletedClaim| self.generations.is_active(claim.generation);
        let is_latest = self.deleted_claim.as_deref().is_none_or(|last| {
            // A claim can arrive without its generation. It says nothing about the known ones.
            last.epoch <= deleted.epoch && (is_active(&deleted) || !is_active(last))
                // A claim can outlive a later one: it has won a conflict, or its node has joined
                // too late to see the later one. Its move is still the latest event.
                || last.has_rival && matches!(why, DeletionReason::Moved | DeletionReason::Left)
                || last.generation != deleted.generation && !is_active(last)
        });
        if self.generations.end_of(deleted.generation).is_some() {
            return;
        }
        if let Some(last) = self.deleted_claim.as_mut().filter(|_| !is_latest) {
            if last.generation != deleted.generation {
                last.runner_up = Some(Box::new(deleted));
            }
            return;
        }
        let mut last = self.deleted_claim.take();
        let earlier = last.as_mut().and_then(|last| last.runner_up.take());
        let runner_up = last.take_if(|last| last.generation != deleted.generation).or(earlier);
        // Keep the loss, because the target of the move can withdraw its claim after it.
        let state_lost_at = last.as_ref().and_then(|last| last.state_lost_at);
        let epoch = last.map_or(0, |last| last.epoch).max(deleted.epoch);
        self.deleted_claim =
            Some(Box::new(DeletedClaim { epoch, state_lost_at, runner_up, ..deleted }));
    }

    /// Records that the member `by` has assigned the child to the member named in `entry`. `entry`
    /// is `None` if the assignment was deleted.
    pub(crate) fn assign(&mut self, by: &MemberId, entry: Option<AssignedEntry>, visible: bool) {
        self.assigned.edit(|assigned| {
            assigned.retain(|known| known.member_id != *by);
            assigned.extend(entry.map(|entry| Assigned { member_id: by.clone(), entry, visible }));
        });
    }

    /// Handles a change to the journal entry in which `member_id` announces that it holds this
    /// child's final state. The state comes from process `number` on that member. `entry` is `None`
    /// if the entry was deleted, and `why` then gives the reason.
    pub(crate) fn set_handover(
        &mut self,
        (member_id, number): (&MemberId, u64),
        entry: Option<HandoverEntry>,
        visible: bool,
        why: DeletionReason,
    ) {
        if entry.is_none() && why == DeletionReason::NodeLost {
            self.record_lost_state((member_id.key(), number));
        }
        self.handovers.edit(|handovers| {
            handovers.retain(|known| (&known.member_id, known.number) != (member_id, number));
            let member_id = member_id.clone();
            handovers.extend(entry.map(|entry| Handover { member_id, number, entry, visible }));
        });
    }

    /// Remembers that the state at `location` is lost, unless a process has received it.
    fn record_lost_state(&mut self, location: (MemberKey, u64)) {
        let Some(lost) = self.unreceived().find(|handover| handover.location() == location) else {
            return;
        };
        let epoch = self.epoch();
        let generation = lost.entry.generation;
        // A node that has joined since the move began never saw the claim of the source.
        let unseen = DeletedClaim {
            generation,
            node: lost.member_id.node().clone(),
            epoch,
            takeovers: 0,
            moves: 0,
            claimed_at: lost.entry.stamp.wall(),
            fencing_token: lost.entry.fencing_token,
            crashes: 0,
            released: DeletionReason::Moved,
            has_rival: false,
            state_lost_at: None,
            runner_up: None,
        };
        self.deleted_claim.take_if(|last| !self.generations.is_active(last.generation));
        self.deleted_claim.get_or_insert_with(|| Box::new(unseen)).state_lost_at = Some(epoch);
    }

    pub(crate) fn has_handover(&self, member_id: &MemberId, number: u64) -> bool {
        self.handovers.iter().any(|known| (&known.member_id, known.number) == (member_id, number))
    }

    /// Returns whether `member_id` must not add another handover (a state saved for a move) to this
    /// child. [`HANDOVERS_MAX`] does not apply to a member's first handover.
    pub(crate) fn is_full_for(&self, member_id: &MemberId) -> bool {
        HANDOVERS_MAX <= self.handovers.len()
            && self.handovers.iter().any(|known| known.member_id == *member_id)
    }

    /// Records that the child has exceeded its restart budget on `node`. If `entry` is `None`,
    /// removes that record instead, so that `node` may run the child again.
    pub(crate) fn set_given_up(&mut self, node: &NodeId, entry: Option<GivenUpEntry>) {
        self.spent_budgets.edit(|spent| {
            spent.retain(|(_, given_up)| given_up.node != *node);
            if let Some(GivenUpEntry { generation, failures, reason, .. }) = entry {
                let place = spent.partition_point(|(_, given_up)| given_up.node < *node);
                spent.insert(place, (generation, GivenUp { node: node.clone(), failures, reason }));
            }
        });
    }

    /// Records a move of the child if the child was last claimed on a different node.
    /// `entry` is the new claim, written by `member_id`.
    fn record_move(&mut self, member_id: &MemberId, entry: &ClaimEntry) {
        if self.is_claimed() {
            // The child already has a claim. A second claim is a conflict, and does not mean that
            // the child has moved.
            return;
        }
        let last = self.last_claim().filter(|last| last.node != *member_id.node());
        let Some(DeletedClaim { node: from, released: cause, .. }) = last else { return };
        let at = entry.rank_inputs.stamp.wall();
        let to = member_id.node().clone();
        let passage = ChildMove { at, from, to, cause };
        self.moves.edit(|moves| {
            if moves.len() == MOVES_MAX {
                moves.remove(0);
            }
            moves.push(passage);
        });
    }
}

// Chosen so that a boxed `Child` plus the allocator's header is a multiple of 16 bytes.
const _: () = assert!(size_of::<Child>() <= 312);
