//! The processes of children on this node: how they start, end and restart.
//!
//! `Runs` owns the table of `Instances`, the `KeptStates` of children that have left, the `Fetches`
//! of states that arrive, and the `LeaveTimer`.

mod duplicates;
mod handover;
mod stops;
mod usage;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::api::{
    Event, Lease, Output, ProcessEvent, Start, StartReason, StateLoss, shorten_failure,
};
use crate::effect::{Effect, Keep};
use crate::quorum::Quorums;
use crate::resolution::Origin;
use crate::spec::{ChildOutcome, FencingToken};
use crate::supervisor::Context;
use crate::supervisor::child::Child;
use crate::supervisor::fetches::Fetches;
use crate::supervisor::handover::Handover;
use crate::supervisor::holders::Holds;
use crate::supervisor::instances::{AfterStop, FAILING_MIN, Instance, Instances, RunPhase};
use crate::supervisor::kept_states::KeptStates;
use crate::supervisor::leave_timer::LeaveTimer;
use crate::supervisor::nested_graces::NestedGraces;
use crate::supervisor::start_failures::StartFailures;
use crate::types::{Backoff, ChildKey, Map, ThinList, Time};
use crate::wire::entry::{ClaimEntry, DeletionReason, Key, RankInputs};

/// The children that this node has claimed, from the claim to the release of the last state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Runs {
    instances: Instances,
    kept: KeptStates,
    fetches: Fetches,
    holds: Holds,
    /// The children that stay because their states are too large, each with the size of its state.
    /// That is `usize::MAX` for a state that cannot be encoded.
    oversized: Map<ChildKey, usize>,
    /// Processes left over from this node's earlier incarnations. They were told to stop, but may
    /// still run.
    previous_processes: Map<ChildKey, u64>,
    leave_timer: LeaveTimer,
    nested_graces: NestedGraces,
    start_failures: StartFailures,
    /// See [`Node::apart_since`](crate::Node::apart_since).
    apart_since: Option<Time>,
}

impl Runs {
    pub(crate) fn instances(&self) -> &Instances {
        &self.instances
    }

    #[cfg(test)]
    pub(super) fn instances_mut(&mut self) -> &mut Instances {
        &mut self.instances
    }

    pub(crate) fn kept(&self) -> &KeptStates {
        &self.kept
    }

    pub(crate) fn oversized(&self) -> &Map<ChildKey, usize> {
        &self.oversized
    }

    pub(crate) fn previous_processes(&self) -> &Map<ChildKey, u64> {
        &self.previous_processes
    }

    pub(crate) fn start_failures(&self) -> &StartFailures {
        &self.start_failures
    }

    pub(super) fn start_failures_mut(&mut self) -> &mut StartFailures {
        &mut self.start_failures
    }

    pub(super) fn forget_nested_graces(&mut self) {
        self.nested_graces = NestedGraces::default();
    }

    pub(crate) fn leave_timer(&self) -> &LeaveTimer {
        &self.leave_timer
    }

    pub(crate) fn leave_timer_mut(&mut self) -> &mut LeaveTimer {
        &mut self.leave_timer
    }

    /// Returns whether the child `key` is not known to have a state of more than `limit` bytes.
    pub(super) fn fits(&self, key: &ChildKey, limit: usize) -> bool {
        self.oversized.get(key).is_none_or(|bytes| *bytes <= limit)
    }

    /// Lets each child with an oversized state try one more move. Called when an operator has
    /// changed a cordon or a rollout.
    pub(super) fn retry_oversized(&mut self) {
        self.oversized.clear();
    }

    /// Claims the child `key` for this node, and starts its process. If the child needs a lease,
    /// requests the lease first, with a fencing token above `refused`.
    pub(super) fn claim(&mut self, context: &mut Context<'_>, key: ChildKey, refused: u64) {
        let (child, creation) = context.children.unclaimed_child(&key);
        let spec = creation.spec();
        let succession = child.succession();
        let generation = child.generation_after(&succession, creation);
        let reason = succession.reason;
        let is_exclusive = context.config.is_exclusive(key.0);
        let (takeovers, moves) =
            if is_exclusive { (0, 0) } else { succession.takeovers_and_moves() };
        let number = context.next_number();
        let origin = Some(Origin { stamp: generation.stamp(), id: key.1 });
        if let Some(preference) = creation.preference() {
            // This claim is later than the operator's move, wherever it is.
            context.clock.handle_stamp(preference.stamp);
        }
        let stamp = context.clock.stamp();
        let precedence = spec.precedence.clone();
        // `begin_run` replaces this fencing token by a higher one.
        let fencing_token = is_exclusive.then_some(refused);
        let standing = succession.standing(context.membership.side());
        let rank_inputs = RankInputs {
            number,
            stamp,
            origin,
            takeovers,
            fencing_token,
            moves,
            precedence,
            standing,
        };
        let epoch = child.epoch().saturating_add(1);
        let running = false;
        let failure = None;
        let creator = generation.creator();
        let config = context.config;
        // Crashes count as consecutive within this window. It covers the longest failover delay,
        // plus a run long enough to count as a recovery.
        let window = config.max_backoff.saturating_mul(2).saturating_add(config.failure_timeout);
        let crashes = succession.crashes(stamp.wall(), window);
        let claim = ClaimEntry {
            rank_inputs,
            epoch,
            running,
            has_exited: false,
            has_started: false,
            crashes,
            predecessor: succession.predecessor(),
            creator,
            failure,
            includes: ThinList::default(),
            inherited: ThinList::default(),
        };
        let mut instance = Instance::new(context.now, key, spec, claim, reason);
        if let Some(last) = succession.last.filter(|_| reason == StartReason::Moved) {
            instance.continue_use(&last.entry);
        }
        self.begin_run(context, number, instance);
    }

    /// Gives the process `number` the settings that a request has changed.
    pub(super) fn revise(&mut self, context: &mut Context<'_>, number: u64, child: &Child) {
        let own = &self.instances[number].spec;
        let revised = child.generations.revised(&own.kind);
        let revised = revised.filter(|it| !it.settings().has_settings_of(own));
        let Some(spec) = revised.map(|it| own.revised_by(it.spec())) else { return };
        let (restart, grace) = (spec.restart, spec.grace);
        let instance = self.instances.edit(number);
        if (restart, grace) != (instance.spec.restart, instance.spec.grace)
            && instance.phase.has_process()
        {
            context.effects.push_back(Effect::Emit(Output::Revise { number, restart, grace }));
        }
        instance.spec = spec;
    }

    /// Starts the process `number`, once it has its claim and any lease that it needs. If the child
    /// is suspected of crashing its nodes, the start is first delayed by a backoff.
    fn start_or_delay(&mut self, context: &mut Context<'_>, number: u64, until: Option<Time>) {
        let instance = &self.instances[number];
        let must_wait = FAILING_MIN <= instance.claim.crashes
            && instance.reason == StartReason::FailedOver
            && instance.last_failure.is_none()
            && context.config.tuning.without_crash_backoff != Some(instance.key.0);
        if must_wait {
            self.delay_failover(context, number);
        } else {
            self.start_or_fetch(context, number, until);
        }
    }

    /// Keeps the claim on a child that may be killing its nodes, and starts it after a backoff.
    ///
    /// A child that overflows its stack would otherwise take down one node after another, as fast
    /// as they restart. A crash costs more than an ordinary failure, so it counts as two: by
    /// default, the delays are up to 0.8 s, 3.2 s, 12.8 s, and then 30 s.
    fn delay_failover(&mut self, context: &mut Context<'_>, number: u64) {
        let instance = self.instances.edit(number);
        let crashes = instance.claim.crashes;
        let pauses = Backoff { min: context.config.min_backoff, max: context.config.max_backoff };
        let backoff = pauses.delay(crashes.saturating_sub(1).saturating_mul(2), context.random);
        let reason = format!("{crashes} nodes in a row have died soon after they started it");
        let child = instance.key.1;
        instance.last_failure = Some(Box::new((context.now, reason.clone())));
        self.instances.set_phase(number, RunPhase::Waiting { until: context.now + backoff });
        context.effects.push_back(Effect::event(Event::ChildFailed { child, reason, backoff }));
    }

    /// Adds `instance` under the process number `number`. Starts the process, or first requests a
    /// lease if the child needs one.
    fn begin_run(&mut self, context: &mut Context<'_>, number: u64, mut instance: Instance) {
        let key = instance.key;
        let needs_lease = context.config.is_exclusive(key.0);
        instance.phase = RunPhase::Starting;
        instance.claim.has_exited = false;
        instance.merging = None;
        if needs_lease {
            // Each lease request for a child needs a higher fencing token than all earlier
            // requests.
            let known = context.children.child(&key).map_or(0, |child| child.fencing_token);
            let fencing_token = &mut instance.claim.rank_inputs.fencing_token;
            let next = known.max(fencing_token.unwrap_or(0)).saturating_add(1);
            *fencing_token = Some(context.clock.stamp().as_u64().max(next));
            instance.phase = RunPhase::AwaitingLease;
        }
        self.instances.insert(number, instance);
        self.write_claim(context, number);
        if !needs_lease {
            self.start_or_delay(context, number, None);
        }
    }

    /// Requests the lease of the process `number` again, with a fencing token above `refused`.
    pub(super) fn raise_fencing_token(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        refused: u64,
    ) {
        let mut instance = self.take(context, number).expect("the process is on this node");
        let fencing_token = &mut instance.claim.rank_inputs.fencing_token;
        *fencing_token = Some(refused).max(*fencing_token);
        self.begin_run(context, number, instance);
    }

    /// Starts the process `number`, which has been granted a lease that expires at `until`.
    pub(super) fn handle_granted(&mut self, context: &mut Context<'_>, number: u64, until: Time) {
        self.instances.set_phase(number, RunPhase::Starting);
        self.start_or_delay(context, number, Some(until));
    }

    fn emit_start(&mut self, context: &mut Context<'_>, number: u64, until: Option<Time>) {
        let instance = self.instances.edit(number);
        let rank_inputs = instance.claim.rank_inputs.clone();
        // A deploy may have replaced the arguments since this node claimed the child.
        let child = context.children.child(&instance.key);
        if let Some(creation) = child.and_then(|it| it.generations.revised(&instance.spec.kind)) {
            instance.spec.args = creation.args();
        }
        if let Some(child) = child.filter(|child| !child.handovers.is_empty()) {
            let within_reach =
                child.open_handovers().filter(|it| it.visible || it.entry.bytes.is_none());
            instance.predecessors = Vec::from_iter(within_reach.map(Handover::id)).into();
        }
        let token = rank_inputs.fencing_token.map(FencingToken::from_u64);
        let start = Start {
            number,
            scope: instance.key.0,
            child: instance.key.1,
            generation: instance.claim.generation(),
            claimed: rank_inputs.stamp,
            parent: instance.spec.parent,
            kind: instance.spec.kind.clone(),
            args: instance.spec.args.clone(),
            reason: instance.reason,
            state: instance.state.take(),
            timeout: context.config.start_timeout,
            restart: instance.spec.restart,
            grace: instance.spec.grace,
            lease: token.zip(until).map(|(token, until)| Lease { token, until }),
        };
        context.effects.push_back(Effect::Starting { number, rank_inputs });
        context.effects.push_back(Effect::Emit(Output::Start(start)));
    }

    pub(super) fn handle_process(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        event: ProcessEvent,
    ) {
        let instance = &self.instances[number];
        match (instance.phase, event) {
            // The process started just before it was told to stop.
            (RunPhase::Stopping { .. }, ProcessEvent::Started) => {
                self.instances.edit(number).set_started(context.children);
            }
            (RunPhase::Stopping { then: AfterStop::Removed(reason) }, event) => {
                self.handle_stopped(context, number, reason, event);
            }
            (RunPhase::Stopping { then: AfterStop::Failed }, _) => {
                let reason = String::from("a nested child is in quarantine");
                self.handle_run_end(context, number, ChildOutcome::Failed { reason });
            }
            (RunPhase::Stopping { then: AfterStop::Restarted }, _) => {
                self.await_restart(context, number, Time::ZERO);
            }
            (RunPhase::Stopping { then: AfterStop::Frozen }, event) => {
                self.handle_loser_stopped(context, number, event);
            }
            (RunPhase::Starting, ProcessEvent::Started) => self.handle_started(context, number),
            // The shell has noticed the end of the lease before this node.
            (RunPhase::Running, event @ ProcessEvent::Stopped { .. })
                if instance.used_token.is_some() =>
            {
                context.effects.push_back(Effect::event(Event::LeaseExpired(instance.key.1)));
                self.handle_stopped(context, number, DeletionReason::LeaseExpired, event);
            }
            // The process has obeyed a repeated request for a move that was cancelled meanwhile.
            (RunPhase::Running, event @ ProcessEvent::Stopped { .. })
                if self.oversized.contains_key(&instance.key) =>
            {
                self.handle_stopped(context, number, DeletionReason::Moved, event);
            }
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

    /// Handles an event of a process from an earlier incarnation of this node. Returns its child
    /// if the process has stopped. The child can then start on this node again.
    pub(super) fn handle_previous_process(
        &mut self,
        number: u64,
        event: &ProcessEvent,
    ) -> Option<ChildKey> {
        let mut previous = self.previous_processes.iter();
        let (&key, _) = previous.find(|(_, other)| **other == number)?;
        if *event == ProcessEvent::Started {
            return None;
        }
        self.previous_processes.remove(&key);
        Some(key)
    }

    fn handle_started(&mut self, context: &mut Context<'_>, number: u64) {
        self.instances.change(number, |instance| {
            instance.phase = RunPhase::Running;
            instance.has_run = true;
            instance.own_state = None;
            instance.claim.failure = None;
            instance.since = context.now;
            instance.set_started(context.children);
            self.start_failures.handle_started(&instance.spec.kind);
        });
        self.write_claim(context, number);
        context.effects.push_back(Effect::Running { number });
    }

    fn handle_run_end(&mut self, context: &mut Context<'_>, number: u64, end: ChildOutcome) {
        let instance = &self.instances[number];
        let key = instance.key;
        let is_stopping = instance.deferred_stop.is_some();
        let mut moves_on = false;
        if let ChildOutcome::StartFailed { reason } | ChildOutcome::Failed { reason } = &end
            && instance.phase == RunPhase::Starting
            && !is_stopping
        {
            moves_on = self.start_failures.record(context, instance, reason);
        }
        // Even a temporary child gets its first start on a node that works.
        let is_last = instance.ends_with(&end) && (instance.has_run || !moves_on);
        // Do not restart a process that this node had already decided to stop. That stop was
        // deferred until the nested children had stopped.
        if !is_last && !is_stopping {
            return self.back_off(context, number, end, moves_on);
        }
        let has_failed = instance.phase != RunPhase::Starting && end.is_failure();
        if !is_last && context.is_leaving && has_failed {
            self.kept.report_loss(context, key, number, StateLoss::Failed);
        }
        if is_last && self.instances[number].runs_active_generation(context.children) {
            // Mark the child as ended first. Otherwise, deleting the claim would let another node
            // start the child again.
            context.end(key, &end);
        }
        let reason = if is_last {
            DeletionReason::Ended
        } else if context.is_leaving {
            DeletionReason::Left
        } else {
            DeletionReason::Moved
        };
        self.drop_instance(context, number, reason);
    }

    /// Restarts the child of the ended process `number` later, or on another node if it `moves_on`
    /// or has spent its restart budget.
    fn back_off(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        end: ChildOutcome,
        moves_on: bool,
    ) {
        let config = context.config;
        let instance = self.instances.edit(number);
        instance.claim.has_exited = instance.phase == RunPhase::Running;
        if let ChildOutcome::StartFailed { reason } = &end
            && !moves_on
        {
            // Store the failure reason in the claim, which is replicated to the node that received
            // the user's start request. If the request is still pending, that node ends the child.
            instance.claim.failure = Some(reason.as_str().into());
        }
        if instance.has_recovered(context.now, config) {
            instance.failures = 0;
        }
        let pauses = Backoff { min: config.min_backoff, max: config.max_backoff };
        instance.failures = instance.failures.saturating_add(1);
        let child = instance.key.1;
        let backoff = pauses.delay(instance.failures, context.random);

        let reason =
            if let ChildOutcome::StartFailed { reason } | ChildOutcome::Failed { reason } = end {
                reason
            } else {
                String::from("the process ended, but the child is permanent")
            };
        instance.last_failure = Some(Box::new((context.now, reason.clone())));
        let is_over_budget = instance.record_failure(context.now);
        let gives_up = is_over_budget || moves_on;
        let failures = match instance.spec.budget {
            Some(_) => u32::try_from(instance.failed_at.len()).unwrap_or(u32::MAX),
            None => instance.failures,
        };
        self.await_restart(context, number, context.now + backoff);
        let event = Event::ChildFailed { child, reason: reason.clone(), backoff };
        context.effects.push_back(Effect::event(event));
        if gives_up {
            context.effects.push_back(Effect::GiveUp { number, failures, reason });
        }
    }

    pub(super) fn handle_timeout(&mut self, context: &mut Context<'_>) {
        while let Some(&(at, number)) = self.instances.timers().first()
            && at <= context.now
        {
            if self.instances[number].deferred_stop.is_some() {
                self.check_deferred_stop(context, number);
            } else if context.is_leaving {
                self.move_away(context, number, None);
            } else {
                self.restart(context, number);
            }
        }
    }

    /// Keeps the claim of the process `number`, which has ended, and restarts its child at `until`.
    fn await_restart(&mut self, context: &mut Context<'_>, number: u64, until: Time) {
        let instance = &self.instances[number];
        // After a failed start, the next attempt needs the names that this one has inherited. A
        // child that keeps failing gets its given names back only if they are still free.
        let taken = instance.phase == RunPhase::Starting;
        self.keep_names(context, number, Keep { taken, given: instance.failures < FAILING_MIN });
        self.instances.set_phase(number, RunPhase::Waiting { until });
        self.write_claim(context, number);
        context.effects.push_back(Effect::Removed { number });
    }

    fn restart(&mut self, context: &mut Context<'_>, number: u64) {
        // A transfer continues, because the next process needs the same state.
        let mut instance = self.instances.remove(number).expect("the process is on this node");
        let next = context.next_number();
        instance.claim.rank_inputs.number = next;
        if instance.own_state.is_some() {
            instance.reason = StartReason::Resumed;
        } else if !instance.is_delayed_failover() {
            instance.reason = StartReason::Restarted;
            self.oversized.remove(&instance.key);
        }
        instance.claim.epoch = instance.claim.epoch.saturating_add(1);
        self.begin_run(context, next, instance);
    }

    /// Restarts the process `number`, which stopped after it lost a conflict. Called when the
    /// winning process has stopped too.
    pub(crate) fn resume(&mut self, context: &mut Context<'_>, number: u64) {
        let Some(instance) = self.instances.get(number) else { return };
        assert_eq!(instance.phase, RunPhase::Frozen, "only frozen processes can be resumed");
        if context.quorums.tally(instance.key.0).is_some_and(|tally| !tally.is_met) {
            return self.drop_instance(context, number, DeletionReason::NoQuorum);
        }
        let mut instance = self.take(context, number).expect("the process is on this node");
        instance.reason = StartReason::Resumed;
        self.begin_run(context, number, instance);
    }

    fn take(&mut self, context: &mut Context<'_>, number: u64) -> Option<Instance> {
        let instance = self.instances.remove(number)?;
        self.fetches.remove(context.now, &instance.key, context.effects);
        Some(instance)
    }

    fn write_claim(&mut self, context: &mut Context<'_>, number: u64) {
        let instance = self.instances.edit(number);
        instance.claim.running = instance.phase == RunPhase::Running;
        let key = Key::Claim(instance.key.0, instance.key.1);
        context.effects.push_back(Effect::put(&key, &instance.claim));
    }

    pub(crate) fn audit(&self, quorums: &Quorums) -> Result<(), String> {
        let mut fetching =
            self.instances.iter().filter(|(_, instance)| instance.phase == RunPhase::Fetching);
        if !fetching.all(|(_, instance)| self.fetches.get(&instance.key).is_some()) {
            return Err("a child waits for no transfer".into());
        }
        self.instances.audit(quorums)
    }
}

/// Returns the outcome of a run, if `event` reports that the process ended by itself. `has_run`
/// tells whether the child has ever run.
fn end_of_run(event: ProcessEvent, has_run: bool) -> Option<ChildOutcome> {
    match event {
        ProcessEvent::StartFailed { reason } if !has_run => {
            Some(ChildOutcome::StartFailed { reason: shorten_failure(&reason) })
        }
        ProcessEvent::StartFailed { reason } | ProcessEvent::Exited { failure: Some(reason) } => {
            Some(ChildOutcome::Failed { reason: shorten_failure(&reason) })
        }
        ProcessEvent::Exited { failure: None } => Some(ChildOutcome::Finished),
        ProcessEvent::Ignored => Some(ChildOutcome::Ignored),
        // Neither event means that the process ended by itself. `Stopped` is the response to a stop
        // request.
        ProcessEvent::Started | ProcessEvent::Stopped { .. } => None,
    }
}
