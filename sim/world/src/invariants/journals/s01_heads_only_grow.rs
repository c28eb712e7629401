//! S1. The copy of a journal on a node only grows, until the node forgets the whole journal.

use std::collections::BTreeMap;

use ordu_core::internal::NodeInternals;
use ordu_core::internal::message::Message;
use ordu_core::{Input, MemberId};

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
        self.check_head((context.host, context.incarnation), &delta.member_id, head)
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
