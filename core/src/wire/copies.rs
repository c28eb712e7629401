//! Messages that replicate the saved state of a child to other members.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::types::{Blob, ChildId, Life, MemberKey, Scope, WallTime};

/// Orders the copies of one child's state. The fields are compared from first to last, and the
/// greater version is the newer one. Copies with the same version have the same bytes.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct CopyVersion {
    /// The fencing token of the process that saved the state. A process without a lease uses the
    /// highest token known for its child. `None` if no token is known.
    pub ballot: Option<u64>,
    /// The epoch of the process that saved the state. The epoch is a counter that increases with
    /// each new run of the child.
    pub epoch: u64,
    /// The incarnation of the node that saved the child's state.
    pub writer: MemberKey,
    /// The sequence number of the save. `writer` uses one counter for all its children.
    pub sequence: u64,
}

/// Describes a copy of a child's saved state.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CopyHeader {
    /// The version of the copy.
    pub version: CopyVersion,
    /// The life of the child that saved the state. A later life does not start from the copy.
    pub life: Life,
    /// The time at which the process saved the state.
    pub saved_at: WallTime,
    /// The id under which the receiver requests the chunks of this copy.
    pub number: u64,
    /// The size of the child's saved state.
    pub bytes: u64,
}

/// Identifies a copy of a child's saved state.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CopyId {
    /// The supervisor of the child.
    pub scope: Scope,
    /// The child.
    pub child: ChildId,
    /// The version of the copy.
    pub version: CopyVersion,
}

/// Asks the receiver to keep a copy of a child's saved state.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CopyOffer {
    /// The supervisor of the child.
    pub scope: Scope,
    /// The child.
    pub child: ChildId,
    /// The description of the copy.
    pub header: CopyHeader,
    /// The state, if it is small. The receiver fetches a larger state in chunks.
    pub state: Option<Blob>,
}

/// Asks the receiver which saved states it keeps for the listed children. The sender is about to
/// start these children.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CopyQuery {
    /// The number of the query. Later queries of the sender have higher numbers.
    pub id: u64,
    /// The children.
    pub children: Vec<(Scope, ChildId)>,
}

/// The answer to a [`CopyQuery`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CopyList {
    /// The `id` of the `CopyQuery` that this message answers.
    pub id: u64,
    /// Each child in the query, with the header of the sender's copy of the child's state. The
    /// header is `None` if the sender has no copy.
    pub copies: Vec<((Scope, ChildId), Option<CopyHeader>)>,
}
