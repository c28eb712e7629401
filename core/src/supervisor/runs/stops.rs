//! Stops processes on this node, and releases their children.
//!
//! A planned move sets no deadline for the stop, because nothing has failed: the process may finish
//! its work first. The wait is cut short only if the process must also stop for another reason, or
//! if a leaving node reaches its deadline. If the child completes during the wait, it ends instead
//! of moving.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::api::{Event, NameConflict, Output, ProcessEvent, StateLoss, StopReason};
use crate::effect::{Effect, Keep};
use crate::spec::ChildOutcome;
use crate::supervisor::Context;
use crate::supervisor::fetches::Fetches;
use crate::supervisor::holders::Holds;
use crate::supervisor::instances::{AfterStop, Instance, RunPhase, StopLimit};
use crate::supervisor::kept_states::is_a_loss;
use crate::supervisor::runs::{Runs, end_of_run};
use crate::types::{Blob, ChildKey, Scope, Time};
use crate::wire::entry::{DeletionReason, Key};
use crate::wire::handover_payload::HandoverPayload;

impl Runs {
    pub(super) fn stop(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        reason: StopReason,
        then: AfterStop,
    ) {
        if !reason.is_planned_move() {
            self.limit_stop(context, number, reason.clone());
        }
        let Some(instance) = self.instances.get(number) else { return };
        let grace = (!reason.is_planned_move()).then_some(instance.spec.grace);
        match (instance.phase, then) {
            // The process was already told to stop immediately, because its lease has expired.
            (RunPhase::Stopping { then: AfterStop::Removed(DeletionReason::LeaseExpired) }, _) => {}
            (RunPhase::Starting | RunPhase::Running, _) => {
                if grace.is_none() {
                    self.instances.edit(number).stop_limit = StopLimit::Unlimited;
                }
                self.instances.set_phase(number, RunPhase::Stopping { then });
                context.effects.push_back(Effect::Emit(Output::Stop { number, reason, grace }));
            }
            (RunPhase::Stopping { .. }, AfterStop::Removed(_)) => {
                self.instances.set_phase(number, RunPhase::Stopping { then });
            }
            (RunPhase::Waiting { .. } | RunPhase::Frozen, AfterStop::Removed(why)) => {
                self.drop_instance(context, number, why)
            }
            (RunPhase::AwaitingLease | RunPhase::Fetching, AfterStop::Removed(_)) => {
                self.withdraw_request(context, number);
            }
            (RunPhase::Waiting { .. }, AfterStop::Restarted) => {
                self.instances.set_phase(number, RunPhase::Waiting { until: Time::ZERO });
            }
            (
                RunPhase::AwaitingLease | RunPhase::Fetching | RunPhase::Waiting { .. },
                AfterStop::Frozen,
            ) => {
                // This instance of the child has lost a conflict with another instance, but has no
                // running process to stop. It may still hold the state for its next start. Pass
                // that state to the winner of the conflict.
                let state = self.instances.edit(number).own_state.take();
                self.set_frozen(context, number, state);
            }
            // The process is already stopping, has stopped, or has not started yet.
            (_, AfterStop::Frozen | AfterStop::Restarted | AfterStop::Failed) => (),
        }
    }

    /// Starts the grace period of the process `number` if a planned move is waiting for it. Called
    /// when the process must also stop for `reason`, which cannot wait.
    pub(crate) fn limit_stop(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        reason: StopReason,
    ) {
        if self.is_awaited(number) {
            let instance = self.instances.edit(number);
            instance.stop_limit = StopLimit::Grace;
            let grace = Some(instance.spec.grace);
            context.effects.push_back(Effect::Emit(Output::Stop { number, reason, grace }));
        }
    }

    /// Resends the stop request to processes whose planned move has become urgent.
    ///
    /// A move is urgent if `is_leave_pressing` is set, or if a duplicate process is waiting to be
    /// merged. The process may still finish its current work, but must not accept more. Once the
    /// leave is overdue, the process is stopped immediately.
    pub(in crate::supervisor) fn repeat_urgent_stops(
        &mut self,
        context: &mut Context<'_>,
        is_leave_pressing: bool,
    ) {
        let contested = context.claim_index.contested();
        if !is_leave_pressing && contested.is_empty() {
            return;
        }
        let is_overdue = is_leave_pressing && self.leave_timer.must_cut_off(context.now);
        let reason = if context.is_leaving { StopReason::Leaving } else { StopReason::Moving };
        for number in self.instances.not_running().clone() {
            let is_contested =
                || self.instances.claim_key(number).is_some_and(|key| contested.contains(&key));
            if !self.is_awaited(number) || !(is_leave_pressing || is_contested()) {
                continue;
            }
            if is_overdue {
                self.instances.edit(number).stop_limit = StopLimit::CutOff;
            }
            let grace = is_overdue.then_some(Duration::ZERO);
            let stop = Output::Stop { number, reason: reason.clone(), grace };
            context.effects.push_back(Effect::Emit(stop));
        }
    }

    /// Lets the process `number` go on, which has ignored its stop because its state cannot be
    /// encoded. Stops it for good if the child cannot stay.
    pub(super) fn cancel_move(&mut self, context: &mut Context<'_>, number: u64) {
        let instance = self.instances.edit(number);
        let RunPhase::Stopping { then } = instance.phase else { return };
        let was_awaited =
            mem::replace(&mut instance.stop_limit, StopLimit::Grace) == StopLimit::Unlimited;
        let is_voluntary = then == AfterStop::Removed(DeletionReason::Moved)
            && instance.move_limit.is_some()
            && !context.is_leaving;
        if was_awaited && is_voluntary {
            self.oversized.insert(instance.key, usize::MAX);
            self.instances.set_phase(number, RunPhase::Running);
            self.write_claim(context, number);
        } else {
            let reason = if context.is_leaving { StopReason::Leaving } else { StopReason::Moving };
            let grace = Some(instance.spec.grace);
            context.effects.push_back(Effect::Emit(Output::Stop { number, reason, grace }));
        }
    }

    fn is_awaited(&self, number: u64) -> bool {
        self.instances.get(number).is_some_and(|own| own.stop_limit == StopLimit::Unlimited)
    }

    /// Stops the process `number`, which has lost a conflict. Keeps its state for the winner.
    pub(crate) fn freeze(&mut self, context: &mut Context<'_>, number: u64, lost: NameConflict) {
        self.stop(context, number, StopReason::Conflict(lost), AfterStop::Frozen);
    }

    /// Stops the process `number`, so that its child starts on another node. If there is a `limit`,
    /// and the state turns out to have more bytes, the child stays.
    pub(in crate::supervisor) fn move_away(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        limit: Option<usize>,
    ) {
        self.instances.edit(number).move_limit = limit;
        if context.is_leaving {
            self.stop_nested_first(context, number, StopReason::Leaving);
        } else {
            let then = AfterStop::Removed(DeletionReason::Moved);
            self.stop(context, number, StopReason::Moving, then);
        }
    }

    /// Stops the process `number` permanently, after all its nested children have stopped.
    ///
    /// The node waits for the nested children only up to a time limit. The limit is the failure
    /// timeout plus one grace period per nesting level, on the slowest path. The failure
    /// timeout gives other nodes time to learn that the nested children must stop.
    pub(in crate::supervisor) fn stop_nested_first(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        reason: StopReason,
    ) {
        let Some(instance) = self.instances.get(number) else { return };
        if instance.deferred_stop.is_none() {
            let grace = self.nested_graces.below(context.children, instance.key);
            let mut wait = context.config.failure_timeout.saturating_add(grace);
            if reason == StopReason::Leaving {
                // The parent has already waited for half of the leave's timeout. A busy nested
                // child must not make it miss the deadline, and lose its own state.
                wait = wait.min(self.leave_timer.timeout() / 5);
            }
            let at = context.now + wait;
            self.instances.change(number, |instance| instance.deferred_stop = Some((at, reason)));
        }
        self.check_deferred_stop(context, number);
    }

    /// Carries out a deferred stop of the process `number` if its nested children have stopped or
    /// the deadline has passed.
    pub(in crate::supervisor) fn check_deferred_stop(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
    ) {
        let Some(instance) = self.instances.get(number) else { return };
        let Some((at, reason)) = instance.deferred_stop.clone() else { return };
        let runs = matches!(instance.phase, RunPhase::Starting | RunPhase::Running);
        if runs
            && context.now < at
            && self.instances.has_nested_to_stop(context.children, &instance.key)
        {
            return;
        }
        self.instances.change(number, |instance| instance.deferred_stop = None);
        let has_left = reason == StopReason::Leaving;
        let why = if has_left { DeletionReason::Left } else { DeletionReason::Ended };
        self.stop(context, number, reason, AfterStop::Removed(why));
    }

    /// Makes a local parent process fail if a nested child with `escalates` set is in quarantine. A
    /// child is in quarantine when it has failed so often that no node starts it.
    ///
    /// A quarantine can also begin when the last member that could still run the child is gone. The
    /// node therefore calls this method at every heartbeat.
    pub(in crate::supervisor) fn escalate(&mut self, context: &mut Context<'_>) {
        let parents = context.children.given_up().filter_map(|(key, child)| {
            // Check first that the parent runs on this node, because `escalates` is expensive.
            let number = self.instances.process_of(&(key.0, child.settings()?.parent?))?;
            let is_running = self.instances[number].phase == RunPhase::Running;
            let has_parent =
                context.children.end_by_parent(key.0, child.generations.current()?).is_none();
            (is_running && has_parent && child.escalates(key.1, context.candidate_set))
                .then_some(number)
        });
        for number in parents.collect::<Vec<u64>>() {
            self.stop(context, number, StopReason::Escalated, AfterStop::Failed);
        }
    }

    /// Stops the children of the supervisor `scope`, which has lost its quorum. Leaves the loser of
    /// a conflict alone, because the winner needs its state.
    pub(in crate::supervisor) fn halt(&mut self, context: &mut Context<'_>, scope: Scope) {
        let stops = |instance: &Instance| instance.key.0 == scope && !instance.phase.is_frozen();
        let stopped = self.instances.iter().filter(|(_, instance)| stops(instance));
        let numbers: Vec<u64> = stopped.map(|(number, _)| number).collect();
        for number in numbers {
            let then = AfterStop::Removed(DeletionReason::NoQuorum);
            self.stop(context, number, StopReason::NoQuorum, then);
        }
    }

    /// Restarts the process of the child `key`. Returns `false` if the child has no process on this
    /// node, or if this node is leaving.
    pub(crate) fn restart_child(&mut self, context: &mut Context<'_>, key: ChildKey) -> bool {
        let Some(number) = self.instances.process_of(&key).filter(|_| !context.is_leaving) else {
            return false;
        };
        let instance = self.instances.edit(number);
        instance.failures = 0;
        instance.failed_at = VecDeque::new();
        // The user has discarded the state, so no other copy should bring it back.
        self.handle_served(context, number);
        if self.is_awaited(number) {
            // Cancel the move in favor of the restart, because a move would preserve the state.
            self.instances.set_phase(number, RunPhase::Stopping { then: AfterStop::Restarted });
        }
        self.stop(context, number, StopReason::Restarting, AfterStop::Restarted);
        true
    }

    pub(crate) fn handle_lease_expired(&mut self, context: &mut Context<'_>, number: u64) {
        let Some(instance) = self.instances.get(number) else { return };
        let (_, child) = instance.key;
        if instance.phase.has_process() {
            self.instances.edit(number).stop_limit = StopLimit::Grace;
            // Keep the claim until the process has stopped.
            let then = AfterStop::Removed(DeletionReason::LeaseExpired);
            self.instances.set_phase(number, RunPhase::Stopping { then });
            let reason = StopReason::LeaseExpired;
            let grace = Some(Duration::ZERO);
            context.effects.push_back(Effect::Emit(Output::Stop { number, reason, grace }));
            context.effects.push_back(Effect::event(Event::LeaseExpired(child)));
        } else if instance.phase == RunPhase::Fetching {
            self.withdraw_request(context, number);
        } else {
            self.drop_instance(context, number, DeletionReason::LeaseExpired);
        }
    }

    /// Deletes the claim of the process `number`. Call this only before the process starts, while
    /// it waits for its lease or fetches the child's state.
    pub(in crate::supervisor) fn withdraw_request(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
    ) {
        let instance = &self.instances[number];
        let reason = match (instance.has_run_here(), instance.claim.rank_inputs.fencing_token) {
            (false, _) => DeletionReason::Ungranted,
            (true, None) => DeletionReason::Moved,
            (true, Some(_)) => DeletionReason::LeaseExpired,
        };
        self.drop_instance(context, number, reason);
    }

    /// Releases the child of the local process `number`, which has exceeded its restart budget.
    pub(crate) fn give_up(&mut self, context: &mut Context<'_>, number: u64) {
        self.drop_instance(context, number, DeletionReason::GivenUp);
    }

    /// Removes the process `number`, which lost a conflict, after the winner has confirmed the
    /// merge. Reports a state that was too large for the winner.
    pub(crate) fn release(&mut self, context: &mut Context<'_>, number: u64) {
        let Some(key) = self.instances.child_of(number) else { return };
        let bytes = self.instances.edit(number).own_state.take().map_or(0, |state| state.len());
        let max = context.config.tuning.handover_bytes_max;
        if max < bytes {
            let loss = StateLoss::TooLarge { bytes, max };
            self.kept.report_loss(context, key, number, loss);
        }
        self.drop_instance(context, number, DeletionReason::LostConflict);
    }

    /// Handles the end of the process `number`, which was told to stop because it lost a conflict.
    pub(super) fn handle_loser_stopped(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        event: ProcessEvent,
    ) {
        // A task that has finished within its grace period must not resume if its winner ends too.
        let has_finished = event == ProcessEvent::Exited { failure: None };
        if has_finished && self.instances[number].ends_with(&ChildOutcome::Finished) {
            return self.handle_run_end(context, number, ChildOutcome::Finished);
        }
        let state = self.take_final_state(context, number, event);
        // The loser's final state builds on the state that it started from. List that one in its
        // claim, so that the winner does not merge it twice.
        if state.is_some() && self.instances.edit(number).include_predecessors(context.children) {
            self.write_claim(context, number);
        }
        self.set_frozen(context, number, state);
    }

    /// Records that the process `number` has lost a conflict and has stopped. The supervisor keeps
    /// its `Instance` record until the winning process has merged `state`, the loser's final state.
    pub(super) fn set_frozen(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        state: Option<Blob>,
    ) {
        self.instances.change(number, |instance| {
            instance.phase = RunPhase::Frozen;
            instance.own_state.clone_from(&state);
        });
        context.effects.push_back(Effect::Frozen { number, state });
    }

    /// Returns the state that the process `number` has left for another process. `event` is the end
    /// of the process. Reports the loss if the process has failed to leave its state.
    pub(super) fn take_final_state(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        event: ProcessEvent,
    ) -> Option<Blob> {
        let instance = self.instances.edit(number);
        let key = instance.key;
        let unused = instance.own_state.take();
        let (state, is_lost) = match event {
            ProcessEvent::Stopped { state, is_state_lost } => (state, is_state_lost),
            // The process ended before it learned that it must stop.
            ProcessEvent::Exited { failure } => (None, failure.is_some()),
            ProcessEvent::Started | ProcessEvent::StartFailed { .. } | ProcessEvent::Ignored => {
                (None, false)
            }
        };
        if is_lost {
            self.kept.report_loss(context, key, number, StateLoss::Failed);
        }
        state.or(unused)
    }

    /// Releases the child of the process `number`, which has stopped as requested. Keeps the state
    /// if the child continues elsewhere. `reason` is the reason for the deletion of the claim.
    pub(super) fn handle_stopped(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        reason: DeletionReason,
        event: ProcessEvent,
    ) {
        let key = self.instances[number].key;
        let loss = context.children.loss_by_end(&key, self.instances[number].claim.generation());
        let is_active = loss.is_none();
        if matches!(reason, DeletionReason::Moved | DeletionReason::Left | DeletionReason::NoQuorum)
        {
            return self.hand_over(context, number, reason, event);
        }
        if reason == DeletionReason::LeaseExpired {
            // The state is still the latest, unless another node has used the lease since.
            if let ProcessEvent::Stopped { state: Some(_), .. } = event {
                return self.hand_over(context, number, reason, event);
            }
            if is_active && self.instances[number].own_state.is_none() {
                self.kept.report_loss(context, key, number, StateLoss::Interrupted);
            }
        } else if loss != Some(StateLoss::ChildEnded)
            && self.take_final_state(context, number, event).as_ref().is_some_and(is_a_loss)
        {
            // An active child has a suspended end, to which this process has yielded.
            self.kept.report_loss(context, key, number, loss.unwrap_or(StateLoss::ChildEnded));
        }
        self.drop_instance(context, number, reason);
    }

    /// Passes the state, names and groups of the stopped process `number` on to its successor, or
    /// ends the child if a successor would repeat its work.
    fn hand_over(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        reason: DeletionReason,
        event: ProcessEvent,
    ) {
        let instance = self.instances.edit(number);
        let key = instance.key;
        let has_started = instance.claim.has_started;
        let is_active = instance.runs_active_generation(context.children);
        let limit = mem::replace(&mut instance.stop_limit, StopLimit::Grace);
        let end = end_of_run(event.clone(), instance.has_run);
        // The process may have ended by itself instead of obeying the stop. If that ends the child,
        // there is no successor to keep names or a state for.
        if let Some(end) = end.filter(|end| is_active && instance.ends_with(end)) {
            context.end(key, &end);
            return self.drop_instance(context, number, DeletionReason::Ended);
        }
        // The names move even if the state is lost, and must be offered before the claim is
        // deleted. So this precedes all the paths below.
        self.keep_names(context, number, Keep::ALL);
        let has_state = matches!(event, ProcessEvent::Stopped { state: Some(_), .. });
        if limit == StopLimit::CutOff && has_state {
            // The process saved a state before it got stuck. Extend the deadline to transfer it.
            self.leave_timer.record_progress(context.now);
        } else if limit == StopLimit::CutOff && is_active {
            // Clear the state, or `drop_instance` would report the same loss a second time.
            self.instances.edit(number).own_state = None;
            self.kept.report_loss(context, key, number, StateLoss::TimedOut);
            context.end_if_temporary(key);
            return self.drop_instance(context, number, reason);
        }
        // `take_final_state` consumes the event, and reports such a loss itself.
        let is_reported = matches!(event, ProcessEvent::Stopped { is_state_lost: true, .. });
        // Only a voluntary move can be undone. A node that leaves or has lost its quorum cannot run
        // the child, even if its state is too large to transfer.
        let may_stay = reason == DeletionReason::Moved && !context.is_leaving && is_active;
        let move_limit = self.instances[number].move_limit.filter(|_| may_stay);
        match self.take_final_state(context, number, event) {
            Some(state)
                if move_limit.is_some_and(|max| max < HandoverPayload::state_bytes(&state)) =>
            {
                return self.undo_move(context, number, state);
            }
            Some(state) => {
                let instance = self.instances.edit(number);
                instance.include_predecessors(context.children);
                instance.own_state = Some(state);
            }
            None => {
                let has_ended = has_started && is_active && context.end_if_temporary(key);
                if has_ended && !is_reported {
                    self.kept.report_loss(context, key, number, StateLoss::Interrupted);
                }
            }
        }
        // This comes last, because the next owner starts the child once the claim is deleted. It
        // must see the offer of the state, or the end of the child, by then.
        self.drop_instance(context, number, reason);
    }

    /// Restarts the stopped process `number` on this node from `state`, which is too large to move.
    fn undo_move(&mut self, context: &mut Context<'_>, number: u64, state: Blob) {
        let instance = self.instances.edit(number);
        self.oversized.insert(instance.key, HandoverPayload::state_bytes(&state));
        instance.own_state = Some(state);
        self.await_restart(context, number, Time::ZERO);
    }

    /// Releases the claim of the process `number`. If a process has run under it and the child goes
    /// on, a handover takes its place.
    pub(super) fn drop_instance(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        reason: DeletionReason,
    ) {
        let Some(instance) = self.take(context, number) else { return };
        let key = instance.key;
        self.oversized.remove(&key);
        let end = context.children.loss_by_end(&key, instance.claim.generation());
        let has_state = instance.own_state.is_some();
        // A loser's child goes on in the winner, unless that has only taken a name from it.
        let has_winner = reason == DeletionReason::LostConflict
            && context.children.child(&key).is_some_and(|it| 1 < it.visible_claims().count());
        let goes_on = reason != DeletionReason::Ended && !has_winner;
        if goes_on && end.is_none() && (instance.claim.has_started || has_state) {
            self.kept.hand_over(context, number, instance, reason);
        } else if instance.own_state.as_ref().is_some_and(is_a_loss) {
            self.kept.report_loss(context, key, number, end.unwrap_or(StateLoss::Interrupted));
        }
        context.effects.push_back(Effect::delete(&Key::Claim(key.0, key.1), reason));
        context.effects.push_back(Effect::Removed { number });
    }

    /// Stops all processes as for a move, so that their states can pass to the next incarnation of
    /// this node. Returns the longest of their grace periods.
    pub(crate) fn stop_all(&mut self, context: &mut Context<'_>) -> Duration {
        let longest = self.instances.iter().map(|(_, instance)| instance.spec.grace).max();
        let staying = self.instances.iter().filter(|(_, instance)| !instance.is_ending());
        let restarts = |phase| {
            matches!(phase, RunPhase::Stopping { then: AfterStop::Restarted | AfterStop::Failed })
        };
        let moving = staying.filter(|(_, instance)| !restarts(instance.phase));
        for number in moving.map(|(number, _)| number).collect::<Vec<_>>() {
            self.move_away(context, number, None);
        }
        // A move that is under way can no longer be undone.
        for number in self.instances.not_running().clone().iter().copied() {
            self.instances.edit(number).move_limit = None;
        }
        longest.unwrap_or_default()
    }

    /// Stops the process `number` like the others in [`stop_all`](Self::stop_all), which has let
    /// its child restart first.
    pub(crate) fn stop_restarted(&mut self, context: &mut Context<'_>, number: u64) {
        if self.instances.get(number).is_some_and(|it| it.phase == RunPhase::Running) {
            self.move_away(context, number, None);
        }
    }

    /// Removes all processes, because this incarnation of the node has ended. Returns the local ids
    /// of the processes.
    ///
    /// A child does not start on this node again until its old process has stopped.
    pub(in crate::supervisor) fn abandon(&mut self, context: &mut Context<'_>) -> Vec<u64> {
        self.report_unmoved(context);
        self.oversized.clear();
        self.fetches = Fetches::default();
        self.holds = Holds::default();
        let instances = mem::take(&mut self.instances);
        let living = instances.iter().filter(|(_, instance)| instance.phase.has_process());
        self.previous_processes.extend(living.map(|(number, instance)| (instance.key, number)));
        instances.iter().map(|(number, _)| number).collect()
    }
}
