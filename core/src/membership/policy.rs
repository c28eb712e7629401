//! The evictions and the member list (the nodes that may be members). Operators set both.
//!
//! The member list and the evictions are replicated to all members. Each member applies them
//! independently. A node that is evicted or missing from the list leaves gracefully, and the other
//! members wait until it has left. The members remove the node at once if it is down, or if its
//! eviction is marked as immediate. A node that is missing from the list cannot join, and an
//! evicted incarnation cannot become a member again.

use alloc::collections::BTreeSet;

use crate::api::ExitReason;
use crate::types::{Incarnation, Map, NodeId};
use crate::wire::entry::EvictionEntry;
use crate::wire::message::Excluded;

#[derive(Clone, Debug, Default)]
pub(super) struct Policy {
    /// The nodes that may be members; `None` permits all.
    listed: Option<BTreeSet<NodeId>>,
    evicted: Map<NodeId, EvictionEntry>,
}

impl Policy {
    pub(super) fn listed(&self) -> Option<&BTreeSet<NodeId>> {
        self.listed.as_ref()
    }

    pub(super) fn set_listed(&mut self, listed: Option<BTreeSet<NodeId>>) {
        self.listed = listed;
    }

    pub(super) fn set_evicted(&mut self, node: &NodeId, evicted: Option<EvictionEntry>) {
        self.evicted.set(node.clone(), evicted);
    }

    pub(super) fn permits(&self, node: &NodeId) -> bool {
        self.listed.as_ref().is_none_or(|listed| listed.contains(node))
    }

    /// Returns why `incarnation` of `node` may not be a member, or `None` if it may be one.
    pub(super) fn exclusion(&self, node: &NodeId, incarnation: Incarnation) -> Option<Excluded> {
        let evicted = self.evicted.get(node);
        if evicted.is_some_and(|evicted| incarnation <= evicted.incarnation) {
            return Some(Excluded::Evicted(incarnation));
        }
        (!self.permits(node)).then_some(Excluded::Delisted(incarnation))
    }

    /// Returns the latest incarnation of `node` that an operator has evicted.
    pub(super) fn evicted(&self, node: &NodeId) -> Option<Incarnation> {
        self.evicted.get(node).map(|evicted| evicted.incarnation)
    }

    pub(super) fn is_evicted_at_once(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        let evicted = self.evicted.get(node).filter(|evicted| evicted.at_once);
        evicted.is_some_and(|evicted| incarnation <= evicted.incarnation)
    }
}

pub(super) fn exit_reason(excluded: &Excluded) -> ExitReason {
    match excluded {
        Excluded::Evicted(_) => ExitReason::Evicted,
        Excluded::NotListed | Excluded::Delisted(_) => ExitReason::NotListed,
    }
}
