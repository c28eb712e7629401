//! S38. A silent member is remembered for the promised time, and may return.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::internal::message::Message;
use ordu_core::{
    Event, Incarnation, Input, MemberId, MemberStatus, NodeId, Output, Time, ViewChange,
};

use crate::base::coverage::Precondition;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// How much faster than true time a clock may run, in percent.
const CLOCK_GAIN_PERCENT: u32 = 2;

/// Records when each heartbeat was sent, and which heartbeats each node received.
#[derive(Default)]
pub(crate) struct SilentMembersAreRemembered {
    sent: BTreeMap<(NodeId, Incarnation), BTreeMap<u64, Time>>,
    /// The send time of the latest heartbeat that the node received from each member while that
    /// member was up.
    received: PerIncarnation<BTreeMap<MemberId, Time>>,
    /// The incarnations that the node knows to have stopped, rather than to be silent.
    stopped: PerIncarnation<BTreeSet<MemberId>>,
}

impl SilentMembersAreRemembered {
    fn check(&mut self, context: &NodeContext<'_>, node: &NodeId) -> CheckResult {
        let down = context.view.members.get(node);
        let down = down.filter(|view| view.status == MemberStatus::Down);
        let Some(view) = down else { return Ok(()) };
        let member_id = MemberId::new(node.clone(), view.incarnation);
        if self.stopped.of(context).contains(&member_id) {
            return Ok(());
        }
        let Some(&received) = self.received.of(context).get(&member_id) else { return Ok(()) };
        context.count(Precondition::Forgotten);
        let silence = context.now.since(received);
        let mut promised = context.config.forget_after;
        if view.role == ordu_core::Role::Client {
            promised = promised.min(context.config.failure_timeout.saturating_mul(100));
        }
        // The clock may run fast. Heartbeats may also be ignored for up to the failure timeout
        // before the member is down.
        let least = promised - promised * CLOCK_GAIN_PERCENT / 100;
        if least.saturating_sub(context.config.failure_timeout) <= silence {
            return Ok(());
        }
        let host = context.host;
        Err(format!("{host} forgets {node} after {silence:?} instead of {promised:?}"))
    }
}

impl Invariant for SilentMembersAreRemembered {
    fn handle_step(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Input::Message { from, envelope } = input else { return Ok(()) };
        let Message::Heartbeat(_) = &envelope.message else { return Ok(()) };
        // The heartbeat of a down member may be ignored until both nodes have exchanged hellos
        // again.
        let view = context.view.members.get(from);
        if view.is_none_or(|view| view.status == MemberStatus::Down) {
            return Ok(());
        }
        let sent = self.sent.get(&(from.clone(), envelope.incarnation));
        let Some(&sent) = sent.and_then(|sent| sent.get(&envelope.heartbeat)) else {
            return Ok(());
        };
        let member_id = MemberId::new(from.clone(), envelope.incarnation);
        let latest = self.received.of(context).entry(member_id).or_default();
        *latest = sent.max(*latest);
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        if let Output::Send { envelope, .. } = output
            && let Message::Heartbeat(_) = &envelope.message
        {
            let sent = self.sent.entry((context.host.id(), envelope.incarnation)).or_default();
            sent.entry(envelope.heartbeat).or_insert(context.now);
        }
        if let Output::Event(Event::MemberRetired { member_id }) = output {
            self.stopped.of(context).insert(member_id.clone());
        }
        // A client drops its copy of the cluster's state when it joins again.
        if matches!(output, Output::Event(Event::Joined { .. })) && !context.config.role.counts() {
            self.received.of(context).clear();
        }
        if let Output::View(ViewChange::Member { node, view: None }) = output {
            return self.check(context, node);
        }
        Ok(())
    }
}
