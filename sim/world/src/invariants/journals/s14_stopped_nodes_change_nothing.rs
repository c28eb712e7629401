//! S14. A message from a stopped incarnation does not change any journal that the receiver holds.
//!
//! The exception is a sender that left voluntarily, whose messages may still update the receiver's
//! copies of other nodes' journals.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::internal::NodeInternals;
use ordu_core::{Event, Input, MemberId, Node, Output};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// The head and fingerprint of each journal of the other nodes.
type JournalStates = BTreeMap<MemberId, (u64, u64)>;

/// Records the incarnations that each node reported as stopped, and checks their later messages.
#[derive(Default)]
pub(crate) struct StoppedNodesChangeNothing {
    stopped: PerIncarnation<BTreeSet<MemberId>>,
    /// The receiver's journals before a message from a stopped incarnation.
    before: Option<JournalStates>,
}

impl Invariant for StoppedNodesChangeNothing {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        self.before = None;
        let Input::Message { from, envelope } = input else { return Ok(()) };
        let is_it = |member_id: &MemberId| {
            member_id.node() == from && member_id.incarnation() == envelope.incarnation
        };
        if self.stopped.of(context).iter().any(is_it) {
            context.count(Precondition::StoppedSender);
            self.before = Some(held(context));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Event(Event::MemberRetired { member_id }) = output {
            self.stopped.of(context).insert(member_id.clone());
        }
        // A client drops its copy of the cluster's state when it joins again.
        if matches!(output, Output::Event(Event::Joined { .. })) && !context.config.role.counts() {
            self.stopped.of(context).clear();
        }
        Ok(())
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Some(before) = self.before.take() else { return Ok(()) };
        let after = held(context);
        let Input::Message { from, envelope } = input else { return Ok(()) };
        let dead = MemberId::new(from.clone(), envelope.incarnation);
        let later = |member_id: &MemberId| {
            member_id.node() == from && dead.incarnation() < member_id.incarnation()
        };
        let is_replaced = before.keys().any(later);
        // A node may learn of its own incarnations from any node, and of other nodes from one that
        // just left.
        let own = &context.config.id;
        let must_not =
            |member_id: &&MemberId| member_id.node() != own && (is_replaced || **member_id == dead);
        let Some(member_id) = changed(&before, &after).find(must_not) else { return Ok(()) };
        Err(format!("a stopped incarnation of {from} changes {member_id:?} on {}", context.host))
    }
}

fn held(context: &NodeContext<'_>) -> JournalStates {
    let node: &Node = context.node;
    let others = node.journals().filter(|(member_id, _)| node.member_id() != Some(member_id));
    others.map(|(member_id, j)| (member_id.clone(), (j.head(), j.fingerprint()))).collect()
}

/// Iterates over new and changed journals. Missing ones do not count, since a node may forget a
/// journal at any time.
fn changed<'a>(
    before: &'a JournalStates,
    after: &'a JournalStates,
) -> impl Iterator<Item = &'a MemberId> {
    let is_new =
        |(member_id, held): &(&MemberId, &(u64, u64))| before.get(*member_id) != Some(*held);
    after.iter().filter(is_new).map(|(member_id, _)| member_id)
}

#[cfg(test)]
mod tests {
    use ordu_sim::{Host, N1, N2};

    use super::*;
    use ordu_core::Incarnation;

    #[test]
    fn new_and_changed_journals_are_detected() {
        let member_id = |host: Host| MemberId::new(host.id(), Incarnation { counter: 1, nonce: 1 });
        let one = JournalStates::from([(member_id(N1), (1, 1))]);
        let two = JournalStates::from([(member_id(N1), (1, 1)), (member_id(N2), (1, 1))]);
        let other = JournalStates::from([(member_id(N1), (2, 1))]);
        assert_eq!(changed(&two, &one).next(), None);
        assert_eq!(changed(&one, &two).next(), Some(&member_id(N2)));
        assert_eq!(changed(&one, &other).next(), Some(&member_id(N1)));
    }
}
