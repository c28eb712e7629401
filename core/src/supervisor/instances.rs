//! The table of the children that this node has claimed.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Index;

use crate::api::{Config, StartReason, StopReason};
use crate::quorum::Quorums;
use crate::resolution::Standing;
use crate::spec::{ChildOutcome, ChildSpec};
use crate::supervisor::Children;
use crate::supervisor::child::Child;
use crate::supervisor::handover::Handover;
use crate::types::{Blob, ChildKey, Map, ProcessId, Set, Sort as _, ThinList, Time};
use crate::wire::entry::{ClaimEntry, DeletionReason, HandoverEntry, HandoverId, RankInputs};
use crate::wire::message::ClaimKey;

/// The number of consecutive failures after which a child is considered to be failing.
pub(super) const FAILING_MIN: u32 = 3;

/// A child that this node has claimed, with its current process.
///
/// An `Instance` exists exactly as long as the claim is in this node's journal. It therefore
/// outlives a restart of the process.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Instance {
    pub(crate) key: ChildKey,
    pub(crate) spec: ChildSpec,
    /// The claim on the child, as last written into the journal. Each restart of the child stores
    /// the new process's local id in the claim.
    pub(crate) claim: ClaimEntry,
    pub(crate) phase: RunPhase,
    pub(crate) reason: StartReason,
    /// The state that the previous process of the child left for the next process.
    pub(crate) state: Option<Blob>,
    /// The final state of a process that has stopped. It stays here until a process has started
    /// from it or merged it, or until the claim is released.
    pub(crate) own_state: Option<Blob>,
    /// The handover whose state this process starts from, until the claim includes it.
    pub(crate) initial_state: Option<HandoverId>,
    /// The handovers that were open when this process began to start, except for states that were
    /// out of reach.
    pub(crate) predecessors: ThinList<HandoverId>,
    /// The handover whose state this process has got to merge, until it answers.
    pub(crate) merging: Option<HandoverId>,
    /// The fencing token under which a process last ran. The claim has the requested one.
    pub(crate) used_token: Option<u64>,
    /// The current standing. That in the claim can lag while the child has no rival.
    pub(crate) standing: Standing,
    /// When this node claimed the child, or when its standing last entered a new round.
    pub(crate) round_began: Time,
    /// See [`ProcessNote::WroteThrough`](crate::ProcessNote::WroteThrough).
    pub(crate) has_written_through: bool,
    /// The number of failed runs in a row. The number is reset if a run lasts at least as long as
    /// the maximum back-off.
    pub(crate) failures: u32,
    /// The time and the error message of the last failure.
    pub(crate) last_failure: Option<Box<(Time, String)>>,
    /// The times of the failures that count against the restart budget, oldest first.
    pub(crate) failed_at: VecDeque<Time>,
    /// Whether the child has ever run, on any node.
    pub(crate) has_run: bool,
    /// The largest state with which a voluntary move goes ahead. `None` if the child cannot stay.
    pub(crate) move_limit: Option<usize>,
    pub(crate) stop_limit: StopLimit,
    /// The time at which the last successful start ended, or else the time of the claim.
    pub(crate) since: Time,
    /// Set while the process waits for its nested children to stop first. The pair is the deadline
    /// of this wait and the reason to stop the process.
    pub(crate) deferred_stop: Option<(Time, StopReason)>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RunPhase {
    /// The child waits for its lease, and no process runs.
    AwaitingLease,
    /// The child waits for the state of its previous process. No process runs.
    Fetching,
    /// The process is executing its start function.
    Starting,
    /// The start function has succeeded.
    Running,
    /// No process runs. The child waits for its next start on this node.
    Waiting { until: Time },
    /// The process was told to stop.
    Stopping { then: AfterStop },
    /// The process has lost a conflict and stopped. The winner has not merged this process's state
    /// yet.
    Frozen,
}

impl RunPhase {
    /// Returns whether a process exists in this phase, so that user code may be running.
    pub(super) fn has_process(self) -> bool {
        matches!(self, Self::Starting | Self::Running | Self::Stopping { .. })
    }

    /// Returns whether the process has lost a conflict and must pass its state to the winner.
    pub(super) fn is_frozen(self) -> bool {
        matches!(self, Self::Frozen | Self::Stopping { then: AfterStop::Frozen })
    }
}

/// How long a process may take to stop.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum StopLimit {
    /// The grace period of the child. Also the value while no process is stopping.
    Grace,
    /// The process stops for a planned move, and may finish its work first.
    Unlimited,
    /// This node is leaving and has reached its deadline, so the process must stop immediately.
    CutOff,
}

/// What happens to an `Instance` after its process has stopped.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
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
    /// Returns the record of a new `claim`, whose first process starts for `reason`.
    pub(super) fn new(
        now: Time,
        key: ChildKey,
        spec: ChildSpec,
        claim: ClaimEntry,
        reason: StartReason,
    ) -> Self {
        Self {
            key,
            spec,
            standing: claim.rank_inputs.standing,
            round_began: now,
            has_written_through: false,
            claim,
            phase: RunPhase::Starting,
            reason,
            state: None,
            own_state: None,
            initial_state: None,
            predecessors: ThinList::default(),
            merging: None,
            used_token: None,
            failures: 0,
            last_failure: None,
            failed_at: VecDeque::new(),
            has_run: reason != StartReason::Fresh,
            move_limit: None,
            stop_limit: StopLimit::Grace,
            since: now,
            deferred_stop: None,
        }
    }

    /// Returns the rank of the process with its current standing, and the lease that it has used.
    pub(super) fn rank_inputs(&self) -> RankInputs {
        let Self { standing, used_token: fencing_token, .. } = *self;
        RankInputs { standing, fencing_token, ..self.claim.rank_inputs.clone() }
    }

    /// Takes over what is known about the use of the copy that has moved here.
    pub(super) fn continue_use(&mut self, last: &HandoverEntry) {
        self.has_written_through = last.has_written_through;
        if last.rank_inputs.standing.is_of_majority() {
            // If this node has no majority now, the copy is older than that split.
            self.round_began = Time::ZERO;
        }
    }

    /// Records that the start of the process has succeeded.
    pub(super) fn set_started(&mut self, children: &Children) {
        self.claim.has_started = true;
        self.used_token = self.claim.rank_inputs.fencing_token;
        self.include_predecessors(children);
    }

    /// Returns whether this node has decided to stop the process and release the child.
    pub(super) fn is_ending(&self) -> bool {
        self.deferred_stop.is_some()
            || matches!(self.phase, RunPhase::Stopping { then: AfterStop::Removed(_) })
    }

    /// Returns whether the child ends if its process ends with `outcome`. A failed start from a
    /// moved state does not end even a temporary child, because the state is still intact.
    pub(super) fn ends_with(&self, outcome: &ChildOutcome) -> bool {
        let is_unread = self.initial_state.is_some() && !self.claim.has_started;
        self.spec.restart.is_final(outcome) && !(is_unread && outcome.is_failure())
    }

    /// Returns whether the child is backing off in a crash loop that no restart budget will end.
    pub(super) fn is_crash_looping(&self) -> bool {
        matches!(self.phase, RunPhase::Waiting { .. })
            && self.spec.budget.is_none()
            && FAILING_MIN < self.failures
    }

    /// Returns whether the child's first start here is delayed because its previous nodes crashed.
    pub(super) fn is_delayed_failover(&self) -> bool {
        matches!(self.phase, RunPhase::Waiting { .. })
            && !self.claim.has_started
            && self.failures == 0
            && self.last_failure.is_some()
    }

    /// Returns whether the child was restarted or resumed on this node.
    pub(super) fn has_run_here(&self) -> bool {
        matches!(self.reason, StartReason::Restarted | StartReason::Resumed)
    }

    /// Returns whether the current process has run long enough to reset the count of consecutive
    /// failures. Time spent in backoff or in failed starts does not count.
    pub(super) fn has_recovered(&self, now: Time, config: &Config) -> bool {
        matches!(self.phase, RunPhase::Running | RunPhase::Stopping { .. })
            && config.max_backoff <= now.since(self.since)
    }

    /// Records a failure at `now`. Returns whether the restart budget is exceeded.
    pub(super) fn record_failure(&mut self, now: Time) -> bool {
        let Some(budget) = self.spec.budget else { return false };
        while self.failed_at.front().is_some_and(|&at| budget.within < now.since(at)) {
            self.failed_at.pop_front();
        }
        self.failed_at.push_back(now);
        usize::from(budget.failures) < self.failed_at.len()
    }

    /// Returns the time and the reason of the last failure, if the child has failed several times
    /// in a row here, waits because its nodes keep dying, or has come from a node that gave it up.
    pub(super) fn repeated_failure<'a>(
        &'a self,
        children: &'a Children,
    ) -> Option<(Time, &'a str)> {
        let own = self.last_failure.as_deref().map(|(at, reason)| (*at, reason.as_str()));
        if FAILING_MIN <= self.failures || self.is_delayed_failover() {
            return own;
        }
        // A child that has started here is well, unless it also ran on the node that gave it up.
        let has_failed_there =
            self.claim.predecessor.is_some_and(|(_, why)| why == DeletionReason::GivenUp);
        let is_suspect = has_failed_there || !self.claim.has_started;
        let given_up = children.child(&self.key)?.given_up().next().filter(|_| is_suspect)?;
        own.or(Some((Time::ZERO, &given_up.reason)))
    }

    pub(crate) fn runs_active_generation(&self, children: &Children) -> bool {
        children
            .child(&self.key)
            .is_some_and(|child| child.generations.is_active(self.claim.generation()))
    }

    /// Records in the claim what the process has started from: its initial state, and the handovers
    /// without a state. Returns whether there was anything.
    pub(super) fn include_predecessors(&mut self, children: &Children) -> bool {
        let handovers = children.child(&self.key).into_iter().flat_map(|child| &*child.handovers);
        let stateless = handovers.filter(|it| it.entry.bytes.is_none()).map(Handover::id);
        let known = stateless.filter(|id| self.predecessors.contains(id));
        let ids = Vec::from_iter(known.chain(self.initial_state.take()));
        ids.iter().for_each(|id| self.include(children, *id));
        !ids.is_empty()
    }

    /// Records in the claim that the process has received the handover `id`, whose writer can then
    /// delete it. Also adds the handovers that `id` includes, and removes those that are gone.
    pub(super) fn include(&mut self, children: &Children, id: HandoverId) {
        let Some(child) = children.child(&self.key) else { return };
        let handover = child.handovers.iter().filter(|handover| handover.id() == id);
        self.claim.includes.edit(|includes| {
            includes.extend(handover.flat_map(|handover| &*handover.entry.includes).chain([&id]));
            includes.retain(|id| child.may_hand_over(*id));
            includes.order();
            includes.dedup();
        });
    }
}

/// The claimed children by the number of their process.
#[derive(Clone, Debug, Default)]
pub(crate) struct Instances {
    /// The values are boxed to save memory, because up to about half of the map's slots are empty.
    by_number: Map<u64, Box<Instance>>,
    index: InstanceIndex,
}

impl Index<u64> for Instances {
    type Output = Instance;

    fn index(&self, number: u64) -> &Instance {
        self.get(number).expect("the process is on this node")
    }
}

impl Instances {
    pub(crate) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Instance> {
        self.by_number.get(&number).map(Box::as_ref)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Instance)> {
        self.by_number.iter().map(|(number, instance)| (*number, &**instance))
    }

    pub(crate) fn process_of(&self, key: &ChildKey) -> Option<u64> {
        self.index.by_child.get(key).copied()
    }

    pub(super) fn of_child(&self, key: &ChildKey) -> Option<&Instance> {
        self.get(self.process_of(key)?)
    }

    pub(crate) fn child_of(&self, number: u64) -> Option<ChildKey> {
        self.get(number).map(|instance| instance.key)
    }

    pub(crate) fn claim_key(&self, number: u64) -> Option<ClaimKey> {
        self.child_of(number).map(|(scope, child)| ClaimKey::Child(scope, child))
    }

    /// Returns whether the process `number` belongs to a child on this node and was not told to
    /// stop. A process that is starting or waiting for a restart also counts.
    pub(crate) fn is_present(&self, number: u64) -> bool {
        let has_ended = |phase| matches!(phase, RunPhase::Stopping { .. } | RunPhase::Frozen);
        self.get(number).is_some_and(|instance| !has_ended(instance.phase))
    }

    /// Returns whether a state may pass between the local process `number` and its rival in a
    /// conflict. Two processes of one child must both run active generations.
    pub(crate) fn may_merge(&self, children: &Children, number: u64, rival: &ProcessId) -> bool {
        let Some(child) = self.child_of(number).and_then(|key| children.child(&key)) else {
            return true;
        };
        let claim = child.claim_of(&rival.member_id);
        let claim = claim.filter(|claim| claim.rank_inputs.number == rival.number);
        claim.is_none_or(|claim| {
            child.generations.is_active(claim.generation())
                && self[number].runs_active_generation(children)
        })
    }

    /// Returns whether the process of `parent` must wait for a nested child to stop first. If
    /// `parent` is ending permanently, the process waits for its nested children on all nodes. If
    /// the process stops only because this node is leaving, it waits only for the nested children
    /// on this node.
    pub(super) fn has_nested_to_stop(&self, children: &Children, parent: &ChildKey) -> bool {
        if self.of_child(parent).is_none_or(|instance| instance.runs_active_generation(children)) {
            return children.nested(parent).any(|key| self.process_of(&key).is_some());
        }
        let has_ended = |generation| {
            children
                .child(parent)
                .is_some_and(|child| child.generations.end_of(generation).is_some())
        };
        children.nested_in(parent, has_ended).any(Child::is_claimed)
    }

    /// Returns the processes that are not in the phase [`RunPhase::Running`]. A running process
    /// also counts if it is due to stop after its nested children.
    pub(crate) fn not_running(&self) -> &Set<u64> {
        &self.index.not_running
    }

    /// Returns the processes whose child has failed on this node at some time.
    pub(super) fn failed(&self) -> &Set<u64> {
        &self.index.failed
    }

    /// Counts the processes that are starting, or are fetching their state.
    pub(super) fn starting(&self) -> usize {
        self.index.starting.len()
    }

    pub(super) fn awaiting_lease(&self) -> &Set<ChildKey> {
        &self.index.awaiting_lease
    }

    /// Returns the deadlines of the processes that wait for the end of a back-off, or for their
    /// nested children to stop.
    pub(super) fn timers(&self) -> &Set<(Time, u64)> {
        &self.index.timers
    }

    pub(super) fn insert(&mut self, number: u64, instance: Instance) {
        self.index.set(number, &instance, true);
        self.by_number.insert(number, Box::new(instance));
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Instance> {
        let instance = self.by_number.remove(&number)?;
        self.index.set(number, &instance, false);
        Some(*instance)
    }

    /// Returns an instance for modification. The caller must not change the indexed fields `key`,
    /// `phase` and `deferred_stop`. After it sets `last_failure`, it must set the phase.
    pub(super) fn edit(&mut self, number: u64) -> &mut Instance {
        self.by_number.get_mut(&number).expect("the process is on this node")
    }

    pub(super) fn change(&mut self, number: u64, change: impl FnOnce(&mut Instance)) {
        let instance = self.by_number.get_mut(&number).expect("the process is on this node");
        self.index.set_phase(number, instance, false);
        change(instance);
        self.index.set_phase(number, instance, true);
    }

    pub(super) fn set_phase(&mut self, number: u64, phase: RunPhase) {
        self.change(number, |instance| instance.phase = phase);
    }

    pub(super) fn audit(&self, quorums: &Quorums) -> Result<(), String> {
        let mut instance_index = InstanceIndex::default();
        for (&number, instance) in &self.by_number {
            instance_index.set(number, instance, true);
        }
        let may_be_halted = |phase: RunPhase| {
            phase.is_frozen() || matches!(phase, RunPhase::Stopping { then: AfterStop::Removed(_) })
        };
        let is_halted =
            |own: &Instance| quorums.tally(own.key.0).is_some_and(|tally| !tally.is_met);
        let mut halted = self.by_number.values().filter(|own| is_halted(own));
        let index = &self.index;
        let count = |phase| self.by_number.values().filter(|own| own.phase == phase).count();
        let is_not_running =
            |own: &Instance| own.phase != RunPhase::Running || own.deferred_stop.is_some();
        let not_running = self.by_number.values().filter(|own| is_not_running(own)).count();
        let starting = count(RunPhase::Starting) + count(RunPhase::Fetching);

        let checks = [
            (instance_index == *index, "the index of processes is wrong"),
            (index.starting.len() == starting, "a starting process is missing"),
            (index.awaiting_lease.len() == count(RunPhase::AwaitingLease), "a request is missing"),
            (index.not_running.len() == not_running, "a process that does not run is missing"),
            (halted.all(|own| may_be_halted(own.phase)), "a child runs without a quorum"),
        ];
        let wrong = checks.into_iter().find(|(holds, _)| !holds);
        wrong.map_or(Ok(()), |(_, wrong)| Err(wrong.into()))
    }
}

/// Indexes for looking up this node's `Instance` records by child and by `RunPhase`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct InstanceIndex {
    by_child: Map<ChildKey, u64>,
    not_running: Set<u64>,
    starting: Set<u64>,
    failed: Set<u64>,
    awaiting_lease: Set<ChildKey>,
    timers: Set<(Time, u64)>,
}

impl InstanceIndex {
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
        let key = instance.key;
        let phase = instance.phase;
        if phase != RunPhase::Running || instance.deferred_stop.is_some() {
            self.not_running.set(number, is_present);
        }
        if matches!(phase, RunPhase::Fetching | RunPhase::Starting) {
            self.starting.set(number, is_present);
        }
        if instance.last_failure.is_some() {
            self.failed.set(number, is_present);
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
