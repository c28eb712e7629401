//! The processes of children on this node: how they start, end and restart.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::api::{
    Event, Lease, Output, ProcessEvent, Start, StartReason, StateLoss, StopReason, shorten_failure,
};
use crate::effect::Effect;
use crate::spec::{ChildSpec, FencingToken, Origin, Outcome, Restart};
use crate::supervisor::{Context, Supervisor};
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::{Blob, ChildKey, Map, Set, ThinList, Time};
use crate::wire::entry::{ClaimEntry, DeletionReason, HandoverId, RankInputs};

/// A child that this node has claimed, with its current process.
///
/// An `Instance` exists exactly as long as the claim is in this node's journal. It therefore
/// outlives a restart of the process.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Instance {
    pub(crate) key: ChildKey,
    pub(crate) spec: ChildSpec,
    /// The claim on the child, as last written into the journal. Each restart of the child stores
    /// the new process's local id in the claim.
    pub(crate) claim: ClaimEntry,
    pub(crate) phase: RunPhase,
    /// Why the current process was started.
    pub(crate) reason: StartReason,
    /// The state that the previous process of the child left for the next process.
    pub(crate) state: Option<Blob>,
    /// The final state of a process that lost a conflict or could not move. No handover offers this
    /// state, so it stays here until a process has started from it or merged it.
    pub(crate) own_state: Option<Blob>,
    /// The id of the state that this process started from, if an earlier process of the child
    /// handed that state over. The field becomes `None` once the id has moved to `claim.includes`.
    pub(crate) initial_state: Option<HandoverId>,
    /// The number of failed runs in a row. The number is reset if a run lasts at least as long as
    /// the maximum back-off.
    pub(crate) failures: u32,
    /// The time and the error message of the last failure.
    pub(crate) last_failure: Option<Box<(Time, String)>>,
    /// The times of the failures that count against the restart budget, oldest first.
    pub(crate) failed_at: VecDeque<Time>,
    /// Whether the child has ever run, on any node.
    pub(crate) has_run: bool,
    /// The time at which the last successful start ended, or else the time of the claim.
    pub(crate) since: Time,
    /// Set while the process waits for its nested children to stop first. The pair is the deadline
    /// of this wait and the reason to stop the process.
    pub(crate) deferred_stop: Option<(Time, StopReason)>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum RunPhase {
    /// The child waits for its lease, and no process runs.
    AwaitingLease,
    /// The child waits for the state of its previous process. No process runs.
    Fetching,
    /// The process is executing its start function.
    Starting,
    Running,
    /// No process runs. The child waits for its next start on this node.
    Waiting {
        until: Time,
    },
    /// The process was told to stop.
    Stopping {
        then: AfterStop,
    },
    /// The process has lost a conflict and stopped. The winner has not merged this process's state
    /// yet.
    Frozen,
}

impl RunPhase {
    /// Returns whether a process exists in this phase, so that user code may be running.
    pub(crate) fn has_process(self) -> bool {
        matches!(self, Self::Starting | Self::Running | Self::Stopping { .. })
    }

    /// Returns whether the process has lost a conflict and must pass its state to the winner.
    pub(crate) fn is_frozen(self) -> bool {
        matches!(self, Self::Frozen | Self::Stopping { then: AfterStop::Frozen })
    }
}

/// What happens to an `Instance` (a child that this node has claimed) after its process has
/// stopped.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum AfterStop {
    /// This node removes the child's `Instance`, and deletes its claim on the child with the given
    /// reason.
    Removed(DeletionReason),
    /// The process has lost a conflict. This node keeps the `Instance` until the winning process
    /// has merged this process's state.
    Frozen,
    Restarted,
    /// The stop is handled as a failure of the child.
    Failed,
}

impl Instance {
    /// Returns whether this node has decided to stop the process and release the child.
    pub(super) fn is_ending(&self) -> bool {
        self.deferred_stop.is_some()
            || matches!(self.phase, RunPhase::Stopping { then: AfterStop::Removed(_) })
    }

    /// Returns whether the child was restarted or resumed on this node.
    pub(crate) fn has_run_here(&self) -> bool {
        matches!(self.reason, StartReason::Restarted | StartReason::Resumed)
    }
}

/// Indexes for looking up this node's `Instance` records by child and by `RunPhase`.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(super) struct InstanceIndex {
    pub(super) by_child: Map<ChildKey, u64>,
    /// The process numbers of the local children that are not in `RunPhase::Running`. The set also
    /// includes children that must stop, but first wait for their nested children to stop.
    pub(super) not_running: Set<u64>,
    /// The process numbers of the local children that are starting, or are fetching their state.
    pub(super) starting: Set<u64>,
    pub(super) awaiting_lease: Set<ChildKey>,
    /// The deadlines of waiting processes. A process waits either for its restart back-off to end,
    /// or for its nested children to stop.
    pub(super) timers: Set<(Time, u64)>,
}

impl InstanceIndex {
    /// Adds the instance `number` to the indexes if `is_present` is `true`, and removes it
    /// otherwise.
    pub(super) fn set(&mut self, number: u64, instance: &Instance, is_present: bool) {
        let (before, expected) = if is_present {
            (self.by_child.insert(instance.key, number), None)
        } else {
            (self.by_child.remove(&instance.key), Some(number))
        };
        assert_eq!(before, expected, "a child has at most one process on a node");
        self.set_phase(number, instance, is_present);
    }

    /// Adds the instance `number` to the per-phase indexes if `is_present` is set, and removes it
    /// otherwise. Remove an instance before it changes, and add it again afterwards.
    pub(super) fn set_phase(&mut self, number: u64, instance: &Instance, is_present: bool) {
        let (key, phase) = (instance.key, instance.phase);
        if phase != RunPhase::Running || instance.deferred_stop.is_some() {
            self.not_running.set(number, is_present);
        }
        if matches!(phase, RunPhase::Fetching | RunPhase::Starting) {
            self.starting.set(number, is_present);
        }
        if phase == RunPhase::AwaitingLease {
            self.awaiting_lease.set(key, is_present);
        }
        if let RunPhase::Waiting { until } = phase {
            self.timers.set((until, number), is_present);
        }
        if let Some((at, _)) = instance.deferred_stop {
            self.timers.set((at, number), is_present);
        }
    }
}

impl Supervisor {
    pub(crate) fn handle_process(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        event: ProcessEvent,
    ) {
        let Some(instance) = self.instances.get(&number) else {
            return self.handle_previous_process(number, &event);
        };
        match (instance.phase, event) {
            // The process started just before it was told to stop.
            (RunPhase::Stopping { .. }, ProcessEvent::Started) => {}
            (RunPhase::Stopping { then: AfterStop::Removed(reason) }, event) => {
                self.handle_stopped(context, number, reason, event);
            }
            (RunPhase::Stopping { then: AfterStop::Failed }, _) => {
                let reason = String::from("a nested child is in quarantine");
                self.handle_run_end(context, number, Outcome::Failed { reason });
            }
            (RunPhase::Stopping { then: AfterStop::Restarted }, _) => {
                self.restart_now(number);
                self.write_claim(number);
                self.effects.push_back(Effect::Removed { number });
            }
            (RunPhase::Stopping { then: AfterStop::Frozen }, event) => {
                let state = self.take_final_state(number, event);
                // The process has lost a conflict. The winner will merge the loser's final state,
                // which builds on any handed-over state that the loser started from. List the
                // handed-over state in the loser's claim, so that the winner does not merge it
                // twice.
                if state.is_some() && self.include_initial_state(number) {
                    self.write_claim(number);
                }
                self.set_frozen(number, state);
            }
            (RunPhase::Starting, ProcessEvent::Started) => self.handle_started(context, number),
            (RunPhase::Starting | RunPhase::Running, event) => {
                if let Some(end) = end_of_run(event, instance.has_run) {
                    self.handle_run_end(context, number, end);
                }
            }
            // No process runs, so this event is outdated.
            (
                RunPhase::AwaitingLease
                | RunPhase::Fetching
                | RunPhase::Waiting { .. }
                | RunPhase::Frozen,
                _,
            ) => (),
        }
    }

    /// Returns the state that the process `number` has left for another process. `event` is the end
    /// of the process. Reports the loss if the process has failed to leave its state.
    fn take_final_state(&mut self, number: u64, event: ProcessEvent) -> Option<Blob> {
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        let (key, unused) = (instance.key, instance.own_state.take());
        let (state, is_lost) = match event {
            ProcessEvent::Stopped { state, is_state_lost } => (state, is_state_lost),
            // The process ended before it learned that it must stop.
            ProcessEvent::Exited { failure } => (None, failure.is_some()),
            ProcessEvent::Started | ProcessEvent::StartFailed { .. } | ProcessEvent::Ignored => {
                (None, false)
            }
        };
        if is_lost {
            self.report_loss(key, number, StateLoss::Failed);
        }
        state.or(unused)
    }

    /// Releases the child of the process `number`, which has stopped as requested. Keeps the state
    /// if the child continues elsewhere. `reason` is the reason for the deletion of the claim.
    fn handle_stopped(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        reason: DeletionReason,
        event: ProcessEvent,
    ) {
        let key = self.instances[&number].key;
        let loss = self.loss_by_end(&key, self.instances[&number].claim.life());
        let is_active = loss.is_none();
        if matches!(reason, DeletionReason::Moved | DeletionReason::Left | DeletionReason::NoQuorum)
        {
            let may_stay = reason == DeletionReason::Moved && !self.is_leaving && is_active;
            match self.take_final_state(number, event) {
                Some(state) if may_stay && STATE_BYTES_MAX < state.len() => {
                    return self.undo_move(number, state);
                }
                Some(state) => self.keep_state(context, number, state),
                None => (),
            }
        } else if reason == DeletionReason::LeaseExpired {
            if is_active {
                self.report_loss(key, number, StateLoss::Interrupted);
            }
        } else if loss != Some(StateLoss::ChildEnded)
            && self.take_final_state(number, event).is_some()
        {
            self.report_loss(key, number, StateLoss::Superseded);
        }
        self.drop_instance(number, reason);
    }

    /// Handles an event of a process from an earlier incarnation of this node. Once the process has
    /// stopped, the child that it ran can start on this node again.
    fn handle_previous_process(&mut self, number: u64, event: &ProcessEvent) {
        let mut previous = self.previous_processes.iter();
        let Some((&key, _)) = previous.find(|(_, other)| **other == number) else { return };
        if *event != ProcessEvent::Started {
            self.previous_processes.remove(&key);
            self.due.insert(key);
        }
    }

    pub(crate) fn handle_timeout(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        while let Some(key) = self.lease_retries.pop_due(now) {
            self.due.insert(key);
        }
        while let Some(&(at, number)) = self.instance_index.timers.first()
            && at <= now
        {
            if self.instances[&number].deferred_stop.is_some() {
                self.check_deferred_stop(now, number);
            } else if self.is_leaving {
                self.begin_move(context, number);
            } else {
                self.restart(context, number);
            }
        }
    }

    /// Claims the child `key` for this node, and starts its process. If the child needs a lease,
    /// requests the lease first.
    pub(super) fn claim(&mut self, context: &mut Context<'_>, key: ChildKey) {
        let (child, creation) = self.children.unclaimed_child(&key);
        let (life, spec) = (creation.life(), creation.spec());
        let (reason, takeovers, moves) = child.succession();
        let is_exclusive = context.config.is_exclusive(key.0);
        let (takeovers, moves) = if is_exclusive { (0, 0) } else { (takeovers, moves) };
        let number = context.next_number();
        let origin = Some(Origin { stamp: life.stamp(), id: key.1 });
        let (stamp, precedence) = (context.clock.stamp(), spec.precedence.clone());
        let rank_inputs =
            RankInputs { number, stamp, origin, takeovers, ballot: None, moves, precedence };
        let (epoch, running, failure) = (child.epoch().saturating_add(1), false, None);
        let (creator, includes) = (life.creator(), ThinList::default());
        let claim = ClaimEntry { rank_inputs, epoch, running, creator, failure, includes };
        if spec.placement.is_ring() && child.assigned.iter().any(|choice| choice.visible) {
            // A node failed to fetch the child's state, and assigned the child to another member
            // regardless of the hash ring. The ring may prefer another node, so schedule
            // rebalancing.
            self.misplaced_since = Some(context.now);
        }
        let instance = Instance {
            key,
            spec,
            claim,
            phase: RunPhase::Starting,
            reason,
            state: None,
            own_state: None,
            initial_state: None,
            failures: 0,
            last_failure: None,
            failed_at: VecDeque::new(),
            has_run: reason != StartReason::Fresh,
            since: context.now,
            deferred_stop: None,
        };
        self.start_or_request_lease(context, number, instance);
    }

    /// Starts the process with the given `number`. If the process needs a lease, `until` is the
    /// expiry time of the lease.
    pub(super) fn emit_start(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        until: Option<Time>,
    ) {
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        let rank_inputs = instance.claim.rank_inputs.clone();
        let token = rank_inputs.ballot.map(FencingToken::from_u64);
        let start = Start {
            number,
            scope: instance.key.0,
            child: instance.key.1,
            life: instance.claim.life(),
            claimed: rank_inputs.stamp,
            parent: instance.spec.parent,
            kind: instance.spec.kind.clone(),
            args: instance.spec.args.clone(),
            reason: instance.reason,
            state: instance.state.take(),
            timeout: context.config.start_timeout,
            lease: token.zip(until).map(|(token, until)| Lease { token, until }),
        };
        self.effects.push_back(Effect::Starting { number, rank_inputs });
        self.effects.push_back(Effect::Emit(Output::Start(start)));
    }

    fn handle_started(&mut self, context: &Context<'_>, number: u64) {
        self.change(number, |instance| {
            instance.phase = RunPhase::Running;
            instance.has_run = true;
            instance.own_state = None;
            instance.claim.failure = None;
            instance.since = context.now;
        });
        self.include_initial_state(number);
        self.write_claim(number);
        self.effects.push_back(Effect::Running { number });
    }

    fn handle_run_end(&mut self, context: &mut Context<'_>, number: u64, end: Outcome) {
        let instance = self.instances.get(&number).expect("the process is on this node");
        let (key, is_stopping) = (instance.key, instance.deferred_stop.is_some());
        let has_failed = matches!(end, Outcome::StartFailed { .. } | Outcome::Failed { .. });
        let is_last = match instance.spec.restart {
            Restart::Permanent => end == Outcome::Ignored,
            Restart::Transient => !has_failed,
            Restart::Temporary => true,
        };
        // Do not restart a process that this node had already decided to stop. That stop was
        // deferred until the nested children had stopped.
        if !is_last && !is_stopping {
            return self.back_off(context, number, end);
        }
        if !is_last && instance.phase == RunPhase::Starting {
            self.keep_own_state(context, number);
        } else if !is_last && self.is_leaving && matches!(end, Outcome::Failed { .. }) {
            self.report_loss(key, number, StateLoss::Failed);
        }
        if is_last && self.runs_active_life(number) {
            // Mark the child as ended first. Otherwise, deleting the claim would let another node
            // start the child again.
            self.end(context, key, &end);
        }
        self.drop_instance(number, DeletionReason::Ended);
    }

    fn back_off(&mut self, context: &Context<'_>, number: u64, end: Outcome) {
        let config = context.config;
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        if let Outcome::StartFailed { reason } = &end {
            // Store the failure reason in the claim, which is replicated to the node that received
            // the user's start request. If the request is still pending, that node ends the child.
            instance.claim.failure = Some(reason.as_str().into());
        }
        if instance.has_recovered(context.now, config) {
            instance.failures = 0;
        }
        let doublings = instance.failures.min(20);
        let wait = config.backoff_min.saturating_mul(1 << doublings).min(config.backoff_max);
        instance.failures = instance.failures.saturating_add(1);
        let child = instance.key.1;
        let backoff = self.random.jittered(wait);

        let reason = if let Outcome::StartFailed { reason } | Outcome::Failed { reason } = end {
            reason
        } else {
            String::from("the process ended, but the child is permanent")
        };
        instance.last_failure = Some(Box::new((context.now, reason.clone())));
        let is_over_budget = instance.record_failure(context.now);
        let failures = u32::try_from(instance.failed_at.len()).unwrap_or(u32::MAX);
        self.set_phase(number, RunPhase::Waiting { until: context.now + backoff });
        self.write_claim(number);
        self.effects.push_back(Effect::Removed { number });
        let event = Event::ChildFailed { child, reason: reason.clone(), backoff };
        self.effects.push_back(Effect::event(event));
        if is_over_budget {
            self.effects.push_back(Effect::GiveUp { number, failures, reason });
        }
    }

    /// Restarts the process of the child `key`. Returns `false` if the child has no process on this
    /// node, or if this node is leaving.
    pub(crate) fn restart_child(&mut self, key: ChildKey) -> bool {
        let Some(number) = self.process_of(&key).filter(|_| !self.is_leaving) else {
            return false;
        };
        let instance = self.instances.get_mut(&number).expect("the process is on this node");
        (instance.failures, instance.failed_at) = (0, VecDeque::new());
        self.stop(number, StopReason::Restarting, AfterStop::Restarted);
        true
    }

    /// Schedules an immediate restart of the process `number`, which is not running.
    pub(super) fn restart_now(&mut self, number: u64) {
        self.set_phase(number, RunPhase::Waiting { until: Time::ZERO });
    }

    fn restart(&mut self, context: &mut Context<'_>, number: u64) {
        let mut instance = self.take(number).expect("the process is on this node");
        let next = context.next_number();
        instance.claim.rank_inputs.number = next;
        instance.reason = StartReason::Resumed;
        if instance.own_state.is_none() {
            instance.reason = StartReason::Restarted;
            self.moves.forget_size(&instance.key);
        }
        instance.claim.epoch = instance.claim.epoch.saturating_add(1);
        self.start_or_request_lease(context, next, instance);
    }

    /// Records that the process `number` has lost a conflict and has stopped. The supervisor keeps
    /// its `Instance` record until the winning process has merged `state`, the loser's final state.
    pub(super) fn set_frozen(&mut self, number: u64, state: Option<Blob>) {
        self.change(number, |instance| {
            instance.phase = RunPhase::Frozen;
            instance.own_state.clone_from(&state);
        });
        self.effects.push_back(Effect::Frozen { number, state });
    }
}

/// Returns the outcome of a run, if `event` reports that the process ended by itself. `has_run`
/// tells whether the child has ever run.
fn end_of_run(event: ProcessEvent, has_run: bool) -> Option<Outcome> {
    match event {
        ProcessEvent::StartFailed { reason } if !has_run => {
            Some(Outcome::StartFailed { reason: shorten_failure(&reason) })
        }
        ProcessEvent::StartFailed { reason } | ProcessEvent::Exited { failure: Some(reason) } => {
            Some(Outcome::Failed { reason: shorten_failure(&reason) })
        }
        ProcessEvent::Exited { failure: None } => Some(Outcome::Finished),
        ProcessEvent::Ignored => Some(Outcome::Ignored),
        // Neither event means that the process ended by itself. `Stopped` is the response to a stop
        // request.
        ProcessEvent::Started | ProcessEvent::Stopped { .. } => None,
    }
}
