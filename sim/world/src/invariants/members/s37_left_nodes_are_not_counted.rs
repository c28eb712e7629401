//! S37. Once a node is told that it has left, no member that it could reach still counts it.

use std::collections::BTreeSet;

use ordu_core::internal::message::Message;
use ordu_core::{Input, MemberStatus, NodeId, Output, Reply};

use crate::base::coverage::Precondition;
use crate::invariants::members::visible_incarnations::VisibleIncarnations;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// Records the members that each node shows, and the peers that it can reach.
#[derive(Default)]
pub(crate) struct LeftNodesAreNotCounted {
    visible: VisibleIncarnations,
    /// The peers that answered the hello of the node's current incarnation.
    reached: PerIncarnation<BTreeSet<NodeId>>,
}

impl LeftNodesAreNotCounted {
    fn check(&mut self, context: &NodeContext<'_>) -> CheckResult {
        let me = context.host.id();
        let Some(own) = context.view.members.get(&me) else { return Ok(()) };
        for node in self.reached.of(context).iter().filter(|node| **node != me) {
            let Some(view) = context.view.members.get(node) else { continue };
            // A later incarnation of the peer may never have met the leaving node.
            let is_the_same = self.visible.incarnation(node, node) == Some(view.incarnation);
            let counts_us = self.visible.incarnation(node, &me) == Some(own.incarnation);
            let is_reached = view.status == MemberStatus::Alive && is_the_same;
            context.count_if(is_reached, Precondition::CompletedLeave);
            if is_reached && counts_us {
                return Err(format!("{me} was told that it has left, but {node} still counts it"));
            }
        }
        Ok(())
    }
}

impl Invariant for LeftNodesAreNotCounted {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Message { from, envelope } = input
            && matches!(&envelope.message, Message::Hello(hello) if hello.echo.is_some())
        {
            self.reached.of(context).insert(from.clone());
        }
        if let Input::Connected { peer } | Input::Disconnected { peer } = input {
            self.reached.of(context).remove(peer);
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        self.visible.handle_output(context, output);
        if let Output::Disconnect { peer } = output {
            self.reached.of(context).remove(peer);
        }
        if let Output::Reply { reply: Reply::Leave(Ok(())), .. } = output {
            return self.check(context);
        }
        Ok(())
    }
}
