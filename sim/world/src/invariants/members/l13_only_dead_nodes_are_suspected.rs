//! L13. Without a fault no node is suspected, and a single dead node is soon reported as down.

use ordu_core::{Event, MemberStatus, Output};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};
use crate::state::WorldState;

#[derive(Default)]
pub(crate) struct OnlyDeadNodesAreSuspected;

/// Returns whether no node may be suspected. One that has left is suspected by the members that
/// missed its last message.
fn are_all_alive(world: &WorldState) -> bool {
    world.is_faultless() && world.recent_deaths().is_empty()
}

impl Invariant for OnlyDeadNodesAreSuspected {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Event(
            Event::MemberSuspect { member_id } | Event::MemberDown { member_id, .. },
        ) = output
            && are_all_alive(context.world)
        {
            return Err(format!("{} suspects {member_id:?} without a fault", context.host));
        }
        Ok(())
    }

    fn audit(&mut self, world: &WorldState) -> CheckResult {
        world.timeline.count_if(are_all_alive(world), Precondition::FaultlessMembers);
        // This check needs exactly one death, no other fault, and no restart of the dead node.
        let [(dead, at)] = world.recent_deaths() else { return Ok(()) };
        if 1 < world.recent_faults() || !world.is_lan() || world.up().contains(dead) {
            return Ok(());
        }
        for (host, state) in world.hosts.iter().filter(|(_, state)| state.is_up()) {
            let patience = state.config().failure_timeout * 3 / 2;
            let status = world.status(*host, *dead);
            let is_there = status.is_some_and(|status| status != MemberStatus::Down);
            let is_due = patience < world.now().since(*at);
            world.timeline.count_if(is_due, Precondition::SingleDeath);
            if is_due && is_there {
                return Err(format!("{dead} died at {at}, but {host} sees it as {status:?}"));
            }
        }
        Ok(())
    }
}
