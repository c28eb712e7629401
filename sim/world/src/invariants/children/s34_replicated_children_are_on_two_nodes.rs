//! S34. A child reported as replicated, or as ended, is known to two nodes.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::crdt::Version;
use ordu_core::internal::message::Message;
use ordu_core::{
    ChildId, Command, Generation, Input, MemberId, MemberStatus, Output, Reply, Scope, ViewChange,
};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// Records the machines that ever saw each child, and the highest journal versions that each
/// machine ever held.
#[derive(Default)]
pub(crate) struct ReplicatedChildrenAreOnTwoNodes {
    seen: BTreeMap<ChildId, BTreeSet<Host>>,
    heads: BTreeMap<Host, BTreeMap<MemberId, Version>>,
    end_requests: PerIncarnation<BTreeMap<u64, EndRequest>>,
    /// The generations of each child that were ever shown, and the machines that saw them end.
    witnesses: BTreeMap<ChildId, BTreeMap<Generation, BTreeSet<Host>>>,
    /// The children that a caller asked to end.
    ended: BTreeSet<ChildId>,
    /// Whether another member was up when the current input began.
    had_company: bool,
}

/// A request to end a child, and the state of its node when it arrived.
struct EndRequest {
    child: ChildId,
    generations: Vec<Generation>,
    /// The head of the node's journal.
    before: Version,
}

impl ReplicatedChildrenAreOnTwoNodes {
    /// Checks that another node knows of the end, or that there is no other node.
    fn check_end(&self, context: &NodeContext<'_>, request: &EndRequest) -> CheckResult {
        let EndRequest { child, ref generations, before } = *request;
        // Replies come last, so the node can have decided before a member came up in this input.
        let has_company = self.had_company && has_company(context);
        let Some(own) = context.node.member_id().filter(|_| has_company) else { return Ok(()) };
        context.count(Precondition::ConfirmedEnd);
        let mut copies = self.heads.iter().filter(|(host, _)| **host != context.host);
        if copies.any(|(_, heads)| heads.get(own).is_some_and(|head| before < *head)) {
            return Ok(());
        }
        // During a partition, the other side may have ended the same generations. Its record then
        // confirms the end, before this node's own record has reached anyone.
        let is_known_elsewhere = |generation| {
            let hosts = self.witnesses.get(&child).and_then(|all| all.get(generation));
            hosts.into_iter().flatten().any(|host| *host != context.host)
        };
        if !generations.is_empty() && generations.iter().all(is_known_elsewhere) {
            return Ok(());
        }
        Err(format!("only {} ever knew that child {child} ended", context.host))
    }

    fn record_witness(&mut self, context: &NodeContext<'_>, scope: Scope, child: ChildId) {
        let witnesses = self.witnesses.entry(child).or_default();
        for (generation, _) in context.node.generations(scope, child) {
            witnesses.entry(generation).or_default();
        }
        for (generation, hosts) in witnesses {
            if context.node.has_ended(scope, child, *generation) {
                hosts.insert(context.host);
            }
        }
    }
}

impl Invariant for ReplicatedChildrenAreOnTwoNodes {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        self.had_company = has_company(context);
        let Input::Request { request_id, command: Command::Terminate { scope, child }, .. } = input
        else {
            return Ok(());
        };
        self.ended.insert(*child);
        // While the child is visible, the entry that ends it is not written yet.
        if context.view.children.contains_key(&(*scope, *child)) {
            let generations = context.node.generations(*scope, *child).into_iter();
            let generations = generations.map(|(generation, _)| generation).collect();
            let request = EndRequest { child: *child, generations, before: own_head(context) };
            self.end_requests.of(context).insert(*request_id, request);
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::View(ViewChange::Child { scope, child, view }) = output {
            self.seen.entry(*child).or_default().extend(view.is_some().then_some(context.host));
            self.record_witness(context, *scope, *child);
        }
        if let Output::Reply { request_id, reply: Reply::Terminate(result) } = output {
            let request = self.end_requests.of(context).remove(request_id);
            // If the journal did not grow, another node ended the child.
            let head = own_head(context);
            let request = request.filter(|request| result.is_ok() && request.before < head);
            return request.map_or(Ok(()), |request| self.check_end(context, &request));
        }
        let Output::Reply { reply: Reply::Start(Ok(started)), .. } = output else {
            return Ok(());
        };
        let seen = self.seen.get(&started.child).into_iter().flatten();
        // A terminated child is exempt, because a node that learns of the termination before the
        // specification never shows the child.
        if !started.replicated || self.ended.contains(&started.child) {
            return Ok(());
        }
        context.count(Precondition::ReplicatedStart);
        if seen.into_iter().any(|host| *host != context.host) {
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
            if requests.get(request_id).is_some_and(|request| head == request.before) {
                requests.remove(request_id);
            }
        }
        Ok(())
    }
}

/// Returns whether the node shows another member that is up, and can store an entry.
fn has_company(context: &NodeContext<'_>) -> bool {
    context.view.members.iter().any(|(node, view)| {
        *node != context.config.id && view.status != MemberStatus::Down && view.role.counts()
    })
}

/// Returns the head of the journal that the node's current incarnation writes.
fn own_head(context: &NodeContext<'_>) -> Version {
    context.node.member_id().map_or(0, |own| context.head(own))
}
