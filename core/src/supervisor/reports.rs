//! Tells users where children belong, and why they do not run.

use alloc::borrow::ToOwned as _;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound;

use crate::api::{
    CandidateView, ChildView, ClaimView, Config, Explanation, Failing, Quarantined,
    StartChildError, StartDelay,
};
use crate::placement::Move;
use crate::placement::candidates::CandidateSet;
use crate::quorum::Quorums;
use crate::spec::PlacementStrategy as _;
use crate::supervisor::Children;
use crate::supervisor::child::Child;
use crate::supervisor::instances::Instances;
use crate::supervisor::loads::Loads;
use crate::supervisor::planner::{MovePlanner, describe_candidates};
use crate::types::{ChildId, ChildKey, NodeId, Scope, Set, Sort as _, Time};

/// The children of all supervisors that wait for a node, each list sorted by supervisor and id.
///
/// After an outage, that can be all children. So a shell collects them in steps, between which the
/// node handles other inputs.
#[derive(Clone, Debug, Default)]
pub struct Census {
    /// See [`Node::stranded`](crate::Node::stranded).
    pub stranded: Vec<(Scope, ChildId)>,
    /// See [`Node::quarantined`](crate::Node::quarantined).
    pub quarantined: Vec<(Scope, ChildId)>,
    /// See [`Node::delayed`](crate::Node::delayed).
    pub delayed: Vec<((Scope, ChildId), StartDelay)>,
    last: Option<ChildKey>,
}

/// A plan of moves that a shell makes in steps.
#[derive(Clone, Debug, Default)]
pub struct PartialPlan {
    /// The moves so far.
    pub moves: Vec<Move>,
    /// The loads after these moves, if they matter to a placement strategy.
    loads: Option<Loads>,
}

/// Read-only queries about the children of all supervisors.
#[derive(Clone, Copy)]
pub(crate) struct Reports<'a> {
    pub(crate) children: &'a Children,
    pub(crate) candidates: &'a CandidateSet,
    pub(crate) config: &'a Config,
    pub(crate) quorums: &'a Quorums,
    /// The unclaimed children for which the placement strategy chose no member.
    pub(crate) declined: &'a Set<ChildKey>,
}

impl<'a> Reports<'a> {
    pub(super) fn planner(self, without: Option<&'a NodeId>) -> MovePlanner<'a> {
        MovePlanner::new(self.children, self.candidates, self.config, without)
    }

    /// Plans a move for each child of the supervisor `scope` that is not on its preferred node. The
    /// moves are sorted by child id. The plan treats the node in `without` as if it had left the
    /// cluster.
    ///
    /// A child with `ChildSpec::pinned` set is exempt from rebalancing. Such a child moves only off
    /// the node `without`, or for a node drain or a rollout of new code. Takes O(c) time, where c
    /// is the number of children of all supervisors.
    pub(crate) fn plan(self, scope: Scope, without: Option<&NodeId>) -> Vec<Move> {
        let keys = self.children.active().map(|(key, _)| *key).filter(|key| key.0 == scope);
        let mut plan = PartialPlan::default();
        self.continue_plan(&mut plan, keys, without);
        plan.moves
    }

    /// Adds the moves of the children `keys` to `plan`.
    pub(crate) fn continue_plan(
        self,
        plan: &mut PartialPlan,
        keys: impl Iterator<Item = ChildKey>,
        without: Option<&NodeId>,
    ) {
        let mut planner = self.planner(without);
        planner.resume(plan.loads.take());
        plan.moves.extend(keys.filter_map(|key| {
            let from = self.children.child(&key)?.runner(&self.config.rule)?.node();
            let to = planner.preferred_node(key, from)?;
            planner.count(key, &to);
            Some(Move { scope: key.0, child: key.1, from: from.clone(), to })
        }));
        plan.loads = planner.into_planned_loads();
    }

    /// Counts the unclaimed children that will start. These do not count:
    ///
    /// * No member can run the child.
    /// * The child's supervisor has no quorum.
    /// * The child needs a lease, and no majority of the voters is up.
    pub(crate) fn unplaced(self) -> usize {
        let Self { config, candidates: candidate_set, quorums, .. } = self;
        let unplaced = self.children.unclaimed().iter().filter(|&&key| {
            let lacks_majority =
                config.is_exclusive(key.0) && !candidate_set.cluster_health().has_majority;
            let tally = quorums.tally(key.0);
            if lacks_majority || tally.is_some_and(|tally| !tally.is_met_without_suspects) {
                return false;
            }
            self.children.unclaimed_child(&key).0.owner(key.1, candidate_set).is_some()
        });
        unplaced.count()
    }

    pub(crate) fn stranded(self, scope: Scope) -> Vec<ChildId> {
        let stranded = self.unclaimed(scope).filter(|(key, child)| self.is_stranded(*key, child));
        stranded.map(|(key, _)| key.1).collect()
    }

    pub(crate) fn is_stranded(self, key: ChildKey, child: &Child) -> bool {
        let is_declined = || self.declined.contains(&key) && self.strategy_error(key).is_none();
        child.is_unclaimed()
            && (child.owner(key.1, self.candidates).is_none() || is_declined())
            && !child.is_in_quarantine(key.1, self.candidates)
    }

    /// Adds the next unclaimed children to `census`. Returns whether it is complete.
    pub(crate) fn continue_census(self, census: &mut Census, steps_max: usize) -> bool {
        let from = census.last.map_or(Bound::Unbounded, Bound::Excluded);
        let mut keys = self.children.unclaimed().range((from, Bound::Unbounded));
        for &key in keys.by_ref().take(steps_max) {
            let (child, _) = self.children.unclaimed_child(&key);
            census.last = Some(key);
            census.stranded.extend(self.is_stranded(key, child).then_some(key));
            census
                .quarantined
                .extend(child.is_in_quarantine(key.1, self.candidates).then_some(key));
            census.delayed.extend(self.delay_of_placeable(key, child).map(|delay| (key, delay)));
        }
        keys.next().is_none()
    }

    /// Iterates over the children of the supervisor `scope` that no member claims, sorted by id.
    pub(super) fn unclaimed(self, scope: Scope) -> impl Iterator<Item = (ChildKey, &'a Child)> {
        let keys = self.children.unclaimed().iter().filter(move |key| key.0 == scope);
        keys.map(move |key| (*key, self.children.unclaimed_child(key).0))
    }

    pub(crate) fn quarantined(self, scope: Scope) -> Vec<Quarantined> {
        let of_scope = self.children.given_up().filter(|(key, _)| key.0 == scope);
        let quarantined =
            of_scope.filter(|(key, child)| child.is_in_quarantine(key.1, self.candidates));
        let views = quarantined.filter_map(|(key, child)| {
            let ChildView { id, kind, name, .. } = child.view(key.1, None)?;
            let given_up = child.given_up().cloned().collect();
            Some(Quarantined { child: id, kind, name, given_up })
        });
        views.collect()
    }

    pub(crate) fn failing(self, instances: &Instances, scope: Scope, now: Time) -> Vec<Failing> {
        let given_up = self.children.given_up().filter_map(|(key, _)| instances.process_of(key));
        let suspects = Set::from_iter(instances.failed().iter().copied().chain(given_up));
        let instances = suspects.iter().map(|number| &instances[*number]);
        let instances = instances.filter(|instance| {
            instance.key.0 == scope && !instance.has_recovered(now, self.config)
        });
        let mut failed: Vec<_> = instances
            .filter_map(|instance| {
                Some((
                    &instance.spec.kind,
                    instance.repeated_failure(self.children)?,
                    instance.key.1,
                ))
            })
            .collect();
        failed.order_by_key(|&(kind, (at, _), _)| (kind, Reverse(at)));
        let kinds = failed.chunk_by(|one, other| one.0 == other.0).map(|of_kind| {
            let (kind, (_, reason), _) = of_kind[0];
            let children = of_kind.iter().map(|&(.., child)| child).collect();
            Failing { kind: kind.clone(), children, reason: reason.into() }
        });
        kinds.collect()
    }

    pub(crate) fn delayed(self, scope: Scope) -> impl Iterator<Item = (ChildId, StartDelay)> {
        let delayed = move |(key, child): (ChildKey, &Child)| {
            Some((key.1, self.delay_of_placeable(key, child)?))
        };
        self.unclaimed(scope).filter_map(delayed)
    }

    fn delay_of_placeable(self, key: ChildKey, child: &Child) -> Option<StartDelay> {
        child.owner(key.1, self.candidates)?;
        self.delay(key, child)
    }

    /// Returns an error if the child `key` waits because its placement strategy has failed.
    pub(crate) fn strategy_error(self, key: ChildKey) -> Option<StartChildError> {
        let child = self.children.child(&key)?;
        let (member_id, reason) = child.strategy_failures().next()?;
        if child.is_claimed() || child.chosen(self.candidates, |_| true).is_some() {
            return None;
        }
        Some(StartChildError::StrategyFailed {
            child: key.1,
            strategy: child.settings()?.placement.name().to_owned(),
            node: member_id.node().clone(),
            reason: reason.to_owned(),
        })
    }

    /// Returns why the child `key` has not started, as the error for a start request.
    pub(crate) fn not_started_error(self, key: ChildKey) -> StartChildError {
        let child = key.1;
        if let Some((up, of)) = self.quorums.missing(key.0) {
            return StartChildError::NoQuorum { up, of, child: Some(child) };
        }
        let known = self.children.child(&key).filter(|known| !known.is_claimed());
        let Some(known) = known.filter(|known| known.owner(child, self.candidates).is_none())
        else {
            return StartChildError::TimedOut { child };
        };
        let checked_candidates = self.candidate_views(key, known).into_iter();
        let members = checked_candidates.filter_map(|by| Some((by.node, by.exclusion?))).collect();
        StartChildError::NoEligibleMember { child, members }
    }

    pub(crate) fn explanation(self, key: ChildKey) -> Option<Explanation> {
        let child = self.children.child(&key)?;
        let strategy = child.settings()?.placement.name().to_owned();
        let owner = child.owner(key.1, self.candidates).cloned();
        let claims = child.claims.iter().map(|claim| ClaimView {
            rank: claim.rank(),
            running: claim.entry.running,
            visible: claim.visible,
            epoch: claim.entry.epoch,
        });
        let from = child.runner(&self.config.rule);
        Some(Explanation {
            strategy,
            preferred_node: from
                .and_then(|source| self.planner(None).preferred_node(key, source.node())),
            moves: child.moves.to_vec(),
            placement_key: child.placement_key(key.1),
            claims: claims.collect(),
            delay: owner.as_ref().and_then(|_| self.delay(key, child)),
            owner,
            candidates: self.candidate_views(key, child),
            given_up: child.given_up().cloned().collect(),
            quarantined: child.is_in_quarantine(key.1, self.candidates),
        })
    }

    fn candidate_views(self, key: ChildKey, child: &Child) -> Vec<CandidateView> {
        let candidates = self.candidates;
        let loads = self.children.loads();
        let checked_candidates = child.checked_candidates(key.1, candidates);
        let described =
            describe_candidates(key, child, candidates, loads, |_, exclusion| exclusion.is_none());
        // Both iterators return the members in the same order.
        let candidates = checked_candidates.zip(described).map(|((node, exclusion), candidate)| {
            let children = candidate.children;
            let with_same_key = candidate.with_same_key;
            CandidateView { node: node.clone(), exclusion, children, with_same_key }
        });
        candidates.collect()
    }

    /// Returns why the start of `child` is delayed. Assumes that some node can run the child.
    fn delay(self, key: ChildKey, child: &Child) -> Option<StartDelay> {
        if child.is_claimed() {
            let runs = child.process(&self.config.rule).is_some();
            return child.open_states().next().filter(|_| !runs).map(|_| StartDelay::AwaitsState);
        }
        if self.quorums.missing(key.0).is_some() {
            return Some(StartDelay::NoQuorum);
        }
        let cluster_health = self.candidates.cluster_health();
        if !cluster_health.is_informed {
            return Some(StartDelay::TooFewMembers);
        }
        if child.is_lost() && !cluster_health.may_take_over {
            return Some(StartDelay::MaybePartitioned);
        }
        if self.strategy_error(key).is_some() {
            return Some(StartDelay::StrategyFailed);
        }
        self.declined.contains(&key).then_some(StartDelay::NoMemberChosen)
    }
}
