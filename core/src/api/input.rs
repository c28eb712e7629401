//! The inputs of a node.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::transport::RejectionKind;
use crate::crdt::CausalToken;
use crate::placement::Cordon;
use crate::resolution::Precedence;
use crate::spec::{ChildSpec, Fitness, VoterChange};
use crate::types::{Address, Blob, ChildId, Name, NodeId, ProcessId, Scope, WallTime};
use crate::wire::message::Envelope;

/// An input of a [`Node`](crate::Node).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Input {
    /// A session with `peer` is open. The transport has authenticated the peer.
    Connected {
        /// The name of the node at the other end.
        peer: NodeId,
    },
    /// The session with `peer` has ended.
    Disconnected {
        /// The name of the node at the other end.
        peer: NodeId,
    },
    /// A connection to `address` was refused, because no process listens there.
    Refused {
        /// The address as [`Output::Dial`](crate::Output::Dial) gave it.
        address: Address,
    },
    /// A connection to `address` has led to this node itself.
    OwnAddress {
        /// The address as [`Output::Dial`](crate::Output::Dial) gave it.
        address: Address,
    },
    /// The handshake with the peer at `address` failed, for example because the peer belongs to
    /// another cluster.
    Rejected {
        /// The address as [`Output::Dial`](crate::Output::Dial) gave it.
        address: Address,
        /// The machine-readable kind of failure.
        kind: RejectionKind,
        /// Why the handshake failed, and how to solve the problem.
        reason: String,
    },
    /// A well-formed message of a peer has arrived.
    Message {
        /// The sender, as authenticated by the transport.
        from: NodeId,
        /// The decoded message, with the incarnation of its sender.
        envelope: Envelope,
    },
    /// A request of a user. The node answers with exactly one
    /// [`Output::Reply`](crate::Output::Reply), at the latest after `timeout`. The reply has the id
    /// of the request.
    Request {
        /// The id of the request. The caller must choose a new id for each request.
        request_id: u64,
        /// How long the request may take, from the time of this input.
        timeout: Duration,
        /// What the user asks for.
        command: Command,
    },
    /// An event of a process on this node.
    Process {
        /// Local id of the process.
        number: u64,
        /// What has happened to the process.
        event: ProcessEvent,
    },
    /// A reading of the wall clock.
    WallTime(WallTime),
    /// No more inputs are ready. The node sends the messages that it has batched.
    Flush,
    /// Only time has passed. The node handles expired timers.
    Tick,
    /// The result of an [`Output::Merge`](crate::Output::Merge).
    Merged {
        /// Local id of the process that got the state.
        number: u64,
        /// Whether the process has taken the state. If not, the node reports it as lost.
        is_merged: bool,
    },
    /// The result of an [`Output::Persist`](crate::Output::Persist).
    Persisted {
        /// The `number` from the `Output::Persist` that this input answers.
        number: u64,
        /// Whether the record from the `Output::Persist` is stored durably.
        is_stored: bool,
    },
    /// The new seed addresses, which replace all earlier ones. The node dials the seeds to which it
    /// has no session.
    Seeds(Vec<Address>),
    /// Like [`Seeds`](Self::Seeds), while a source of addresses has not answered yet. A node that
    /// waits for its discovery does not take these seeds for all that there are.
    SomeSeeds(Vec<Address>),
    /// The new address of this node, which replaces [`Config::address`](crate::Config::address).
    /// The node tells all members, and they dial this address from then on.
    Address(Address),
    /// Sets whether a leaving node waits after it has handed over its children, and before it
    /// announces its departure. Peers close their sessions when they learn of the departure, so
    /// open calls must end first. See [`Node::held_leave`](crate::Node::held_leave). Default:
    /// `false`.
    ///
    /// Each `true` also restarts the timeout of a leave. Repeat it when a stopping process has made
    /// progress.
    HoldLeave(bool),
    /// The kinds for which this node is not fit. They replace all earlier ones.
    Fitness(Vec<(String, Fitness)>),
    /// The session that has just started runs through another member.
    /// [`Node::links`](crate::Node::links) then shows the link as broken.
    Relayed {
        /// The node at the other end.
        peer: NodeId,
    },
    /// How long the oldest message of a peer has waited in the queue of the caller. The value holds
    /// until the next one. Default: zero. A caller without such a queue does not need this input.
    ///
    /// A heartbeat or an answer that the node misses may be in that queue. So the node adds the lag
    /// to its failure timeout, and waits for twice the lag before it repeats a request.
    ///
    /// The node limits the lag to ten failure timeouts, and to the excess of
    /// [`Config::forget_after`](crate::Config::forget_after) over its minimum.
    Lag(Duration),
    /// Replaces [`Config::affinities`](crate::Config::affinities). Running children follow at the
    /// next change of the members.
    Affinities(Vec<u32>),
    /// What the running process of a child has done. A node works without these notes, but then
    /// cannot tell which copy of a child is in use.
    Note {
        /// Local id of the process.
        number: u64,
        /// What the process has done.
        note: ProcessNote,
    },
}

/// What a node cannot see of a process by itself.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ProcessNote {
    /// The process has changed its state for another caller. Timers and publications don't count.
    /// Among copies of its child, one that has served on the side of the majority wins.
    ///
    /// Report the first such change of a process, and its first since each new value of
    /// [`Node::apart_since`](crate::Node::apart_since). A process that can merge need not report.
    Served,
    /// The process has no state, but has changed data that it caches. Another copy of its child
    /// therefore restarts if it wins, and loads the data again. Report this before the end.
    WroteThrough,
    /// The process cannot encode its state, so it ignores the stop for a
    /// [move](crate::StopReason::Moving) without a grace period. If the child cannot stay, the node
    /// stops it again.
    Stays,
}

/// A request of a user. The reply reflects only what this node knows.
///
/// A field `scope` is the supervisor of a child, the registry of a name or of metadata, or the
/// namespace of a group.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Start a child, and keep it running on some member of the cluster. The node replies when the
    /// child has started. The start succeeds however soon the process then finishes or fails.
    ///
    /// The command is idempotent for a child with a [name](ChildSpec::name). If the child exists,
    /// the reply returns it, and only the kind of `spec` matters. If the child has ended, the
    /// command creates it again, with the same id and nothing else of its earlier
    /// [generation](crate::Generation).
    ///
    /// Several nodes can create a named child at the same time. It is still one child. The conflict
    /// rule chooses the specification for its later processes.
    Start {
        /// The supervisor of the child.
        scope: Scope,
        /// What to run, where it may run, and when to restart it.
        spec: ChildSpec,
    },
    /// Replace the process of a child, and reset the child's restart budget. If the child is
    /// waiting out a restart delay, the child starts immediately.
    Restart {
        /// The supervisor of the child.
        scope: Scope,
        /// The id that the start of the child returned.
        child: ChildId,
    },
    /// Allow a child to start again on the nodes that have given it up.
    Release {
        /// The supervisor of the child.
        scope: Scope,
        /// The id that the start of the child returned.
        child: ChildId,
    },
    /// Change the voter set. The node replies when the change is decided, or at the deadline.
    ChangeVoters {
        /// How the next voter set differs from the current one.
        change: VoterChange,
    },
    /// Pause or resume the rebalancing of a supervisor's children, on all nodes.
    PauseMoves {
        /// The supervisor of the children.
        scope: Scope,
        /// `true` pauses, and `false` resumes.
        is_paused: bool,
    },
    /// End a child. Only another [`Start`](Self::Start) of its name creates it again. That includes
    /// a start on another node that has not reached this node yet.
    Terminate {
        /// The supervisor of the child.
        scope: Scope,
        /// The id that the start of the child returned.
        child: ChildId,
    },
    /// Assign an id to an unsupervised process on this node.
    Spawn {
        /// Bytes that a custom conflict rule can compare to choose the winner of two conflicting
        /// processes. The bytes do not change while the process runs.
        precedence: Precedence,
    },
    /// Register a name for a process, and store `value` with the name. The name moves with the
    /// child of the process, but a restart or a crash ends it.
    Register {
        /// The registry that holds the entry.
        scope: Scope,
        /// The name, which is unique within the registry.
        name: Name,
        /// The process to register. It can run on any node.
        process: ProcessId,
        /// The bytes that lookups of the name return from now on.
        value: Blob,
        /// How many members must hold the write before the node replies.
        replicas: Replicas,
    },
    /// Unregister a name of a process.
    Unregister {
        /// The registry that holds the entry.
        scope: Scope,
        /// The name, which is unique within the registry.
        name: Name,
        /// The process that holds the name. The request fails if this process is not the holder.
        process: ProcessId,
    },
    /// Replace the value stored with a name, if the current value equals `expected`.
    Update {
        /// The registry that holds the entry.
        scope: Scope,
        /// The name, which is unique within the registry.
        name: Name,
        /// The process, which must hold the name.
        process: ProcessId,
        /// The value that the caller has last read.
        expected: Blob,
        /// The bytes that lookups of the name return from now on.
        value: Blob,
    },
    /// Add a process to a group. If the process is already in the group, replace its metadata.
    JoinGroup {
        /// The namespace of the group.
        scope: Scope,
        /// The name of the group.
        group: Name,
        /// The process that joins the group. It can run on any node.
        process: ProcessId,
        /// Bytes to store with the process's entry in the group.
        metadata: Blob,
        /// How many members must hold the write before the node replies.
        replicas: Replicas,
    },
    /// End the membership of a process in a group.
    LeaveGroup {
        /// The namespace of the group.
        scope: Scope,
        /// The name of the group.
        group: Name,
        /// The process, which must be a member of the group.
        process: ProcessId,
    },
    /// Wait until this node has received all writes that `token` identifies.
    CatchUp {
        /// The token that an earlier write returned, on any node.
        token: CausalToken,
    },
    /// Leave the cluster. Other members take over the children of this node, with their states.
    ///
    /// The timeout restarts whenever a child has moved or a part of a state was sent. At the
    /// timeout the node stops, and reports each state that it has not handed over.
    Leave,
    /// Wait until more than half of the members are up and have finished joining. If `SetMembers`
    /// has set a member list, only the listed nodes count. Otherwise, all members count, up or
    /// down, [except clients](crate::Role::counts).
    AwaitMajority,
    /// Wait until all live members have the same state, and no work is in progress.
    Converged,
    /// Write or delete metadata of a registry.
    WriteMeta {
        /// The registry that holds the entry.
        scope: Scope,
        /// The key, which is unique within the registry's metadata.
        key: Name,
        /// The new value, or `None` to delete the current value.
        value: Option<Blob>,
        /// How many members must hold the write before the node replies.
        replicas: Replicas,
    },
    /// Set the list of nodes that may be members. Members that are not listed leave. The list
    /// must keep a live member, and joins no node.
    SetMembers {
        /// The nodes that may be members. `None` allows all nodes.
        members: Option<BTreeSet<NodeId>>,
        /// Whether the list can name nodes that are not members yet.
        in_advance: bool,
        /// How many members must hold the write before the node replies.
        replicas: Replicas,
    },
    /// Remove a member. The node can join again as a new incarnation.
    Evict {
        /// The name of the member, which can be this node.
        node: NodeId,
        /// Whether to remove the member immediately. With `false`, a member that is up hands over
        /// its children first.
        at_once: bool,
    },
    /// Restrict the placement of children on a node.
    SetCordon {
        /// The name of the member, which can be this node.
        node: NodeId,
        /// The restriction on placing children on the node. `None` removes the restriction.
        cordon: Option<Cordon>,
    },
    /// Upgrade `percent` percent of the children of `kind` to [newer
    /// code](crate::Config::versions). The other children run the old code. A child may use
    /// the other version if no member with the intended version can run it.
    SetRollout {
        /// The kind, as specifications of children name it.
        kind: Name,
        /// The percentage of children to upgrade, at most 100. `None` lets every child run either
        /// the old or the newer code.
        percent: Option<u8>,
    },
    /// Dial running nodes, and merge their clusters with that of this node. The node replies with
    /// its next heartbeat after each of them has failed, or is ready and knows all the others.
    Join {
        /// The name and the address of each node. If a name repeats, its last address counts.
        nodes: Vec<(NodeId, Address)>,
    },
    /// Replace the arguments of an existing child, from its next start. The running process is not
    /// affected. The node replies once all members that are up have the new arguments.
    ReplaceArgs {
        /// The supervisor of the child.
        scope: Scope,
        /// The id that the start of the child returned.
        child: ChildId,
        /// The kind that the arguments are meant for. A child of another kind is not found.
        kind: String,
        /// The encoded arguments.
        args: Blob,
    },
    /// Wait until other members hold everything that this node has written so far.
    Replicate {
        /// How many members must hold the writes before the node replies.
        replicas: Replicas,
    },
    /// Like [`Register`](Self::Register), but the name lasts as long as the child of the process,
    /// through restarts and crashes. Use it unless the process takes the name for itself.
    GiveName {
        /// The registry that holds the entry.
        scope: Scope,
        /// The name, which is unique within the registry.
        name: Name,
        /// The current process of the child. An unsupervised process keeps the name until it ends.
        process: ProcessId,
        /// The bytes that lookups of the name return from now on.
        value: Blob,
        /// How many members must hold the write before the node replies.
        replicas: Replicas,
    },
    /// Like [`JoinGroup`](Self::JoinGroup), but the membership lasts as long as the child of the
    /// process, through restarts and crashes.
    GiveGroup {
        /// The namespace of the group.
        scope: Scope,
        /// The name of the group.
        group: Name,
        /// The current process of the child. An unsupervised process is a member until it ends.
        process: ProcessId,
        /// Bytes to store with the process's entry in the group.
        metadata: Blob,
        /// How many members must hold the write before the node replies.
        replicas: Replicas,
    },
    /// Like [`ReplaceArgs`](Self::ReplaceArgs), but replace the settings too. They apply at once,
    /// and a child whose node no longer meets its requirements moves with its state.
    ReplaceSpec {
        /// The supervisor of the child.
        scope: Scope,
        /// The id that the start of the child returned.
        child: ChildId,
        /// The new arguments and settings. A child of another kind is not found. The child keeps
        /// its name, its parent and its precedence.
        spec: ChildSpec,
    },
    /// Move a child with its state, and prefer that node for it from now on. The child still fails
    /// over. The node replies when the child runs there.
    MoveChild {
        /// The supervisor of the child.
        scope: Scope,
        /// The id that the start of the child returned.
        child: ChildId,
        /// The name of the member. `None` leaves the choice to the child's placement again.
        to: Option<NodeId>,
    },
    /// Wait until this node has received all that its connected members have written so far.
    CatchUpWithPeers,
}

/// How many members must store a change before the node replies.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Replicas {
    /// Only this node must store the change. If a client makes a change that outlives its
    /// processes, such as to metadata, one member that is not a client must store it too.
    #[default]
    One,
    /// This node and one other member must store the change.
    Two,
    /// More than half of the members must store the change. Members with the client role are not
    /// [counted](crate::Role::counts). A member that is down is counted until the cluster
    /// [forgets](crate::Config::forget_after) it.
    Majority,
    /// All members must store the change. Members with the client role are not
    /// [counted](crate::Role::counts). A member that is down is counted until the cluster
    /// [forgets](crate::Config::forget_after) it.
    All,
    /// All members that this node sees up must store the change, including clients.
    Up,
}

/// The recipient of a message.
#[derive(Clone, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub enum Target {
    /// The process with this id. A restarted process has another id.
    Process(ProcessId),
    /// The process that holds a name.
    Name(Scope, Name),
    /// The process that runs a child.
    Child(Scope, ChildId),
}

/// An event of a process on this node.
///
/// For each [`Output::Start`](crate::Output::Start), the caller of `Node::handle` must report
/// exactly one of `Started`, `StartFailed` and `Ignored`. If the process is told to stop before it
/// has started, the caller must report `Stopped` instead. After `Started`, the caller must report
/// exactly one of `Exited` and `Stopped`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum ProcessEvent {
    /// The process runs.
    Started,
    /// The process failed to start. None of its code is still running.
    StartFailed {
        /// The error, panic or timeout of the start function.
        reason: String,
    },
    /// The child's start function declined to start a process. The child ends and is not restarted,
    /// even if it is [permanent](crate::Restart::Permanent).
    Ignored,
    /// The process ended by itself, and not because it was told to stop. Report this also for a
    /// task that runs to its end during a planned move, so that the next node does not repeat it.
    Exited {
        /// The error; `None` if the process ended normally.
        failure: Option<String>,
    },
    /// The process was told to stop and has ended, or was stopped by force after its grace period.
    Stopped {
        /// The final state of the process. If the child moves to another node, the child's next
        /// process receives the state. If the process lost a conflict, the winner receives the
        /// state. It also survives the loss of a quorum or a lease, if no other node runs the child
        /// meanwhile. After any other stop, the node ignores the state.
        state: Option<Blob>,
        /// Whether the process had a state, but failed or outlasted its grace period before it
        /// handed that state over. If another process was to receive the state, the node reports
        /// [`Event::StateLost`](crate::Event::StateLost). If only a part is lost, such as unread
        /// messages, `state` has the rest.
        is_state_lost: bool,
    },
}

/// The id of a call to a process on this node: the local id of the process, and the number of the
/// call.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct CallId(pub u64, pub u64);

/// Truncates a failure message to fit into a journal entry and a frame.
pub(crate) fn shorten_failure(reason: &str) -> String {
    reason.chars().take(crate::types::limits::FAILURE_CHARS_MAX).collect()
}
