//! S34. A child reported as replicated, or as ended, is known to two nodes.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::crdt::Version;
use ordu_core::internal::message::Message;
use ordu_core::{ChildId, Command, Input, MemberId, MemberStatus, Output, Reply, ViewChange};
use ordu_sim::Host;

use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// Records the machines that ever saw each child, and the highest journal versions that each
/// machine ever held.
#[derive(Default)]
pub(crate) struct ReplicatedChildrenAreOnTwoNodes {
    seen: BTreeMap<ChildId, BTreeSet<Host>>,
    heads: BTreeMap<Host, BTreeMap<MemberId, Version>>,
    /// The head of a node's journal when a request to end a child arrived.
    end_requests: PerIncarnation<BTreeMap<u64, (ChildId, Version)>>,
    /// The children that a caller asked to end.
    ended: BTreeSet<ChildId>,
}

impl ReplicatedChildrenAreOnTwoNodes {
    /// Checks that another node holds the journal entries that ended `child`, or that there is no
    /// other node.
    fn check_end(&self, context: &NodeContext<'_>, child: ChildId, before: Version) -> CheckResult {
        let me = context.host.id();
        let mut others = context.view.members.iter().filter(|(node, view)| {
            **node != me && view.status != MemberStatus::Down && view.role.counts()
        });
        let Some(own) = context.node.member_id().filter(|_| others.next().is_some()) else {
            return Ok(());
        };
        let mut copies = self.heads.iter().filter(|(host, _)| **host != context.host);
        if copies.any(|(_, heads)| heads.get(own).is_some_and(|head| before < *head)) {
            return Ok(());
        }
        Err(format!("only {} ever knew that child {child} ended", context.host))
    }
}

impl Invariant for ReplicatedChildrenAreOnTwoNodes {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Input::Request { request_id, command: Command::Terminate { scope, child }, .. } = input
        else {
            return Ok(());
        };
        self.ended.insert(*child);
        // While the child is visible, the entry that ends it is not written yet.
        if context.view.children.contains_key(&(*scope, *child)) {
            self.end_requests.of(context).insert(*request_id, (*child, own_head(context)));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::View(ViewChange::Child { child, view: Some(_), .. }) = output {
            self.seen.entry(*child).or_default().insert(context.host);
        }
        if let Output::Reply { request_id, reply: Reply::Terminate(result) } = output {
            let end_requests = self.end_requests.of(context).remove(request_id);
            // If the journal did not grow, another node ended the child.
            let head = own_head(context);
            let end_requests = end_requests.filter(|(_, before)| result.is_ok() && *before < head);
            return end_requests
                .map_or(Ok(()), |(child, before)| self.check_end(context, child, before));
        }
        let Output::Reply { reply: Reply::Start(Ok(started)), .. } = output else {
            return Ok(());
        };
        let seen = self.seen.get(&started.child).into_iter().flatten();
        // A terminated child is exempt, because a node that learns of the termination before the
        // specification never shows the child.
        if !started.replicated
            || self.ended.contains(&started.child)
            || seen.into_iter().any(|host| *host != context.host)
        {
            return Ok(());
        }
        Err(format!("only {} ever knew of child {}", context.host, started.child))
    }

    fn handle_step(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        if let Input::Message { envelope, .. } = input
            && let Message::Delta(delta) = &envelope.message
        {
            let heads = self.heads.entry(context.host).or_default();
            let head = heads.entry(delta.member_id.clone()).or_default();
            *head = context.head(&delta.member_id).max(*head);
        }
        if let Input::Request { request_id, .. } = input {
            let requests = self.end_requests.of(context);
            let head = own_head(context);
            if requests.get(request_id).is_some_and(|(_, before)| head == *before) {
                requests.remove(request_id);
            }
        }
        Ok(())
    }
}

/// Returns the head of the journal that the node's current incarnation writes.
fn own_head(context: &NodeContext<'_>) -> Version {
    context.node.member_id().map_or(0, |own| context.head(own))
}
