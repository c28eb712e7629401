//! Moves children off this node: for rebalancing, a drain, a rollout or a leave.
//!
//! ```text
//!   running ──(heartbeat)──▶ due ──(room in the window)──▶ stopping ──▶ runs elsewhere
//!      ▲                                                      │
//!      └──────────────── the state is too large ──────────────┘
//! ```
//!
//! A child that belongs on another node is *misplaced*. A scan queues all misplaced children
//! as *due*, and they keep running until their turn comes. The *window* holds the moves in
//! progress, and each completed move frees a slot for the next child. By default, it grows while
//! moves stay quick. Throughput thus adapts to the slowest of the source, the network and the
//! target, and few children are stopped only to wait in a queue.

use alloc::vec::Vec;
use core::time::Duration;

use crate::api::Config;
use crate::effect::Effect;
use crate::placement::Rebalance;
use crate::replication::shared_entries::SharedEntries;
use crate::supervisor::Context;
use crate::supervisor::child::{Child, ChildClaim};
use crate::supervisor::instances::{Instance, RunPhase};
use crate::supervisor::planner::{Destination, MovePlanner};
use crate::supervisor::runs::Runs;
use crate::supervisor::shutdown::ShutdownOrder;
use crate::types::{AdaptiveWindow, ChildKey, Map, NodeId, Set, Time};
use crate::wire::entry::Key;
use crate::wire::handover_payload::HandoverPayload;
use crate::wire::message::ClaimKey;

/// The bounds of the window, unless the configuration fixes its size.
const WINDOW_BOUNDS: (usize, usize) = (64, 4_096);

#[derive(Clone, Debug, Default)]
pub(super) struct Moves {
    /// The processes that wait for a slot in the window. Each is rechecked before it is moved.
    due: Set<u64>,
    /// The children that were told to stop and do not run again yet, each with the time of the
    /// request to stop.
    window: Map<ChildKey, Time>,
    window_size: AdaptiveWindow,
    /// The time at which this node began to wait before rebalancing. A membership change restarts
    /// the wait. `None` if no child needs to move away from this node.
    misplaced_since: Option<Time>,
    /// Whether the leave has made no progress for half of its timeout. The window limit is then
    /// ignored, because stuck moves would otherwise block the other children until the node stops.
    is_stalled: bool,
    /// The local children that a request has sent away, until they have left.
    displaced: Set<ChildKey>,
    order: ShutdownOrder,
}

impl Moves {
    /// Resets the timer that delays rebalancing.
    pub(super) fn restart_wait(&mut self, now: Time) {
        self.misplaced_since = Some(now);
    }

    /// Starts the timer that delays rebalancing, unless it is already running.
    pub(super) fn begin_wait(&mut self, now: Time) {
        self.misplaced_since.get_or_insert(now);
    }

    /// Forgets all moves, because this incarnation of the node has ended.
    pub(super) fn abandon(&mut self) {
        *self = Self { misplaced_since: self.misplaced_since, ..Self::default() };
    }

    fn misplaced(
        &self,
        mut planner: MovePlanner<'_>,
        shared_entries: &SharedEntries,
        runs: &Runs,
    ) -> impl Iterator<Item = u64> {
        let may_move = planner.may_move_from_here() && self.misplaced_since.is_some();
        let instances = runs.instances().iter().take_while(move |_| may_move);
        instances.filter_map(move |(number, instance)| {
            let Destination { to, bytes_max, .. } =
                planner.destination(instance.key, shared_entries)?;
            runs.fits(&instance.key, bytes_max).then(|| {
                planner.count(instance.key, &to);
                number
            })
        })
    }

    pub(super) fn has_misplaced(
        &self,
        planner: MovePlanner<'_>,
        shared_entries: &SharedEntries,
        runs: &Runs,
    ) -> bool {
        // While the window is full, `due` can list processes that have ended in the meantime.
        self.due.iter().any(|number| runs.instances().get(*number).is_some())
            || self.displaced.iter().any(|key| {
                runs.instances().process_of(key).is_some()
                    && planner.destination(*key, shared_entries).is_some_and(|destination| {
                        destination.is_ordered && runs.fits(key, destination.bytes_max)
                    })
            })
            || self.misplaced(planner, shared_entries, runs).next().is_some()
    }

    /// Returns the configured `stable_for` if rebalancing may move children now, or else `None`.
    fn rebalancing(&self, context: &Context<'_>) -> Option<Duration> {
        let Rebalance::Active { stable_for } = context.config.rebalance else { return None };
        (stable_for <= context.now.since(self.misplaced_since?)).then_some(stable_for)
    }

    /// Lists the misplaced children as due. Runs at every heartbeat. Scans all local children, but
    /// only if none is due, and some may be misplaced.
    pub(super) fn rebalance(&mut self, context: &Context<'_>, runs: &Runs) {
        let candidate_set = context.candidate_set;
        let config = context.config;
        let has_orders = candidate_set.may_end_runs_on(&config.id);
        let may_move = has_orders || self.rebalancing(context).is_some();
        if context.is_leaving || !may_move || !self.due.is_empty() {
            return;
        }
        let planner = MovePlanner::new(context.children, candidate_set, config, None);
        self.due = self.misplaced(planner, context.shared_entries, runs).collect();
        if self.due.is_empty() {
            self.misplaced_since = None;
        }
    }

    /// Lists the local process `number` as due, because a request has sent its child `key` away.
    pub(super) fn displace(&mut self, key: ChildKey, number: u64) {
        if self.displaced.insert(key) {
            self.due.insert(number);
        }
    }

    /// Returns whether a child is due, and the window has room for it.
    pub(super) fn may_move(&self, config: &Config) -> bool {
        let has_capacity = self.window.len() < self.window_size.limit(window_bounds(config));
        !self.due.is_empty() && (has_capacity || self.is_stalled)
    }

    /// Begins the move of the next due child, if that child can move now. Otherwise a later
    /// heartbeat lists the child again.
    pub(super) fn move_next(&mut self, context: &mut Context<'_>, runs: &mut Runs) {
        let Some(number) = self.due.pop_first() else { return };
        let Some(instance) = runs.instances().get(number) else { return };
        // Resolve conflicts before moving: the winner merges the loser's state only if the loser
        // stops because of the conflict.
        let contested = context.claim_index.contested();
        let is_in_conflict = instance.phase.is_frozen()
            || contested.contains(&ClaimKey::Child(instance.key.0, instance.key.1));
        if context.is_leaving {
            let is_early = runs.instances().has_nested_to_stop(context.children, &instance.key)
                || self.order.must_wait(context, instance.key);
            if !instance.is_ending() && (!is_in_conflict && !is_early || self.is_stalled) {
                if is_early {
                    runs.leave_timer_mut().record_disorder();
                }
                self.begin_move(context, runs, number, None);
            }
        } else if matches!(instance.phase, RunPhase::Running | RunPhase::Waiting { .. })
            && !is_in_conflict
            // A move would cut the backoff short, and reset the count of crashes.
            && !instance.is_delayed_failover()
            && let Some(limit) = self.possible_move(context, instance.key)
            && instance.own_state.as_deref().map_or(0, HandoverPayload::state_bytes) <= limit
            && runs.fits(&instance.key, limit)
        {
            self.begin_move(context, runs, number, Some(limit));
        }
    }

    /// If the local child `key` is misplaced, and its next node can receive it now, returns how
    /// many bytes its state may have.
    fn possible_move(&self, context: &Context<'_>, key: ChildKey) -> Option<usize> {
        let candidate_set = context.candidate_set;
        let planner = MovePlanner::new(context.children, candidate_set, context.config, None);
        let Destination { to, is_ordered, bytes_max } =
            planner.destination(key, context.shared_entries)?;
        // A member that was recently full probably has room for only a few more children.
        let has_capacity = |period| !candidate_set.has_changed_capacity(&to, context.now, period);
        // The target needs the session to fetch the state.
        let is_possible = (is_ordered || self.rebalancing(context).is_some_and(has_capacity))
            && candidate_set.cluster_health().is_informed
            && context.membership.is_open(&to)
            && self.has_room(context, &to)
            && (!candidate_set.is_unfit(&context.config.id) || has_proven_fitness(context, &to));
        is_possible.then_some(bytes_max)
    }

    /// Returns whether `node` has room for one more child, even if all that are moving go there. A
    /// child that finds it full would only come back, and restart for nothing.
    fn has_room(&self, context: &Context<'_>, node: &NodeId) -> bool {
        let coming = self.window.len().saturating_add(context.children.loads().on(node, None));
        context.candidate_set.max_children(node).is_none_or(|max| (coming as u64) < max)
    }

    /// Stops the process `number`, so that its child starts on another node. Only a running child
    /// takes a slot in the window, because any other child might never start and free the slot.
    fn begin_move(
        &mut self,
        context: &mut Context<'_>,
        runs: &mut Runs,
        number: u64,
        limit: Option<usize>,
    ) {
        let instance = &runs.instances()[number];
        if instance.phase == RunPhase::Running {
            self.window.insert(instance.key, context.now);
        }
        let (scope, child) = instance.key;
        if self.displaced.contains(&instance.key)
            && let Some(known) = context.children.child(&instance.key)
            && let Some(current) = known.generations.current()
        {
            // All that see the release of the claim must know the request too. Otherwise they would
            // disagree about the next owner, and two of them would start the child.
            let entry_key = Key::Spec(scope, child, current.generation());
            context.effects.push_back(Effect::put(&entry_key, &current.entry()));
        }
        runs.move_away(context, number, limit);
    }

    /// Removes the child `key` from the window if it runs again with its state, has ended, or has
    /// no member to run on.
    pub(super) fn check_move(&mut self, context: &Context<'_>, runs: &mut Runs, key: ChildKey) {
        if let Some(is_last) = self.order.handle_change(context.children, key) {
            runs.leave_timer_mut().record_progress(context.now);
            if is_last {
                self.list_all(runs);
            }
        }
        if !self.window.contains_key(&key) || is_stopping(runs, &key) {
            return;
        }
        // The deletion of this node's claim may not have reached `children` yet.
        let is_here = runs.instances().process_of(&key).is_some();
        let is_running =
            |claim: &ChildClaim| claim.entry.running && (is_here || claim.member_id != *context.me);
        let child = context.children.child(&key).filter(|child| child.settings().is_some());
        let has_ended = child.is_none_or(|child| {
            if child.is_claimed() {
                child.visible_claims().any(is_running) && !runs.kept().contains(key)
            } else {
                child.owner(key.1, context.candidate_set).is_none()
            }
        });
        if has_ended && let Some(since) = self.window.remove(&key) {
            // Only a complete move tells how long moves take.
            if !is_here && child.is_some_and(Child::is_claimed) {
                self.window_size.record(window_bounds(context.config), 1, context.now.since(since));
            }
            runs.leave_timer_mut().record_progress(context.now);
        }
    }

    /// Keeps stuck moves and busy processes from blocking the window. Runs at every heartbeat.
    pub(super) fn check_moves(&mut self, context: &Context<'_>, runs: &mut Runs) {
        let now = context.now;
        let config = context.config;
        let timeout = config.failure_timeout.saturating_add(config.start_timeout);
        for (key, &since) in &self.window.clone() {
            let is_late = match runs.instances().of_child(key).filter(|own| own.is_ending()) {
                Some(stopping) => stopping.spec.grace < now.since(since),
                None => !context.is_leaving && timeout <= now.since(since),
            };
            if is_late {
                self.window.remove(key);
            }
            self.check_move(context, runs, *key);
        }
        if self.window.is_empty() && self.due.is_empty() {
            self.window_size = AdaptiveWindow::default();
        }
        if context.is_leaving {
            self.is_stalled = runs.leave_timer().is_stalled(now);
            if self.due.is_empty() || self.is_stalled {
                self.list_all(runs);
            }
        }
    }

    /// Lists the displaced children as due again. Runs last in a heartbeat, because the scans for
    /// other children wait until none is due, and a displaced one may never be able to move.
    pub(super) fn retry_displaced(&mut self, context: &Context<'_>, runs: &Runs) {
        let config = context.config;
        self.displaced.retain(|key| {
            let child = context.children.child(key);
            let is_displaced =
                |child: &Child| child.is_displaced(&config.id, context.candidate_set);
            let number =
                runs.instances().process_of(key).filter(|_| child.is_some_and(is_displaced));
            self.due.extend(number);
            number.is_some()
        });
    }

    fn list_all(&mut self, runs: &Runs) {
        self.due = runs.instances().iter().map(|(number, _)| number).collect();
    }

    /// Gives the children of this leaving node another turn, because the members have changed.
    pub(super) fn replan_leave(&mut self, runs: &Runs) {
        self.order.reset();
        self.list_all(runs);
    }

    /// Records which members have not acknowledged the leave of this node.
    pub(super) fn set_unaware(&mut self, runs: &Runs, unaware: Vec<NodeId>) {
        if self.order.set_unaware(unaware) {
            self.list_all(runs);
        }
    }

    /// Makes all children due, because this node is leaving. Nested children stop before their
    /// parents, and stranded ones in the [`ShutdownOrder`]. A child that does not run does not
    /// wait.
    pub(super) fn handle_leave(&mut self, context: &mut Context<'_>, runs: &mut Runs) {
        runs.leave_timer_mut().record_progress(context.now);
        runs.repeat_urgent_stops(context, true);
        self.list_all(runs);
        for &number in &runs.instances().not_running().clone() {
            let instance = &runs.instances()[number];
            if !instance.phase.is_frozen() && !instance.is_ending() {
                self.begin_move(context, runs, number, None);
            }
        }
    }

    /// Gives the parent process `number` another turn, because one of its nested children has
    /// changed.
    pub(super) fn recheck_parent(&mut self, context: &Context<'_>, number: u64) {
        if context.is_leaving {
            self.due.insert(number);
        }
    }
}

fn window_bounds(config: &Config) -> (usize, usize) {
    match config.max_concurrent_moves {
        usize::MAX => WINDOW_BOUNDS,
        fixed => (fixed, fixed),
    }
}

/// Returns whether `node` has been up long enough, and was heard from recently enough, for its
/// fitness to be trusted. A member that has just joined or just died appears fit only because it
/// has not reported otherwise.
fn has_proven_fitness(context: &Context<'_>, node: &NodeId) -> bool {
    let members = context.membership.table();
    let interval = context.config.heartbeat_interval;
    let age = members.up_since(node).map(|since| context.now.since(since));
    let silence = members.current(node).and_then(|member| members.silence(member, context.now));
    age.is_some_and(|age| interval.saturating_mul(3) <= age)
        && silence.is_some_and(|silence| silence < interval.saturating_mul(2))
}

/// Returns whether the process of the child `key` was told to stop, and has not stopped yet.
fn is_stopping(runs: &Runs, key: &ChildKey) -> bool {
    runs.instances().of_child(key).is_some_and(Instance::is_ending)
}
