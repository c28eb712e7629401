//! Why a node stops.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::types::{Incarnation, Time};

/// Why a node has stopped.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum ExitReason {
    /// The node was asked to leave, and has left the cluster.
    #[error("it left the cluster")]
    Left,
    /// A later incarnation of the node has joined. If two programs run under one name, give each
    /// its own.
    #[error("a newer incarnation of the node replaced it")]
    Superseded {
        /// The later incarnation.
        by: Incarnation,
    },
    /// An operator has evicted the node. The node can join again after a restart.
    #[error("an operator evicted it")]
    Evicted,
    /// An operator has set a list of allowed members, and the node is not on it. Add the node to
    /// the list, and restart it.
    #[error("it is not on the list of members")]
    NotListed,
    /// The node could not join the cluster. The node refused a peer or was refused by a peer, and
    /// no other peer admitted the node. Correct the credentials or the setting that the reason
    /// names.
    #[error("it could not join the cluster: {reason}")]
    Refused {
        /// A text that names the peer, gives the cause of the refusal, and says how to solve the
        /// problem.
        reason: String,
    },
    /// The monotonic clock wrapped around, or went back by more than a heartbeat interval. With
    /// voters, the limit is 1 ms. Leases and timeouts cannot rely on such a clock.
    #[error("its monotonic clock jumped from {from} to {to}; use a clock that never goes back")]
    BrokenClock {
        /// The latest valid reading.
        from: Time,
        /// The invalid reading.
        to: Time,
    },
}
