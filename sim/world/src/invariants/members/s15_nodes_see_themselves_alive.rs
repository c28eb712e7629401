//! S15. A node never sees itself as down. It exits as superseded only if a later incarnation with
//! the same name exists.

use ordu_core::{ExitReason, MemberStatus, Output, ViewChange};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext};

#[derive(Default)]
pub(crate) struct NodesSeeThemselvesAlive;

impl Invariant for NodesSeeThemselvesAlive {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let host = context.host;
        // A machine runs one node at a time, so there is no later incarnation.
        if let Output::Exit(ExitReason::Superseded { by }) = output {
            return Err(format!("{host} exits for incarnation {by:?}, which does not exist"));
        }
        let Output::View(ViewChange::Member { node, view: Some(view) }) = output else {
            return Ok(());
        };
        context.count_if(*node == host.id(), Precondition::OwnStatus);
        let is_silent = matches!(view.status, MemberStatus::Suspect | MemberStatus::Down);
        if is_silent && *node == host.id() {
            return Err(format!("{host} sees itself as {:?}", view.status));
        }
        Ok(())
    }
}
