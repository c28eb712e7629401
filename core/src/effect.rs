//! Effects: actions that the components of a node, such as the supervisor, ask the node to perform.

use alloc::string::String;
use alloc::vec::Vec;

use crate::api::{Event, NameConflict, Output};
use crate::resolution::Standing;
use crate::types::{Blob, ChildKey, Generation, MemberId, Name, Scope};
use crate::wire::entry::{DeletionReason, Entry, Key, RankInputs};
use crate::wire::message::{ChunkId, Message};

/// An action that a component of the node, such as the supervisor, requests. [`Node`](crate::Node)
/// carries out effects in order.
///
/// In the variants, the field `number` is the local id of a process. The field `rank_inputs`
/// decides which process wins a conflict over a child or name.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Effect {
    /// Write an entry to this node's journal. `key` is already encoded.
    Put { key: Blob, value: Blob },
    /// Delete an entry of this node's journal. The reason is stored with the tombstone.
    Delete { key: Blob, reason: DeletionReason },
    /// Write all that this node knows to have ended to its journal, if anything is missing there.
    WriteRanges,
    /// Send a message to one incarnation of a node. Later incarnations ignore the message.
    SendToIncarnation { to: MemberId, message: Message },
    /// Ask the member `from` for a chunk of a state. The request names this node's last write.
    RequestChunk { from: MemberId, id: ChunkId },
    /// Pass an output to the caller of the node, unchanged.
    Emit(Output),
    /// The process of a child is starting, and can now join groups.
    Starting { number: u64, rank_inputs: RankInputs },
    /// The standing of the process `number` has risen, and its names must show that too.
    Standing { number: u64, standing: Standing },
    /// Restart the process `number`, because a loser has changed the data that it caches.
    Reload { number: u64 },
    /// The process of a child is running.
    Running { number: u64 },
    /// The process `number` of the child `key` has ended. The names and groups in `keep` wait for
    /// the next process, so the following [`Effect::Removed`] does not release them.
    KeepNames { key: ChildKey, number: u64, generation: Generation, keep: Keep },
    /// This node has taken over the state of the child `key`, which has no node. Keep the names and
    /// groups that wait for that child too, as the ended process with this rank.
    HoldNames { key: ChildKey, rank_inputs: RankInputs, generation: Generation },
    /// A process has stopped. The node releases the process's names, group memberships and pending
    /// requests.
    Removed { number: u64 },
    /// A process has lost a conflict over a child or name, and must stop. `conflict` is the reason
    /// for the stop.
    Freeze { number: u64, conflict: NameConflict },
    /// The loser of a conflict has stopped, and hands over `state` to the winner.
    Frozen { number: u64, state: Option<Blob> },
    /// The names and groups of the stopped loser `number` are on their way to the winner, so they
    /// must not change any more.
    SealNames { number: u64 },
    /// Give the process `number` the names and groups of a loser. `entries` are the encoded keys
    /// and values from the loser's journal.
    TakeNames { number: u64, entries: Vec<(Blob, Blob)> },
    /// Give the running process `number` the state of an earlier process of its child.
    MergeLateState { number: u64, state: Blob },
    /// The process `number` has answered an [`Effect::MergeLateState`].
    LateStateMerged { number: u64, is_merged: bool },
    /// Copy the record of the last run of the child `key` from the journal of a stopped `writer`.
    AdoptLastRun { key: ChildKey, writer: MemberId },
    /// The winner of a conflict, on the member `heir`, has dealt with the loser's state. The node
    /// removes the losing process.
    Release { number: u64, heir: MemberId },
    /// Restart the stopped process `number` from its state, or end it if it is unsupervised. The
    /// process lost a conflict over a child or name. The winner or the loser then dropped its
    /// claim, so the winner did not merge that state.
    Resume { number: u64 },
    /// The process `number` has lost a name to another child or process, and goes on without it.
    LoseName { number: u64, scope: Scope, name: Name },
    /// Keep the child `key` alive, because its process here outlives the end of another one.
    Outlive { key: ChildKey },
    /// The child has no active generation any more. A start request that waits for it creates it
    /// again.
    Ended { key: ChildKey },
    /// The process `number` has won a conflict and merged the loser's state. The winner gets a
    /// higher epoch (run number) than all other processes that run the same child.
    Merged { number: u64 },
    /// Delete this node's copy of a stopped incarnation's journal.
    DeleteJournal { member_id: MemberId },
    /// The child that runs as process `number` has exceeded its restart budget on this node, and
    /// must move to another node. `failures` is the number of recent failures, and `reason`
    /// describes the last one.
    GiveUp { number: u64, failures: u32, reason: String },
}

/// Which names and groups of an ended process stay in place for the next process of its child.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Keep {
    /// Those that the process has taken for itself.
    pub(crate) taken: bool,
    /// Those that were given to the child.
    pub(crate) given: bool,
}

impl Keep {
    pub(crate) const ALL: Self = Self { taken: true, given: true };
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
