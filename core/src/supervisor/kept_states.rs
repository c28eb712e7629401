//! The source of a move: writes a handover, and keeps its state until a process has received it.

use crate::api::{Event, StateLoss};
use crate::crdt::Version;
use crate::effect::Effect;
use crate::supervisor::Context;
use crate::supervisor::child::{Child, ChildClaim};
use crate::supervisor::handover::Handover;
use crate::supervisor::instances::Instance;
use crate::supervisor::leave_timer::LeaveTimer;
use crate::supervisor::transfers::send_chunk;
use crate::types::{Blob, ChildKey, Map, MemberId, Time};
use crate::wire::entry::{DeletionReason, HandoverEntry, Key};
use crate::wire::handover_payload::HandoverPayload;
use crate::wire::message::{ChunkRequest, StateId};

/// The states that this node offers in its handovers, until the next process of each child has
/// fetched it. They come from its own processes, or it holds them for another member.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeptStates {
    /// Each map key has two parts: the child, and the number of the handover.
    states: Map<(ChildKey, u64), KeptState>,
    /// How many process states this node has discarded while it was leaving the cluster.
    lost_on_leave: usize,
}

#[derive(Clone, Debug)]
struct KeptState {
    bytes: Blob,
    since: Time,
    /// The member that last received a chunk of this state, and the version of its journal when it
    /// requested that chunk.
    target: Option<(MemberId, Version)>,
    /// The number of chunks that were sent at least once.
    chunks_sent: u64,
}

impl KeptStates {
    /// Writes the handover for the claim of `instance`, and keeps its state. Call this before
    /// deleting the claim. Otherwise, another member could start the child without the state.
    pub(super) fn hand_over(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        instance: Instance,
        reason: DeletionReason,
    ) {
        let rank_inputs = instance.rank_inputs();
        let Instance { key, claim, own_state: mut state, has_written_through, .. } = instance;
        let max = context.config.tuning.handover_bytes_max;
        if let Some(state) = state.take_if(|state| max < state.len()) {
            context.end_if_temporary(key);
            self.report_loss(context, key, number, StateLoss::TooLarge { bytes: state.len(), max });
        }
        let child = context.children.child(&key);
        let earlier = child.into_iter().flat_map(|child| &*child.handovers);
        let entry = HandoverEntry {
            generation: claim.generation(),
            runner: context.me.key(),
            epoch: child.map_or(0, Child::epoch).max(claim.epoch),
            crashes: claim.crashes,
            stamp: context.clock.stamp().after(earlier.map(|handover| handover.entry.stamp)),
            reason,
            bytes: state.as_ref().map(|state| state.len() as u64),
            includes: claim.includes,
            held: None,
            has_written_through,
            rank_inputs,
        };
        self.offer(context, (key, number), &entry, state);
    }

    pub(super) fn offer(
        &mut self,
        context: &mut Context<'_>,
        (key, number): (ChildKey, u64),
        entry: &HandoverEntry,
        state: Option<Blob>,
    ) {
        context.effects.push_back(Effect::put(&Key::Handover(key.0, key.1, number), entry));
        if let Some(bytes) = state {
            let state = KeptState { bytes, since: context.now, target: None, chunks_sent: 0 };
            self.states.insert((key, number), state);
        }
    }

    /// Sends the requested chunk of a child's state to `to`. Sends nothing if a different member
    /// is about to start the child with that state.
    pub(super) fn send_chunk(
        &mut self,
        context: &mut Context<'_>,
        leave: &mut LeaveTimer,
        to: &MemberId,
        ChunkRequest { id, head }: ChunkRequest,
    ) {
        let StateId::Moved(scope, child, number) = id.state else { return };
        let key = (scope, child);
        let state = self.states.get_mut(&(key, number));
        let Some(state) = state else { return };
        let Some(child) = context.children.child(&key) else { return };
        // Two processes that start from one state would count it twice when they merge. So the
        // state is reserved while its last recipient claims the child. That claim can arrive long
        // after the request, so only the recipient's journal can tell that there is none.
        let is_reserved = state.target.as_ref().is_some_and(|(target, head)| {
            let table = context.membership.table();
            let may_claim = table.closed(target) < *head || child.claim_of(target).is_some();
            target != to && may_claim && table.is_heard(target)
        });
        let Some(send) = send_chunk(to, id, &state.bytes).filter(|_| !is_reserved) else { return };
        state.target = Some((to.clone(), head));
        if state.chunks_sent <= id.index {
            state.chunks_sent = id.index.saturating_add(1);
            leave.record_progress(context.now);
        }
        context.effects.push_back(send);
    }

    /// Deletes a handover of this node once a process has received it, or its child has ended.
    /// Drops only its state if no process can receive that any more.
    pub(super) fn check(
        &mut self,
        context: &mut Context<'_>,
        leave: &mut LeaveTimer,
        (key, child): (ChildKey, &Child),
        handover: &Handover,
    ) {
        let number = handover.number;
        let entry_key = Key::Handover(key.0, key.1, number);
        if let Some(to) = child.recipient_of(handover) {
            if let Some(state) = self.states.remove(&(key, number)) {
                let to = to.node().clone();
                let bytes = state.bytes.len();
                let duration = context.now.since(state.since);
                let event = Event::StateMoved { child: key.1, number, to, bytes, duration };
                context.effects.push_back(Effect::event(event));
                leave.record_progress(context.now);
            }
            context.effects.push_back(Effect::delete(&entry_key, DeletionReason::Ended));
        } else if let Some(reason) = context.children.loss_by_end(&key, handover.entry.generation) {
            self.discard(context, key, number, reason);
            context.effects.push_back(Effect::delete(&entry_key, DeletionReason::Ended));
        } else if self.states.contains_key(&(key, number))
            && let Some(reason) = loss(context, leave, (key, child), handover)
        {
            if reason != StateLoss::LaterLease {
                context.end_if_temporary(key);
            }
            self.discard(context, key, number, reason);
            let entry = HandoverEntry { bytes: None, ..handover.entry.clone() };
            context.effects.push_back(Effect::put(&entry_key, &entry));
        }
    }

    /// Drops the state of the handover `number`, if this node still has it, and reports that.
    pub(super) fn discard(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        number: u64,
        reason: StateLoss,
    ) {
        if self.states.remove(&(key, number)).is_some_and(|state| is_a_loss(&state.bytes)) {
            self.report_loss(context, key, number, reason);
        }
    }

    pub(super) fn report_loss(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        number: u64,
        reason: StateLoss,
    ) {
        self.lost_on_leave += usize::from(context.is_leaving && reason != StateLoss::ChildEnded);
        let event = Event::StateLost { child: Some(key.1), number, reason };
        context.effects.push_back(Effect::event(event));
    }

    /// Iterates over the child of each state, and the number of the process that produced it.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (ChildKey, u64)> {
        self.states.iter().map(|(key, _)| *key)
    }

    pub(crate) fn lost_on_leave(&self) -> usize {
        self.lost_on_leave
    }

    pub(super) fn contains(&self, key: ChildKey) -> bool {
        self.states.range((key, 0)..=(key, u64::MAX)).next().is_some()
    }
}

/// Returns whether dropping `state` must be reported. A child without a state has only its timers
/// in there, and these end with the child or the cluster, as they would on one machine.
pub(super) fn is_a_loss(state: &Blob) -> bool {
    !HandoverPayload::has_only_timers(state)
}

/// Returns the reason to discard the state of `handover`, or `None` if a process can receive it.
fn loss(
    context: &Context<'_>,
    leave: &LeaveTimer,
    (key, child): (ChildKey, &Child),
    handover: &Handover,
) -> Option<StateLoss> {
    let fencing_token = handover.entry.rank_inputs.fencing_token;
    let mut running = child.active_claims().filter(|claim| claim.entry.running);
    let is_overdue = leave.is_overdue(context.now);
    // Tokens can fall if the voters have lost their records, so a later run counts too.
    let has_lapsed = handover.entry.reason == DeletionReason::LeaseExpired;
    let is_later = |ChildClaim { entry, .. }: &ChildClaim| {
        fencing_token < entry.rank_inputs.fencing_token
            || has_lapsed && handover.entry.epoch < entry.epoch
    };
    if running.any(is_later) {
        Some(StateLoss::LaterLease)
    } else if !context.is_leaving {
        None
    } else if !child.is_claimed() && child.owner(key.1, context.candidate_set).is_none() {
        // No member can run the child, so one of them has to hold the state.
        (is_overdue || is_last_member(context)).then_some(StateLoss::NoEligibleMember)
    } else {
        is_overdue.then_some(StateLoss::TimedOut)
    }
}

/// Returns whether no other member stays, not even behind a network partition.
///
/// Both facts must come from the membership table. The candidates are updated only at the end of an
/// input, so they do not yet show that a member has gone down during this one.
fn is_last_member(context: &Context<'_>) -> bool {
    let table = context.membership.table();
    table.staying().next().is_none() && table.is_complete()
}
