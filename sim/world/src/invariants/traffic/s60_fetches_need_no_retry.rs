//! S60. Without a fault, no node repeats or aborts the fetch of a state.
//!
//! A retry hides many mistakes: the state still arrives, only later and with more traffic.

use ordu_core::internal::message::{ChunkId, Message, StateId};
use ordu_core::{ClaimKey, Event, MemberKey, Output};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

#[derive(Default)]
pub(crate) struct FetchesNeedNoRetry {
    /// The chunks that each node has requested without a fault, each with its source.
    requested: PerIncarnation<Vec<(Option<MemberKey>, ChunkId)>>,
}

/// Returns whether another node claims the child too. Only one of them gets the state, so the other
/// one keeps asking until the conflict is resolved.
fn has_rival(context: &NodeContext<'_>, state: StateId) -> bool {
    let StateId::Moved(scope, child, _) = state else { return false };
    context.node.contested().any(|(claim_key, _)| *claim_key == ClaimKey::Child(scope, child))
}

impl Invariant for FetchesNeedNoRetry {
    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        let mut is_retry = matches!(output, Output::Event(Event::MoveAborted { .. }));
        if let Output::Send { envelope, .. } = output
            && let Message::ChunkRequest(request) = &envelope.message
            && context.world.is_undisturbed()
        {
            context.count(Precondition::FaultlessChunk);
            let requested = self.requested.of(context);
            let chunk = (envelope.to, request.id);
            is_retry = requested.contains(&chunk) && !has_rival(context, request.id.state);
            requested.push(chunk);
        } else if let Output::Start(start) = output {
            // If this start fails, the next one fetches the state again.
            let child = start.child;
            let is_used =
                |id: &ChunkId| matches!(id.state, StateId::Moved(_, of, _) if of == child);
            self.requested.of(context).retain(|(_, id)| !is_used(id));
        }
        if is_retry && context.world.is_undisturbed() {
            return Err(format!("without a fault, {} needs {output:?}", context.host));
        }
        Ok(())
    }
}
