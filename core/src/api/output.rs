//! Outputs of a node.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::error::{
    ChangeVotersError, ChildError, EvictError, JoinError, LeaveError, RequestError,
    StartChildError, WaitError, WriteError,
};
use crate::api::event::Event;
use crate::api::exit::ExitReason;
use crate::api::start::Start;
use crate::crdt::CausalToken;
use crate::ring::Weight;
use crate::spec::Restart;
use crate::spec::{Fitness, VoterRecord, VoterSet};
use crate::types::{
    Address, Blob, ChildId, Generation, Incarnation, Labels, Name, Namespace, NodeId, ProcessId,
    Role, Scope, Time,
};
use crate::wire::entry::{DeletionReason, MethodHash};
use crate::wire::message::{ClaimKey, Envelope};

/// An output of a [`Node`](crate::Node). The caller must carry out all outputs, in order.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[must_use]
pub enum Output {
    /// Send `envelope` to a peer. [`Transport`](crate::transport::Transport) states the contract.
    Send {
        /// The name of the receiving node.
        to: NodeId,
        /// The message, which is not encoded yet.
        envelope: Envelope,
    },
    /// Dial `address` until a session is open, or until [`Output::HangUp`].
    Dial {
        /// Where a seed or a member listens.
        address: Address,
    },
    /// Stop dialling `address`.
    HangUp {
        /// The address as [`Output::Dial`] gave it.
        address: Address,
    },
    /// End the session with `peer`, because the peer is silent or was refused by this node.
    Disconnect {
        /// The name of the node at the other end.
        peer: NodeId,
    },
    /// Start a process.
    Start(Start),
    /// Tell a process to stop for `reason`. A second `Stop` for the same process can set or shorten
    /// its grace period.
    ///
    /// A process may postpone a planned move and keep serving. The node repeats the `Stop` when the
    /// move becomes urgent, and the process must then take no new work.
    Stop {
        /// Local id of the process.
        number: u64,
        /// Why the process must stop.
        reason: StopReason,
        /// How long the process may take to stop by itself, before it must be stopped by force.
        /// `None` in a [planned move](StopReason::is_planned_move), which lets the process finish
        /// its current work however long that takes.
        grace: Option<Duration>,
    },
    /// Extend the leases of all processes on this node, except the processes listed in `except`. A
    /// lease that has already expired is not extended.
    Renew {
        /// New expiry time of the leases, on the monotonic clock of this node.
        until: Time,
        /// Local ids of the processes to skip. Their leases must not be extended.
        except: Vec<u64>,
    },
    /// Store `record` in place of the previous record. The record contains this node's votes on
    /// changes of the voter set. Report the result with
    /// [`Input::Persisted`](crate::Input::Persisted). When the node restarts, pass the stored
    /// record in [`Config::voter_store`](crate::Config).
    Persist {
        /// Id of this output. Pass the same id in [`Input::Persisted`](crate::Input::Persisted).
        number: u64,
        /// The whole record, which must survive a crash.
        record: VoterRecord,
    },
    /// Give a running process the final state of another process. This happens when the other
    /// process has lost a conflict. It also happens when the state of an earlier process of the
    /// same child arrives late.
    ///
    /// Answer with [`Input::Merged`](crate::Input::Merged), unless the process ends first. The
    /// loser keeps its state until then, and the process gets no further state.
    Merge {
        /// Local id of the running process.
        number: u64,
        /// The bytes that the other process handed over.
        state: Blob,
    },
    /// Answer a request.
    Reply {
        /// The id from [`Input::Request`](crate::Input::Request).
        request_id: u64,
        /// The result of the command.
        reply: Reply,
    },
    /// Update the local tables in which users look up names and members.
    View(ViewChange),
    /// Publish an event.
    Event(Event),
    /// The node has stopped. Stop all processes of the node, and pass no more inputs to it.
    Exit(ExitReason),
    /// This node has taken over the state of a child that no node can start, and keeps it unread.
    /// Needs no action. [`Event::StateMoved`] or [`Event::StateLost`] tells what becomes of it.
    Keep {
        /// The child to which the state belongs.
        child: ChildId,
        /// The final state of its last process.
        state: Blob,
    },
    /// A request has changed the settings that a process has got in its [`Start`].
    Revise {
        /// Local id of the process.
        number: u64,
        /// The new restart policy of its child.
        restart: Restart,
        /// The new grace period of its child.
        grace: Duration,
    },
}

/// Why a process is told to stop.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StopReason {
    /// The child has ended, for example because a user terminated it.
    Terminated,
    /// The node leaves the cluster. The child continues on another node, with its state.
    Leaving,
    /// The child restarts, because a user requested it.
    Restarting,
    /// Rebalancing, a drain or a rollout moves the child and its state to another node.
    Moving,
    /// A child of this process has failed too often and is no longer restarted. The failure
    /// [escalates](crate::ChildSpec::escalates), so this process fails too.
    Escalated,
    /// The process lost a conflict with another process that runs the same child or claims the same
    /// name. The winner receives the state of this process. But a named child that loses a name to
    /// a different child keeps its state, and resumes without that name.
    ///
    /// If the winner ends before it has merged the state, the loser resumes from that state. The
    /// winner also gets the loser's names and groups, except for a name that either side has
    /// unregistered.
    Conflict(NameConflict),
    /// The node has stopped, or has restarted as a new incarnation.
    NodeDown,
    /// The lease that the process ran under has expired. The process stops at once: its future is
    /// not polled again.
    LeaseExpired,
    /// The process's child requires a quorum ([`Mode`](crate::Mode)), and the node has none.
    /// Another node may take over the child.
    NoQuorum,
    /// The process has decided to end. Only its own shell gives this reason, never the node.
    Finished,
}

impl StopReason {
    /// Returns whether the process stops only so that its child can continue on another node.
    pub const fn is_planned_move(&self) -> bool {
        matches!(self, Self::Leaving | Self::Moving)
    }

    /// Returns whether the stopping process receives no further messages. This is the case if the
    /// process may have lost its child or one of its names to another process.
    pub const fn rejects_messages(&self) -> bool {
        matches!(self, Self::Conflict(_) | Self::NoQuorum)
    }
}

/// The conflict that a process has lost.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct NameConflict {
    /// The subject of the conflict: a name that both processes claim, or a child that both
    /// processes run.
    pub claim_key: ClaimKey,
    /// The winning process.
    pub winner: ProcessId,
}

/// The answer to a request.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// Answers [`Command::Start`](crate::Command::Start).
    Start(Result<StartedChild, StartChildError>),
    /// Answers [`Command::Restart`](crate::Command::Restart) with the child's new process.
    Restart(Result<ProcessId, ChildError>),
    /// Answers [`Command::Release`](crate::Command::Release).
    Release(Result<CausalToken, ChildError>),
    /// Answers [`Command::ChangeVoters`](crate::Command::ChangeVoters) with the new voter set.
    ChangeVoters(Result<VoterSet, ChangeVotersError>),
    /// Answers [`Command::PauseMoves`](crate::Command::PauseMoves), once this node has written the
    /// change.
    PauseMoves(Result<CausalToken, RequestError>),
    /// Answers [`Command::AwaitMajority`](crate::Command::AwaitMajority).
    AwaitMajority(Result<(), WaitError>),
    /// Answers [`Command::Terminate`](crate::Command::Terminate).
    Terminate(Result<CausalToken, ChildError>),
    /// Answers [`Command::Spawn`](crate::Command::Spawn).
    Spawn(Result<ProcessId, RequestError>),
    /// Answers [`Command::Register`](crate::Command::Register),
    /// [`Command::GiveName`](crate::Command::GiveName),
    /// [`Command::GiveGroup`](crate::Command::GiveGroup),
    /// [`Command::Unregister`](crate::Command::Unregister),
    /// [`Command::Update`](crate::Command::Update),
    /// [`Command::JoinGroup`](crate::Command::JoinGroup),
    /// [`Command::LeaveGroup`](crate::Command::LeaveGroup),
    /// [`Command::WriteMeta`](crate::Command::WriteMeta),
    /// [`Command::ReplaceArgs`](crate::Command::ReplaceArgs),
    /// [`Command::ReplaceSpec`](crate::Command::ReplaceSpec),
    /// [`Command::Replicate`](crate::Command::Replicate),
    /// [`Command::SetCordon`](crate::Command::SetCordon),
    /// [`Command::SetRollout`](crate::Command::SetRollout) and
    /// [`Command::SetMembers`](crate::Command::SetMembers).
    Write(Result<CausalToken, WriteError>),
    /// Answers [`Command::CatchUp`](crate::Command::CatchUp) and
    /// [`Command::CatchUpWithPeers`](crate::Command::CatchUpWithPeers).
    CatchUp(Result<(), WaitError>),
    /// Answers [`Command::Leave`](crate::Command::Leave).
    Leave(Result<(), LeaveError>),
    /// Answers [`Command::Converged`](crate::Command::Converged).
    Converged(Result<(), WaitError>),
    /// Answers [`Command::Evict`](crate::Command::Evict).
    Evict(Result<(), EvictError>),
    /// Answers [`Command::Join`](crate::Command::Join).
    Join(Result<(), JoinError>),
    /// Answers any command if the node has stopped, or if the id of the request is in use.
    Refused(RequestError),
    /// Answers [`Command::MoveChild`](crate::Command::MoveChild).
    Move(Result<CausalToken, ChildError>),
}

/// How many nodes and group members a message was sent to.
///
/// Sending does not guarantee delivery. A group member misses the message if the session with the
/// member's node breaks, or if the member's mailbox is full. A group member also misses the message
/// if it has just stopped or left the group. A group member rejects the message if the sender
/// expects another kind of process. A node that drops the message reports
/// [`Event::MessageDropped`]. A new group member can miss the message if the sending node does not
/// know that member yet.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Published {
    /// Number of nodes that the message was sent to, including this node if it runs a process in
    /// the group.
    pub nodes: usize,
    /// Number of known group members on the nodes that the message was sent to.
    pub members: usize,
    /// Number of known group members that missed the message. Either this node has no session with
    /// their node, or the queue to their node is full.
    pub unreachable: usize,
}

/// A child that has started. A short process may already have exited.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct StartedChild {
    /// Id of the child, which never changes.
    pub child: ChildId,
    /// The generation of the child that `process` runs.
    pub generation: Generation,
    /// The process that has started.
    pub process: ProcessId,
    /// Whether another live member also had a copy of the child's specification at the time of the
    /// reply. Without a second copy, the child can be lost if this node fails.
    pub replicated: bool,
    /// Whether another request has created the child. `false` if this request has created it.
    pub found: bool,
    /// Whether the child already existed with other settings, or with arguments whose bytes differ.
    /// It keeps its own until [`Command::ReplaceSpec`](crate::Command::ReplaceSpec).
    pub has_other_args: bool,
    /// A token for `Command::CatchUp`. With it, another node can wait until it has learned that the
    /// child runs.
    pub token: CausalToken,
}

/// A change to this node's tables of members, names, groups, children and metadata. These tables
/// answer the lookups of users.
///
/// A field `scope` has the same meaning as in a [`Command`](crate::Command).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum ViewChange {
    /// A member was added, has changed, or was removed.
    Member {
        /// The name of the member.
        node: NodeId,
        /// The new state of the member; `None` if it was removed.
        view: Option<MemberView>,
    },
    /// A registered name now belongs to a different process (or to none), or its value has changed.
    Name {
        /// The registry that holds the entry.
        scope: Scope,
        /// The name, which is unique within the registry.
        name: Name,
        /// The new holder; `None` if the name is free.
        holder: Option<Holder>,
        /// How the previous holder lost the name; `None` if no process has lost it.
        loss: Option<DeletionReason>,
    },
    /// A process has joined a group, changed its metadata there, or left the group.
    Group {
        /// The namespace of the group.
        scope: Scope,
        /// The name of the group.
        group: Name,
        /// The process, which can run on any node.
        process: ProcessId,
        /// The bytes that are stored with the process's entry in the group; `None` if the process
        /// has left the group.
        metadata: Option<Blob>,
    },
    /// A child was added, has changed, or has ended.
    Child {
        /// The supervisor of the child.
        scope: Scope,
        /// The id of the child, which is the same on all nodes.
        child: ChildId,
        /// The new state of the child; `None` if it has ended.
        view: Option<ChildView>,
    },
    /// Metadata of a registry was added, changed or deleted.
    Meta {
        /// The registry that holds the entry.
        scope: Scope,
        /// The key, which is unique within the registry's metadata.
        key: Name,
        /// The new value; `None` if it was deleted.
        value: Option<Blob>,
    },
    /// The list of allowed members has changed.
    MemberList {
        /// The nodes that are allowed to be members. `None` allows every node.
        listed: Option<BTreeSet<NodeId>>,
    },
}

/// A member, as seen by one node.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberView {
    /// The id of the member.
    pub node: NodeId,
    /// The current incarnation of the member.
    pub incarnation: Incarnation,
    /// The address that the member listens on, once known.
    pub address: Option<Address>,
    /// The status of the member.
    pub status: MemberStatus,
    /// The role of the member.
    pub role: Role,
    /// The kinds of processes that the member can run. The list is empty if the member's role does
    /// not allow it to run children.
    pub kinds: Vec<String>,
    #[serde(skip)]
    pub(crate) methods: Vec<MethodHash>,
    /// Labels set by the member's operator.
    pub labels: Labels,
    /// Whether the member has reached its maximum number of children
    /// ([`Config::max_children`](crate::Config)).
    pub full: bool,
    /// The member's share of the children, relative to other members
    /// ([`Config::weight`](crate::Config)).
    pub weight: Weight,
    /// The kinds for which the member is not [fit](Fitness::Fit).
    pub fitness: Vec<(String, Fitness)>,
    /// The supervisors, registries and group namespaces that the member declares.
    pub namespaces: Vec<(Namespace, String)>,
}

impl MemberView {
    /// Returns how well the member can run `kind`; `None` if it has no code for it.
    pub fn fitness_for(&self, kind: &str) -> Option<Fitness> {
        self.kinds.iter().any(|own| own == kind).then(|| Fitness::find(&self.fitness, kind))
    }

    /// Returns whether the member's code for `kind` has `method`; `None` if it has no such code.
    /// See [`Config::methods`](crate::Config::methods).
    pub fn has_method(&self, kind: &str, method: &str) -> Option<bool> {
        let lists = |method| self.methods.contains(&MethodHash::of(kind, method));
        self.kinds.iter().any(|own| own == kind).then(|| lists(method) || !lists(""))
    }

    /// Returns the view of a member with `Role::Worker`, no address, and empty `kinds` and
    /// `labels`.
    pub fn new(node: NodeId, incarnation: Incarnation, status: MemberStatus) -> Self {
        Self {
            node,
            incarnation,
            address: None,
            status,
            role: Role::Worker,
            kinds: Vec::new(),
            methods: Vec::new(),
            labels: Labels::new(),
            full: false,
            weight: Weight::DEFAULT,
            fitness: Vec::new(),
            namespaces: Vec::new(),
        }
    }
}

/// The status of a member, as judged by this node.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberStatus {
    /// This node receives the member's heartbeats.
    Alive,
    /// The member has been silent for half of the failure timeout.
    Suspect,
    /// The member has been silent for the whole failure timeout. The names that its processes hold
    /// are hidden from lookups. Its children start on other members.
    Down,
    /// The member is stopping its children, and will then leave.
    Leaving,
    /// The member has joined, but is still copying the state of the cluster. The member runs no
    /// children yet.
    Joining,
}

/// The process that holds a name, and the value stored with the name.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Holder {
    /// The process that holds the name.
    pub process: ProcessId,
    /// The value that is stored with the name.
    pub value: Blob,
}

impl Holder {
    /// Creates a holder.
    pub fn new(process: ProcessId, value: Blob) -> Self {
        Self { process, value }
    }
}

/// One node's view of a child that has not ended.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildView {
    /// The id of the child, which never changes.
    pub id: ChildId,
    /// The kind of process that runs the child.
    pub kind: String,
    /// The name in the child's specification.
    pub name: Option<Name>,
    /// The process that runs the child; `None` while the child is not running.
    pub process: Option<ProcessId>,
    /// The parent of the child, if any.
    pub parent: Option<ChildId>,
}

impl ChildView {
    /// Returns the view of a child without a name and without a parent.
    pub fn new(id: ChildId, kind: String, process: Option<ProcessId>) -> Self {
        Self { id, kind, name: None, process, parent: None }
    }
}
