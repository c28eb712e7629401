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
/// `number` is the local id of a process. `rank_inputs` determine the rank of the process in
/// conflicts.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum Effect {
    /// Write an entry to this node's journal, under its encoded key.
    Put { key: Blob, value: Blob },
    /// Delete an entry of this node's journal. The reason is stored with the tombstone.
    Delete { key: Blob, reason: DeletionReason },
    /// Send a message to one incarnation of a node. Later incarnations ignore the message.
    SendToIncarnation { to: MemberId, message: Message },
    /// Like `SendToIncarnation`, but wait until all earlier changes of the store are durable.
    SendWhenStored { to: MemberId, message: Message },
    /// Write the copy of a child's state to the store, or delete the copy if `value` is `None`.
    /// Does nothing if the node has no store.
    StoreCopy { key: ChildKey, value: Option<StoredValue> },
    /// The copies of a child's state are stored. The node checks whether it can now answer the
    /// requests that wait for these copies.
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
    /// A process has lost a conflict and must stop. The process receives `conflict` as its stop
    /// reason.
    Freeze { number: u64, conflict: NameConflict },
    /// The loser of a conflict has stopped, and hands over `state` to the winner.
    Frozen { number: u64, state: Option<Blob> },
    /// The winner of a conflict has merged the loser's state, so the loser is removed. `outcome` is
    /// set if the loser's child ends permanently.
    Release { number: u64, outcome: Option<Outcome> },
    /// The claim of the winner or of the loser has disappeared before the loser's state was merged.
    /// A supervised loser restarts from `state`, and an unsupervised loser ends.
    Resume { number: u64, state: Option<Blob> },
    /// A process has merged the state of a loser. The claim of the process now needs a higher epoch
    /// (run number) than all other claims on the same child.
    Merged { number: u64 },
    /// Delete the journal of a stopped incarnation, because it is no longer needed.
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
