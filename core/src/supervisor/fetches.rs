//! The target of a move: decides which states this node fetches from other members.

use alloc::vec::Vec;
use core::time::Duration;

use crate::supervisor::Context;
use crate::supervisor::handover::Handover;
use crate::supervisor::instances::{Instance, RunPhase};
use crate::supervisor::transfers::Transfers;
use crate::types::{ChildKey, MemberId, NodeId};

/// The transfers of children's states to this node.
pub(super) type Fetches = Transfers<ChildKey>;

/// How a stalled transfer is aborted. In both cases, this node withdraws its claim on the child.
pub(super) enum Abort {
    /// Another member claims the child too.
    ForRival,
    /// Assign the child to the given member, which has the state or can fetch it.
    AssignTo(NodeId),
}

impl Fetches {
    /// Starts to fetch the best state of the child that no process has received yet. Returns
    /// `false` if there is no such state.
    pub(super) fn fetch_best(&mut self, context: &mut Context<'_>, instance: &Instance) -> bool {
        let child = context.children.child(&instance.key);
        let Some(child) = child.filter(|child| !child.handovers.is_empty()) else { return false };
        let open = child
            .open_states()
            .filter(|handover| !instance.claim.includes.contains(&handover.id()));
        let Some(best) = open.min_by(|a, b| a.compare_state(&context.config.rule, b)) else {
            return false;
        };
        self.fetch(context, instance.key, best);
        true
    }

    /// Starts to fetch the state that `handover` offers, unless that transfer is already under way.
    /// For example, a failing child can be due for its restart while this node takes its state
    /// over.
    pub(super) fn fetch(&mut self, context: &mut Context<'_>, key: ChildKey, handover: &Handover) {
        if self.get(&key).is_some_and(|transfer| handover.is_fetched_by(key, transfer)) {
            return;
        }
        let bytes = handover.bytes();
        let batch_max = context.config.tuning.batch_max;
        self.begin(context.now, key, handover.source(key), bytes, batch_max, context.effects);
    }

    /// Starts or cancels the transfer for `instance`, after the journal entries of its child have
    /// changed. Returns whether the instance must withdraw its claim.
    pub(super) fn check(&mut self, context: &mut Context<'_>, instance: &Instance) -> bool {
        let Instance { key, phase, .. } = *instance;
        let Some(child) = context.children.child(&key) else { return false };
        let rivals = || child.visible_claims().filter(|claim| claim.member_id != *context.me);
        let has_rival = rivals().next().is_some();
        let has_running_rival = rivals().any(|claim| claim.entry.running);
        let transfer = self.get(&key);
        let is_open = transfer.is_some_and(|own| {
            child.open_states().any(|handover| handover.is_fetched_by(key, own))
        });
        let is_active = instance.runs_active_generation(context.children);
        if phase == RunPhase::Fetching {
            // Withdraw this node's claim on the child if the child's state can no longer be
            // fetched, or if another member runs the child. That member may already have received
            // the state.
            return !is_open || has_running_rival;
        }
        if !is_open || !is_active {
            self.remove(context.now, &key, context.effects);
            // If another member also claims the child, wait until that conflict is resolved. Only
            // the winner should merge the state that an earlier process of the child handed over.
            let may_merge = !context.config.is_exclusive(key.0) && !has_rival;
            if phase == RunPhase::Running && may_merge && is_active && instance.merging.is_none() {
                self.fetch_best(context, instance);
            }
        }
        false
    }
}

/// Decides whether to abort the stalled transfer from `source` for `instance`. Returns `None` if
/// the child should keep waiting. `silence` is how long the transfer has been stalled.
pub(super) fn abort(
    context: &Context<'_>,
    instance: &Instance,
    source: &MemberId,
    silence: Duration,
) -> Option<Abort> {
    let key = instance.key;
    let child = context.children.child(&instance.key)?;
    let is_cut_off = source != context.me && !context.membership.is_open(source.node());
    let is_overdue = context.config.failure_timeout <= silence;
    if instance.phase != RunPhase::Fetching || !(is_overdue || is_cut_off) {
        return None;
    }
    if child.visible_claims().any(|claim| claim.member_id != *context.me) {
        return Some(Abort::ForRival);
    }
    let able: Vec<&NodeId> = child
        .checked_candidates(key.1, context.candidate_set)
        .filter(|(node, exclusion)| exclusion.is_none() && *node != context.me.node())
        .map(|(node, _)| node)
        .filter(|node| !context.config.is_exclusive(key.0) || context.candidate_set.can_lease(node))
        .collect();
    let is_connected =
        |node: &&&NodeId| is_cut_off && context.membership.table().reaches(node, source);
    let next = able.iter().find(|node| **node == source.node());
    next.or_else(|| able.iter().find(is_connected)).map(|&node| Abort::AssignTo(node.clone()))
}
