//! Applies evictions and the member list (the nodes that may be members). Operators set both.
//!
//! The member list and the evictions are replicated to all members. Each member applies them
//! independently. A node that is evicted or missing from the list leaves gracefully, and the other
//! members wait until it has left. The members remove the node at once if it is down, or if its
//! eviction is marked as immediate. A node that is missing from the list cannot join.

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
    /// Returns the nodes that are allowed to be members, or `None` if all nodes are allowed.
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
    /// If this node is joining, it keeps waiting for the answers of the other peers, because `from`
    /// may have an outdated member list.
    pub(crate) fn handle_excluded(&mut self, from: &NodeId, excluded: &Excluded) {
        let reason = exit_reason(excluded);
        match excluded {
            Excluded::NotListed => self.handle_join_refusal(Some(from), reason),
            // The peer excludes this node's incarnations up to `last` from the cluster. A correct
            // peer excludes only incarnations that it has heard from. So the peer is faulty if
            // `last` is later than this node's current incarnation.
            Excluded::Evicted(last) | Excluded::Delisted(last) => {
                if self.is_joined() && self.incarnation() == *last {
                    self.exit_with(reason);
                } else if self.is_joined() && self.incarnation() < *last {
                    self.report_refusal(from, "it excludes an incarnation that has not started");
                }
            }
        }
    }

    /// Returns whether `incarnation` of `node` could still reappear in the cluster. The result is
    /// `false` if `node` is unknown, or if a later incarnation replaced `incarnation` at least
    /// `forget_after` ago.
    pub(crate) fn remembers(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.present(node).is_some_and(|record| {
            record.member_id.incarnation() <= incarnation
                || self.now.since(record.since) < self.settings.forget_after
        })
    }

    /// Refuses a message from an `incarnation` of `peer` that was removed from the cluster. Tells
    /// `peer` the reason.
    ///
    /// Since the removal, an operator may have revoked the eviction or put `peer` back on the
    /// member list. `peer` must then take a new incarnation, because a removed incarnation can
    /// never rejoin.
    pub(super) fn refuse_excluded(&mut self, peer: &NodeId, incarnation: Incarnation) {
        match self.policy.exclusion(peer, incarnation) {
            Some(excluded) => self.send_refusal(peer, Message::Excluded(excluded)),
            None => self.refuse_incarnations(peer, incarnation.counter),
        }
    }

    /// Applies the evictions and the member list to all members, including this node.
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
