//! Tracks the local members of groups, and finds out when they may have missed publications.

use alloc::vec::Vec;

use crate::api::MemberView;
use crate::messages::publications::{GapDetector, LinkWatch};
use crate::types::{Map, Name, NodeId, Scope, Time};

#[derive(Debug, Default)]
pub(super) struct Subscribers {
    /// The groups of each process that is in any.
    groups: Map<u64, Map<(Scope, Name), GapDetector>>,
    links: Map<NodeId, LinkWatch>,
    /// The processes whose children have moved or restarted, by the id of the request that ends
    /// when all members publish to them.
    successors: Map<u64, u64>,
}

impl Subscribers {
    pub(super) fn join(&mut self, now: Time, number: u64, group: (Scope, Name)) {
        self.groups.get_or_default(number).get_or_insert_with(group, || GapDetector::new(now));
    }

    pub(super) fn leave(&mut self, number: u64, group: &(Scope, Name)) {
        let Some(groups) = self.groups.get_mut(&number) else { return };
        groups.remove(group);
        if groups.is_empty() {
            self.groups.remove(&number);
        }
    }

    pub(super) fn handle_ended(&mut self, number: u64) {
        self.groups.remove(&number);
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.groups.contains_key(&number)
    }

    pub(super) fn numbers(&self) -> Vec<u64> {
        self.groups.keys().copied().collect()
    }

    /// Returns whether the process has missed nothing before this publication to `group`.
    pub(super) fn follows(
        &mut self,
        now: Time,
        (number, group): (u64, &(Scope, Name)),
        message: &[u8],
    ) -> bool {
        let detector = self.groups.get_mut(&number).and_then(|groups| groups.get_mut(group));
        detector.is_none_or(|detector| detector.follows(message, now))
    }

    /// Returns whether all subscribers may have missed publications, as do the next two methods.
    pub(super) fn handle_connected(&mut self, peer: &NodeId) -> bool {
        self.links.get_mut(peer).is_some_and(LinkWatch::handle_connected)
    }

    pub(super) fn handle_disconnected(&mut self, peer: &NodeId) -> bool {
        self.links.get_mut(peer).is_some_and(LinkWatch::handle_disconnected)
    }

    pub(super) fn handle_member(
        &mut self,
        now: Time,
        node: &NodeId,
        view: Option<&MemberView>,
    ) -> bool {
        let is_interrupted = self.links.get_or_default(node.clone()).handle_member(now, view);
        if view.is_none() {
            self.links.remove(node);
        }
        is_interrupted
    }

    pub(super) fn link(&self, node: &NodeId) -> Option<&LinkWatch> {
        self.links.get(node)
    }

    pub(super) fn add_successor(&mut self, request_id: u64, number: u64) {
        self.successors.insert(request_id, number);
    }

    pub(super) fn take_successor(&mut self, request_id: u64) -> Option<u64> {
        self.successors.remove(&request_id)
    }
}
