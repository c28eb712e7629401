//! L13. Without a fault no node is suspected, and a single dead node is soon reported as down.

use ordu_core::{Event, MemberId, MemberStatus, Output};
use ordu_sim::Host;

use crate::invariants::{CheckResult, Invariant, NodeContext};
use crate::state::WorldState;

#[derive(Default)]
pub(crate) struct OnlyDeadNodesAreSuspected {
    /// The first suspicion: the observer and the suspected member.
    suspected: Option<(Host, MemberId)>,
}

impl Invariant for OnlyDeadNodesAreSuspected {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Event(
            Event::MemberSuspect { member_id } | Event::MemberDown { member_id, .. },
        ) = output
            && self.suspected.is_none()
        {
            self.suspected = Some((context.host, member_id.clone()));
        }
        Ok(())
    }

    fn audit(&mut self, world: &WorldState) -> CheckResult {
        // A node that left is suspected by the members that missed its last message.
        if let Some((host, member_id)) = &self.suspected
            && world.is_faultless()
            && world.deaths().is_empty()
        {
            return Err(format!("{host} suspects {member_id:?} without a fault"));
        }
        // This check needs exactly one death, no other fault, and no restart of the dead node.
        let [(dead, at)] = world.deaths() else { return Ok(()) };
        if 1 < world.faults() || !world.is_lan() || world.up().contains(dead) {
            return Ok(());
        }
        for (host, state) in world.hosts.iter().filter(|(_, state)| state.is_up()) {
            let patience = state.config().failure_timeout * 3 / 2;
            let status = world.status(*host, *dead);
            let is_there = status.is_some_and(|status| status != MemberStatus::Down);
            if host != dead && is_there && patience < world.now().since(*at) {
                return Err(format!("{dead} died at {at}, but {host} sees it as {status:?}"));
            }
        }
        Ok(())
    }
}
