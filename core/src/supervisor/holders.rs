//! Finds a place for each state that no process can receive yet.
//!
//! The source of a move keeps the state until a new process has started from it. That may take
//! long: the source was the only node of its kind, all others are full, or a bad release cannot
//! start the child. If the source is leaving or being drained, another member therefore *takes
//! over* the state: it fetches the bytes without decoding them, and offers them under the same id.
//!
//! That falls to the member on which the child keeps failing, which needs the state for each
//! attempt anyway. If the child has no node, it falls to the first member on the hash ring that has
//! room: a worker, or else a witness, or else a member that is being drained.

use alloc::vec::Vec;

use crate::supervisor::Context;
use crate::supervisor::child::Child;
use crate::supervisor::fetches::Fetches;
use crate::supervisor::handover::Handover;
use crate::supervisor::instances::{Instance, Instances, RunPhase};
use crate::types::{ChildKey, Map, MemberId, NodeId, Set};

/// The children without a node whose states this node is fetching, in order to hold them.
#[derive(Clone, Debug, Default)]
pub(super) struct Holds(Set<ChildKey>);

impl Holds {
    /// Begins to fetch the states that this node must take over, and ends the transfers that it no
    /// longer needs. Runs at every heartbeat.
    pub(super) fn update(
        &mut self,
        context: &mut Context<'_>,
        instances: &Instances,
        fetches: &mut Fetches,
    ) {
        let mut wanted = states_to_hold(context);
        self.0 = wanted.keys().copied().collect();
        for instance in instances.timers().iter().map(|(_, number)| &instances[*number]) {
            let mut open =
                context.children.child(&instance.key).into_iter().flat_map(Child::open_states);
            let state = open.find(|state| has_failed(instance) && may_hold(context, state));
            wanted.set(instance.key, state);
        }
        let is_read = |key: &ChildKey| {
            let phase = instances.of_child(key).map(|instance| instance.phase);
            matches!(phase, Some(RunPhase::Fetching | RunPhase::Running))
        };
        let needless = fetches.keys().filter(|key| !is_read(key) && !wanted.contains_key(key));
        for key in Vec::from_iter(needless.copied()) {
            fetches.remove(context.now, &key, context.effects);
        }
        for (key, handover) in wanted.iter().filter(|(key, _)| !is_read(key)) {
            fetches.fetch(context, *key, handover);
        }
    }

    /// Returns whether this node must take over the state of `handover`, which has arrived.
    pub(super) fn must_hold(
        &self,
        context: &Context<'_>,
        instances: &Instances,
        key: ChildKey,
        handover: &Handover,
    ) -> bool {
        instances.of_child(&key).map_or_else(|| self.0.contains(&key), has_failed)
            && may_hold(context, handover)
    }
}

fn has_failed(instance: &Instance) -> bool {
    0 < instance.failures && instance.phase != RunPhase::Running
}

/// Returns whether the writer of `handover` has to get rid of its state sooner than this node.
fn may_hold(context: &Context<'_>, handover: &Handover) -> bool {
    !context.is_leaving
        && urgency(context, context.me.node()) < urgency(context, handover.member_id.node())
}

/// Returns whether `node` is leaving, and whether it has to be emptied for any reason.
fn urgency(context: &Context<'_>, node: &NodeId) -> (bool, bool) {
    let is_leaving = context.membership.table().leaving().any(|leaving| leaving.node() == node);
    (is_leaving, is_leaving || context.candidate_set.is_drained(node))
}

/// Returns the states of children without a node that this node must take over. All members compute
/// the same assignment from the journals, so each state gets one holder.
///
/// Looks at the unclaimed children only while a member is leaving or has a cordon.
fn states_to_hold<'a>(context: &Context<'a>) -> Map<ChildKey, &'a Handover> {
    let Context { children, candidate_set: candidates, membership, .. } = *context;
    let mut own = Map::new();
    if membership.table().leaving().next().is_none() && candidates.restrictions.cordons.is_empty() {
        return own;
    }
    let unclaimed = children.unclaimed().iter().map(|key| (*key, children.unclaimed_child(key).0));
    let homeless = unclaimed.filter(|(key, child)| {
        !child.handovers.is_empty() && child.owner(key.1, candidates).is_none()
    });
    let states =
        homeless.flat_map(|(key, child)| child.open_states().map(move |it| (key, child, it)));
    let states = Vec::from_iter(states);
    let mut held: Map<&NodeId, usize> = Map::new();
    for (_, _, state) in states.iter().filter(|(.., state)| state.entry.held.is_some()) {
        let bytes = held.get_or_default(state.member_id.node());
        *bytes = bytes.saturating_add(state.bytes());
    }
    let room = context.config.tuning.handover_bytes_max;
    for (key, child, state) in states {
        let source = urgency(context, state.member_id.node());
        let is_able = |node: &&NodeId| {
            let total = held.get(node).copied().unwrap_or(0).saturating_add(state.bytes());
            total <= room
                && urgency(context, node) < source
                && reaches(context, node, &state.member_id)
        };
        let able = candidates.ring.candidates(&child.placement_key(key.1)).filter(is_able);
        let Some(holder) =
            able.min_by_key(|node| (candidates.is_drained(node), candidates.is_witness(node)))
        else {
            continue;
        };
        let bytes = held.get_or_default(holder);
        *bytes = bytes.saturating_add(state.bytes());
        if holder == context.me.node() && !context.is_leaving {
            own.insert(key, state);
        }
    }
    own
}

fn reaches(context: &Context<'_>, node: &NodeId, source: &MemberId) -> bool {
    if node == context.me.node() {
        context.membership.is_open(source.node())
    } else {
        context.membership.table().reaches(node, source)
    }
}
