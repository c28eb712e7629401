//! L16. A node that knows of a leave acknowledges it, so that no leave waits for that node.

use std::collections::{BTreeMap, BTreeSet};

use ordu_core::crdt::Version;
use ordu_core::internal::message::{Ack, Message};
use ordu_core::{ExitReason, Incarnation, Input, LeaveError, MemberId, NodeId, Output, Reply};
use ordu_sim::Host;

use crate::base::coverage::Precondition;
use crate::invariants::members::visible_incarnations::VisibleIncarnations;
use crate::invariants::{CheckResult, Invariant, NodeContext, PerIncarnation};

/// How many messages a leaving node may receive from a peer without getting an acknowledgement.
/// Some slack is needed because acknowledgements can be lost, and because the peer may have sent
/// messages before it knew of the leave.
const UNACKNOWLEDGED_MAX: u32 = 6;

/// Counts the messages that each node receives from peers that no longer list it as a member.
#[derive(Default)]
pub(crate) struct LeavesAreAcknowledged {
    visible: VisibleIncarnations,
    counts: PerIncarnation<BTreeMap<NodeId, MessageCounts>>,
    /// The pairs of sender and receiver whose last message was a `Hello`. The sender ignores all
    /// other messages until its `Hello` is answered.
    unanswered_hellos: BTreeSet<(Host, NodeId)>,
    /// A leave that has timed out in the current input, although it should have been acknowledged.
    unacknowledged: Option<String>,
}

/// The messages from one incarnation of a node to a node that it no longer lists as a member.
#[derive(Default)]
struct MessageCounts {
    /// The incarnation of the sender. Its next incarnation will not know of the leave.
    incarnation: Incarnation,
    /// The number of messages that arrived, excluding those about leases.
    messages: u32,
    /// The highest acknowledged version of the journal in which the receiver announces its leave.
    /// Acknowledgements of lower versions are late ones.
    highest_ack: Version,
    /// Heartbeats that the sender received from the leaving node.
    heartbeats: u32,
    acks_sent: u32,
    acks_received: u32,
}

impl MessageCounts {
    /// Returns whether the sender skipped an acknowledgement, or the leaving node ignored one. It
    /// is not a violation if the network merely lost all acknowledgements.
    fn lack_acks(&self) -> bool {
        self.messages > UNACKNOWLEDGED_MAX
            && (self.acks_sent < self.heartbeats || self.acks_received > 0)
    }
}

/// Returns the version up to which `ack` acknowledges the journal of this incarnation of `node`.
fn head(ack: &Ack, node: &NodeId, incarnation: Option<Incarnation>) -> Option<Version> {
    let key = MemberId::new(node.clone(), incarnation?).key();
    ack.heads.iter().find(|(of, _)| *of == key).map(|(_, head)| *head)
}

/// Returns whether the message is about leases or voters. Nodes send such messages even to voters
/// that are not members.
fn is_about_leases(message: &Message) -> bool {
    matches!(
        message,
        Message::LeaseRequest(_)
            | Message::LeaseReply(_)
            | Message::VoterSet(_)
            | Message::Proposal(_)
            | Message::Vote(_)
    )
}

/// Returns the counts for this incarnation of `node`; a new incarnation starts from zero.
fn counts_of<'a>(
    counts: &'a mut BTreeMap<NodeId, MessageCounts>,
    node: &NodeId,
    incarnation: Incarnation,
) -> &'a mut MessageCounts {
    let counts = counts.entry(node.clone()).or_default();
    if counts.incarnation != incarnation {
        *counts = MessageCounts { incarnation, ..MessageCounts::default() };
    }
    counts
}

impl LeavesAreAcknowledged {
    /// Returns the counts for messages to `node`, if the node of `context` no longer lists it as a
    /// member.
    fn counts_to(
        &mut self,
        context: &NodeContext<'_>,
        node: &NodeId,
    ) -> Option<&mut MessageCounts> {
        let me = &context.config.id;
        if self.visible.incarnation(me, node).is_some() {
            return None;
        }
        let incarnation = context.node.member_id()?.incarnation();
        Some(counts_of(self.counts.last(node)?, me, incarnation))
    }
}

impl Invariant for LeavesAreAcknowledged {
    fn handle_input(&mut self, context: &NodeContext<'_>, input: &Input) -> CheckResult {
        let Input::Message { from, envelope } = input else { return Ok(()) };
        let counts = self.counts.of(context);
        let me = &context.config.id;
        let own = context.view.members.get(me).map(|own| own.incarnation);
        if self.visible.incarnation(from, me) == own {
            counts.remove(from);
        } else {
            let counts = counts_of(counts, from, envelope.incarnation);
            counts.messages += u32::from(!is_about_leases(&envelope.message));
            if let Message::Ack(ack) = &envelope.message {
                let is_all = head(ack, me, own).is_some_and(|head| counts.highest_ack <= head);
                counts.acks_received += u32::from(0 < counts.acks_sent && is_all);
            }
        }
        if let Message::Heartbeat(heartbeat) = &envelope.message
            && !self.unanswered_hellos.contains(&(context.host, from.clone()))
            && let Some(counts) = self.counts_to(context, from)
        {
            let own = heartbeat.rows.first();
            counts.heartbeats += u32::from(own.is_some_and(|own| counts.highest_ack <= own.head));
        }
        Ok(())
    }

    fn handle_output(&mut self, context: &NodeContext<'_>, output: &Output) -> CheckResult {
        self.visible.handle_output(context, output);
        if let Output::Send { to, envelope } = output {
            let pair = (context.host, to.clone());
            if matches!(envelope.message, Message::Hello(_)) {
                self.unanswered_hellos.insert(pair);
            } else {
                self.unanswered_hellos.remove(&pair);
            }
            if let Message::Ack(ack) = &envelope.message
                && let Some(head) = head(ack, to, self.visible.incarnation(to, to))
                && let Some(counts) = self.counts_to(context, to)
            {
                counts.acks_sent += u32::from(counts.highest_ack <= head);
                counts.highest_ack = counts.highest_ack.max(head);
            }
        }
        // A node that has removed the leaving one ignores its announcement.
        if matches!(output, Output::Exit(ExitReason::Evicted | ExitReason::NotListed)) {
            self.unacknowledged = None;
        }
        let Output::Reply { reply: Reply::Leave(Err(error)), .. } = output else { return Ok(()) };
        let LeaveError::TimedOut { remaining: 0, unaware, .. } = error else { return Ok(()) };
        context.count_if(!unaware.is_empty(), Precondition::UnacknowledgedLeave);
        let counts = &*self.counts.of(context);
        let is_deaf = |node: &&NodeId| counts.get(*node).is_some_and(MessageCounts::lack_acks);
        let Some(node) = unaware.iter().find(is_deaf) else { return Ok(()) };
        let me = context.host;
        let messages = counts[node].messages;
        self.unacknowledged =
            Some(format!("{node} knew of the leave of {me}, which waited for {messages} messages"));
        Ok(())
    }

    fn handle_step(&mut self, _: &NodeContext<'_>, _: &Input) -> CheckResult {
        self.unacknowledged.take().map_or(Ok(()), Err)
    }
}
