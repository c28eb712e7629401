//! Keeps the journal of this node small enough that its peers accept it.
//!
//! | size, in multiples of `journal_bytes_max` | effect |
//! |---|---|
//! | 1 | Requests that add to the journal fail, on this node and on peers that see this size. |
//! | 1.5 | The node claims no more children, and copies no entries of stopped members. |
//! | 1.5 | The node refuses requests of peers that would add to its journal. |
//! | 4 | Peers refuse updates that grow their copy beyond this size, and report that. |
//!
//! However large the journal is, the node still deletes entries and records the status changes of
//! its children.

use crate::api::RequestError;
use crate::node::Node;
use crate::types::limits::ENTRY_OVERHEAD_BYTES;
use crate::types::{Blob, MemberId};
use crate::wire::entry::Key;

/// Returns the bytes that an entry adds to the size of a journal.
pub(super) fn entry_bytes(key: &Blob, value: &Blob) -> usize {
    ENTRY_OVERHEAD_BYTES + key.len() + value.len()
}

impl Node {
    /// Checks that the journal of `writer` is not full, so that a request can add entries.
    pub(super) fn check_room(&self, writer: &MemberId) -> Result<(), RequestError> {
        let max = self.config.journal_limit();
        if self.replication.journal(writer).is_some_and(|journal| max <= journal.size()) {
            return Err(RequestError::JournalFull { node: writer.node().clone(), max });
        }
        Ok(())
    }

    /// Checks that this node's journal is below its size limit, so that a request may add entries.
    ///
    /// # Errors
    ///
    /// Fails with [`RequestError::JournalFull`] otherwise.
    pub fn check_own_room(&self) -> Result<(), RequestError> {
        self.me.as_ref().map_or(Ok(()), |me| self.check_room(me))
    }

    /// Returns whether this node's journal is full and the entries of ended children use at least
    /// an eighth of its size limit. Takes O(n) time for a full journal of n entries.
    pub(super) fn is_full_of_ends(&self) -> bool {
        let Some(me) = self.me.as_ref().filter(|me| self.check_room(me).is_err()) else {
            return false;
        };
        let ends = self.replication.entries(me).filter(|(key, ..)| Key::is_end_key(key));
        let bytes: usize = ends.map(|(key, _, value)| entry_bytes(key, value)).sum();
        self.config.journal_limit() / 8 <= bytes
    }

    /// Returns how many bytes remain until this node's journal reaches 1.5 times its limit.
    pub(super) fn reserve_bytes(&self) -> usize {
        let max = self.config.journal_limit();
        (max + max / 2).saturating_sub(self.replication.own_size())
    }
}
