//! S1. The copy of a journal on a node only grows, until the node forgets the whole journal.

use std::collections::BTreeMap;

use ordu_core::internal::NodeInternals;
use ordu_core::internal::message::Message;
use ordu_core::{Event, Input, MemberId, Output};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, HostIncarnation, Invariant, NodeContext};
use crate::state::WorldState;

#[derive(Default)]
pub(crate) struct HeadsOnlyGrow {
    heads: BTreeMap<(HostIncarnation, MemberId), u64>,
}

impl HeadsOnlyGrow {
    fn check_head(&mut self, node: HostIncarnation, of: &MemberId, head: u64) -> CheckResult {
        let before = self.heads.insert((node, of.clone()), head).unwrap_or(0);
        // A node may fetch a forgotten journal again from the start.
        if head < before && head != 0 {
            return Err(format!("{} held {of:?} up to {before}, now only to {head}", node.0));
        }
        Ok(())
    }
}

impl Invariant for HeadsOnlyGrow {
    fn handle_step(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Input::Message { envelope, .. } = input else { return Ok(()) };
        let Message::Delta(delta) = &envelope.message else { return Ok(()) };
        let head = context.head(&delta.member_id);
        let node = (context.host, context.incarnation);
        let is_known = self.heads.contains_key(&(node, delta.member_id.clone()));
        context.count_if(is_known, Precondition::KnownHead);
        self.check_head(node, &delta.member_id, head)
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        // A client forgets all journals when it joins again.
        if matches!(output, Output::Event(Event::Joined { .. })) && !context.config.role.counts() {
            self.heads.retain(|((host, _), _), _| *host != context.host);
        }
        Ok(())
    }

    fn audit(&mut self, world: &WorldState) -> CheckResult {
        for (host, incarnation, node) in world.nodes() {
            for (member_id, journal) in node.journals() {
                self.check_head((host, incarnation), member_id, journal.head())?;
            }
        }
        Ok(())
    }
}
