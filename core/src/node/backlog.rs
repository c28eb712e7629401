//! The changes of other members' journals that this node has received, but not applied yet.
//!
//! A journal transfer is committed atomically, and can change hundreds of thousands of entries. The
//! node spreads the work of applying them over many inputs, so that it can send heartbeats and
//! renew leases in between.
//!
//! Acknowledgements are queued behind the changes. Until the backlog is drained, the local copy of
//! a journal is ahead of the view, so leases use `Cluster::applied_head`, and replies use
//! `Cluster::shown_head`.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::crdt::Change;
use crate::replication::ReplicationOutput;
use crate::types::{Blob, MemberId};
use crate::wire::entry::Key;
use crate::wire::message::Message;

/// The outputs of replication that wait behind a large change, in order.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// Each [`ReplicationOutput::Changed`] holds at least one change. The changes are stored in
    /// reverse order, so that the next one can be popped from the end.
    outputs: VecDeque<ReplicationOutput>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    /// Queues `output` if it must wait, and returns it otherwise. `me` is this node.
    ///
    /// Acknowledgements, digests and requests for more entries are queued too. This ensures that
    /// peers only learn of versions that lookups already reflect. It also provides backpressure: a
    /// peer sends entries no faster than this node applies them.
    pub(super) fn defer(
        &mut self,
        mut output: ReplicationOutput,
        me: Option<&MemberId>,
        steps_max: usize,
    ) -> Option<ReplicationOutput> {
        let waits = match &output {
            ReplicationOutput::Changed { member_id, changes } => {
                me != Some(member_id) && (!self.is_empty() || steps_max < changes.len())
            }
            ReplicationOutput::Send { message: Message::Delta(_), .. }
            | ReplicationOutput::Appeared { .. }
            | ReplicationOutput::Refused { .. } => false,
            ReplicationOutput::Send { .. } | ReplicationOutput::Closed { .. } => !self.is_empty(),
        };
        if !waits {
            return Some(output);
        }
        if let ReplicationOutput::Changed { changes, .. } = &mut output {
            changes.reverse();
        }
        self.outputs.push_back(output);
        None
    }

    /// Returns whether the next output adds or removes a write of a shared entry.
    pub(super) fn is_at_shared_write(&self) -> bool {
        let Some(ReplicationOutput::Changed { changes, .. }) = self.outputs.front() else {
            return false;
        };
        let key = changes.last().map(|change| &change.key).filter(|key| Key::is_shared_key(key));
        matches!(key.and_then(|key| Key::decode(key)), Some(Key::SharedEntry(..)))
    }

    /// Takes the next output. It contains at most one change.
    pub(super) fn pop(&mut self) -> Option<ReplicationOutput> {
        if let ReplicationOutput::Changed { member_id, changes } = self.outputs.front_mut()?
            && 1 < changes.len()
        {
            let member_id = member_id.clone();
            let changes = Vec::from_iter(changes.pop());
            return Some(ReplicationOutput::Changed { member_id, changes });
        }
        self.outputs.pop_front()
    }

    /// Iterates over the keys of `writer`'s journal that have a waiting change.
    pub(super) fn keys(&self, writer: &MemberId) -> impl Iterator<Item = &Blob> {
        let changes = self.outputs.iter().flat_map(move |output| -> &[Change] {
            let ReplicationOutput::Changed { member_id, changes } = output else { return &[] };
            if member_id == writer { changes } else { &[] }
        });
        changes.map(|change| &change.key)
    }
}
