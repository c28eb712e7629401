//! Decides when a node requests the lease on an unclaimed child, and when it withdraws the request.
//!
//! ```text
//!   unclaimed ──(in its turn)──▶ requested ──(granted)──▶ starting
//!       ▲                            │                       │
//!       └───── not granted, ─────────┘                       │ the lease expires
//!              after a back-off                              ▼
//!       ▲                                             stopping, at once
//!       └────────────────────────────────────────────────────┘
//! ```
//!
//! The members take turns to request the lease, in their order on the hash ring. Each member waits
//! `STEP` longer than the previous one. A later member can thus take over if the first member
//! cannot reach a majority of the voters. A member that sees a claim on the child requests no
//! lease. If two members request the lease at the same time, the member that is later in the order
//! withdraws its request. A member that gets no majority of the voters withdraws its request, and
//! retries after a back-off.
//!
//! If the child has a placement strategy, the first member on the ring calls the strategy to choose
//! a member for the child. The chosen member then has the first turn. All other members wait for an
//! extra fifth of the lease duration, so that the chosen member has time to learn of the choice.

use core::time::Duration;

use crate::api::{Event, Output, StopReason};
use crate::effect::Effect;
use crate::placement::candidates::CandidateSet;
use crate::supervisor::child::Child;
use crate::supervisor::runs::{AfterStop, Instance, RunPhase};
use crate::supervisor::{Context, Supervisor};
use crate::types::{ChildId, ChildKey, NodeId, Scope, Time};
use crate::wire::entry::DeletionReason;

/// Members take turns to request the lease on a child, in their order on the hash ring. This is the
/// delay between two turns.
const STEP: Duration = Duration::from_millis(100);

/// Whether this node should claim a child now.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ClaimTurn {
    /// This node is the preferred member for the child, and decides where the child runs.
    Owns,
    /// This node should claim the child. Members take turns to claim a child, and all earlier turns
    /// have passed without a claim.
    StandsIn,
    /// This node must not claim the child now. Either another member should claim it, or this node
    /// must wait before it requests the child's lease.
    Waits,
    /// No member can run the child.
    Nowhere,
}

impl Supervisor {
    /// Returns whether this node should claim the unclaimed child `key`. Members take turns to
    /// request the child's lease. If this node must wait for its turn, the method sets a timer. If
    /// the child needs no lease, members take no turns: only the member returned by
    /// [`Child::owner`] claims the child.
    pub(super) fn turn(&mut self, context: &Context<'_>, key: ChildKey) -> ClaimTurn {
        let child = self.children.child(&key).expect("unclaimed children are known");
        let owner = || child.owner(key.1, context.candidate_set);
        if !context.config.is_exclusive(key.0) {
            return match owner() {
                Some(owner) if owner == context.me.node() => ClaimTurn::Owns,
                Some(_) => ClaimTurn::Waits,
                None => ClaimTurn::Nowhere,
            };
        }
        // This node can get the lease only if it is connected to a majority of the voters. The node
        // checks the child again once it has these connections.
        if !context.candidate_set.cluster_health().reaches_majority {
            return ClaimTurn::Waits;
        }
        let Some(place) = place_of(child, key.1, context.candidate_set, context.me.node()) else {
            return if owner().is_some() { ClaimTurn::Waits } else { ClaimTurn::Nowhere };
        };
        let now = context.now;
        let since = self.lease_retries.waits_since(key, now);
        let steps = u32::try_from(place).unwrap_or(u32::MAX);
        let mut delay = STEP.saturating_mul(steps);
        if 0 < place && (!child.assigned.is_empty() || !self.is_placed_by_ring(&key)) {
            delay = delay.saturating_add(self.lease_retries.period);
        }
        let not_before = self.lease_retries.not_before(&key);
        let at = (since + delay).max(not_before);
        if now < at {
            self.lease_retries.set_timer(key, at);
            return ClaimTurn::Waits;
        }
        if place == 0 { ClaimTurn::Owns } else { ClaimTurn::StandsIn }
    }

    /// Returns whether `node` can claim children of the supervisor `scope`. If the children need
    /// leases, a remote node must have announced that it can get a lease. For the local node, the
    /// result is always `true`, because its last announcement may be outdated.
    pub(super) fn can_claim(&self, context: &Context<'_>, scope: Scope, node: &NodeId) -> bool {
        !context.config.is_exclusive(scope)
            || context.candidate_set.can_lease(node)
            || node == context.me.node()
    }

    /// Adds `instance` under the process number `number`. Starts the process, or first requests a
    /// lease if the child needs one.
    pub(super) fn start_or_request_lease(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        mut instance: Instance,
    ) {
        let key = instance.key;
        let needs_lease = context.config.is_exclusive(key.0);
        instance.phase = RunPhase::Starting;
        if needs_lease {
            // Each lease request for a child needs a higher ballot than all earlier requests.
            let known = self.children.child(&key).map_or(0, |child| child.ballot);
            let ballot = self.lease_retries.next_ballot(&key, context.clock.stamp(), known);
            instance.claim.rank_inputs.ballot = Some(ballot);
            instance.phase = RunPhase::AwaitingLease;
        }
        self.insert(number, instance);
        self.write_claim(number);
        if !needs_lease {
            self.start_or_fetch(context, number, None);
        }
    }

    /// Members request a child's lease in an order that depends on the membership. Withdraws each
    /// pending request if a member that now comes earlier also claims the child.
    pub(crate) fn recheck_requests(&mut self, context: &Context<'_>) {
        for key in self.instance_index.awaiting_lease.clone() {
            self.withdraw_if_outranked(context, key);
        }
    }

    /// Starts the process with the local id `number`, because its lease was granted. The argument
    /// `until` is the expiry time of the lease.
    pub(crate) fn handle_granted(&mut self, context: &mut Context<'_>, number: u64, until: Time) {
        let Some(instance) = self.instances.get(&number) else { return };
        if instance.phase != RunPhase::AwaitingLease {
            return;
        }
        let (key, is_first) = (instance.key, !instance.has_run_here());
        self.lease_retries.forget(&key);
        self.set_phase(number, RunPhase::Starting);
        self.start_or_fetch(context, number, Some(until));
        let child = self.children.child(&key).expect("claimed children are known");
        // Schedule rebalancing if the hash ring prefers another node for the child. Skip a child
        // with another placement strategy, because the journal entry with that strategy's choice
        // may be gone.
        if is_first && self.is_placed_by_ring(&key) {
            self.misplaced_since =
                match place_of(child, key.1, context.candidate_set, context.me.node()) {
                    Some(0) => self.misplaced_since,
                    Some(_) => Some(context.now),
                    // This node is no longer eligible for the child, perhaps only because the child
                    // took the node's last capacity. Do not reset the rebalancing timer, because
                    // that would delay other children's moves.
                    None => self.misplaced_since.or(Some(context.now)),
                };
        }
    }

    pub(crate) fn handle_lease_expired(&mut self, number: u64) {
        let Some(instance) = self.instances.get(&number) else { return };
        let (_, child) = instance.key;
        if instance.phase.has_process() {
            // Keep the claim until the process has stopped.
            let then = AfterStop::Removed(DeletionReason::LeaseExpired);
            self.set_phase(number, RunPhase::Stopping { then });
            let (reason, grace) = (StopReason::LeaseExpired, Duration::ZERO);
            self.effects.push_back(Effect::Emit(Output::Stop { number, reason, grace }));
            let event = Event::LeaseExpired(child);
            self.effects.push_back(Effect::event(event));
        } else if instance.phase == RunPhase::Fetching {
            self.withdraw_request(number);
        } else {
            self.drop_instance(number, DeletionReason::LeaseExpired);
        }
    }

    /// Withdraws the lease request of the process `number`, because no majority of the voters
    /// granted it. This node can request the lease again after a back-off. `ballot` is the highest
    /// ballot (as in Paxos) that the voters have reported. The next request uses a higher one.
    ///
    /// `is_outbid` means that voters refused the request only because another request had a higher
    /// ballot. The back-off is shorter in that case.
    pub(crate) fn handle_refused(&mut self, now: Time, number: u64, ballot: u64, is_outbid: bool) {
        let Some(instance) = self.instances.get(&number) else { return };
        let key = instance.key;
        if instance.phase == RunPhase::AwaitingLease {
            self.lease_retries.back_off(now, key, ballot, is_outbid, &mut self.random);
            self.withdraw_request(number);
        }
    }

    /// Withdraws this node's pending lease request for the child `key` if another member already
    /// runs the child. Also withdraws the request if another member claims the child and has an
    /// earlier turn to request the lease (`place_of`).
    pub(super) fn withdraw_if_outranked(&mut self, context: &Context<'_>, key: ChildKey) {
        if !context.config.is_exclusive(key.0) {
            return;
        }
        let Some(child) = self.children.child(&key) else { return };
        if child.visible_claims().any(|claim| claim.entry.running) {
            self.lease_retries.forget(&key);
        } else {
            self.lease_retries.stop_waiting(&key);
        }
        let Some(number) = self.process_of(&key) else { return };
        if self.instances[&number].phase != RunPhase::AwaitingLease {
            return;
        }
        let me = context.me.node();
        let place = |node: &NodeId| {
            place_of(child, key.1, context.candidate_set, node).unwrap_or(usize::MAX)
        };
        let own = place(me);
        let is_outranked = child.visible_claims().any(|rival| {
            let node = rival.member_id.node();
            node != me && (rival.entry.running || place(node) < own)
        });
        if is_outranked {
            self.lease_retries.back_off(context.now, key, 0, true, &mut self.random);
            self.withdraw_request(number);
        }
    }

    /// Deletes the claim of the process `number`. Call this only before the process starts, while
    /// it waits for its lease or fetches the child's state.
    pub(super) fn withdraw_request(&mut self, number: u64) {
        let instance = &self.instances[&number];
        let has_run = instance.has_run_here();
        if has_run && instance.claim.rank_inputs.ballot.is_none() {
            return self.drop_instance(number, DeletionReason::Moved);
        }
        let reason = if has_run { DeletionReason::LeaseExpired } else { DeletionReason::Ungranted };
        self.drop_instance(number, reason);
    }
}

/// Returns the zero-based position of `node` in the order in which members request the lease on
/// `child`. Returns `None` if `node` cannot run the child. If the placement strategy has chosen a
/// member, that member comes first.
fn place_of(child: &Child, id: ChildId, candidates: &CandidateSet, node: &NodeId) -> Option<usize> {
    child.owner(id, candidates)?;
    let can_lease = |candidate: &NodeId| candidates.can_lease(candidate) || candidate == node;
    let able = child
        .checked_candidates(id, candidates)
        .filter(|(candidate, exclusion)| exclusion.is_none() && can_lease(candidate));
    let able = able.map(|(candidate, _)| candidate);
    let chosen = child.chosen(candidates, can_lease);
    let others = able.filter(|candidate| chosen != Some(*candidate));
    chosen.into_iter().chain(others).position(|candidate| candidate == node)
}
