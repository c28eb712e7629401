//! Protocol versions, and the greeting that identifies a node to its peer's transport.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::types::NodeId;

/// The oldest supported protocol version.
pub const PROTOCOL_MIN: u16 = 4;
/// The newest supported protocol version.
pub const PROTOCOL_MAX: u16 = 4;

/// The protocol versions that a node supports. A session uses the newest version that both of its
/// nodes support.
///
/// The wire format limits a range to four consecutive versions. All versions must be between 1 and
/// 32.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ProtocolRange {
    /// The oldest version.
    pub min: u16,
    /// The newest version.
    pub max: u16,
}

impl ProtocolRange {
    /// The versions that this release supports.
    pub const OURS: Self = Self { min: PROTOCOL_MIN, max: PROTOCOL_MAX };

    /// Returns the highest protocol version that both this node and the peer `node` support.
    /// `theirs` is the peer's range of versions.
    pub(crate) fn agree(self, node: &NodeId, theirs: Self) -> Result<u16, GreetingError> {
        let version = self.max.min(theirs.max);
        if version < self.min.max(theirs.min) {
            let Self { min, max } = theirs;
            return Err(GreetingError::NoCommonVersion { node: node.clone(), min, max });
        }
        Ok(version)
    }
}

/// The first message that each side of a session sends, once the connection is encrypted.
///
/// The greeting lets a transport refuse an incompatible peer before a session starts. The two sides
/// also use the greetings to agree on a protocol version. A transport need not pass that version to
/// its node, because nodes exchange their supported versions again in `Hello`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Greeting {
    /// The cluster that the sender belongs to.
    pub cluster: String,
    /// The node id of the sender.
    pub node: NodeId,
    /// The oldest protocol version that the sender supports.
    pub protocol_min: u16,
    /// The newest protocol version that the sender supports.
    pub protocol_max: u16,
}

impl Greeting {
    /// Creates the greeting of `node` in `cluster`.
    pub fn new(cluster: impl Into<String>, node: NodeId) -> Self {
        let protocol_min = PROTOCOL_MIN;
        let protocol_max = PROTOCOL_MAX;
        Self { cluster: cluster.into(), node, protocol_min, protocol_max }
    }

    /// Returns the newest protocol version that both sides support.
    ///
    /// # Errors
    ///
    /// Fails if the peer belongs to another cluster, has the same name as this node, or supports
    /// none of this node's protocol versions. The caller must then end the session, with the error
    /// as the reason.
    pub fn agree(&self, theirs: &Self) -> Result<u16, GreetingError> {
        if theirs.cluster != self.cluster {
            let ours = self.cluster.clone();
            let theirs = theirs.cluster.clone();
            return Err(GreetingError::ClusterMismatch { ours, theirs });
        }
        if theirs.node == self.node {
            return Err(GreetingError::DuplicateNodeName { node: self.node.clone() });
        }
        self.protocols().agree(&theirs.node, theirs.protocols())
    }

    const fn protocols(&self) -> ProtocolRange {
        ProtocolRange { min: self.protocol_min, max: self.protocol_max }
    }
}

/// The reason why a session was refused.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum GreetingError {
    /// The peer belongs to another cluster. Correct the peer's address or the cluster name.
    #[error("the peer belongs to cluster {theirs:?}, not {ours:?}")]
    ClusterMismatch {
        /// The name of this node's cluster.
        ours: String,
        /// The name of the cluster in the peer's greeting.
        theirs: String,
    },
    /// The peer has the same name as this node, or this node has dialled itself. Names must be
    /// unique.
    #[error("the peer and this node are both named {node}; give every node a name of its own")]
    DuplicateNodeName {
        /// The name in the peer's greeting.
        node: NodeId,
    },
    /// The nodes have no protocol version in common. Upgrade the older node.
    #[error(
        "node {node} supports protocols {min} to {max}, this node {PROTOCOL_MIN} to \
         {PROTOCOL_MAX}; upgrade the older node"
    )]
    NoCommonVersion {
        /// The name in the peer's greeting.
        node: NodeId,
        /// The oldest version that the peer supports.
        min: u16,
        /// The newest version that the peer supports.
        max: u16,
    },
}
