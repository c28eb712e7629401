//! The messages between replicas and clients, and the commands in the log.

pub(crate) mod own_form;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{EntryOf, LogIdOf, StoredMembershipOf, VoteOf};
use openraft::{BasicNode, EntryPayload};
use ordu::NodeId;
use ordu::internal::store::{
    Commit, DueQuery, DueRow, Fence, Key, Manifest, Page, Read, Row, RowId, Shard,
};
use ordu::store::StoreError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::runtime::NodeRuntime;
use crate::space::DiskUsage;
use crate::term::Term;

openraft::declare_raft_types!(
    /// A replica has a random id for the life of its files. Its address is the name of its node.
    pub(crate) Types:
        D = Command, R = Response, Term = Term, Node = BasicNode, AsyncRuntime = NodeRuntime,
);

pub(crate) type Entry = EntryOf<Types>;
pub(crate) type LogId = LogIdOf<Types>;
pub(crate) type Membership = StoredMembershipOf<Types>;
pub(crate) type Vote = VoteOf<Types>;
pub(crate) type NodeNames = BTreeSet<NodeId>;

pub(crate) type Rows = Vec<(RowId, Row)>;

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_onto(value, &mut bytes);
    bytes
}

pub(crate) fn encode_onto(value: &impl Serialize, bytes: &mut Vec<u8>) {
    rmp_serde::encode::write(bytes, value).expect("encoding into memory does not fail");
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    rmp_serde::from_slice(bytes).ok()
}

/// A change to the store. Each is safe to retry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Marks the store as formed, once these nodes are voters. It serves calls from then on.
    Form(NodeNames),
    /// Adds a node to those that should have a replica.
    Add(NodeId),
    /// Removes a node from those that should have a replica, unless it is the last one.
    Remove(NodeId),
    Prepare(Manifest),
    Open(Vec<Shard>, u64),
    /// In an `Arc`, because the log, each follower's message and the state machine clone the entry.
    Commit(Arc<[Commit]>),
    /// Makes each replica erase the data that was deleted before this entry.
    Erase,
}

impl Command {
    fn weight(&self) -> usize {
        match self {
            Self::Form(_) | Self::Add(_) | Self::Remove(_) | Self::Prepare(_) | Self::Erase => 0,
            Self::Open(shards, _) => shards.iter().map(|shard| 8 + shard.kind().len()).sum(),
            Self::Commit(commits) => {
                let writes = commits.iter().flat_map(|commit| &commit.writes);
                writes.map(|(id, row)| write_weight(id, row.as_ref())).sum()
            }
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }
}

/// Estimates the size of an entry.
pub(crate) fn weight(entry: &Entry) -> usize {
    const HEADER: usize = 256;
    let EntryPayload::Normal(command) = &entry.payload else { return HEADER };
    HEADER + command.weight()
}

/// Estimates the memory that a write takes in an entry.
fn write_weight(id: &RowId, row: Option<&Row>) -> usize {
    let id_bytes = id.kind.len() + id.key.bytes().len() + id.row.len();
    128 + id_bytes + row.map_or(0, |row| row.bytes.len())
}

/// A read of the store. It needs no entry in the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Commits without writes.
    Check(Vec<Commit>),
    /// A large answer covers only the first reads.
    Pages(Vec<Read>),
    /// A large answer covers only the first queries.
    Due(Vec<DueQuery>),
    Scan {
        kind: String,
        after: Option<Key>,
        limit: usize,
    },
    Export {
        after: Option<RowId>,
        limit: usize,
    },
    Kinds,
}

/// What the leader does for any node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    Write(Command),
    Read(Query),
    Status,
    /// Takes a snapshot for a backup, and keeps it under the given id.
    BeginBackup(u64),
    /// Reads the page after the given row from the backup snapshot with the given id.
    BackupPage(u64, Option<RowId>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks any node for its [`NodeReport`].
    Probe,
    /// Makes an empty disk a replica of this group.
    Enroll(u64),
    /// For the leader of this group.
    Lead(u64, Operation),
    /// For the replica with this id.
    Replica(u64, Rpc),
}

impl Request {
    /// Estimates the size of the commands in the request, so that its buffer need not grow.
    pub(crate) fn weight(&self) -> usize {
        if let Self::Lead(_, Operation::Write(command)) = self {
            command.weight()
        } else if let Self::Replica(_, Rpc::Append(append)) = self {
            append.entries.iter().map(weight).sum()
        } else {
            0
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Rpc {
    Append(#[serde(with = "own_form")] AppendEntriesRequest<Types>),
    Vote(Candidacy),
    PreVote(Candidacy),
    Transfer(#[serde(with = "own_form")] TransferLeaderRequest<Types>),
    /// A page of a snapshot. The `u32` is the number of shards.
    Stage(TransferProgress, u32, Rows),
    /// Replaces the state by this head and the staged pages.
    Install(TransferProgress, #[serde(with = "own_form")] Vote, Box<Head>),
}

/// The content of a [`VoteRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    #[serde(with = "own_form")]
    vote: Vote,
    #[serde(with = "own_form")]
    last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has asked for this election.
    is_transfer: bool,
}

impl Candidacy {
    pub(crate) fn new(request: &VoteRequest<Types>) -> Self {
        let is_transfer = request.leadership_transfer_from.is_some();
        Self { vote: request.vote, last_log_id: request.last_log_id, is_transfer }
    }

    /// Builds the request for a voter whose current vote is `own`. A delayed leadership transfer
    /// must not depose a newer leader, so it only counts if the voter is in the preceding term.
    pub(crate) fn for_voter(self, own: Vote) -> VoteRequest<Types> {
        let Self { vote, last_log_id, is_transfer } = self;
        let is_next = vote.leader_id.term.follows(own.leader_id.term);
        let leadership_transfer_from = (is_transfer && is_next).then_some(own);
        VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

/// How many pages of a snapshot precede a message.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct TransferProgress {
    /// A random number for each attempt to send a snapshot.
    pub(crate) transfer: u64,
    pub(crate) pages: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The request can be retried, later or on another node.
    Unavailable,
    /// The request was rejected for this reason, and no other node would accept it.
    Refused(String),
    Done,
    Presence(NodeReport),
    Manifest(Manifest),
    Epochs(Vec<u64>),
    Accepted(Vec<bool>),
    Pages(Vec<Page>),
    Due(Vec<Vec<DueRow>>),
    Keys(Vec<Key>),
    Rows(Rows),
    Head(Box<Head>),
    Status(Status),
    Appended(Appended),
    Voted(#[serde(with = "own_form")] VoteResponse<Types>),
    Transferred(#[serde(with = "own_form")] TransferLeaderResponse<Types>),
    Installed(#[serde(with = "own_form")] SnapshotResponse<Types>),
    Kinds(Vec<String>),
    /// Like `Accepted`, from a store that is full.
    AcceptedWhileFull(Vec<bool>),
    /// The index of the entry with the command.
    Position(u64),
}

/// Returns the error for a [`Response`] that does not match its request.
pub(crate) fn wrong_response() -> StoreError {
    StoreError::new("its leader sent an unexpected response; run the same release on all nodes")
}

/// The answer of a follower to [`Rpc::Append`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Appended {
    Success {
        /// The log matches that of the leader up to this entry.
        #[serde(with = "own_form")]
        matching: Option<LogId>,
        disk: DiskReport,
    },
    /// The log lacks the entry that precedes the request.
    Conflict,
    HigherVote(#[serde(with = "own_form")] Vote),
}

/// What a replica tells its leader about its disk.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DiskReport {
    /// Whether it is [fast](crate::health::DiskSpeed::Fast).
    pub(crate) is_fast: bool,
    pub(crate) usage: DiskUsage,
    /// See [`ReplicaStatus::erased`].
    pub(crate) erased: u64,
    pub(crate) keeps_damaged_files: bool,
}

/// What makes a directory a replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaIdentity {
    /// The id of the bootstrap node. Replicas of different groups never talk.
    pub(crate) group_id: u64,
    /// The random id of this directory, by which Raft knows it.
    pub(crate) replica: u64,
}

/// What a node says about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) disk: DiskState,
    /// The initial replicas, according to this node's settings.
    pub(crate) named: NodeNames,
    /// Whether a majority has just confirmed this node as the leader.
    pub(crate) leads: bool,
    /// Whether its replica is a voter, as far as it knows. One that replaces a lost disk is not.
    pub(crate) votes: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum DiskState {
    /// The node has no disk, or its disk fails.
    Unusable,
    /// The directory has no data, and can join any store.
    Empty,
    /// A restored backup, with which a new store begins.
    Backup,
    Replica(ReplicaIdentity),
}

/// All state of the store but its rows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Head {
    /// The last entry that this state contains.
    #[serde(with = "own_form")]
    pub(crate) applied: Option<LogId>,
    /// The voters and the learners as of that entry.
    #[serde(with = "own_form")]
    pub(crate) membership: Membership,
    /// The nodes that should have a replica. Empty until the store has formed.
    pub(crate) wanted: NodeNames,
    /// `None` until the store is prepared.
    pub(crate) manifest: Option<Manifest>,
    /// Each shard that was ever opened.
    pub(crate) shards: BTreeMap<Shard, Fence>,
    /// The index of the last [`Command::Erase`]; 0 without one.
    pub(crate) erasure: u64,
}

impl Head {
    pub(crate) fn shard_count(&self) -> u32 {
        self.manifest.as_ref().map_or(1, |manifest| manifest.shards)
    }
}

/// The store as its leader sees it, from [`Raft::status`](crate::Raft::status).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The node that orders all writes.
    pub leader: NodeId,
    /// `false` until all replicas of a new store have become voters. The store serves no calls
    /// before then.
    pub is_formed: bool,
    /// The position of the last committed entry in the log.
    pub committed: u64,
    /// Each node that has or should have a replica, by name.
    pub replicas: Vec<ReplicaStatus>,
}

/// One node in a [`Status`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// The name of the node.
    pub node: NodeId,
    /// The state of its replica, as the leader sees it.
    pub state: ReplicaState,
    /// The random id of its directory; `None` if the leader has never reached it.
    pub id: Option<u64>,
    /// How many committed entries it lacks.
    pub lag: u64,
    /// Whether it has lost entries that it had confirmed to this leader, within the last hour. The
    /// leader sends them again.
    pub has_reverted: bool,
    /// Its disk usage, as last reported to this leader.
    pub usage: DiskUsage,
    /// The log position up to which deleted and overwritten data has been erased from its files.
    pub erased: u64,
    /// Whether its node has files that no erasure can rewrite: those of a replica that was set
    /// aside, or the damaged ones of the only replica.
    pub keeps_damaged_files: bool,
}

/// The state of a replica.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum ReplicaState {
    /// The replica responds, and counts towards the majority.
    Voting,
    /// The replica is receiving the data, and becomes a voter once it has caught up.
    CatchingUp,
    /// The replica has not responded for 2 s.
    Missing,
    /// The replica is being removed, but is still a voter.
    Retiring,
}

pub(crate) fn list<'a>(names: impl IntoIterator<Item = &'a NodeId>) -> String {
    names.into_iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}
