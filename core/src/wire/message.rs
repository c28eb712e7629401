//! Messages between nodes.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use serde::{Deserialize, Serialize};

use crate::crdt::{Delta, Version};
use crate::quorum::SharedSettings;
use crate::types::limits::PAYLOAD_BYTES_MAX;
use crate::types::{
    Address, Blob, ChildId, Incarnation, MemberId, MemberKey, Name, NodeId, ProcessId, Scope,
    Stamp, Time, WallTime,
};
use crate::wire::greeting::ProtocolRange;

pub use crate::spec::{Accepted, Ballot, VoterSet};

/// A message, with the incarnation and the heartbeat counter of its sender.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's incarnation, or [`Incarnation::NONE`] before it has joined.
    pub incarnation: Incarnation,
    pub heartbeat: u64,
    /// The only incarnation of the receiver that may handle the message; `None` if any incarnation
    /// may handle it. The restriction is needed because a later incarnation can reuse the ids of
    /// processes and requests.
    pub to: Option<MemberKey>,
    pub message: Message,
}

/// All messages between the state machines of nodes, encoded by
/// [`encode_frame`](crate::wire::encode_frame). Messages to processes are part of the
/// [data plane](crate::messages).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Carries the sender's clocks and settings, which the receiver compares with its own. A node
    /// handles other messages of a peer only after the peer's `Hello`.
    Hello(Hello),
    /// Asks to join the cluster. The sender repeats this message until the peer answers.
    Join,
    /// Answers [`Message::Join`].
    Welcome(Welcome),
    /// Shows that the sender is alive, and reports what it knows of other members.
    Heartbeat(Heartbeat),
    /// Asks for the receiver's rows about some members, which its heartbeats omit.
    RowRequest(Vec<MemberKey>),
    /// Answers [`Message::RowRequest`].
    Rows(Vec<HeartbeatRow>),
    /// Summarizes the sender's journals, to detect missing entries.
    Digest(Digest),
    /// Requests the entries of a journal after a given version.
    Need(Need),
    /// Carries entries of a journal.
    Delta(Delta),
    /// Acknowledges received entries of journals.
    Ack(Ack),
    /// Notifies a process that it has lost a conflict.
    ConflictNotice(ConflictNotice),
    /// After a conflict, offers the state of the losing process to the node of the winning process.
    LoserState(LoserState),
    /// Asks the receiver to change one of its own processes or children, for example to register a
    /// name.
    Forward(Forward),
    /// Answers [`Message::Forward`].
    Forwarded(Forwarded),
    /// Asks the receiver for a hash of its state, and for the number of its unfinished operations.
    Probe(Probe),
    /// Answers [`Message::Probe`].
    Condition(Condition),
    /// Notifies the receiver that it cannot be a member of the cluster.
    Excluded(Excluded),
    /// Asks a voter for leases on the children and names that the sender claims in its journal.
    LeaseRequest(LeaseRequest),
    /// Answers [`Message::LeaseRequest`].
    LeaseReply(LeaseReply),
    /// Carries the voter set of the sender.
    VoterSet(VoterSet),
    /// Asks a voter to vote on a change of the voter set.
    Proposal(Proposal),
    /// Answers [`Message::Proposal`].
    Vote(Vote),
    /// Requests a part of the state of a moving child.
    ChunkRequest(ChunkRequest),
    /// Answers [`Message::ChunkRequest`].
    StateChunk(StateChunk),
    /// Names incarnations that have left or were removed, although the receiver's heartbeats or
    /// digests still report on them.
    Retired(Vec<MemberKey>),
}

/// A greeting: the sender's clocks, and the settings that must be the same on all nodes.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Hello {
    /// The time at which this message was sent, on the sender's monotonic clock. The receiver
    /// copies this time into the field `echo` of its reply.
    pub sent: Time,
    pub wall: WallTime,
    /// The name and version of the sender's conflict rule, such as `oldest/1`.
    pub rule: String,
    /// The `sent` time of the `Hello` that this message answers. `None` if this message is not an
    /// answer.
    pub echo: Option<Time>,
    /// The version of the hash ring that the sender uses to place children
    /// ([`Ring::VERSION`](crate::ring::Ring::VERSION)).
    pub ring: u16,
    /// The settings that must match for leases to be safe, such as the voters and the lease
    /// duration.
    pub shared_settings: SharedSettings,
    /// `Some` if two nodes with the receiver's node id were up at the same time. The pair contains
    /// the incarnations of these two nodes, the earlier one first. The earlier incarnation must
    /// stop.
    pub superseded: Option<(Incarnation, Incarnation)>,
    /// The protocol versions that the sender supports. This field is encoded in the flags byte of
    /// the frame header, not in the body.
    pub protocols: ProtocolRange,
}

/// A request for leases on the children and names that the sender claims in its journal. A granted
/// lease begins at the send time of the request, measured on the sender's clock.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// The epoch (version number) of the sender's voter set.
    pub epoch: u64,
    /// The sequence number of the request.
    pub attempt: u64,
}

/// A voter's answer to a [`LeaseRequest`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct LeaseReply {
    /// The incarnation that sent the request. The field is needed because a later incarnation of
    /// the same node may reuse the request numbers.
    pub session: MemberKey,
    /// The epoch (version number) of the voter's own voter set.
    pub epoch: u64,
    pub attempt: u64,
    /// The number of this part of the answer, counted from 0. The requester uses the answer only
    /// after all parts have arrived.
    pub part: u32,
    /// How many parts the answer has: 1 to 64.
    pub parts: u32,
    /// A version of the requester's journal. The voter grants all leases requested in the journal
    /// up to this version, except those in `refused`.
    pub have: Version,
    /// The claims for which the voter grants no lease.
    pub refused: Vec<UngrantedClaim>,
    /// The time until a recently started voter begins to grant leases, in milliseconds.
    pub abstains_ms: u64,
}

/// A child or name for which a voter refuses a lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct UngrantedClaim {
    /// The supervisor of the child, or the registry of the name.
    pub scope: Scope,
    /// The id of the claimed child. If the claim is on a name, this field contains a hash of the
    /// name.
    pub child: ChildId,
    /// How long the voter still reserves the lease for another incarnation, in milliseconds. The
    /// value is 0 if the voter refused the claim as undecodable, or for too low a fencing token.
    pub remaining_ms: u64,
    /// The highest fencing token for which the voter has granted a lease on this child or
    /// name.
    pub fencing_token: u64,
}

/// The answer to a join request. The joining node needs the answer to choose its incarnation.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct Welcome {
    /// The receiver's highest incarnation counter, as far as the sender knows. The value is 0 if
    /// the sender knows no incarnation of the receiver. To refuse all incarnations up to counter
    /// `n`, the sender instead sets the value to `n + 1`. A receiver that has already joined must
    /// take a new incarnation if its counter is below the value.
    pub counter: u64,
    /// The sender's hybrid logical clock.
    pub stamp: Stamp,
    /// The addresses of the members. The members can include an earlier incarnation of the
    /// receiver.
    pub members: Vec<(NodeId, Address)>,
    /// Whether the sender still sees an earlier incarnation of the joining node as up. If so, the
    /// joining node replaces that incarnation.
    pub replaces: bool,
}

/// Why the node that receives this message is excluded from the cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Excluded {
    /// The receiver is not on the list of allowed members. The sender says so before its first
    /// [`Hello`] of a session, and in answer to a request to join.
    NotListed,
    /// An operator evicted the receiver's incarnations up to and including the given one.
    Evicted(Incarnation),
    /// The given incarnation of the receiver was removed from the cluster, because its node is not
    /// on the list of allowed members.
    Delisted(Incarnation),
}

/// A heartbeat: what the sender knows about itself and other members.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The row of the sender, followed by rows about other members.
    pub rows: Vec<HeartbeatRow>,
    /// Whether `rows` covers every incarnation that the sender considers alive, suspect or down. If
    /// not, the only peers listed are those to which the sender's link is broken.
    pub is_table: bool,
}

/// What the sender of a heartbeat knows about one incarnation.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct HeartbeatRow {
    pub member_id: MemberKey,
    /// The highest heartbeat counter that the sender has received for the incarnation, directly or
    /// through other members.
    pub counter: u64,
    /// The time since the sender last heard from this row's incarnation, directly or through other
    /// members, in milliseconds.
    pub age_ms: u64,
    /// The version up to which the sender has copied the journal of this row's incarnation.
    pub head: Version,
    /// The state of the session between the heartbeat's sender and the node that this row
    /// describes.
    pub link: LinkStatus,
    /// The milliseconds since the sender last received a frame directly from the node that this row
    /// describes. If no frame has arrived, this is the time since the sender learned of the node.
    pub silent_ms: u64,
}

/// The state of a node's session with another node.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum LinkStatus {
    /// A session is open. A node also reports this state for its link to itself.
    Open,
    /// No session is open.
    Closed,
    /// No session is open, and the last connection attempt was refused, because no process listens
    /// at the address.
    Refused,
}

/// A summary of the journals that the sender holds. The receiver compares the summary with its own
/// copies to detect missing entries.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Digest {
    /// One row for each journal that the sender holds.
    pub rows: Vec<DigestRow>,
    /// Whether the receiver should answer with its own digest.
    pub answer: bool,
}

/// A summary of the sender's copy of one journal.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct DigestRow {
    /// The incarnation that writes the journal.
    pub member_id: MemberId,
    /// The version up to which the sender's copy of the journal includes all changes.
    pub head: Version,
    /// A hash of the keys, versions and values of all entries that are not deleted.
    pub fingerprint: u64,
    /// All tombstones up to and including this version have been removed from the copy.
    pub floor: Version,
    /// The time since the sender last heard from the journal's writer, directly or through other
    /// members, in milliseconds.
    pub silence_ms: u64,
}

/// A request for a part of a journal.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Need {
    /// The incarnation that writes the journal.
    pub member_id: MemberId,
    /// The sender requests the entries after this version.
    pub from: Version,
}

/// An acknowledgement of received journal entries.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Ack {
    /// The journals for which the sender has received new entries. The sender has all changes of
    /// each journal up to the given version.
    pub heads: Vec<(MemberKey, Version)>,
    /// Whether the receiver should acknowledge these journals to the sender, until its copies have
    /// reached the same versions.
    pub answer: bool,
}

/// A child or a name. Two processes conflict if they run the same child or hold the same name.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum ClaimKey {
    /// A child of a supervisor.
    Child(Scope, ChildId),
    /// A name in a registry.
    Name(Scope, Name),
}

impl Hash for ClaimKey {
    /// Omits the variant and the length, which would double the cost.
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            Self::Child(scope, child) => (scope, child).hash(state),
            Self::Name(scope, name) => {
                scope.hash(state);
                state.write(name.as_bytes());
            }
        }
    }
}

/// A notice from the winner of a conflict to the loser. The notice tells the losing process to
/// stop.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ConflictNotice {
    /// The child or name that both processes claim.
    pub claim_key: ClaimKey,
    /// The local id of the winning process, which runs on the sender.
    pub winner: u64,
    /// The local id of the losing process, which runs on the receiver.
    pub loser: u64,
}

/// Offers the state of a process that lost a conflict. The winner fetches the state and merges it.
/// The sender repeats this message until the journal of the winner's node contains a record of the
/// merge.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct LoserState {
    /// The child or name that both processes claim.
    pub claim_key: ClaimKey,
    /// The local id of the winning process, which runs on the receiver.
    pub winner: u64,
    /// The local id of the process that lost the conflict. The sending node has stopped this
    /// process.
    pub loser: u64,
    /// The sequence number of the conflict on the sender. A losing process can resume, and then
    /// lose another conflict. The number tells these conflicts apart.
    pub round: u64,
    /// The length of the loser's final state, or `None` if it has none.
    pub bytes: Option<u64>,
    /// The length of the loser's other names and its groups, which precede the state in the
    /// transfer.
    pub names_bytes: u64,
    /// Whether the loser has changed data that it only caches, so that the winner is outdated.
    pub has_written_through: bool,
}

/// Identifies a state on the node that offers it.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum StateId {
    /// The state of a moving child: its supervisor, the child, and the number in the handover.
    Moved(Scope, ChildId, u64),
    /// The state of a loser: [`LoserState::loser`] and [`LoserState::round`].
    Lost(u64, u64),
}

/// Identifies one chunk of a state during a transfer between nodes.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ChunkId {
    pub state: StateId,
    /// The position of the chunk in the state, counted from 0.
    pub index: u64,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct ChunkRequest {
    pub id: ChunkId,
    /// The latest version of the sender's journal. Once the receiver has copied that far, it knows
    /// whether the sender claims the child.
    pub head: Version,
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct StateChunk {
    /// The id of this chunk, as given in the request for it.
    pub id: ChunkId,
    /// The content of the chunk. Each chunk except the last has
    /// [`CHUNK_BYTES_MAX`](crate::limits::CHUNK_BYTES_MAX) bytes.
    pub bytes: Blob,
}

/// Asks the receiving node to change one of its own processes or children.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Forward {
    /// The id of the request, chosen by the sender.
    pub id: u64,
    pub mutation: Mutation,
}

/// A change to a process or child. Only the node that runs the process or child can make the
/// change.
///
/// A field `number` is the local id of a process.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Mutation {
    /// Registers a name for a process of the receiver, and also for its child if `is_given`.
    Register { scope: Scope, name: Name, number: u64, value: Blob, is_given: bool },
    /// Unregisters a name that a process on the receiving node holds.
    Unregister { scope: Scope, name: Name, number: u64 },
    /// Replaces the value stored with a name. A process on the receiver must hold the name.
    Update {
        scope: Scope,
        name: Name,
        number: u64,
        /// The expected current value. The receiver refuses the update if `name` has a different
        /// value.
        expected: Blob,
        value: Blob,
    },
    /// Adds a process on the receiver to a group, and also its child if `is_given`.
    JoinGroup { scope: Scope, group: Name, number: u64, metadata: Blob, is_given: bool },
    /// Removes a process of the receiver from a group.
    LeaveGroup { scope: Scope, group: Name, number: u64 },
    /// Restarts the process of a child on the receiver. The answer does not wait for the new
    /// process to start.
    RestartChild { scope: Scope, child: ChildId },
    /// Changes nothing. The sender only wants the version in the answer.
    Nothing,
}

/// The answer to a [`Forward`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Forwarded {
    pub id: u64,
    /// The result of the forwarded operation. `Ok` contains the version of the sender's journal
    /// that includes the operation. `Err` says why the sender refused the operation.
    pub result: Result<Version, Refusal>,
}

/// Why a node refused another node's forwarded request to change a process or child.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Refusal {
    /// The process does not run on the refusing node, or no other variant fits.
    NoProcess,
    /// Another process has the name.
    NameTaken { holder: ProcessId },
    /// The process does not hold the name, or is not a member of the group.
    NotHolder,
    /// The value stored with the name is not the expected value.
    Changed {
        /// The current value.
        value: Blob,
    },
}

/// Why a process did not receive a message, or did not reply.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum CallFailure {
    /// The process does not run on the node. The message was not delivered. Address the child or
    /// its name instead, which stays valid across restarts. Such a call also ends this way if the
    /// child does not restart in time, for example for lack of a quorum, and the node's health
    /// report then says why.
    #[error("has stopped")]
    NoProcess,
    /// The mailbox or the queue to its node is full, or the call has waited too long to be answered
    /// in time. The message was not handled. Send fewer messages, or try again later.
    #[error("is overloaded")]
    Overloaded,
    /// Before the reply arrived, the process ended, its node stopped, or the session with that node
    /// closed. The message may have been handled. Retry only if it can safely be handled twice.
    #[error("stopped or was disconnected before it replied")]
    Ended,
    /// The arguments do not have the types that the method expects. The message was not handled.
    /// Give a new argument a default, or give a changed method a new name.
    #[error("cannot decode the message: {reason}")]
    Malformed {
        /// The kind, the child, the type and the field.
        reason: String,
    },
    /// The process has a different kind than the sender expects. The message was not delivered.
    /// Check the name, and the type of the handle.
    #[error("is of kind {kind:?}, not {expected:?}")]
    OtherKind { kind: String, expected: String },
    /// The code of the process lacks the method. The message was not delivered.
    #[error("has no method {method:?}; deploy it to all nodes before you call it")]
    UnknownMethod {
        /// The name of the method; empty for a message to a group.
        method: String,
    },
    /// The process has handled the message, but `Serialize` has failed for the reply. Don't retry,
    /// but fix the type of the reply.
    #[error("cannot encode its reply: {reason}")]
    UnencodableReply {
        /// The type and its error.
        reason: String,
    },
    /// The reply exceeds the size limit. The called process did handle the message. Send a smaller
    /// reply, or a reference to the data.
    #[error("replied with {bytes} bytes, over the limit of {PAYLOAD_BYTES_MAX}")]
    ReplyTooLarge { bytes: usize },
    /// The process has handled the message, but too many replies were waiting for the connection to
    /// the caller's node. Make fewer calls with large replies at once.
    #[error("replied, but the connection had no room for it; make fewer large calls at once")]
    ReplyDropped,
}

/// Asks the receiver for its [`Condition`]: a hash of its state and the number of its operations in
/// progress.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Probe {
    /// The id of the probe, chosen by the sender.
    pub id: u64,
}

/// The answer to a [`Probe`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Condition {
    /// The id of the `Probe` that this message answers.
    pub id: u64,
    /// A hash of the latest version and checksum of each journal, except those of down members.
    /// Nodes with the same state have equal hashes.
    pub view: u64,
    /// The number of operations in progress on the node, such as starting or stopping a child, or
    /// resolving a conflict.
    pub pending: u64,
}

/// The send queue of a frame. Control frames do not wait for bulk frames.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Lane {
    /// Small frames that must arrive quickly: heartbeats, leases and acknowledgements.
    Control,
    /// Frames that can wait, such as journal entries and messages to processes.
    Bulk,
}

/// A request to a voter to vote on a change of the voter set.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// The epoch (version number) of the voter set that the proposal would replace.
    pub epoch: u64,
    pub ballot: Ballot,
    /// The proposed voters; `None` in the first phase of Paxos. In that phase, the proposer asks
    /// only for a promise and for the last accepted proposal.
    #[serde(deserialize_with = "crate::codec::ordered::optional_set")]
    pub nodes: Option<BTreeSet<NodeId>>,
}

/// The answer of a voter to a [`Proposal`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Vote {
    /// The epoch (version number) of the voter set that the proposal would replace.
    pub epoch: u64,
    pub ballot: Ballot,
    pub answer: VoteAnswer,
}

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum VoteAnswer {
    /// The voter promises to reject lower ballots, and reports the last proposal that it accepted.
    Promised { accepted: Option<Accepted> },
    /// The voter has accepted the proposal.
    Accepted,
    /// The voter rejects the proposal, because it has already made a promise for a higher ballot.
    Rejected { ballot: Ballot },
    /// The voter does not vote yet, because leases of the previous voter set may still be valid.
    TooEarly { remaining_ms: u64 },
    /// The voter cannot vote, because it has no persistent store.
    NoStore,
    /// The voter failed to persist its answer.
    NotStored,
}
