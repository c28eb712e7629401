//! Keeps the journal of this node small enough that its peers accept it.
//!
//! | size, in multiples of [`Config::journal_bytes_max`] | effect |
//! |---|---|
//! | 1 | Requests that add to the journal fail, on this node and on peers that see this size. |
//! | 1.5 | The node claims no children, adopts no entries, and refuses forwarded additions. |
//! | 2 | Up to this size, peers have room for the journal and for an update of all its entries. |
//! | 4 | Peers refuse further deltas. |
//!
//! The node never refuses a deletion, or a change of the state of a child.

use crate::api::{Config, RequestError};
use crate::node::Node;
use crate::types::MemberId;

/// Returns how many bytes of journals a node accepts from one member.
pub(super) fn quota_bytes(config: &Config) -> usize {
    config.journal_limit().saturating_mul(4)
}

impl Node {
    /// Checks that a request may add to the journal of `writer`.
    pub(super) fn check_room(&self, writer: &MemberId) -> Result<(), RequestError> {
        let max = self.config.journal_limit();
        if self.replication.journal(writer).is_some_and(|journal| max <= journal.size()) {
            return Err(RequestError::JournalFull { node: writer.node().clone(), max });
        }
        Ok(())
    }

    /// Checks that a request may add to the journal of this node.
    pub(super) fn check_own_room(&self) -> Result<(), RequestError> {
        self.me.as_ref().map_or(Ok(()), |me| self.check_room(me))
    }

    /// Returns how many bytes other members may still make this node write.
    pub(super) fn reserve_bytes(&self) -> usize {
        let max = self.config.journal_limit();
        (max + max / 2).saturating_sub(self.replication.own_size())
    }
}
