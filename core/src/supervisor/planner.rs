//! Finds the nodes on which running children belong.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use crate::api::Config;
use crate::placement::Rebalance;
use crate::placement::candidates::CandidateSet;
use crate::replication::shared_entries::SharedEntries;
use crate::spec::{Candidate, Choice, Exclusion, Restart};
use crate::supervisor::Children;
use crate::supervisor::child::Child;
use crate::supervisor::loads::{ChildLocation, Loads};
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::{ChildKey, NodeId, hash64};
use crate::wire::entry::SharedKey;

/// Where a running child has to move.
pub(super) struct Destination {
    pub(super) to: NodeId,
    /// Whether the child must leave its node. Otherwise it only balances the load.
    pub(super) is_ordered: bool,
    /// The largest state that is worth the move.
    pub(super) bytes_max: usize,
}

pub(super) struct MovePlanner<'a> {
    children: &'a Children,
    candidate_set: &'a CandidateSet,
    config: &'a Config,
    /// A node that the planner treats as if it had left the cluster.
    without: Option<&'a NodeId>,
    /// The number of children on each node after the planned moves.
    loads: Cow<'a, Loads>,
}

impl<'a> MovePlanner<'a> {
    pub(super) fn new(
        children: &'a Children,
        candidate_set: &'a CandidateSet,
        config: &'a Config,
        without: Option<&'a NodeId>,
    ) -> Self {
        Self { children, candidate_set, config, without, loads: Cow::Borrowed(children.loads()) }
    }

    /// Continues from the result of [`into_planned_loads`](Self::into_planned_loads).
    pub(super) fn resume(&mut self, planned: Option<Loads>) {
        if let Some(loads) = planned {
            self.loads = Cow::Owned(loads);
        }
    }

    /// Returns the loads after the planned moves, if any move has changed them.
    pub(super) fn into_planned_loads(self) -> Option<Loads> {
        match self.loads {
            Cow::Owned(loads) => Some(loads),
            Cow::Borrowed(_) => None,
        }
    }

    /// Returns whether rebalancing, a drain or a rollout can move any child off this node.
    pub(super) fn may_move_from_here(&self) -> bool {
        self.config.rebalance != Rebalance::Passive
            || self.candidate_set.may_end_runs_on(&self.config.id)
    }

    /// Returns the node to which the local child `key` must move because of rebalancing, a drain or
    /// a rollout.
    pub(super) fn destination(&self, key: ChildKey, shared: &SharedEntries) -> Option<Destination> {
        let is_ordered = self.is_ordered(key, &self.config.id);
        let is_paused = || shared.has_value(&SharedKey::MovesPaused(key.0));
        if !is_ordered && (self.config.rebalance == Rebalance::Passive || is_paused()) {
            return None;
        }
        let max = self.config.tuning.handover_bytes_max;
        let bytes_max = if is_ordered { max } else { max.min(STATE_BYTES_MAX) };
        Some(Destination { to: self.preferred_node(key, &self.config.id)?, is_ordered, bytes_max })
    }

    /// Returns whether the child `key` must leave the node `from`: an operator is draining that
    /// node, rolling out new code or moving the child, or the node is unfit or lacks a requirement.
    fn is_ordered(&self, key: ChildKey, from: &NodeId) -> bool {
        let Some(child) = self.children.child(&key) else { return false };
        let members = self.candidate_set;
        // A move that its target cannot take must not send a pinned child to a third node.
        let is_displaced = child.is_displaced(from, members)
            && (child.has_unmet_requirement(from, members) || self.preferred(key, child).is_some());
        is_displaced
            || members.may_end_runs_on(from)
                && child.exclusion(from, members).is_some_and(|exclusion| exclusion.ends_runs())
    }

    /// Returns the node to which an operator has moved `child`, if the child can be there.
    fn preferred<'c>(&self, key: ChildKey, child: &'c Child) -> Option<&'c NodeId> {
        let node = &child.preference()?.node;
        let members = self.candidate_set;
        let can_claim = !self.config.is_exclusive(key.0) || members.can_lease(node);
        let is_able = self.without != Some(node) && child.obstacle_on(node, members).is_none();
        (is_able && can_claim).then_some(node)
    }

    /// Returns the node to which the child `key` should move, if any. `from` is the child's current
    /// node. A child need not move just because `from` has reached its child limit.
    pub(super) fn preferred_node(&self, key: ChildKey, from: &NodeId) -> Option<NodeId> {
        let child = self.children.child(&key)?;
        let spec = child.settings()?;
        let must_move = self.without == Some(from) || self.is_ordered(key, from);
        // A temporary child ends if it has no state to hand over, so do not risk moving it just to
        // balance the load.
        let stays = spec.pinned || spec.restart == Restart::Temporary;
        if stays && !must_move {
            return None;
        }
        if let Some(node) = self.preferred(key, child) {
            return (node != from).then(|| node.clone());
        }
        if spec.placement.is_ring() {
            return self.by_ring(key, child, from);
        }
        let strategy = spec.placement.strategy(&self.config.strategies)?;
        let candidate_set = self.candidate_set;
        let without = self.without;
        let needs_lease = self.config.is_exclusive(key.0);
        let is_able = |node: &NodeId, exclusion: Option<Exclusion>| {
            let is_here = node == from;
            let can_run = exclusion.is_none_or(|exclusion| is_here && exclusion.allows_runs());
            let can_claim = !needs_lease || is_here || candidate_set.can_lease(node);
            without != Some(node) && can_run && can_claim
        };
        let candidates = describe_candidates(key, child, candidate_set, &self.loads, is_able);
        // Derive the random number from the child id, so that repeated planning chooses the same
        // node for the child.
        let me = from;
        let chance = hash64(&key.1.to_bytes());
        let spec = &child.generations.current()?.spec();
        let affinities = &self.config.affinities;
        let choice = Choice { child: key.1, spec, candidates: &candidates, me, chance, affinities };
        let here = candidates.iter().find(|candidate| candidate.node == from);
        if !must_move && here.is_some_and(|here| strategy.keeps(&choice, here)) {
            return None;
        }
        Some(strategy.choose(&choice).filter(|to| to.able && to.node != from)?.node.clone())
    }

    /// Counts the child `key` on the node `to`, so that placement strategies see the planned move.
    pub(super) fn count(&mut self, key: ChildKey, to: &NodeId) {
        let has_strategy =
            |child: &&Child| child.settings().is_some_and(|spec| !spec.placement.is_ring());
        let child = self.children.child(&key).filter(has_strategy);
        // The loads of a resumed plan lack the children that have arrived since.
        let is_counted = |place: &ChildLocation| {
            [None, place.group.as_ref()].iter().all(|group| 0 < self.loads.on(&place.node, *group))
        };
        if let Some(place) = child.and_then(|child| child.location(key.0)).filter(is_counted) {
            let loads = self.loads.to_mut();
            loads.count(ChildLocation { node: to.clone(), group: place.group.clone() }, true);
            loads.count(place, false);
        }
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

/// Returns a `Candidate` for each member, as input to the placement strategy of `child`. The
/// candidates are in the hash ring's order of preference for the child. The callback `is_able`
/// decides whether a member can run the child. Its second argument is the reason to exclude the
/// member, if there is one.
pub(super) fn describe_candidates<'a>(
    key: ChildKey,
    child: &'a Child,
    candidate_set: &'a CandidateSet,
    loads: &Loads,
    is_able: impl Fn(&NodeId, Option<Exclusion>) -> bool,
) -> Vec<Candidate<'a>> {
    let group = child.group(key.0);
    let location = child.location(key.0);
    let candidates = child.checked_candidates(key.1, candidate_set).map(|(node, exclusion)| {
        let (labels, weight) = candidate_set.labels_and_weight(node);
        let itself = usize::from(location.as_ref().is_some_and(|place| place.node == *node));
        let others = |group| loads.on(node, group).saturating_sub(itself);
        let with_same_key = group.as_ref().map_or(0, |group| others(Some(group)));
        let able = is_able(node, exclusion);
        Candidate { node, labels, weight, children: others(None), with_same_key, able }
    });
    candidates.collect()
}
