//! How many copies of a child's state the cluster keeps, and when it updates them.

use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Keeps copies of a child's state on other members, so that the state survives one crash at a
/// time.
///
/// After a failover, a move, a failure or a restart, the child's new process starts from the newest
/// copy on the members that are up. A node with persistent storage also writes its copies to disk.
///
/// **Copies are no database.** A frozen node, a network split, or a stop of several nodes can lose
/// the effects of answered messages, also with persistent storage and in an exclusive supervisor.
///
/// Each copy contains the whole state. Before a node starts the child, it asks all members which
/// copies they hold. This query takes one round trip.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Copies {
    /// How many workers (members that run children) keep a copy, besides the child's own node.
    /// Default: 1. If fewer workers are connected to the child's node, each of them keeps a copy.
    pub members: u8,
    /// Determines when the process saves its state.
    pub trigger: CopyTrigger,
}

impl Copies {
    /// Saves the state before each reply, so that the effect of every answered message survives the
    /// crash of one node, while all others are up and connected. Saving adds one round trip to each
    /// call that changes the state.
    pub const BEFORE_EACH_REPLY: Self = Self { members: 1, trigger: CopyTrigger::BeforeEachReply };

    /// Saves the state only when the process requests it.
    pub const ON_REQUEST: Self = Self { members: 1, trigger: CopyTrigger::OnRequest };

    /// Saves the state no later than `interval` after a change. The process replies to calls
    /// without waiting until the copies are stored.
    pub const fn every(interval: Duration) -> Self {
        Self { members: 1, trigger: CopyTrigger::Every(interval) }
    }

    /// Sets how many other members keep a copy of the child's state, in addition to the child's own
    /// node. Only members that run children keep copies. With 0, only the child's own node keeps a
    /// copy.
    #[must_use]
    pub const fn on(self, members: u8) -> Self {
        Self { members, ..self }
    }
}

/// Determines when a process saves its state with [`Command::SaveCopy`](crate::Command::SaveCopy).
/// The code that runs the process must send that command.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub enum CopyTrigger {
    /// The process saves its state explicitly.
    OnRequest,
    /// After handling a message, the process saves its state within this duration.
    Every(Duration),
    /// The process saves its state after each message, and replies only after the copies are
    /// stored.
    BeforeEachReply,
}
