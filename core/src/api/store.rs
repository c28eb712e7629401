//! The records that a node keeps on disk.

use serde::{Deserialize, Serialize};

use crate::types::Blob;

/// The value of a record in the store of a node, see [`Output::Store`](crate::Output::Store).
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct StoredValue {
    /// Data that only the node interprets.
    pub entry: Blob,
    /// If the record is a copy of a process's state, the bytes of that state. Empty in all other
    /// records.
    pub state: Blob,
}
