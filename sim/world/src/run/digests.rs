//! Nodes that never push deltas, so that others must find missing data by digests and request it.

use std::collections::BTreeSet;

use ordu_core::internal::message::Message;
use ordu_core::{Input, MemberId, Node, NodeId, Output, Time};

use crate::base::machine::{Machine, MachineMaker};

pub(super) fn digests_only_maker() -> MachineMaker {
    Box::new(|config, seed, now| {
        Box::new(DigestsOnly { node: Node::new(config, seed, now), requested: BTreeSet::new() })
    })
}

/// A node that sends deltas only on request.
struct DigestsOnly {
    node: Node,
    /// The journals that nodes requested and have not fully received.
    requested: BTreeSet<(NodeId, MemberId)>,
}

impl DigestsOnly {
    fn is_unrequested(&mut self, output: &Output) -> bool {
        let Output::Send { to, envelope } = output else { return false };
        let Message::Delta(delta) = &envelope.message else { return false };
        let asked = (to.clone(), delta.member_id.clone());
        if !self.requested.contains(&asked) {
            return true;
        }
        if delta.until <= delta.to {
            self.requested.remove(&asked);
        }
        false
    }
}

impl Machine for DigestsOnly {
    fn handle(&mut self, now: Time, input: Input) {
        if let Input::Message { from, envelope } = &input
            && let Message::Need(need) = &envelope.message
        {
            self.requested.insert((from.clone(), need.member_id.clone()));
        }
        self.node.handle(now, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        loop {
            let output = self.node.poll_output()?;
            if !self.is_unrequested(&output) {
                return Some(output);
            }
        }
    }

    fn node(&self) -> Option<&Node> {
        Some(&self.node)
    }
}
