//! Moves children off this node: for rebalancing, a drain, a rollout or a leave.
//!
//! ```text
//!   running ──(heartbeat)──▶ due ──(room in the window)──▶ stopping ──▶ runs elsewhere
//!      ▲                                                      │
//!      └──────────────── the state is too large ──────────────┘
//! ```
//!
//! A child that belongs on another node is *misplaced*. One scan lists the misplaced children as
//! *due*. The *window* holds the unfinished moves, up to `Config::moves_at_once`. Each move that
//! ends makes room for the next due child, which runs until then. So the pace follows the slowest
//! of source, network and target, as with the sliding window of TCP.

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::{Config, StopReason};
use crate::effect::Effect;
use crate::placement::candidates::CandidateSet;
use crate::placement::{Move, Rebalance};
use crate::replication::shared_entries::SharedEntries;
use crate::spec::{Choice, Exclusion};
use crate::supervisor::child::{Child, ChildClaim};
use crate::supervisor::children::Children;
use crate::supervisor::loads::{ChildLocation, Loads};
use crate::supervisor::place::describe_candidates;
use crate::supervisor::runs::{AfterStop, RunPhase};
use crate::supervisor::{Context, Supervisor};
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::{Blob, ChildKey, Map, NodeId, Scope, Set, Time, hash64};
use crate::wire::entry::{DeletionReason, SharedKey};

/// The timeout of a leave that no request has started, such as a leave after an eviction.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The moves of children off this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Moves {
    /// The processes that wait for room in the window. Each is checked again in its turn.
    due: Set<u64>,
    /// The children that were told to stop and do not run again yet, each with the time of the
    /// request to stop.
    window: Map<ChildKey, Time>,
    /// The children that stay because their states are too large, each with the size of its state.
    oversized: Map<ChildKey, usize>,
    /// When the leave began, a move last ended, or this node last sent a new chunk of a state.
    progress_at: Time,
    /// The shortest timeout of all requests to leave.
    leave_timeout: Option<Duration>,
    /// Whether the leave has made no progress for half of its timeout. No child then waits for its
    /// turn, because the stuck moves would keep it waiting until the node stops.
    is_stalled: bool,
}

impl Moves {
    pub(super) fn record_progress(&mut self, now: Time) {
        self.progress_at = now;
    }

    pub(super) fn contains(&self, key: &ChildKey) -> bool {
        self.window.contains_key(key)
    }

    /// Forgets that the state of the child `key` is too large, because that state is gone.
    pub(super) fn forget_size(&mut self, key: &ChildKey) {
        self.oversized.remove(key);
    }

    /// Forgets all moves, because this incarnation of the node has ended.
    pub(super) fn abandon(&mut self) {
        *self = Self { leave_timeout: self.leave_timeout, ..Self::default() };
    }

    fn leave_timeout(&self) -> Duration {
        self.leave_timeout.unwrap_or(LEAVE_TIMEOUT)
    }
}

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
        let mut planner = MovePlanner { without, ..self.planner(candidate_set, config) };
        let moves = of_scope.filter_map(|(&key, child)| {
            let from = child.runner(&config.rule)?.node();
            let to = planner.preferred_node(key, from)?;
            planner.count(key, &to);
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
        let from = self.children.child(&key)?.runner(&config.rule)?.node();
        self.planner(candidate_set, config).preferred_node(key, from)
    }

    fn planner<'a>(
        &'a self,
        candidate_set: &'a CandidateSet,
        config: &'a Config,
    ) -> MovePlanner<'a> {
        let (children, loads) = (&self.children, Cow::Borrowed(&self.children.loads));
        MovePlanner { children, candidate_set, config, without: None, loads }
    }

    /// Returns the node to which the local child `key` must move because of rebalancing, a drain or
    /// a rollout. The flag tells whether a drain or a rollout requires the move.
    fn destination(
        &self,
        planner: &MovePlanner<'_>,
        shared_entries: &SharedEntries,
        key: ChildKey,
    ) -> Option<(NodeId, bool)> {
        let me = &planner.config.id;
        let is_ordered = planner.is_ordered(key, me);
        let is_rebalanced = || {
            planner.config.rebalance != Rebalance::Passive
                && !shared_entries.has_value(&SharedKey::MovesPaused(key.0))
        };
        if self.moves.oversized.contains_key(&key) || !(is_ordered || is_rebalanced()) {
            return None;
        }
        Some((planner.preferred_node(key, me)?, is_ordered))
    }

    /// Iterates over the local ids of the processes of misplaced children.
    fn misplaced<'a>(
        &'a self,
        candidate_set: &'a CandidateSet,
        config: &'a Config,
        shared_entries: &'a SharedEntries,
    ) -> impl Iterator<Item = u64> {
        let mut planner = self.planner(candidate_set, config);
        let is_active = config.rebalance != Rebalance::Passive;
        let may_move = is_active || candidate_set.restrictions.may_end_runs_on(&config.id);
        let may_move = may_move && self.misplaced_since.is_some();
        self.instances.iter().take_while(move |_| may_move).filter_map(
            move |(&number, instance)| {
                let (to, _) = self.destination(&planner, shared_entries, instance.key)?;
                planner.count(instance.key, &to);
                Some(number)
            },
        )
    }

    pub(crate) fn has_misplaced(
        &self,
        candidate_set: &CandidateSet,
        config: &Config,
        shared_entries: &SharedEntries,
    ) -> bool {
        !self.moves.due.is_empty()
            || self.misplaced(candidate_set, config, shared_entries).next().is_some()
    }

    /// Returns whether rebalancing may move children now, and if so, `stable_for`.
    fn rebalancing(&self, context: &Context<'_>) -> Option<Duration> {
        let Rebalance::Active { stable_for } = context.config.rebalance else { return None };
        (stable_for <= context.now.since(self.misplaced_since?)).then_some(stable_for)
    }

    /// Lists the misplaced children as due. Runs at every heartbeat. Scans all local children, but
    /// only if none is due, and some may be misplaced.
    pub(crate) fn rebalance(&mut self, context: &Context<'_>) {
        let (candidate_set, config) = (context.candidate_set, context.config);
        let has_orders = candidate_set.restrictions.may_end_runs_on(&config.id);
        let may_move = has_orders || self.rebalancing(context).is_some();
        if self.is_leaving || !may_move || !self.moves.due.is_empty() {
            return;
        }
        self.moves.due = self.misplaced(candidate_set, config, context.shared_entries).collect();
        if self.moves.due.is_empty() {
            self.misplaced_since = None;
        }
    }

    /// Returns whether a child is due, and the window has room for it.
    pub(crate) fn may_move(&self, config: &Config) -> bool {
        let has_room = self.moves.window.len() < config.moves_at_once;
        !self.moves.due.is_empty() && (has_room || self.moves.is_stalled)
    }

    /// Begins the move of the next due child, if that child can move now. Otherwise a later
    /// heartbeat lists the child again.
    pub(crate) fn move_next(&mut self, context: &mut Context<'_>) {
        let Some(number) = self.moves.due.pop_first() else { return };
        let Some(instance) = self.instances.get(&number) else { return };
        // The winner of a conflict merges only the state of a loser that stops for that conflict.
        let contested = &context.claim_index.contested;
        let is_in_conflict = instance.phase.is_frozen()
            || self.claim_key(number).is_some_and(|claim_key| contested.contains(&claim_key));
        let can_move = if self.is_leaving {
            let waits = is_in_conflict || self.has_nested_to_stop(&instance.key);
            !instance.is_ending() && (!waits || self.moves.is_stalled)
        } else {
            matches!(instance.phase, RunPhase::Running | RunPhase::Waiting { .. })
                && !is_in_conflict
                && instance.own_state.as_ref().is_none_or(|state| state.len() <= STATE_BYTES_MAX)
                && self.has_target(context, instance.key)
        };
        if can_move {
            self.begin_move(context, number);
        }
    }

    /// Returns whether the local child `key` is misplaced, and its next node can receive it now.
    fn has_target(&self, context: &Context<'_>, key: ChildKey) -> bool {
        let candidate_set = context.candidate_set;
        let planner = self.planner(candidate_set, context.config);
        let destination = self.destination(&planner, context.shared_entries, key);
        let Some((to, is_ordered)) = destination else { return false };
        // A member that was recently full probably has room for only a few more children.
        let has_room = |period| !candidate_set.has_changed_capacity(&to, context.now, period);
        // The target needs the session to fetch the state.
        (is_ordered || self.rebalancing(context).is_some_and(has_room))
            && candidate_set.cluster_health().is_informed
            && context.membership.is_open(&to)
    }

    /// Stops the process `number`, so that its child starts on another node. Only a child that runs
    /// takes room in the window, because any other child may never run.
    pub(super) fn begin_move(&mut self, context: &mut Context<'_>, number: u64) {
        let instance = &self.instances[&number];
        if instance.phase == RunPhase::Running {
            self.moves.window.insert(instance.key, context.now);
        } else if !instance.phase.has_process() {
            self.keep_own_state(context, number);
        }
        if self.is_leaving {
            self.stop_nested_first(context.now, number, StopReason::Leaving);
        } else {
            self.stop(number, StopReason::Moving, AfterStop::Removed(DeletionReason::Moved));
        }
    }

    /// Restarts the stopped process `number` on this node from `state`, which is too large to move.
    pub(super) fn undo_move(&mut self, number: u64, state: Blob) {
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        self.moves.oversized.insert(instance.key, state.len());
        instance.own_state = Some(state);
        self.restart_now(number);
        self.write_claim(number);
        self.effects.push_back(Effect::Removed { number });
    }

    /// Iterates over the children that stay on this node because their states are too large. Each
    /// item includes the size that the state had when the child tried to move.
    pub(crate) fn oversized(&self) -> impl Iterator<Item = (ChildKey, usize)> {
        self.moves.oversized.iter().map(|(key, bytes)| (*key, *bytes))
    }

    /// Lets each child with an oversized state try one more move. Called when an operator has
    /// changed a cordon or a rollout.
    pub(crate) fn retry_oversized(&mut self) {
        self.moves.oversized.clear();
    }

    /// Returns whether the process of the child `key` was told to stop, and has not stopped yet.
    fn is_stopping(&self, key: &ChildKey) -> bool {
        self.process_of(key).is_some_and(|number| self.instances[&number].is_ending())
    }

    /// Removes the child `key` from the window if it runs again with its state, has ended, or has
    /// no member to run on.
    pub(super) fn check_move(&mut self, context: &Context<'_>, key: ChildKey) {
        if !self.moves.contains(&key) || self.is_stopping(&key) {
            return;
        }
        // The deletion of this node's claim may not have reached `children` yet.
        let is_here = self.process_of(&key).is_some();
        let runs = |of: &ChildClaim| of.entry.running && (is_here || of.member_id != *context.me);
        let child = self.child(&key).filter(|child| child.settings().is_some());
        let has_ended = child.is_none_or(|child| {
            if child.is_claimed() {
                child.visible_claims().any(runs) && !self.keeps_state_of(key)
            } else {
                child.owner(key.1, context.candidate_set).is_none()
            }
        });
        if has_ended {
            self.moves.window.remove(&key);
            self.moves.record_progress(context.now);
        }
    }

    /// Keeps stuck moves from blocking the window forever. Runs at every heartbeat.
    pub(super) fn check_moves(&mut self, context: &Context<'_>) {
        let (now, config) = (context.now, context.config);
        let timeout = config.failure_timeout.saturating_add(config.start_timeout);
        for (key, &since) in &self.moves.window.clone() {
            if !self.is_leaving && timeout <= now.since(since) && !self.is_stopping(key) {
                self.moves.window.remove(key);
            }
            self.check_move(context, *key);
        }
        if self.is_leaving {
            let stall = now.since(self.moves.progress_at);
            self.moves.is_stalled = self.moves.leave_timeout() / 2 <= stall;
            if self.moves.due.is_empty() || self.moves.is_stalled {
                self.moves.due = self.instances.keys().copied().collect();
            }
        }
    }

    /// Makes all children due, because this node is leaving. Nested children stop before their
    /// parents. A child that does not run does not wait for its turn.
    pub(crate) fn handle_leave(&mut self, context: &mut Context<'_>) {
        self.is_leaving = true;
        self.moves.record_progress(context.now);
        self.moves.due = self.instances.keys().copied().collect();
        for &number in &self.instance_index.not_running.clone() {
            let instance = &self.instances[&number];
            if !instance.phase.is_frozen() && !instance.is_ending() {
                self.begin_move(context, number);
            }
        }
    }

    /// Gives the parent process `number` another turn, because one of its nested children has
    /// changed.
    pub(super) fn recheck_parent(&mut self, number: u64) {
        if self.is_leaving {
            self.moves.due.insert(number);
        }
    }

    /// Records the timeout of a request to leave. The shortest timeout applies.
    pub(crate) fn limit_leave(&mut self, now: Time, timeout: Duration) {
        if self.moves.leave_timeout.is_none_or(|earlier| timeout < earlier) {
            (self.moves.leave_timeout, self.moves.progress_at) = (Some(timeout), now);
        }
    }

    /// Restarts the timeout of a leave.
    pub(crate) fn record_progress(&mut self, now: Time) {
        self.moves.record_progress(now);
    }

    /// Returns whether a leave must stop waiting, because it has made no progress. The last tenth
    /// of the timeout remains for telling the members that this node has left.
    pub(crate) fn is_overdue(&self, now: Time) -> bool {
        self.moves.progress_at + self.moves.leave_timeout() / 10 * 9 <= now
    }

    /// Returns when the leave times out, unless it makes further progress.
    pub(crate) fn leave_deadline(&self) -> Option<Time> {
        self.is_leaving.then(|| self.moves.progress_at + self.moves.leave_timeout())
    }
}

/// Determines the node to which each running child should move, if any.
struct MovePlanner<'a> {
    children: &'a Children,
    candidate_set: &'a CandidateSet,
    config: &'a Config,
    /// A node that the planner treats as if it had left the cluster.
    without: Option<&'a NodeId>,
    /// The number of children on each node after the planned moves.
    loads: Cow<'a, Loads>,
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
    fn preferred_node(&self, key: ChildKey, from: &NodeId) -> Option<NodeId> {
        let child = self.children.child(&key)?;
        let spec = child.settings()?;
        let must_move = self.without == Some(from) || self.is_ordered(key, from);
        if spec.stays && !must_move {
            return None;
        }
        if spec.placement.is_ring() {
            return self.by_ring(key, child, from);
        }
        let strategy = spec.placement.strategy(&self.config.strategies)?;
        let (candidate_set, without) = (self.candidate_set, self.without);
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
        let (me, chance) = (from, hash64(&key.1.to_bytes()));
        let spec = &child.lives.current()?.spec();
        let choice = Choice { child: key.1, spec, candidates: &candidates, me, chance };
        let here = candidates.iter().find(|candidate| candidate.node == from);
        if !must_move && here.is_some_and(|here| strategy.keeps(&choice, here)) {
            return None;
        }
        Some(strategy.choose(&choice).filter(|to| to.able && to.node != from)?.node.clone())
    }

    /// Counts the child `key` on the node `to`, so that placement strategies see the planned move.
    fn count(&mut self, key: ChildKey, to: &NodeId) {
        let has_strategy =
            |child: &&Child| child.settings().is_some_and(|spec| !spec.placement.is_ring());
        let child = self.children.child(&key).filter(has_strategy);
        if let Some(place) = child.and_then(|child| child.location(key.0)) {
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
