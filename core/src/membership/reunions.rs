//! Finds the members that this node has forgotten, although its peers still hear them.
//!
//! Forgetting drops the address of a member, and two members can forget each other. Neither would
//! then dial the other again. So this node asks the peer that hears such a member for the address.
//! The session that follows makes the forgotten member take a new incarnation.

use core::time::Duration;

use crate::membership::Membership;
use crate::types::limits::MEMBERS_MAX;
use crate::types::{Map, NodeId, Time};
use crate::wire::message::{DigestRow, Message, Welcome};

/// How long news of a forgotten member counts. Digests renew it about once a second.
const NEWS_TIMEOUT: Duration = Duration::from_secs(15);

/// When the peers have first and last reported each forgotten member as up.
#[derive(Clone, Debug, Default)]
pub(super) struct Reunions(Map<NodeId, (Time, Time)>);

impl Membership {
    /// Handles a `row` in a digest of `peer`, whose journal this node no longer accepts.
    pub(crate) fn handle_dropped_journal(&mut self, peer: &NodeId, row: &DigestRow) {
        let node = row.member_id.node();
        let is_up = Duration::from_millis(row.silence_ms) < self.settings.failure_timeout;
        let has_room = self.reunions.0.len() < MEMBERS_MAX;
        if !is_up || !has_room || self.members.current(node).is_some() {
            return;
        }
        let now = self.now;
        self.reunions.0.get_or_insert_with(node.clone(), || (now, now)).1 = now;
        if !self.peers.has_address(node) {
            // The answer lists the addresses of all members.
            self.send(peer, Message::Join);
        }
    }

    /// Dials the forgotten members whose addresses `welcome` has.
    pub(super) fn dial_forgotten(&mut self, welcome: &Welcome) {
        for (node, address) in welcome.members.iter().take(MEMBERS_MAX) {
            if self.reunions.0.contains_key(node) && !self.peers.has_address(node) {
                self.learn_address(node, address);
            }
        }
    }

    /// Drops the members that have returned, or that the peers no longer hear.
    pub(super) fn expire_reunions(&mut self) {
        self.reunions.0.retain(|node, (_, last)| {
            self.members.current(node).is_none() && self.now.since(*last) < NEWS_TIMEOUT
        });
    }

    /// Iterates over the forgotten members that the peers have heard for longer than a reunion
    /// takes.
    pub(crate) fn apart(&self) -> impl Iterator<Item = &NodeId> {
        let limit = self.settings.failure_timeout.saturating_mul(3);
        let lasting =
            self.reunions.0.iter().filter(move |(_, (from, to))| limit <= to.since(*from));
        lasting.map(|(node, _)| node)
    }
}
