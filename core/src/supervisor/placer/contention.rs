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

use core::mem;
use core::time::Duration;

use crate::placement::candidates::CandidateSet;
use crate::spec::Voters;
use crate::supervisor::Context;
use crate::supervisor::child::Child;
use crate::supervisor::instances::{Instances, RunPhase};
use crate::types::{Backoff, ChildId, ChildKey, Map, NodeId, Scope, Set, Time};

/// Members take turns to request the lease on a child, in their order on the hash ring. This is the
/// delay between two turns.
const STEP: Duration = Duration::from_millis(100);

/// The first back-off (without jitter) for a claim that voters refused only for its low fencing
/// token. Other back-offs start at the interval at which leases are renewed.
const BACK_OFF_MIN: Duration = Duration::from_millis(100);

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

/// The turns and back-offs of the lease requests of this node.
///
/// Invariant: `timers` has one element for each entry of `retries` that has a `timer`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contention {
    retries: Map<ChildKey, Retry>,
    timers: Set<(Time, ChildKey)>,
}

#[derive(Clone, Debug, Default)]
struct Retry {
    /// The time at which this node began to wait for its turn.
    waits_since: Option<Time>,
    /// How many consecutive requests for the lease were not granted.
    refusals: u32,
    /// The highest fencing token that voters have reported for this lease.
    fencing_token: u64,
    /// The time at which the latest back-off ends.
    not_before: Time,
    timer: Option<Time>,
}

impl Contention {
    /// Returns whether this node should claim the unclaimed child `key`, and sets a timer if it
    /// must wait for its turn. If the child needs no lease, members take no turns: only the member
    /// returned by [`Child::owner`] claims the child.
    pub(super) fn turn(&mut self, context: &Context<'_>, key: ChildKey) -> ClaimTurn {
        let (child, creation) = context.children.unclaimed_child(&key);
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
        let mut delay = STEP.saturating_mul(u32::try_from(place).unwrap_or(u32::MAX));
        if 0 < place && (!child.assigned.is_empty() || !creation.settings().placement.is_ring()) {
            delay = delay.saturating_add(voters(context).period());
        }
        let retry = self.retries.get_or_default(key);
        let at = (*retry.waits_since.get_or_insert(context.now) + delay).max(retry.not_before);
        if context.now < at {
            self.set_timer(key, Some(at));
            return ClaimTurn::Waits;
        }
        if place == 0 { ClaimTurn::Owns } else { ClaimTurn::StandsIn }
    }

    /// Returns the process that must withdraw its request for the lease on `key`, because another
    /// member runs the child, or claims it and has an earlier turn (`place_of`).
    pub(crate) fn outranked_request(
        &mut self,
        context: &mut Context<'_>,
        instances: &Instances,
        key: ChildKey,
    ) -> Option<u64> {
        if !context.config.is_exclusive(key.0) {
            return None;
        }
        let child = context.children.child(&key)?;
        if child.visible_claims().any(|claim| claim.entry.running) {
            self.forget(key);
        } else if let Some(retry) = self.retries.get_mut(&key) {
            retry.waits_since = None;
            self.set_timer(key, None);
        }
        let number = instances.process_of(&key)?;
        if instances[number].phase != RunPhase::AwaitingLease {
            return None;
        }
        let me = context.me.node();
        let place =
            |node| place_of(child, key.1, context.candidate_set, node).unwrap_or(usize::MAX);
        let own = place(me);
        let is_outranked = child.visible_claims().any(|rival| {
            let node = rival.member_id.node();
            node != me && (rival.entry.running || place(node) < own)
        });
        if is_outranked {
            self.back_off(context, key, 0, true);
        }
        is_outranked.then_some(number)
    }

    /// Starts a back-off for `key`, which doubles with each refusal. Random jitter makes competing
    /// nodes retry at different times, so that one of them can get a majority.
    ///
    /// `fencing_token` is the highest fencing token that voters have reported. `is_outbid` tells
    /// whether voters refused the claim only because its fencing token was too low.
    pub(crate) fn back_off(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        fencing_token: u64,
        is_outbid: bool,
    ) {
        let retry = self.retries.get_or_default(key);
        let voters = voters(context);
        let least = if is_outbid { BACK_OFF_MIN } else { voters.period() };
        let backoff = Backoff { min: least, max: voters.promise() };
        let end = context.now + backoff.delay(retry.refusals.saturating_add(1), context.random);
        retry.refusals = retry.refusals.saturating_add(1);
        retry.waits_since = None;
        retry.fencing_token = retry.fencing_token.max(fencing_token);
        retry.not_before = end;
        self.set_timer(key, Some(end));
    }

    /// Returns the highest fencing token that voters have reported in refusals of the lease on
    /// `key`.
    pub(crate) fn refused_fencing_token(&self, key: ChildKey) -> u64 {
        self.retries.get(&key).map_or(0, |retry| retry.fencing_token)
    }

    /// Removes the back-off of `key`, because the lease was granted or is no longer needed.
    pub(crate) fn forget(&mut self, key: ChildKey) {
        self.set_timer(key, None);
        self.retries.remove(&key);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Removes a timer that has expired by `now`, and returns its child.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<ChildKey> {
        let (_, key) = *self.timers.first().filter(|(at, _)| *at <= now)?;
        self.set_timer(key, None);
        Some(key)
    }

    fn set_timer(&mut self, key: ChildKey, at: Option<Time>) {
        let Some(retry) = self.retries.get_mut(&key) else { return };
        if let Some(before) = mem::replace(&mut retry.timer, at) {
            self.timers.remove(&(before, key));
        }
        self.timers.extend(at.map(|at| (at, key)));
    }
}

fn voters<'a>(context: &Context<'a>) -> &'a Voters {
    context.config.voters.as_ref().expect("a configuration with leases has voters")
}

/// Returns whether `node` can claim children of the supervisor `scope`. If the children need
/// leases, a remote node must have announced that it can get a lease. For the local node, the
/// result is always `true`, because its last announcement may be outdated.
pub(super) fn can_claim(context: &Context<'_>, scope: Scope, node: &NodeId) -> bool {
    !context.config.is_exclusive(scope)
        || context.candidate_set.can_lease(node)
        || node == context.me.node()
}

/// Returns the zero-based position of `node` in the order in which members request the lease on
/// `child`. Returns `None` if `node` cannot run the child. If the placement strategy has chosen a
/// member, that member comes first.
pub(in crate::supervisor) fn place_of(
    child: &Child,
    id: ChildId,
    candidates: &CandidateSet,
    node: &NodeId,
) -> Option<usize> {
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
