//! The name and the incarnation of a node.

use std::sync::atomic::{AtomicU64, Ordering};

use ordu_core::internal::routing;
use ordu_core::{CallError, MemberId, MemberKey, NodeId, ProcessId};

/// Tells the processes of this node from those of other nodes and of earlier incarnations.
pub(crate) struct LocalIdentity {
    id: NodeId,
    /// The [key](MemberId::key) of the current incarnation; 0 before the node has joined.
    key: AtomicU64,
}

impl LocalIdentity {
    pub(super) fn new(id: NodeId) -> Self {
        Self { id, key: AtomicU64::new(0) }
    }

    pub(crate) fn id(&self) -> &NodeId {
        &self.id
    }

    pub(crate) fn key(&self) -> MemberKey {
        MemberKey(self.key.load(Ordering::Acquire))
    }

    pub(crate) fn set_incarnation(&self, member_id: &MemberId) {
        self.key.store(member_id.key().0, Ordering::Release);
    }

    /// Returns whether `process` runs on this node. Fails if it ran on an earlier incarnation of
    /// this node.
    pub(crate) fn is_local(&self, process: &ProcessId) -> Result<bool, CallError> {
        routing::is_local(&self.id, self.key(), process)
    }
}
