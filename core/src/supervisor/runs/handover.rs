//! Carries the state of a moving child from its last process to its next one.
//!
//! ```text
//!   source                                          target
//!     │ stops the process, and keeps its state        │
//!     │──── journal: handover, no claim ─────────────▶│ claims the child, with a lease if needed
//!     │◀─── requests for chunks ──────────────────────│
//!     │──── chunks ──────────────────────────────────▶│ starts a process from the state
//!     │◀─── journal: the claim includes the state ────│
//!     │ deletes the state and the handover            │
//! ```
//!
//! The child moves from the *source* node to the *target* node. The source does not choose the
//! target. The source announces the state in its handover (`succession.rs`). The next member to
//! claim the child fetches the state. The old process has ended before the new one starts, so the
//! two never run at the same time.
//!
//! The source keeps the state until a new process of the child has received it. Faults have these
//! results:
//!
//! * If the target fails, the next member that claims the child fetches the state.
//! * If the child cannot start, and the source leaves or is drained, another member takes the state
//!   over unread (`holders.rs`).
//! * If the source fails, the child fails over without the state. A temporary child ends instead.
//! * If the target has no session with the source, or no chunk arrives within the failure timeout,
//!   the target assigns the child back to the source. If the source cannot run the child, a target
//!   without a session picks a member that is connected to the source. Otherwise the target waits
//!   for as long as the source is up and offers the state.
//! * If the source only seemed down, and a new process has started without the state, that process
//!   later fetches and merges the state. If it cannot merge, the child continues from the better of
//!   the two states. But if it holds a newer lease, the source discards the state as outdated.

use alloc::vec::Vec;

use crate::api::{Event, Output, StateLoss};
use crate::effect::{Effect, Keep};
use crate::spec::Restart;
use crate::supervisor::child::Child;
use crate::supervisor::fetches::{Abort, abort};
use crate::supervisor::handover::Handover;
use crate::supervisor::instances::RunPhase;
use crate::supervisor::kept_states::is_a_loss;
use crate::supervisor::runs::Runs;
use crate::supervisor::runs::usage::displaces;
use crate::supervisor::{Children, Context};
use crate::types::{ChildKey, MemberId, Stamp, ThinList, Time};
use crate::wire::entry::{AssignedEntry, DeletionReason, HandoverEntry, Key, RankInputs};
use crate::wire::message::{ChunkRequest, StateChunk, StateId};

impl Runs {
    /// Copies the record of the last run of the child `key` from the journal of `writer`, which has
    /// stopped.
    pub(crate) fn adopt(&mut self, context: &mut Context<'_>, key: ChildKey, writer: &MemberId) {
        if let Some(last) = context.children.child(&key).and_then(|it| it.last_run_in(writer)) {
            let number = context.next_number();
            self.kept.offer(context, (key, number), &last.without_writer(), None);
        }
    }

    /// Offers the names and groups of the ended process `number` to the next process of its child.
    /// Call this before deleting the claim, so that the next node sees the offer when it starts.
    pub(super) fn keep_names(&self, context: &mut Context<'_>, number: u64, keep: Keep) {
        let instance = &self.instances[number];
        let generation = instance.claim.generation();
        context.effects.push_back(Effect::KeepNames {
            key: instance.key,
            number,
            generation,
            keep,
        });
    }

    /// Records in the claim of the process `number` which offers of names it has dealt with.
    pub(crate) fn record_inherited(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        stamps: Vec<Stamp>,
    ) {
        let instance = self.instances.edit(number);
        instance.claim.inherited = ThinList::from(stamps);
        // A process that is starting writes its claim when it runs.
        if instance.phase == RunPhase::Running {
            self.write_claim(context, number);
        }
    }

    /// Reports as lost all states that this node has not handed over when it exits.
    pub(crate) fn discard_states(&mut self, context: &mut Context<'_>) {
        for (key, number) in self.kept.iter().collect::<Vec<_>>() {
            self.kept.discard(context, key, number, StateLoss::Interrupted);
        }
        self.report_unmoved(context);
    }

    /// Reports as lost the state of each child that is still here when this incarnation ends.
    pub(super) fn report_unmoved(&mut self, context: &mut Context<'_>) {
        for (number, instance) in self.instances.iter() {
            let is_needed = context.is_leaving || instance.runs_active_generation(context.children);
            let has_state = instance.own_state.as_ref().is_some_and(is_a_loss);
            if has_state || instance.phase.has_process() && is_needed {
                self.kept.report_loss(context, instance.key, number, StateLoss::Interrupted);
            }
        }
    }

    /// Returns whether this node has a state of the child `key` that no process has taken yet.
    pub(crate) fn holds_state(&self, key: ChildKey) -> bool {
        self.kept.contains(key)
            || self.instances.of_child(&key).is_some_and(|instance| instance.own_state.is_some())
    }

    /// Counts the unfinished handovers of children's states. The count includes each state that
    /// this node is fetching. It also includes each state that this node still keeps for a child
    /// that has moved and already runs again.
    pub(crate) fn pending_handovers(&self, children: &Children) -> usize {
        let runs = |child: &Child| child.visible_claims().any(|claim| claim.entry.running);
        let kept = self.kept.iter().filter(|(key, _)| children.child(key).is_some_and(runs));
        self.fetches.len() + kept.count()
    }

    pub(crate) fn send_chunk(
        &mut self,
        context: &mut Context<'_>,
        to: &MemberId,
        request: ChunkRequest,
    ) {
        self.kept.send_chunk(context, &mut self.leave_timer, to, request);
    }

    /// Starts the process `number`. First fetches the state of the child's earlier process, if that
    /// state is needed. `until` is the expiry time of the lease, if the process needs one.
    pub(super) fn start_or_fetch(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        until: Option<Time>,
    ) {
        let instance = self.instances.edit(number);
        instance.state.clone_from(&instance.own_state);
        instance.initial_state = None;
        if instance.state.is_none() && self.fetches.fetch_best(context, instance) {
            self.instances.set_phase(number, RunPhase::Fetching);
        } else if instance.spec.restart == Restart::Temporary
            && 0 < instance.failures
            && instance.state.is_none()
        {
            // This temporary child was retried only because it had a handed-over state to start
            // from, and that state is now gone.
            context.end_if_temporary(instance.key);
            self.drop_instance(context, number, DeletionReason::Ended);
        } else {
            self.emit_start(context, number, until);
        }
    }

    /// Handles a received chunk of a child's state. After the last chunk, the child starts from
    /// that state. If the child already runs here, its process merges the state instead.
    pub(crate) fn handle_chunk(
        &mut self,
        context: &mut Context<'_>,
        from: &MemberId,
        chunk: StateChunk,
    ) {
        let StateId::Moved(scope, child, source) = chunk.id.state else { return };
        let key = (scope, child);
        let state = self.fetches.handle_chunk(context.now, (from, key), chunk, context.effects);
        let Some(state) = state else { return };
        let Some(child) = context.children.child(&key) else { return };
        let Some(handover) = child.handover_at((from.key(), source)).cloned() else {
            // The source has withdrawn the state, so the child must not wait for it.
            let number = self.instances.process_of(&key);
            let waiting =
                number.filter(|number| self.instances[*number].phase == RunPhase::Fetching);
            return waiting.into_iter().for_each(|number| self.withdraw_request(context, number));
        };
        let id = handover.id();
        let standing = handover.entry.rank_inputs.standing;
        if self.holds.must_hold(context, &self.instances, key, &handover) {
            let custody = Some((id, handover.custody().0.saturating_add(1)));
            let entry = HandoverEntry { held: custody, ..handover.entry };
            let keep = Output::Keep { child: key.1, state: state.clone() };
            context.effects.push_back(Effect::Emit(keep));
            let held = context.next_number();
            // A child that fails here has its names already.
            if self.instances.process_of(&key).is_none() {
                let rank_inputs = RankInputs { number: held, ..entry.rank_inputs.clone() };
                let generation = entry.generation;
                context.effects.push_back(Effect::HoldNames { key, rank_inputs, generation });
            }
            self.kept.offer(context, (key, held), &entry, Some(state.clone()));
        }
        let Some(number) = self.instances.process_of(&key) else { return };
        let instance = self.instances.edit(number);
        if instance.phase == RunPhase::Fetching {
            instance.state = Some(state);
            instance.initial_state = Some(id);
            instance.standing = standing;
            instance.claim.rank_inputs.standing = standing;
            self.end_fetch(context, key, number);
        } else if instance.phase == RunPhase::Running {
            instance.merging = Some(id);
            context.effects.push_back(Effect::MergeLateState { number, state });
        }
    }

    /// Handles the answer of the process `number` to a state that has arrived after its start. The
    /// source keeps the state until then, so that it survives an end of the process.
    pub(crate) fn handle_late_merge(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        is_merged: bool,
    ) {
        let Some(key) = self.instances.child_of(number) else { return };
        let instance = self.instances.edit(number);
        let Some(id) = instance.merging.take() else { return };
        let mut open = context.children.child(&key).into_iter().flat_map(Child::open_states);
        if !is_merged && open.any(|it| it.id() == id && displaces(context, it, instance)) {
            // The process hands its state over too, and the next one starts from the better state.
            if instance.phase == RunPhase::Running {
                self.move_away(context, number, None);
            }
            return;
        }
        // A process without a state has handed over its timers or its messages.
        let mut open = context.children.child(&key).into_iter().flat_map(Child::open_states);
        let must_reload = open.any(|it| it.id() == id && it.entry.has_written_through);
        instance.include(context.children, id);
        if !is_merged {
            let reason = StateLoss::NotMerged;
            let event = Event::StateLost { child: Some(key.1), number, reason };
            context.effects.push_back(Effect::event(event));
        }
        self.write_claim(context, number);
        if must_reload {
            self.reload(context, number);
        }
    }

    fn end_fetch(&mut self, context: &mut Context<'_>, key: ChildKey, number: u64) {
        let until = context.leases.held_until(&key);
        if until.is_none() && context.config.is_exclusive(key.0) {
            // The child's lease expired while the node handled the current input. Do not start the
            // process, because the node is about to withdraw its claim on the child.
            return;
        }
        self.instances.set_phase(number, RunPhase::Starting);
        self.emit_start(context, number, until);
    }

    /// Records that the process `number` has merged the state of a process that lost a conflict.
    /// The claim of `number` gets a higher `epoch` (run counter) than all other claims on the same
    /// child.
    pub(crate) fn handle_merged(&mut self, context: &mut Context<'_>, number: u64) {
        let Some(key) = self.instances.child_of(number) else { return };
        let instance = self.instances.edit(number);
        let child = context.children.child(&key);
        let known = child.map_or(0, Child::epoch);
        instance.claim.epoch = instance.claim.epoch.max(known).saturating_add(1);
        // The winner now has the states that its rivals have received.
        let rivals = child.into_iter().flat_map(Child::visible_claims);
        for id in rivals.flat_map(|claim| &*claim.entry.includes) {
            instance.include(context.children, *id);
        }
        self.write_claim(context, number);
    }

    /// Advances any handover of the child `key` from one node to another. Called after the child's
    /// journal entries have changed.
    pub(in crate::supervisor) fn reconcile_handovers(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        child: &Child,
    ) {
        if child.handovers.is_empty() && self.fetches.get(&key).is_none() {
            return;
        }
        for own in child.handovers.iter().filter(|handover| handover.member_id == *context.me) {
            self.kept.check(context, &mut self.leave_timer, (key, child), own);
        }
        let Some(number) = self.instances.process_of(&key) else { return };
        if self.fetches.check(context, &self.instances[number]) {
            self.withdraw_request(context, number);
        } else if self.instances[number].phase == RunPhase::Running {
            self.include_late_handovers(context, number, child);
        }
    }

    /// Lets the running process `number` receive the open handovers that have no state.
    fn include_late_handovers(&mut self, context: &mut Context<'_>, number: u64, child: &Child) {
        let instance = self.instances.edit(number);
        let is_new = |it: &&Handover| {
            it.visible && it.entry.bytes.is_none() && !instance.claim.includes.contains(&it.id())
        };
        let late = Vec::from_iter(child.handovers.iter().filter(is_new));
        late.iter().for_each(|handover| instance.include(context.children, handover.id()));
        if !late.is_empty() {
            self.write_claim(context, number);
        }
        if late.iter().any(|handover| handover.entry.has_written_through) {
            self.reload(context, number);
        }
    }

    /// Retries unanswered chunk requests, and aborts stalled transfers. Runs at every heartbeat.
    pub(in crate::supervisor) fn check_fetches(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let interval = context.config.heartbeat_interval;
        let stalled = self.fetches.stalled(now, interval);
        let stalled: Vec<_> =
            stalled.map(|(key, transfer, time)| (key, transfer.from.clone(), time)).collect();
        for (key, source, silence) in stalled {
            let Some(number) = self.instances.process_of(&key) else { continue };
            match abort(context, &self.instances[number], &source, silence) {
                None => (),
                Some(Abort::ForRival) => self.withdraw_request(context, number),
                Some(Abort::AssignTo(to)) => {
                    let child = key.1;
                    let source = source.node().clone();
                    let next = to.clone();
                    let event = Event::MoveAborted { child, source, next };
                    context.effects.push_back(Effect::event(event));
                    self.withdraw_request(context, number);
                    let choice = AssignedEntry { stamp: context.clock.stamp(), to: Ok(to) };
                    context.effects.push_back(Effect::put(&Key::Assigned(key.0, key.1), &choice));
                }
            }
        }
        self.holds.update(context, &self.instances, &mut self.fetches);
        self.fetches.retry(now, interval / 2, context.effects);
    }

    /// Drops each kept state that was delivered, or that this leaving node can no longer wait for.
    pub(in crate::supervisor) fn check_kept_states(&mut self, context: &mut Context<'_>) {
        for (key, number) in self.kept.iter().collect::<Vec<_>>() {
            if let Some(child) = context.children.child(&key)
                && let Some(own) = child.handover_at((context.me.key(), number))
            {
                self.kept.check(context, &mut self.leave_timer, (key, child), own);
            }
        }
    }
}
