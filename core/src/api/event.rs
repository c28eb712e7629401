//! The events that a node reports.
//!
//! To add an event:
//!
//! 1. Add a variant to `Event`, and run `ORDU_BLESS=1 .ci/long api`.
//! 2. Emit it where the core observes it: by `Effect::event` in a part, `report` in `Membership`,
//!    or `Output::Event` in `Node`. If only the shell observes it, add a method to the shell's
//!    `Reporter`. Subscribers then receive it without further code.
//! 3. Give it a level and a text in `ordu/src/telemetry/log.rs`. If it can repeat for each child or
//!    message, use `counted!`.
//! 4. Give it a sentence in `ordu/src/telemetry/history/wording.rs`. Without steps 3 and 4, the
//!    log and the console show its debug format.
//! 5. If it raises one of the totals, count it in `ordu/src/telemetry/counters.rs`.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::api::obligation::Obligation;
use crate::api::transport::RejectionKind;
use crate::resolution::Rank;
use crate::spec::{ChildOutcome, Exclusion, VoterSet};
use crate::types::{Address, ChildId, MemberId, NodeId, ProcessId, Scope, WallTime};
use crate::wire::entry::ConflictOutcome;
use crate::wire::message::{CallFailure, ClaimKey};

/// An event for logs, metrics and tests.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Event {
    /// This node joined the cluster.
    Joined {
        /// The new incarnation of this node.
        member_id: MemberId,
    },
    /// This node has received the current state of the cluster from its peers. The node now starts
    /// children and registers names.
    Ready {
        /// The current incarnation of this node.
        member_id: MemberId,
    },
    /// A member is up: it is new, or its heartbeats arrive again.
    MemberUp {
        /// The name and the incarnation of the member.
        member_id: MemberId,
    },
    /// A member has been silent for half of the failure timeout.
    MemberSuspect {
        /// The name and the incarnation of the member.
        member_id: MemberId,
    },
    /// A member is down: its heartbeats do not arrive, not even through other members.
    MemberDown {
        /// The name and the incarnation of the member.
        member_id: MemberId,
        /// How long the member has been silent.
        silent: Duration,
    },
    /// An incarnation of a member has ended: the member left, was evicted, or runs as a newer
    /// incarnation.
    MemberRetired {
        /// The incarnation that has ended.
        member_id: MemberId,
    },
    /// Two processes claim the same child or name. The loser's node reports this event when it
    /// stops the loser. The winner's node reports it when the loser's state arrives.
    Conflict(Conflict),
    /// A conflict is over, and only the winner remains. The nodes of both processes report this
    /// event, with the same outcome.
    ConflictResolved {
        /// The child or name that both processes have claimed.
        claim_key: ClaimKey,
        /// The process that continues.
        winner: ProcessId,
        /// The process that has stopped.
        loser: ProcessId,
        /// What has become of the loser's state.
        outcome: ConflictOutcome,
        /// Whether the winner runs on this node.
        has_won: bool,
    },
    /// A child has moved. Its old process ran on this node, and its new process has received the
    /// state of the old process.
    StateMoved {
        /// The id of the child, which is the same on all nodes.
        child: ChildId,
        /// Local id of the stopped process that produced the state.
        number: u64,
        /// The node that runs the child's new process. This can be the local node, if the child has
        /// moved back.
        to: NodeId,
        /// The size of the encoded state.
        bytes: usize,
        /// The time since the old process stopped.
        duration: Duration,
    },
    /// The final state of a process did not reach the process that should have received it.
    StateLost {
        /// The child; `None` if the process was unsupervised.
        child: Option<ChildId>,
        /// Local id of the process that had the state, or of the winner that did not merge it.
        number: u64,
        /// Why the state did not arrive.
        reason: StateLoss,
    },
    /// A child is moving to this node, but its state did not arrive from the node `source`. Either
    /// this node has no session with `source`, or no chunk of the state has arrived within the
    /// failure timeout.
    MoveAborted {
        /// The id of the child, which is the same on all nodes.
        child: ChildId,
        /// The node that keeps the state.
        source: NodeId,
        /// The node that now starts the child. It is either `source` or a member that is connected
        /// to `source`.
        next: NodeId,
    },
    /// A process on this node keeps its child alive, although the child has ended elsewhere. That
    /// happens after a partition or a freeze, because a process that finishes ends only itself. If
    /// the child was meant to end everywhere, terminate it instead.
    ChildContinued {
        /// The id of the child, which is the same on all nodes.
        child: ChildId,
        /// The local id of the process that continues.
        number: u64,
        /// How the child has ended on the other node.
        outcome: ChildOutcome,
    },
    /// On this node, the process of a child ended or failed to start. The node restarts the child
    /// after `backoff`, unless [`ChildGivenUp`](Self::ChildGivenUp) follows.
    ChildFailed {
        /// The id of the child, which is the same on all nodes.
        child: ChildId,
        /// The failure, as text for people.
        reason: String,
        /// The delay before the next start.
        backoff: Duration,
    },
    /// This node no longer restarts a child, because the child exceeded its restart budget here, or
    /// should try its start on another node.
    ChildGivenUp {
        /// The id of the child, which is the same on all nodes.
        child: ChildId,
        /// The last failure.
        reason: String,
        /// Number of nodes that have given the child up, including this node.
        given_up_by: usize,
        /// Whether the child is now in quarantine, so that no node starts it.
        quarantined: bool,
    },
    /// There is a child that no member can run. Only one node reports this event. That node does
    /// not repeat the event until the child has run again.
    ChildStranded {
        /// The id of the child, which is the same on all nodes.
        child: ChildId,
        /// The kind in the child's specification.
        kind: String,
        /// The placement check that failed for the member that came closest to qualifying. `None`
        /// if a member could run the child, but the placement strategy chose no member.
        /// [`Node::explain`](crate::Node::explain) lists the reasons for all members.
        obstacle: Option<Exclusion>,
    },
    /// This node is still joining after the failure timeout, because too few of its seeds have
    /// answered to show that no cluster exists. It waits for up to a minute from its start.
    SeedsSilent {
        /// The addresses that have not answered; empty if only a discovery has not.
        seeds: Vec<Address>,
    },
    /// This node started its own cluster, because it found no member at its seeds. Other nodes that
    /// cannot reach this node may also start a cluster, and run the same children. See
    /// [`Config::may_create_cluster`].
    ///
    /// [`Config::may_create_cluster`]: crate::Config::may_create_cluster
    StartedAlone {
        /// The addresses that did not answer.
        seeds: Vec<Address>,
    },
    /// This node has become ready without the state that `nodes` had. Either all nodes with that
    /// state have restarted or were removed, or the state has reached no ready member.
    StateMissing {
        /// The writers of the journals that this node lacks.
        nodes: Vec<NodeId>,
    },
    /// The wall clocks of this node and a peer differ by more than
    /// [`Config::clock_tolerance`](crate::Config::clock_tolerance). A conflict rule that compares
    /// the ages of processes may then choose the wrong winner. Synchronise the clocks.
    ClockDiffers {
        /// The name of the other node.
        peer: NodeId,
        /// The reading of this node's clock.
        ours: WallTime,
        /// The reading that the peer has sent.
        theirs: WallTime,
    },
    /// This node refused a session, because the settings of the peer are incompatible. All nodes
    /// must have the same conflict rule, hash ring version, voters, lease settings and partition
    /// modes. Otherwise, they could run the same child twice.
    Incompatible {
        /// The name of the other node.
        peer: NodeId,
        /// The setting that differs, with its value on this node and on the peer.
        reason: String,
    },
    /// The voter set has changed.
    VotersChanged {
        /// The voters from now on.
        voter_set: VoterSet,
    },
    /// This node's lease on a child has expired, because no majority of the voters renewed the
    /// lease.
    LeaseExpired(ChildId),
    /// This node has gained or lost a quorum. The quorum is a majority of the voters, or belongs to
    /// a supervisor in [`Quorum`](crate::Mode::Quorum) mode.
    Quorum {
        /// The supervisor that needs the quorum. The value is `None` if the quorum is a majority of
        /// the voters.
        supervisor: Option<Scope>,
        /// Whether this node has the quorum.
        met: bool,
        /// The number of members or voters that are up and count towards the quorum.
        up: usize,
        /// The total number of members or voters that count towards the quorum.
        of: usize,
    },
    /// This node could not deliver a one-way message to a local process.
    MessageDropped {
        /// Local id of the process.
        number: u64,
        /// Why the process did not get the message.
        failure: CallFailure,
    },
    /// A peer has exceeded a limit, or this node has ignored an invalid message or session from a
    /// peer.
    Refused {
        /// The name of the other node.
        peer: NodeId,
        /// What the peer did, as text for people.
        reason: String,
    },
    /// The shell of a [`Driver`](crate::driver::Driver) has a bug, or one of its processes hangs.
    ContractViolated {
        /// What the shell must do.
        obligation: Obligation,
        /// What the driver has observed.
        detail: String,
    },
    /// A connection of a [`Driver`](crate::driver::Driver) has failed its handshake, for example
    /// because the peer has another secret. The crate `ordu` reports this in its log and its
    /// health. Incoming connections cause at most two of these events a second, after a short
    /// burst.
    HandshakeFailed {
        /// The dialled address, or else where the connection came from, as text for people.
        peer: String,
        /// The machine-readable kind of failure.
        kind: RejectionKind,
        /// Why the handshake failed, and how to solve the problem.
        reason: String,
    },
}

/// Why a node has discarded the final state of a process.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum StateLoss {
    /// The state exceeds the size limit of 1 GiB.
    #[error("the state has {bytes} bytes, but the limit is {max}")]
    TooLarge {
        /// The size of the process's final state, in bytes.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// The process failed, or outlasted its grace period, before it handed over its state. Its
    /// unread messages are a part of that state, and may be the only part that is lost.
    #[error("the process failed or was still busy when it had to stop; see its grace period")]
    Failed,
    /// Two processes ran the child or held the name, and the winner did not merge the state. The
    /// winner has no merge function, cannot decode the state, or has ended.
    #[error("the winner of a conflict did not merge the state")]
    NotMerged,
    /// The node stopped, or lost its right to run the child, before the state was handed over. A
    /// node cannot tell whether a running process has a state, so it also reports stateless ones. A
    /// temporary child without a state ends this way when it has to move.
    #[error("the node stopped or lost the child before it handed over the state")]
    Interrupted,
    /// The child ended while it was moving to another node.
    #[error("the child has ended")]
    ChildEnded,
    /// The child has already started again under a newer lease, without the discarded state.
    #[error("the child already runs under a later lease")]
    LaterLease,
    /// The child runs as another kind, which was created under its name at the same time. Give each
    /// kind its own names.
    #[error("the child runs as another kind")]
    Superseded,
    /// The node is leaving, and no other member can run the child or has room to hold its state.
    /// Start a suitable member before the leave.
    #[error("no other member can run the child or hold its state")]
    NoEligibleMember,
    /// The node is leaving, and has made no progress for nine tenths of the timeout of the leave.
    /// Either the process was still working and was cut off, or no member fetched its state. Drain
    /// the node first, or give the leave a longer timeout.
    #[error("the leave timed out before the child had finished its work and moved")]
    TimedOut,
}

/// The result of a conflict between two processes that claim the same child or name.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Conflict {
    /// The name that both processes claim, or the child that both processes run.
    pub claim_key: ClaimKey,
    /// The name and version of the conflict rule.
    pub rule: String,
    /// Rank of the process that wins the conflict.
    pub winner: Rank,
    /// The rank of the process that loses the conflict and stops.
    pub loser: Rank,
}
