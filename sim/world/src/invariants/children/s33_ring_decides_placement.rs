//! S33. A child starts on the node to which an operator has moved it, if that can run it. Otherwise
//! the hash ring places it on its first candidate that can, and any other strategy on any of them.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::Stamp;
use ordu_core::StartReason::{FailedOver, Fresh, Moved};
use ordu_core::internal::NodeInternals as _;
use ordu_core::placement::Exclusion::{Cordoned, Drained, Version};
use ordu_core::ring::{Ring, Weight};
use ordu_core::{CandidateView, ChildId, Event, MemberStatus, MemberView, NodeId, Output, Start};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

/// Rebuilds the ring from the members that readers see.
#[derive(Default)]
pub(crate) struct RingDecidesPlacement {
    /// The last ring. It is reused while the members stay the same.
    ring: Ring,
    /// The machines to which an aborted move has assigned a child. A machine that misses the
    /// deletion of the assignment can follow it again.
    assignments: BTreeSet<(Host, ChildId)>,
    /// The machines on which a failed child is in restart backoff. They claimed the child under an
    /// earlier ring.
    backing_off: BTreeSet<(Host, ChildId)>,
    /// The claims under which a process has started. A further start under one places nothing.
    claims: BTreeSet<(Host, ChildId, Stamp)>,
}

impl RingDecidesPlacement {
    fn owner(&mut self, context: &NodeContext<'_>, start: &Start) -> Option<NodeId> {
        let members = || context.view.members.iter().filter(|(_, member)| accepts_children(member));
        let weights: BTreeMap<&NodeId, Weight> =
            members().map(|(node, member)| (node, member.weight)).collect();
        if !self.ring.members().eq(weights.iter().map(|(node, weight)| (*node, *weight))) {
            let weights = weights.into_iter();
            self.ring = weights.map(|(node, weight)| (node.clone(), weight)).collect();
        }
        let is_here = |node: &&NodeId| **node == context.host.id();
        let gave_up: Vec<&NodeId> = context.node.given_up_by(start.scope, start.child).collect();
        let spec = context.node.spec(start.scope, start.child)?;
        let is_suitable = |node: &NodeId| {
            let member = &context.view.members[node];
            member.kinds.contains(&start.kind)
                && spec.needs.iter().all(|need| need.is_met_by(node, &member.labels))
                && !member.full
        };
        // A child without a budget returns to a node that has given it up, if no other is left.
        let cordons = context.node.cordons();
        let is_open = |node: &NodeId| cordons.iter().all(|cordon| cordon.node != *node);
        let is_left =
            |node: &NodeId| is_suitable(node) && is_open(node) && !gave_up.contains(&node);
        let is_choosy = spec.budget.is_some() || self.ring.members().any(|(node, _)| is_left(node));
        let can_run = |node: &&NodeId| is_suitable(node) && !(is_choosy && gave_up.contains(node));
        // A move that the operator asks for before a start follows that start.
        let moved_to = context.node.moved_to(start.scope, start.child);
        let mut members = self.ring.members().map(|(node, _)| node);
        let preferred = members.find(|node| Some(*node) == moved_to).filter(can_run);
        if let Some(node) = preferred {
            return Some(node.clone());
        }
        if !spec.placement.is_ring() {
            // The choice of a strategy is not checked, only that the node can run the child.
            let members = self.ring.members().map(|(node, _)| node);
            return members.filter(can_run).find(is_here).cloned();
        }
        let own = start.child.to_bytes();
        let place = spec.placement_key.as_ref().map_or(own.as_slice(), |key| key.as_bytes());
        self.ring.candidates(place).find(can_run).cloned()
    }
}

impl Invariant for RingDecidesPlacement {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Event(Event::MoveAborted { child, next, .. }) = output {
            self.assignments.extend(Host::of(next).map(|next| (next, *child)));
        }
        if let Output::Event(Event::ChildFailed { child, .. }) = output {
            self.backing_off.insert((context.host, *child));
        }
        let Output::Start(start) = output else { return Ok(()) };
        let is_repeated = !self.claims.insert((context.host, start.child, start.claimed));
        let has_backed_off = self.backing_off.remove(&(context.host, start.child));
        if is_repeated || has_backed_off && start.reason == FailedOver {
            return Ok(());
        }
        // The members can change while the node fetches a state. A node
        // that takes a child back fetches the state from itself, without a message.
        if start.state.is_some() || self.assignments.contains(&(context.host, start.child)) {
            return Ok(());
        }
        let is_placed = matches!(start.reason, Fresh | Moved | FailedOver);
        // The node may already be using a membership change that readers cannot see yet.
        let seen = context.view.members.iter().map(|(node, member)| (node, member.clone()));
        if !is_placed || !seen.eq(context.node.members()) {
            return Ok(());
        }
        if context.node.has_ended(start.scope, start.child, start.generation) {
            // The child ended within the same input, together with its parent.
            return Ok(());
        }
        let owner = self.owner(context, start);
        let child = start.child;
        // A node that was granted the lease may run the child in place of an owner that could not
        // get one.
        context.count_if(start.lease.is_none(), Precondition::Placement);
        if owner == Some(context.host.id()) || start.lease.is_some() {
            return Ok(());
        }
        let explanation = context.node.explain(start.scope, child);
        let is_restricted = |candidate: &CandidateView| {
            Some(&candidate.node) == owner.as_ref()
                && matches!(candidate.exclusion, Some(Version | Drained | Cordoned))
        };
        if explanation.is_ok_and(|explanation| explanation.candidates.iter().any(is_restricted)) {
            // An operator has excluded the first candidate. Scenarios check where such children
            // run.
            return Ok(());
        }
        Err(format!("{} starts child {child}, but the ring places it on {owner:?}", context.host))
    }
}

fn accepts_children(member: &MemberView) -> bool {
    let is_up = matches!(member.status, MemberStatus::Alive | MemberStatus::Suspect);
    is_up && member.address.is_some()
}
