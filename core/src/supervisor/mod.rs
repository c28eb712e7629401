//! Keeps the children running: places them on members, and restarts them after failures.
//!
//! ```text
//!   accepted ──▶ specification ──▶ unclaimed ──(ring owner)──▶ starting ──▶ running ──▶ ended
//!                                     ▲                           │  ▲        │
//!                                     │                           ▼  │        │
//!                                     └── owner down or left    waiting ◀─────┘ failed
//! ```
//!
//! The member that receives a start request writes the child's specification into its journal. A
//! hash ring orders the members for each child. The first member in that order that can run the
//! child is the *ring owner*. The ring owner writes a *claim* into its own journal, and starts the
//! child. A child is *unclaimed* if it has not ended and no member that is up claims it. When a
//! member goes down, its children become unclaimed, and their new ring owners claim them.
//!
//! [`Children`] holds the cluster-wide state of all children, derived from the journals. The
//! [`Supervisor`] acts on that state for this node: its `Placer` decides which children to claim,
//! its [`Runs`] start and stop their processes, and its `Moves` decide which of them move to other
//! nodes.
//!
//! # The start of a child
//!
//! 1. The caller's node checks the request (`node/admission.rs`), creates a generation
//!    (`node/creator.rs`), and writes the specification (`node/commands.rs`).
//! 2. Each member records the specification (`children.rs`), and computes the same ring owner from
//!    the same data (`placer/`). The owner writes a claim. It gets a lease and fetches a state if
//!    it must, and returns `Output::Start` (`runs/`).
//! 3. The shell runs the process, and reports `ProcessEvent::Started`. The claim changes to
//!    running, and all nodes see it.
//! 4. The caller's node answers when the process runs and a second member has the specification
//!    (`node/requests.rs`, `node/answers.rs`).
//!
//! A failover needs no further messages. The claims of a member that is down are ignored, so step 2
//! applies again. If that member is merely silent, it may still be running its children, so
//! takeovers are rate-limited (`failover_pace.rs`). `succession.rs` tells what the new process
//! continues from.

mod child;
mod children;
mod context;
mod ended;
mod failover_pace;
mod fetches;
mod generations;
mod handover;
mod holders;
mod instances;
mod kept_states;
mod leave_timer;
mod loads;
mod moves;
mod nested_graces;
mod placer;
mod planner;
mod reports;
mod runs;
mod shutdown;
mod start_failures;
mod succession;
#[cfg(test)]
mod tests;
mod transfers;

use alloc::vec::Vec;

use crate::api::{Config, Output, ProcessEvent, StopReason, ViewChange};
use crate::effect::Effect;
use crate::placement::candidates::CandidateChange;
use crate::quorum::Tally;
use crate::replication::shared_entries::SharedEntries;
use crate::spec::ChildOutcome;
use crate::supervisor::generations::Generations;
use crate::supervisor::instances::RunPhase;
use crate::supervisor::moves::Moves;
use crate::supervisor::placer::{Placer, place_of};
use crate::types::{ChildKey, NodeId, ProcessId, Scope, Set, Time};
use crate::wire::entry::{DeletionReason, Key};

pub(crate) use crate::supervisor::child::Child;
pub(crate) use crate::supervisor::children::Children;
pub(crate) use crate::supervisor::context::Context;
#[cfg(test)]
pub(crate) use crate::supervisor::generations::RecentSettings;
pub(crate) use crate::supervisor::generations::{Creation, End};
pub(crate) use crate::supervisor::instances::Instances;
pub(crate) use crate::supervisor::reports::Reports;
pub use crate::supervisor::reports::{Census, PartialPlan};
pub(crate) use crate::supervisor::runs::Runs;
pub(crate) use crate::supervisor::transfers::{Transfers, send_chunk};

/// The result of a lookup of a child: `None` if it is not found, and otherwise its process, if any.
type Lookup = Option<Option<ProcessId>>;

/// The work of all supervisors on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Supervisor {
    placer: Placer,
    runs: Runs,
    moves: Moves,
    /// Whether the journal of this node has no room for more claims.
    is_journal_full: bool,
}

impl Supervisor {
    pub(crate) fn runs(&self) -> &Runs {
        &self.runs
    }

    /// Returns the runs, for an input that concerns neither placement nor moves.
    pub(crate) fn runs_mut(&mut self) -> &mut Runs {
        &mut self.runs
    }

    pub(crate) fn declined(&self) -> &Set<ChildKey> {
        self.placer.declined()
    }

    pub(crate) fn is_full(&self, config: &Config) -> bool {
        config.max_children.is_some_and(|max| max <= self.runs.instances().len())
            || self.is_journal_full
    }

    pub(crate) fn set_journal_full(&mut self, is_full: bool) {
        self.is_journal_full = is_full;
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        let restart = self.runs.instances().timers().first().map(|(at, _)| *at);
        restart.into_iter().chain(self.placer.contention().poll_timeout()).min()
    }

    pub(crate) fn handle_timeout(&mut self, context: &mut Context<'_>) {
        while let Some(key) = self.placer.contention_mut().pop_due(context.now) {
            self.placer.check(key);
        }
        self.runs.handle_timeout(context);
    }

    /// Aborts overdue operations, and retries unanswered requests. Rebalances if `may_rebalance`.
    pub(crate) fn handle_heartbeat(&mut self, context: &mut Context<'_>, may_rebalance: bool) {
        self.runs.forget_nested_graces();
        self.runs.escalate(context);
        self.runs.check_split(context);
        self.runs.start_failures_mut().expire(context);
        self.placer.handle_heartbeat(context);
        self.runs.check_fetches(context);
        self.moves.check_moves(context, &mut self.runs);
        let is_stalled = context.is_leaving && self.runs.leave_timer().is_stalled(context.now);
        self.runs.repeat_urgent_stops(context, is_stalled);
        if context.is_leaving {
            self.runs.check_kept_states(context);
        }
        if may_rebalance {
            self.moves.rebalance(context, &self.runs);
        }
        self.moves.retry_displaced(context, &self.runs);
    }

    /// Handles a change of the child `key`. Updates this node's journal, and starts or stops the
    /// child if necessary. `parents` are the parents of all children that have changed.
    ///
    /// Returns the new result of a lookup of the child, if that has changed.
    pub(crate) fn reconcile(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        parents: Set<ChildKey>,
    ) -> Option<Lookup> {
        let child = context.children.child(&key);
        let is_unclaimed = child.is_some_and(Child::is_unclaimed);
        if !is_unclaimed {
            self.placer.handle_placed(&key);
        }
        for parent in parents {
            if let Some(number) = self.runs.instances().process_of(&parent) {
                self.runs.check_deferred_stop(context, number);
                self.moves.recheck_parent(context, number);
            }
        }
        if let Some(child) = child {
            self.runs.reconcile_handovers(context, key, child);
            self.runs.start_failures_mut().check_probe(context, key, child);
        }
        self.moves.check_move(context, &mut self.runs, key);
        let Some(child) = child else {
            self.placer.forget(key);
            return None;
        };
        let shown = child.shown_process(&context.config.rule);

        if !is_unclaimed && child.assigned.iter().any(|choice| choice.member_id == *context.me) {
            // This node's journal has an entry that assigns the child to a member. The entry is
            // obsolete, because the child is claimed or has ended.
            let choice = Key::Assigned(key.0, key.1);
            context.effects.push_back(Effect::delete(&choice, DeletionReason::Ended));
        }
        let is_new = shown != child.shown;
        if is_new {
            let view = shown.clone().and_then(|process| child.view(key.1, process));
            if view.is_none() {
                self.placer.forget(key);
                context.effects.push_back(Effect::Ended { key });
            }
            let change = ViewChange::Child { scope: key.0, child: key.1, view };
            context.effects.push_back(Effect::Emit(Output::View(change)));
        }
        self.reconcile_generations(context, key, child);
        if let Some(number) = self.runs.instances().process_of(&key) {
            let generation = self.runs.instances()[number].claim.generation();
            if !child.generations.is_active(generation) {
                self.runs.stop_nested_first(context, number, StopReason::Terminated);
                return is_new.then_some(shown);
            }
            self.follow_revision(context, (key, child), number);
            if 1 < child.claims.len() {
                self.runs.publish_standing_to_rivals(context, number);
            }
            self.runs.check_suspended_end(context, (key, child), (number, generation));
        }
        if is_unclaimed {
            self.placer.check(key);
        } else {
            self.withdraw_if_outranked(context, key);
        }
        is_new.then_some(shown)
    }

    /// Applies what requests have changed about the child of the local process `number`.
    fn follow_revision(
        &mut self,
        context: &mut Context<'_>,
        (key, child): (ChildKey, &Child),
        number: u64,
    ) {
        if !child.generations.creations().iter().any(Creation::is_revised) {
            return;
        }
        self.runs.revise(context, number, child);
        // The child may have another placement now, or no longer a preferred node.
        self.moves.begin_wait(context.now);
        if child.is_displaced(&context.config.id, context.candidate_set) {
            self.moves.displace(key, number);
        }
    }

    /// Ends the generations of the child `key` that cannot continue, if this node has their
    /// specification in its journal or runs them. Deletes the specifications of ended generations,
    /// and the end records that have become redundant.
    fn reconcile_generations(&self, context: &mut Context<'_>, key: ChildKey, child: &Child) {
        let mut ends = Vec::new();
        for creation in child.generations.creations() {
            let generation = creation.generation();
            let is_own = creation.journal() == Some(context.me);
            match child.generations.end_of(generation) {
                Some(end) if is_own => {
                    // Each member that deletes a specification also records the end. If the only
                    // record were lost, another copy of the specification would revive the
                    // generation.
                    context.repeat_end(key, end);
                    let spec = Key::Spec(key.0, key.1, generation);
                    context.effects.push_back(Effect::delete(&spec, DeletionReason::Ended));
                }
                None => {
                    let superseded = || {
                        is_superseded(&child.generations, creation)
                            .then_some(ChildOutcome::Superseded)
                    };
                    let outcome =
                        context.children.end_by_parent(key.0, creation).or_else(superseded);
                    let running = || Some(self.runs.instances().of_child(&key)?.claim.generation());
                    let outcome = outcome.filter(|_| is_own || running() == Some(generation));
                    ends.extend(outcome.map(|outcome| (generation, outcome)));
                }
                Some(_) => (),
            }
        }
        for (generation, outcome) in ends {
            context.end_generation(key, generation, outcome);
        }
        for generation in child.generations.redundant_ends(context.me) {
            let record = Key::Ended(key.0, key.1, generation);
            context.effects.push_back(Effect::delete(&record, DeletionReason::Ended));
        }
    }

    /// Returns whether this node has room for a start, and still has to check unclaimed children.
    pub(crate) fn may_place(&self, config: &Config) -> bool {
        self.placer.is_due(config, self.runs.instances())
    }

    /// Checks the next unclaimed child, and claims the child if this node should run it. Call this
    /// only if [`may_place`](Self::may_place) returns `true`.
    ///
    /// Before each call, the caller must apply all received journal changes. Otherwise a claimed
    /// child can appear to be unclaimed. The caller must also carry out the effects that the
    /// previous call has queued. These effects can change how many children each node runs.
    pub(crate) fn place(&mut self, context: &mut Context<'_>) {
        let is_full = self.is_full(context.config);
        let Some(key) = self.placer.place(context, &self.runs, is_full) else { return };
        let (child, creation) = context.children.unclaimed_child(&key);
        if creation.settings().placement.is_ring()
            && child.assigned.iter().any(|assignment| assignment.visible)
        {
            // A node failed to fetch the child's state, and assigned the child to another member
            // regardless of the hash ring. The ring may prefer another node.
            self.moves.restart_wait(context.now);
        }
        self.runs.claim(context, key, self.placer.contention().refused_fencing_token(key));
    }

    pub(crate) fn may_move(&self, config: &Config) -> bool {
        self.moves.may_move(config)
    }

    pub(crate) fn move_next(&mut self, context: &mut Context<'_>) {
        self.moves.move_next(context, &mut self.runs);
    }

    /// Counts the unfinished starts, stops and moves of local children. A child in a crash loop
    /// does not count, or one broken child would keep the cluster from ever converging.
    pub(crate) fn pending(&self, reports: &Reports<'_>, shared_entries: &SharedEntries) -> usize {
        let instances = self.runs.instances();
        let unfinished = instances
            .not_running()
            .iter()
            .filter(|number| !instances[**number].is_crash_looping())
            .count()
            + self.runs.pending_handovers(reports.children)
            + self.runs.previous_processes().len();
        if unfinished > 0 {
            return unfinished;
        }
        // This search looks at every local child, so it runs only if nothing else is pending.
        usize::from(self.moves.has_misplaced(reports.planner(None), shared_entries, &self.runs))
    }

    /// Schedules a new placement check for this node's children, and for the unclaimed children.
    pub(crate) fn recheck_placement(&mut self, context: &Context<'_>) {
        self.moves.restart_wait(context.now);
        self.placer.check_all(context);
    }

    pub(crate) fn handle_candidates(&mut self, context: &mut Context<'_>, change: CandidateChange) {
        self.runs.check_split(context);
        match change {
            // Capacity can change every second, so resetting the timer each time could postpone
            // rebalancing forever.
            CandidateChange::Capacity => self.moves.begin_wait(context.now),
            CandidateChange::Members => self.moves.restart_wait(context.now),
        }
        if context.is_leaving {
            self.moves.replan_leave(&self.runs);
        }
        self.placer.check_all(context);
        // Members request a child's lease in an order that depends on the membership.
        for key in self.runs.instances().awaiting_lease().clone() {
            self.withdraw_if_outranked(context, key);
        }
    }

    /// Handles a change of a cordon or a rollout.
    pub(crate) fn handle_restrictions(&mut self, context: &mut Context<'_>) {
        self.runs.retry_oversized();
        self.handle_candidates(context, CandidateChange::Members);
    }

    /// Called when the child `key` may return to a node where it had restarted too often. Placement
    /// may prefer that node, so this method schedules rebalancing if the child runs here.
    pub(crate) fn handle_release(&mut self, now: Time, key: &ChildKey) {
        if self.runs.instances().process_of(key).is_some() {
            self.moves.begin_wait(now);
        }
    }

    /// Handles a change of the quorum for the supervisor `scope`. Without a quorum, this node stops
    /// the children of `scope`. To start a child, this node needs a quorum of members that are not
    /// suspected to have failed.
    pub(crate) fn handle_quorum(&mut self, context: &mut Context<'_>, scope: Scope, tally: Tally) {
        if tally.is_met_without_suspects {
            self.placer.check_all(context);
        }
        if !tally.is_met {
            self.runs.halt(context, scope);
        }
    }

    pub(crate) fn handle_leave(&mut self, context: &mut Context<'_>) {
        self.moves.handle_leave(context, &mut self.runs);
    }

    /// Records which members have not acknowledged that this node is leaving.
    pub(crate) fn set_unaware(&mut self, unaware: Vec<NodeId>) {
        self.moves.set_unaware(&self.runs, unaware);
    }

    fn withdraw_if_outranked(&mut self, context: &mut Context<'_>, key: ChildKey) {
        let contention = self.placer.contention_mut();
        if let Some(number) = contention.outranked_request(context, self.runs.instances(), key) {
            self.runs.withdraw_request(context, number);
        }
    }

    pub(crate) fn handle_granted(&mut self, context: &mut Context<'_>, number: u64, until: Time) {
        let Some(instance) = self.runs.instances().get(number) else { return };
        if instance.phase != RunPhase::AwaitingLease {
            return;
        }
        let key = instance.key;
        let is_first = !instance.has_run_here();
        let child = context.children.child(&key).expect("claimed children are known");
        // A claim can wait for its lease while another node runs the child, and moves or loses it.
        // The claim then has the wrong reason, and this node may not see that node's state yet.
        let is_outdated = instance.reason != child.succession().reason
            || !context.candidate_set.cluster_health().is_informed;
        self.placer.contention_mut().forget(key);
        if is_first && is_outdated {
            return self.runs.withdraw_request(context, number);
        }
        self.runs.handle_granted(context, number, until);
        // Schedule rebalancing if the hash ring prefers another node for the child. Skip a child
        // with another placement strategy, because the journal entry with that strategy's choice
        // may be gone.
        if is_first && child.settings().is_none_or(|spec| spec.placement.is_ring()) {
            match place_of(child, key.1, context.candidate_set, context.me.node()) {
                Some(0) => (),
                Some(_) => self.moves.restart_wait(context.now),
                // This node is no longer eligible for the child, perhaps only because the child
                // took the node's last capacity. Do not reset the rebalancing timer, because
                // that would delay other children's moves.
                None => self.moves.begin_wait(context.now),
            }
        }
    }

    /// Withdraws the lease request of the process `number`, because no majority of the voters
    /// granted it. This node can request the lease again after a back-off, with a higher
    /// `fencing_token`.
    pub(crate) fn handle_refused(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        fencing_token: u64,
        is_outbid: bool,
    ) {
        let Some(instance) = self.runs.instances().get(number) else { return };
        if instance.phase != RunPhase::AwaitingLease {
            return;
        }
        let contention = self.placer.contention_mut();
        // The requests of a node that was cut off can leave a high fencing token with the voters.
        // That must not turn a restart into a failover, which would reset the restart budget and
        // drop a kept state. Only the first refusal is retried like this, so rivals still back off.
        let keeps_claim = is_outbid
            && instance.has_run_here()
            && instance.claim.rank_inputs.fencing_token != Some(u64::MAX)
            && contention.refused_fencing_token(instance.key) == 0;
        contention.back_off(context, instance.key, fencing_token.max(1), is_outbid);
        if keeps_claim {
            self.runs.raise_fencing_token(context, number, fencing_token);
        } else {
            self.runs.withdraw_request(context, number);
        }
    }

    pub(crate) fn handle_process(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        event: ProcessEvent,
    ) {
        if self.runs.instances().get(number).is_some() {
            self.runs.handle_process(context, number, event);
        } else if let Some(key) = self.runs.handle_previous_process(number, &event) {
            self.placer.check(key);
        }
    }

    pub(crate) fn abandon(&mut self, context: &mut Context<'_>) -> Vec<u64> {
        self.placer.abandon();
        self.moves.abandon();
        self.runs.abandon(context)
    }
}

/// Returns whether the current generation has another kind or mode than `creation`, so that their
/// processes cannot merge.
fn is_superseded(generations: &Generations, creation: &Creation) -> bool {
    generations.current().is_some_and(|current| {
        current.settings().kind != creation.settings().kind || current.mode() != creation.mode()
    })
}
