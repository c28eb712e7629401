//! Effects that the inner state machines request from the node.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use crate::api::{Event, NameConflict, Output, StoredValue};
use crate::spec::Outcome;
use crate::types::{Blob, ChildKey, MemberId};
use crate::wire::entry::{DeletionReason, Entry, Key, RankInputs};
use crate::wire::message::Message;

/// An effect that an inner state machine requests. [`Node`](crate::Node) carries out effects in
/// order.
///
/// `number` is the local id of a process. `rank_inputs` decide which process wins a conflict over a
/// child or name.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum Effect {
    /// Write an entry to this node's journal. `key` is already encoded.
    Put { key: Blob, value: Blob },
    /// Delete an entry of this node's journal. The reason is stored with the tombstone.
    Delete { key: Blob, reason: DeletionReason },
    /// Send a message to one incarnation of a node. Later incarnations ignore the message.
    SendToIncarnation { to: MemberId, message: Message },
    /// Like `SendToIncarnation`, but wait until all earlier writes to this node's persistent store
    /// are durable.
    SendWhenStored { to: MemberId, message: Message },
    /// Write the copy of a child's state to the store, or delete the copy if `value` is `None`.
    /// Does nothing if the node has no store.
    StoreCopy { key: ChildKey, value: Option<StoredValue> },
    /// All nodes that must keep a copy of a child's saved state have confirmed their copy. This
    /// node answers the requests that wait for this confirmation.
    Copied { key: ChildKey },
    /// Pass an output to the caller of the node, unchanged.
    Emit(Output),
    /// The process of a child is starting, and can now join groups.
    Starting { number: u64, rank_inputs: RankInputs },
    /// The process of a child is running.
    Running { number: u64 },
    /// A process has stopped. The node releases the process's names, group memberships and pending
    /// requests.
    Removed { number: u64 },
    /// A process has lost a name conflict and must stop. `conflict` is its stop reason.
    Freeze { number: u64, conflict: NameConflict },
    /// The loser of a conflict has stopped, and hands over `state` to the winner.
    Frozen { number: u64, state: Option<Blob> },
    /// The winner of a conflict has merged the loser's state, so the node removes the losing
    /// process. `outcome` is set if the child that this process ran also ends permanently.
    Release { number: u64, outcome: Option<Outcome> },
    /// A conflict between two processes ended before the winner merged the loser's state, because
    /// one of them no longer claims the child or name. The loser has already stopped. It restarts
    /// from `state`, or ends if it is unsupervised.
    Resume { number: u64, state: Option<Blob> },
    /// The process `number` has won a conflict and merged the loser's state. The winner gets a
    /// higher epoch (run number) than all other processes that run the same child.
    Merged { number: u64 },
    /// Delete this node's copy of a stopped incarnation's journal.
    DeleteJournal { member_id: MemberId },
    /// The child of the process `number` has exceeded its restart budget on this node, and must
    /// move to another node. `failures` is the number of recent failures, and `reason` describes
    /// the last one.
    GiveUp { number: u64, failures: u32, reason: String },
}

impl Effect {
    pub(crate) fn put(key: &Key, entry: &impl Entry) -> Self {
        Self::Put { key: key.encode(), value: entry.encode() }
    }

    pub(crate) fn delete(key: &Key, reason: DeletionReason) -> Self {
        Self::Delete { key: key.encode(), reason }
    }

    pub(crate) fn event(event: Event) -> Self {
        Self::Emit(Output::Event(event))
    }
}
