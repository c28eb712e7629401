//! Rebalancing: moves each child that runs on the wrong node to the node where the child belongs. A
//! child on the wrong node is called *misplaced*.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Config, StopReason};
use crate::placement::candidates::CandidateSet;
use crate::placement::{Move, Rebalance};
use crate::replication::shared_entries::SharedEntries;
use crate::spec::{Choice, Exclusion};
use crate::supervisor::child::Child;
use crate::supervisor::children::Children;
use crate::supervisor::loads::{ChildLocation, Loads};
use crate::supervisor::place::describe_candidates;
use crate::supervisor::runs::{AfterStop, Instance, RunPhase};
use crate::supervisor::{Context, Supervisor};
use crate::types::{ChildKey, NodeId, Scope, hash64};
use crate::wire::entry::{DeletionReason, SharedKey};

/// The limit on simultaneous child moves is at least this high while this node is drained or new
/// code is rolled out.
const ORDERED_AT_ONCE: usize = 100;

impl Supervisor {
    /// Plans a move for each child of the supervisor `scope` that is not on its preferred node. The
    /// moves are sorted by child id. The plan treats the node in `without` as if it had left the
    /// cluster.
    ///
    /// A child with `ChildSpec::stays` set is exempt from rebalancing. Such a child moves only off
    /// the node `without`, or for a node drain or a rollout of new code. Takes O(c) time, where c
    /// is the number of children of all supervisors.
    pub(crate) fn plan(
        &self,
        scope: Scope,
        candidate_set: &CandidateSet,
        config: &Config,
        without: Option<&NodeId>,
    ) -> Vec<Move> {
        let children = &self.children;
        let of_scope = children.active().filter(|((of, _), _)| *of == scope);
        let mut planner = MovePlanner { children, candidate_set, config, without, loads: None };
        let moves = of_scope.filter_map(|(&key, child)| {
            let from = child.runner(&config.rule)?.node();
            let to = planner.preferred_node(key, from)?;
            Some(Move { scope, child: key.1, from: from.clone(), to })
        });
        moves.collect()
    }

    /// Returns the node to which the child `key` should move. Returns `None` if the child already
    /// runs on the right node, or may not move.
    pub(crate) fn preferred_node(
        &self,
        key: ChildKey,
        candidate_set: &CandidateSet,
        config: &Config,
    ) -> Option<NodeId> {
        let (children, without) = (&self.children, None);
        let from = children.child(&key)?.runner(&config.rule)?.node();
        let mut planner = MovePlanner { children, candidate_set, config, without, loads: None };
        planner.preferred_node(key, from)
    }

    /// Iterates over the children that must move off this node because of rebalancing, a drain of
    /// the node, or a rollout of new code. Each item contains the local id of the child's process,
    /// the destination node, and whether a drain or a rollout requires the move.
    fn misplaced<'a>(
        &'a self,
        candidate_set: &'a CandidateSet,
        config: &'a Config,
        shared_entries: &'a SharedEntries,
    ) -> impl Iterator<Item = (u64, NodeId, bool)> {
        let (children, without) = (&self.children, None);
        let mut planner = MovePlanner { children, candidate_set, config, without, loads: None };
        let is_active = config.rebalance != Rebalance::Passive;
        let may_move = is_active || candidate_set.restrictions.may_end_runs_on(&config.id);
        let may_move = may_move && self.misplaced_since.is_some();
        self.instances.iter().take_while(move |_| may_move).filter_map(
            move |(&number, instance)| {
                let is_ordered = planner.is_ordered(instance.key, &config.id);
                let is_paused =
                    || shared_entries.has_value(&SharedKey::MovesPaused(instance.key.0));
                if !is_ordered && (!is_active || is_paused()) {
                    return None;
                }
                Some((number, planner.preferred_node(instance.key, &config.id)?, is_ordered))
            },
        )
    }

    pub(crate) fn has_misplaced(
        &self,
        candidate_set: &CandidateSet,
        config: &Config,
        shared_entries: &SharedEntries,
    ) -> bool {
        self.misplaced(candidate_set, config, shared_entries).next().is_some()
    }

    /// Stops the children on this node that belong on other nodes, so that they start there.
    ///
    /// The node calls this method at every heartbeat. A call may scan all local children, but
    /// returns at once if they are all known to belong here.
    pub(crate) fn rebalance(&mut self, context: &Context<'_>) {
        let Some(since) = self.misplaced_since else { return };
        let (candidate_set, config) = (context.candidate_set, context.config);
        let (mut at_once, stable_for) = match config.rebalance {
            Rebalance::Active { at_once, stable_for } => (at_once, stable_for),
            Rebalance::Passive => (0, Duration::MAX),
        };
        let is_due = stable_for <= context.now.since(since);
        let has_orders = candidate_set.restrictions.may_end_runs_on(&config.id);
        if self.is_leaving || !(is_due || has_orders) {
            return;
        }
        if has_orders {
            at_once = at_once.max(ORDERED_AT_ONCE);
        }
        if !self.has_misplaced(candidate_set, config, context.shared_entries) {
            self.misplaced_since = None;
        }
        let then = AfterStop::Removed(DeletionReason::Moved);
        let is_moving = |instance: &Instance| instance.phase == RunPhase::Stopping { then };
        let moving = self.instances.values().filter(|instance| is_moving(instance)).count();
        let moving = moving + self.recent_handovers(context);
        let misplaced = self.misplaced(candidate_set, config, context.shared_entries);
        // Do not rebalance to a member that was recently full. That member probably has room for
        // only a few more children.
        let has_room =
            |to: &NodeId| !candidate_set.has_changed_capacity(to, context.now, stable_for);
        // Do not move a child that is starting, stopping or in conflict with a duplicate. If a
        // child moved during a conflict, its state would be lost instead of merged. Also require a
        // session with the child's new node, because that node fetches the child's state from this
        // node.
        let contested = &context.claim_index.contested;
        let next = misplaced.filter(|(number, to, is_ordered)| {
            (*is_ordered || is_due && has_room(to))
                && matches!(
                    self.instances[number].phase,
                    RunPhase::Running | RunPhase::Waiting { .. }
                )
                && context.membership.is_open(to)
                && !self.claim_keys(*number).any(|claim_key| contested.contains(&claim_key))
        });
        let next = next.map(|(number, ..)| number);
        let next: Vec<u64> = next.take(at_once.saturating_sub(moving)).collect();
        for number in next {
            self.stop(number, StopReason::Moving, then);
        }
    }
}

/// Determines the node to which each running child should move, if any.
struct MovePlanner<'a> {
    children: &'a Children,
    candidate_set: &'a CandidateSet,
    config: &'a Config,
    /// A node that the planner treats as if it had left the cluster.
    without: Option<&'a NodeId>,
    /// The number of children on each node after the planned moves. `None` until a placement
    /// strategy needs these numbers.
    loads: Option<Loads>,
}

impl MovePlanner<'_> {
    /// Returns whether the child `key` must leave the node `from`, because an operator is draining
    /// that node or rolling out new code.
    fn is_ordered(&self, key: ChildKey, from: &NodeId) -> bool {
        let exclusion = || self.children.child(&key)?.exclusion(from, self.candidate_set);
        self.candidate_set.restrictions.may_end_runs_on(from)
            && exclusion().is_some_and(|exclusion| exclusion.ends_runs())
    }

    /// Returns the node to which the child `key` should move, if any. `from` is the child's current
    /// node. A child need not move just because `from` has reached its child limit.
    fn preferred_node(&mut self, key: ChildKey, from: &NodeId) -> Option<NodeId> {
        let child = self.children.child(&key)?;
        let spec = &child.spec.as_ref()?.spec;
        let must_move = self.without == Some(from) || self.is_ordered(key, from);
        if spec.stays && !must_move {
            return None;
        }
        if spec.placement.is_ring() {
            return self.by_ring(key, child, from);
        }
        let loads = self.loads.get_or_insert_with(|| self.children.loads.clone());
        let strategy = spec.placement.strategy(&self.config.strategies)?;
        let (candidate_set, without) = (self.candidate_set, self.without);
        let needs_lease = self.config.is_exclusive(key.0);
        let is_able = |node: &NodeId, exclusion: Option<Exclusion>| {
            let is_here = node == from;
            let can_run = exclusion.is_none_or(|exclusion| is_here && exclusion.allows_runs());
            let can_claim = !needs_lease || is_here || candidate_set.can_lease(node);
            without != Some(node) && can_run && can_claim
        };
        let candidates = describe_candidates(key, child, candidate_set, loads, is_able);
        // Derive the random number from the child id, so that repeated planning chooses the same
        // node for the child.
        let (me, chance) = (from, hash64(&key.1.to_bytes()));
        let choice = Choice { child: key.1, spec, candidates: &candidates, me, chance };
        let here = candidates.iter().find(|candidate| candidate.node == from);
        if !must_move && here.is_some_and(|here| strategy.keeps(&choice, here)) {
            return None;
        }
        let to = strategy.choose(&choice).filter(|to| to.able && to.node != from)?.node.clone();
        if let Some(place) = child.location(key.0) {
            loads.count(ChildLocation { node: to.clone(), group: place.group.clone() }, true);
            loads.count(place, false);
        }
        Some(to)
    }

    fn by_ring(&self, key: ChildKey, child: &Child, from: &NodeId) -> Option<NodeId> {
        let needs_lease = self.config.is_exclusive(key.0);
        let is_able = |node: &NodeId, exclusion: &Option<Exclusion>| match exclusion {
            None => !needs_lease || self.candidate_set.can_lease(node),
            Some(exclusion) => exclusion.allows_runs() && node == from,
        };
        let first = child
            .checked_candidates(key.1, self.candidate_set)
            .find(|(node, exclusion)| self.without != Some(*node) && is_able(node, exclusion));
        first.map(|(node, _)| node).filter(|node| *node != from).cloned()
    }
}
