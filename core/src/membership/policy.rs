//! Decisions of operators about the membership: the list of permitted members, and evictions.
//!
//! The member list and the evictions are shared entries. Each member applies them independently. An
//! evicted or unlisted node leaves in the normal way, and the other members wait until it has left.
//! If the node is down, or if the eviction is marked as immediate, the other members remove the
//! node without waiting. An unlisted node cannot join.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::api::ExitReason;
use crate::membership::{JoinPhase, Liveness, Membership, MembershipOutput};
use crate::types::{Incarnation, Map, MemberKey, NodeId};
use crate::wire::entry::EvictionEntry;
use crate::wire::message::{Excluded, Message};

/// The member list and the evictions that operators have set.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Policy {
    /// The nodes that may be members; `None` permits all.
    listed: Option<BTreeSet<NodeId>>,
    evicted: Map<NodeId, EvictionEntry>,
}

impl Policy {
    pub(super) fn permits(&self, node: &NodeId) -> bool {
        self.listed.as_ref().is_none_or(|listed| listed.contains(node))
    }

    /// Returns why `incarnation` of `node` may not be a member, or `None` if it may be one.
    fn exclusion(&self, node: &NodeId, incarnation: Incarnation) -> Option<Excluded> {
        let evicted = self.evicted.get(node);
        if evicted.is_some_and(|evicted| incarnation <= evicted.incarnation) {
            return Some(Excluded::Evicted(incarnation));
        }
        (!self.permits(node)).then_some(Excluded::Delisted(incarnation))
    }

    pub(super) fn is_evicted_at_once(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        let evicted = self.evicted.get(node).filter(|evicted| evicted.at_once);
        evicted.is_some_and(|evicted| incarnation <= evicted.incarnation)
    }
}

impl Membership {
    /// Returns the nodes that may be members; `None` permits all.
    pub(crate) fn listed(&self) -> Option<&BTreeSet<NodeId>> {
        self.policy.listed.as_ref()
    }

    /// Sets the nodes that may be members; `None` permits all.
    pub(crate) fn handle_member_list(&mut self, listed: Option<BTreeSet<NodeId>>) {
        self.policy.listed = listed;
        self.apply_policy();
    }

    /// Stores the eviction of `node`. `None` revokes the eviction.
    pub(crate) fn handle_evicted(&mut self, node: &NodeId, evicted: Option<EvictionEntry>) {
        match evicted {
            Some(evicted) => self.policy.evicted.insert(node.clone(), evicted),
            None => self.policy.evicted.remove(node),
        };
        self.apply_policy();
    }

    /// Handles a message in which the peer `from` refuses this node as a member.
    ///
    /// A joining node still waits for answers of other peers, because the member list of the sender
    /// may be outdated.
    pub(crate) fn handle_excluded(&mut self, from: &NodeId, excluded: &Excluded) {
        let reason = exit_reason(excluded);
        match excluded {
            Excluded::NotListed => self.handle_join_refusal(Some(from), reason),
            Excluded::Evicted(last) | Excluded::Delisted(last) => {
                if self.is_joined() && self.incarnation() <= *last {
                    self.exit_with(reason);
                }
            }
        }
    }

    /// Returns whether `incarnation` of `node` may still return. This is the case if the
    /// incarnation is known, or was replaced less than `forget_after` ago.
    pub(crate) fn remembers(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.present(node).is_some_and(|record| {
            record.member_id.incarnation() <= incarnation
                || self.now.since(record.since) < self.settings.forget_after
        })
    }

    /// Refuses a message of the excluded `incarnation` of `peer`, and tells `peer` the reason.
    ///
    /// If operators have permitted the node again, the node must take a new incarnation, because
    /// this node has already retired the old one.
    pub(super) fn refuse_excluded(&mut self, peer: &NodeId, incarnation: Incarnation) {
        match self.policy.exclusion(peer, incarnation) {
            Some(excluded) => self.send_refusal(peer, Message::Excluded(excluded)),
            None => self.refuse_incarnations(peer, incarnation.counter),
        }
    }

    /// Applies the decisions of operators to all members, including this node.
    pub(super) fn apply_policy(&mut self) {
        for key in self.incarnations.keys().copied().collect::<Vec<MemberKey>>() {
            let record = &self.incarnations[&key];
            let (node, incarnation) = (record.member_id.node(), record.member_id.incarnation());
            let Some(unwanted) = self.policy.exclusion(node, incarnation) else { continue };
            let at_once = self.policy.is_evicted_at_once(node, incarnation);
            if self.own != Some(key) {
                let is_down = matches!(record.state, Liveness::Down | Liveness::Returning { .. });
                if at_once || is_down {
                    self.retire(key);
                }
            } else if at_once {
                self.exit_with(exit_reason(&unwanted));
            } else if !record.is_leaving() && self.is_joined() {
                self.outputs.push_back(MembershipOutput::Leave(exit_reason(&unwanted)));
            }
        }
    }

    pub(super) fn exit_with(&mut self, reason: ExitReason) {
        if !matches!(self.phase, JoinPhase::Stopped) {
            self.phase = JoinPhase::Stopped;
            self.outputs.push_back(MembershipOutput::Exit(reason));
        }
    }
}

fn exit_reason(excluded: &Excluded) -> ExitReason {
    match excluded {
        Excluded::Evicted(_) => ExitReason::Evicted,
        Excluded::NotListed | Excluded::Delisted(_) => ExitReason::NotListed,
    }
}
