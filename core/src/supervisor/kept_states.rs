//! The source of a move: keeps the final state of a child until its next process has received it.

use crate::api::{Event, StateLoss};
use crate::crdt::Version;
use crate::effect::Effect;
use crate::spec::Requirement;
use crate::supervisor::Context;
use crate::supervisor::instances::Instance;
use crate::supervisor::leave_timer::LeaveTimer;
use crate::supervisor::transfers::send_chunk;
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::{Blob, ChildKey, Generation, Map, MemberId, Time};
use crate::wire::entry::{DeletionReason, HandoverEntry, Key};
use crate::wire::message::{ChunkRequest, StateId};

/// The final states of children that are moving away from this node. This node keeps each state so
/// that the child's next node can fetch it.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeptStates {
    /// Each map key has two parts: the child, and the local id of the stopped process that the
    /// state comes from.
    states: Map<(ChildKey, u64), KeptState>,
    /// How many process states this node has discarded while it was leaving the cluster.
    lost_on_leave: usize,
}

#[derive(Clone, Debug)]
struct KeptState {
    bytes: Blob,
    generation: Generation,
    since: Time,
    /// The fencing token of the lease that the child held when it produced the state.
    fencing_token: Option<u64>,
    /// The member that last received a chunk of this state, and the version of its journal when it
    /// requested that chunk.
    target: Option<(MemberId, Version)>,
    /// The number of chunks that were sent at least once.
    chunks_sent: u64,
}

impl KeptState {
    /// Returns the reason to discard the state, or `None` if a process can still receive it.
    fn loss(&self, context: &Context<'_>, key: ChildKey, is_overdue: bool) -> Option<StateLoss> {
        let child = context.children.child(&key)?;
        let mut running = child.active_claims().filter(|claim| claim.entry.running);
        if let Some(reason) = context.children.loss_by_end(&key, self.generation) {
            Some(reason)
        } else if running.any(|claim| self.fencing_token < claim.entry.rank_inputs.fencing_token) {
            Some(StateLoss::LaterLease)
        } else if !context.is_leaving {
            None
        } else if !child.is_claimed() && child.owner(key.1, context.candidate_set).is_none() {
            // No member can run the child now. Keep waiting for one, unless time is up, this is the
            // last member, or the child can only run on this node.
            let is_last = is_last_member(context);
            let here = Requirement::Node(context.me.node().clone());
            let is_bound = child.settings().is_some_and(|spec| spec.needs.contains(&here));
            (is_overdue || is_last || is_bound).then_some(StateLoss::NoEligibleMember)
        } else {
            is_overdue.then_some(StateLoss::TimedOut)
        }
    }
}

impl KeptStates {
    /// Keeps the final state of the process `number` while its child moves to another node.
    /// Announces the state in the journal. Call this before deleting the claim on the child.
    /// Otherwise, another member could start the child without the state.
    pub(super) fn keep(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        instance: &Instance,
        bytes: Blob,
    ) {
        let key = instance.key;
        let fencing_token = instance.claim.rank_inputs.fencing_token;
        let generation = instance.claim.generation();
        if let Some(reason) = context.children.loss_by_end(&key, generation) {
            return self.report_loss(context, key, number, reason);
        }
        if STATE_BYTES_MAX < bytes.len() {
            let reason = StateLoss::TooLarge { bytes: bytes.len(), max: STATE_BYTES_MAX };
            context.end_if_temporary(key);
            return self.report_loss(context, key, number, reason);
        }
        let earlier = context.children.child(&key).into_iter().flat_map(|it| it.open_handovers());
        let stamp = context.clock.stamp().after(earlier.map(|handover| handover.entry.stamp));
        let includes = instance.claim.includes.clone();
        let length = bytes.len() as u64;
        let taken_over = None;
        let entry =
            HandoverEntry { generation, stamp, fencing_token, bytes: length, includes, taken_over };
        self.offer(context, (key, number), &entry, bytes);
    }

    pub(super) fn offer(
        &mut self,
        context: &mut Context<'_>,
        (key, number): (ChildKey, u64),
        entry: &HandoverEntry,
        bytes: Blob,
    ) {
        context.effects.push_back(Effect::put(&Key::Handover(key.0, key.1, number), entry));
        let HandoverEntry { generation, fencing_token, .. } = *entry;
        let state = KeptState {
            bytes,
            generation,
            since: context.now,
            fencing_token,
            target: None,
            chunks_sent: 0,
        };
        self.states.insert((key, number), state);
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

    /// Deletes the final state of the stopped process `number` once its handover has succeeded or
    /// become impossible.
    pub(super) fn check(
        &mut self,
        context: &mut Context<'_>,
        leave: &mut LeaveTimer,
        key: ChildKey,
        number: u64,
    ) {
        let Some(state) = self.states.get(&(key, number)) else { return };
        let Some(child) = context.children.child(&key) else { return };
        let bytes = state.bytes.len();
        let handover = child.handover_at((context.me.key(), number));
        if let Some(to) = handover.and_then(|handover| child.recipient_of(handover)) {
            let to = to.node().clone();
            let duration = context.now.since(state.since);
            let event = Event::StateMoved { child: key.1, number, to, bytes, duration };
            context.effects.push_back(Effect::event(event));
            leave.record_progress(context.now);
        } else if let Some(reason) = state.loss(context, key, leave.is_overdue(context.now)) {
            if matches!(reason, StateLoss::TimedOut | StateLoss::NoEligibleMember) {
                context.end_if_temporary(key);
            }
            self.report_loss(context, key, number, reason);
        } else {
            return;
        }
        self.states.remove(&(key, number));
        let handover = Key::Handover(key.0, key.1, number);
        context.effects.push_back(Effect::delete(&handover, DeletionReason::Ended));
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

    pub(super) fn clear(&mut self) {
        self.states.clear();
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
