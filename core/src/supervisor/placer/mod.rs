//! Decides which unclaimed children this node should claim and start, and when.
//!
//! # Placement strategies
//!
//! By default, the ring owner claims a child. The ring owner is the first member on the hash ring
//! that can run the child. If the child has another placement strategy, the ring owner calls the
//! strategy and writes the chosen member into its journal. The chosen member claims the child, and
//! the ring owner then deletes the choice from its journal.
//!
//! ```text
//!   unclaimed ──(the ring owner chooses)──▶ assigned ──(the chosen member starts it)──▶ claimed
//! ```
//!
//! All nodes must agree on the chosen member, because two nodes with different choices could each
//! wait for the other to start the child. Even a node that has just joined has the journals of all
//! members that are up. The nodes therefore read the choice only from these journals. If the chosen
//! member can no longer run the child, the ring owner calls the strategy again.
//!
//! If a child needs a lease, the chosen member may fail to get it. Once the child has been
//! unclaimed for a fifth of the lease duration, another member that the strategy accepts may claim
//! it.
//!
//! `Contention` schedules these lease requests, and their retries with backoff.

mod contention;

use alloc::string::String;
use core::mem;
use core::ops::Bound;

use crate::api::{Config, Event, StartReason, shorten_failure};
use crate::effect::Effect;
use crate::spec::{ChildOutcome, Choice, Exclusion, Restart};
use crate::supervisor::Context;
use crate::supervisor::child::Child;
use crate::supervisor::failover_pace::FailoverPace;
use crate::supervisor::generations::Creation;
use crate::supervisor::instances::Instances;
use crate::supervisor::placer::contention::{ClaimTurn, Contention, can_claim};
use crate::supervisor::planner::describe_candidates;
use crate::supervisor::runs::Runs;
use crate::types::{ChildKey, NodeId, Set};
use crate::wire::entry::{AssignedEntry, DeletionReason, Key, StrategyFailure};

pub(super) use crate::supervisor::placer::contention::place_of;

/// The unclaimed children that this node has to look at, and when.
#[derive(Clone, Debug, Default)]
pub(super) struct Placer {
    /// The unclaimed children that this node has yet to consider claiming.
    due: Set<ChildKey>,
    /// The next child to check in a scan of all unclaimed children, in key order. `None` if no scan
    /// is in progress.
    next_recheck: Option<ChildKey>,
    /// Unclaimed children that this node tries to place again at the next heartbeat, because the
    /// placement strategy chose no member, or failed.
    declined: Set<ChildKey>,
    /// Unclaimed children that no member could run when this node last checked.
    stranded: Set<ChildKey>,
    /// Unclaimed children that cannot start yet, because this node has too many pending lease
    /// requests.
    postponed: Set<ChildKey>,
    /// Whether a child waits for a moment: until all members know of a change of a cordon, or until
    /// its last node has had time to return.
    is_waiting: bool,
    failover_pace: FailoverPace,
    contention: Contention,
}

impl Placer {
    pub(super) fn declined(&self) -> &Set<ChildKey> {
        &self.declined
    }

    pub(super) fn contention(&self) -> &Contention {
        &self.contention
    }

    pub(super) fn contention_mut(&mut self) -> &mut Contention {
        &mut self.contention
    }

    /// Schedules a check of the unclaimed child `key`.
    pub(super) fn check(&mut self, key: ChildKey) {
        self.due.insert(key);
    }

    /// Schedules a check of all unclaimed children.
    pub(super) fn check_all(&mut self, context: &Context<'_>) {
        self.next_recheck = context.children.unclaimed().first().copied();
    }

    /// Handles a child that is claimed or has ended.
    pub(super) fn handle_placed(&mut self, key: &ChildKey) {
        self.stranded.remove(key);
    }

    /// Forgets the child `key`, which has no active generation.
    pub(super) fn forget(&mut self, key: ChildKey) {
        self.contention.forget(key);
        self.postponed.remove(&key);
    }

    /// Drops all scheduled checks, because this incarnation of the node has ended.
    pub(super) fn abandon(&mut self) {
        self.due.clear();
        self.next_recheck = None;
        self.declined.clear();
        self.postponed.clear();
    }

    /// Schedules a retry for the children for which the placement strategy chose no member, and for
    /// those deferred by the failover rate limit, or for a moment.
    pub(super) fn handle_heartbeat(&mut self, context: &Context<'_>) {
        self.due.append(&mut self.declined);
        let has_deferred = self.failover_pace.handle_heartbeat(context.membership.is_starved());
        if mem::take(&mut self.is_waiting) || has_deferred {
            self.check_all(context);
        }
    }

    /// Returns whether a child waits for a check, and this node has room for another start.
    pub(super) fn is_due(&self, config: &Config, instances: &Instances) -> bool {
        let max = config.tuning.starts_at_once;
        let may_resume = !self.postponed.is_empty() && instances.awaiting_lease().len() < max;
        (!self.due.is_empty() || self.next_recheck.is_some() || may_resume)
            && instances.starting() < max
    }

    /// Checks the next unclaimed child, and returns it if this node must claim it now. `is_full`
    /// tells whether this node has no room for more children.
    pub(super) fn place(
        &mut self,
        context: &mut Context<'_>,
        runs: &Runs,
        is_full: bool,
    ) -> Option<ChildKey> {
        let starts_at_once = context.config.tuning.starts_at_once;
        let may_request = runs.instances().awaiting_lease().len() < starts_at_once;
        if may_request {
            self.due.append(&mut self.postponed);
        }
        let key = self.next_due(context)?;
        let has_process = runs.instances().process_of(&key).is_some()
            || runs.previous_processes().contains_key(&key);
        // The child may have been claimed or ended since its check was scheduled. A process of this
        // node's previous incarnation must stop first, or the child would run here twice.
        let child = context.children.child(&key).filter(|it| it.is_unclaimed() && !has_process)?;
        let creation =
            child.generations.current().expect("unclaimed children have a specification");
        // `next_due` has removed the key, so remember it until there is room for a lease request.
        if context.config.is_exclusive(key.0) && !may_request {
            self.postponed.insert(key);
            return None;
        }
        let is_paced = self.may_be_duplicate(context, key, child);
        // This key needs no record, because the next heartbeat checks all unclaimed children if the
        // limit has deferred one.
        if is_paced && !self.failover_pace.admits(starts_at_once) {
            return None;
        }
        let turn = self.may_start(context, key, (child, creation))?;
        // If this node is full, its journal tells the other members, and one of them claims the
        // child instead.
        if is_full || !self.claim_or_assign(context, key, (child, creation), turn) {
            return None;
        }
        // Count the takeover only now, so that the children that belong on other members do not use
        // up this node's limit.
        if is_paced {
            self.failover_pace.count();
        }
        Some(key)
    }

    /// Returns whether the unclaimed child `key` needs no lease, and a silent member claims it.
    fn may_be_duplicate(&self, context: &Context<'_>, key: ChildKey, child: &Child) -> bool {
        child.claims.iter().any(|claim| context.membership.table().is_silent(&claim.member_id))
            && !context.config.is_exclusive(key.0)
    }

    fn next_due(&mut self, context: &Context<'_>) -> Option<ChildKey> {
        self.due.pop_first().or_else(|| {
            let key = self.next_recheck?;
            let after = (Bound::Excluded(key), Bound::Unbounded);
            self.next_recheck = context.children.unclaimed().range(after).next().copied();
            Some(key)
        })
    }

    /// Returns the turn of this node, if it may place the unclaimed child `key` now. Ends the child
    /// if it cannot start.
    fn may_start(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        (child, creation): (&Child, &Creation),
    ) -> Option<ClaimTurn> {
        // A member offers a state of an unknown generation. Wait for that generation's
        // specification, which determines whether the child must start from the state.
        if child.has_unknown_state() {
            return None;
        }
        let tally = context.quorums.tally(key.0);
        // An isolated node marks its peers as down one by one, and keeps its quorum for a while.
        // Leaving out the suspects keeps it from taking over the children of the first few.
        if tally.is_some_and(|tally| !tally.is_met_without_suspects) {
            return None;
        }
        let succession = child.succession();
        let lost = succession.reason == StartReason::FailedOver;
        // Skip the expensive search for the child's next node while this node delays failovers. It
        // delays them, for example, when it may be cut off from the cluster. The delay does not
        // apply to a child that needs a lease.
        if lost
            && !context.candidate_set.cluster_health().may_take_over
            && !context.config.is_exclusive(key.0)
        {
            return None;
        }
        if lost && context.config.is_exclusive(key.0) && may_holder_return(context, child) {
            self.is_waiting = true;
            return None;
        }
        let turn = self.contention.turn(context, key);
        let spec = creation.settings();
        match turn {
            // The members learn of a cordon at different times, so two of them could start a new
            // child. A child that moves is safe, because its last node has acted on the change.
            ClaimTurn::Owns if succession.last.is_none() && is_unsettled(context, key, child) => {
                self.is_waiting = true;
                return None;
            }
            ClaimTurn::Owns => (),
            // The preferred member for the child has not claimed it in time, so this node claims
            // it. A `Temporary` child is an exception: it never restarts after a node failure or an
            // expired lease. The preferred member marks it as failed.
            ClaimTurn::StandsIn if !lost || spec.restart != Restart::Temporary => {
                return Some(turn);
            }
            ClaimTurn::StandsIn | ClaimTurn::Waits => return None,
            ClaimTurn::Nowhere => {
                self.mark_stranded(context, key);
                return None;
            }
        }
        // A temporary child never restarts, so its owner ends it instead.
        if lost && spec.restart == Restart::Temporary {
            // An exclusive child has skipped this check above. A lease guards against a second
            // process, but not against a wrong end, so the delay of failovers applies here too.
            if !context.candidate_set.cluster_health().may_take_over {
                return None;
            }
            let reason = "its node went down".into();
            context.end(key, &ChildOutcome::Failed { reason });
            return None;
        }
        // A nested child must not start once its parent has ended.
        let is_nested = child.generations.active().any(|creation| creation.parent().is_some());
        (!is_nested || !context.end_orphans(key)).then_some(turn)
    }

    /// Returns `true` if the child `key` belongs on this node, and otherwise assigns it to another
    /// member. The child's placement strategy chooses, unless it has already chosen this node.
    fn claim_or_assign(
        &mut self,
        context: &mut Context<'_>,
        key: ChildKey,
        (child, creation): (&Child, &Creation),
        turn: ClaimTurn,
    ) -> bool {
        let spec = creation.settings();
        let is_able = |node: &NodeId| can_claim(context, key.0, node);
        let is_chosen = || child.chosen(context.candidate_set, is_able) == Some(context.me.node());
        let verdict = if spec.placement.is_ring() || is_chosen() {
            Ok(Some(context.me.node().clone()))
        } else {
            self.choose(context, key, turn)
        };
        let entry_key = Key::Assigned(key.0, key.1);
        let has_failed_here = child.strategy_failures().any(|(member, _)| member == context.me);
        match verdict {
            Ok(Some(to)) if to == *context.me.node() => return true,
            Ok(Some(to)) => {
                let choice = AssignedEntry { stamp: context.clock.stamp(), to: Ok(to) };
                context.effects.push_back(Effect::put(&entry_key, &choice));
            }
            // Another member should have claimed the child by now, so this node offered itself to
            // the placement strategy as the only choice. The strategy rejected this node, but may
            // still accept another member.
            Ok(None) | Err(_) if turn == ClaimTurn::StandsIn => (),
            Ok(None) => {
                self.declined.insert(key);
                self.mark_stranded(context, key);
                if has_failed_here {
                    context.effects.push_back(Effect::delete(&entry_key, DeletionReason::Ended));
                }
            }
            Err(reason) => {
                self.declined.insert(key);
                // Record only the first error, because each write triggers the strategy again.
                if !has_failed_here {
                    let reason = shorten_failure(&reason);
                    let to = Err(StrategyFailure { generation: creation.generation(), reason });
                    let entry = AssignedEntry { stamp: context.clock.stamp(), to };
                    context.effects.push_back(Effect::put(&entry_key, &entry));
                }
            }
        }
        false
    }

    /// Records that no member can run the child `key`. To avoid duplicates, only one member emits
    /// `ChildStranded`, and only once. That member is the first candidate for the child on the hash
    /// ring.
    fn mark_stranded(&mut self, context: &mut Context<'_>, key: ChildKey) {
        let (child, creation) = context.children.unclaimed_child(&key);
        let spec = creation.settings();
        let is_new =
            !child.is_in_quarantine(key.1, context.candidate_set) && self.stranded.insert(key);
        let first = context.candidate_set.ring.owner(&child.placement_key(key.1));
        if is_new && first == Some(context.me.node()) {
            let obstacle = context.candidate_set.obstacle(spec, creation.supervisor());
            let event = Event::ChildStranded { child: key.1, kind: spec.kind.clone(), obstacle };
            context.effects.push_back(Effect::event(event));
        }
    }

    /// Calls the placement strategy of the child `key`, and returns the chosen member, if any.
    /// [`ClaimTurn::StandsIn`] means that the preferred member has not claimed the child in time.
    /// This node is then the only choice. Returns this node if the strategy is not registered here.
    fn choose(
        &self,
        context: &mut Context<'_>,
        key: ChildKey,
        turn: ClaimTurn,
    ) -> Result<Option<NodeId>, String> {
        let (child, creation) = context.children.unclaimed_child(&key);
        let spec = &creation.spec();
        let me = context.me.node();
        let Some(strategy) = spec.placement.strategy(&context.config.strategies) else {
            return Ok(Some(me.clone()));
        };
        let is_able = |node: &NodeId, exclusion: Option<Exclusion>| {
            exclusion.is_none()
                && can_claim(context, key.0, node)
                && (turn == ClaimTurn::Owns || node == me)
        };
        let loads = context.children.loads();
        let candidates = describe_candidates(key, child, context.candidate_set, loads, is_able);
        let chance = context.random.draw();
        let affinities = &context.config.affinities;
        let choice = Choice { child: key.1, spec, candidates: &candidates, me, chance, affinities };
        Ok(strategy.try_choose(&choice)?.filter(|to| to.able).map(|to| to.node.clone()))
    }
}

/// Returns whether the silent node of an exclusive child may be about to return with its state.
///
/// After an outage of the whole network, nobody has had the lease. The links then come back one by
/// one, and the first majority must not start the child without its state.
fn may_holder_return(context: &Context<'_>, child: &Child) -> bool {
    let since = context.candidate_set.majority_since();
    context.now.since(since) < context.config.failure_timeout
        && child.claims.iter().any(|claim| context.membership.table().is_silent(&claim.member_id))
}

fn is_unsettled(context: &Context<'_>, key: ChildKey, child: &Child) -> bool {
    let place = child.placement_key(key.1);
    context.candidate_set.is_owner_unsettled(context.now, &place, context.me.node())
}
