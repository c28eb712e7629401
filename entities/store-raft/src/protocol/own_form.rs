//! Ordu's own encoding of each openraft type that goes into a file or a message.
//!
//! Openraft's feature `serde` is off, so an update of it cannot change a format. A field with such
//! a type has the attribute `#[serde(with = "own_form")]`.

use std::collections::{BTreeMap, BTreeSet};

use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteResponse,
};
use openraft::{BasicNode, EntryPayload};
use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Command, Entry, LogId, Membership, Types, Vote};
use crate::term::Term;

pub(crate) trait HasForm: Sized {
    type Form: Serialize + DeserializeOwned;

    fn to_form(&self) -> Self::Form;

    /// Returns `None` for a value that openraft forbids.
    fn from_form(form: Self::Form) -> Option<Self>;
}

pub(crate) fn serialize<S: Serializer>(value: &impl HasForm, to: S) -> Result<S::Ok, S::Error> {
    value.to_form().serialize(to)
}

pub(crate) fn deserialize<'de, T: HasForm, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::from_form(Deserialize::deserialize(from)?)
        .ok_or_else(|| de::Error::custom("a voter is not among the replicas"))
}

#[derive(Serialize, Deserialize)]
struct Leader {
    term: Term,
    replica: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogIdForm {
    leader: Leader,
    index: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteForm {
    leader: Leader,
    is_committed: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Replicas {
    /// Two sets during a change, and otherwise one.
    voters: Vec<BTreeSet<u64>>,
    /// The node of each voter and each learner.
    nodes: BTreeMap<u64, (String,)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EntryForm {
    id: LogIdForm,
    payload: Payload,
}

#[derive(Serialize, Deserialize)]
enum Payload {
    Blank,
    Normal(Command),
    Membership(Replicas),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct AppendForm {
    vote: VoteForm,
    previous: Option<LogIdForm>,
    entries: Vec<EntryForm>,
    committed: Option<LogIdForm>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum TransferRefusal {
    VoteChanged { expected: VoteForm, actual: VoteForm },
    LogNotFlushed { expected: Option<LogIdForm>, actual: Option<LogIdForm> },
}

fn of<T: HasForm>(form: T::Form) -> Option<T> {
    T::from_form(form)
}

impl<T: HasForm> HasForm for Option<T> {
    type Form = Option<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form)
    }

    fn from_form(form: Self::Form) -> Option<Self> {
        form.map_or(Some(None), |form| of(form).map(Some))
    }
}

impl HasForm for LogId {
    type Form = LogIdForm;

    fn to_form(&self) -> LogIdForm {
        let leader = Leader { term: self.leader_id.term, replica: self.leader_id.node_id };
        LogIdForm { leader, index: self.index }
    }

    fn from_form(LogIdForm { leader, index }: LogIdForm) -> Option<Self> {
        Some(Self::new(Vote::new(leader.term, leader.replica).leader_id, index))
    }
}

impl HasForm for Vote {
    type Form = VoteForm;

    fn to_form(&self) -> VoteForm {
        let leader = Leader { term: self.leader_id.term, replica: self.leader_id.node_id };
        VoteForm { leader, is_committed: self.committed }
    }

    fn from_form(VoteForm { leader, is_committed }: VoteForm) -> Option<Self> {
        let new = if is_committed { Self::new_committed } else { Self::new };
        Some(new(leader.term, leader.replica))
    }
}

impl HasForm for openraft::Membership<u64, BasicNode> {
    type Form = Replicas;

    fn to_form(&self) -> Replicas {
        let nodes = self.nodes().map(|(replica, node)| (*replica, (node.addr.clone(),)));
        Replicas { voters: self.get_joint_config().clone(), nodes: nodes.collect() }
    }

    fn from_form(Replicas { voters, nodes }: Replicas) -> Option<Self> {
        let nodes = nodes.into_iter().map(|(replica, (name,))| (replica, BasicNode::new(name)));
        Self::new(voters, BTreeMap::from_iter(nodes)).ok()
    }
}

impl HasForm for Membership {
    type Form = (Option<LogIdForm>, Replicas);

    fn to_form(&self) -> Self::Form {
        (self.log_id().to_form(), self.membership().to_form())
    }

    fn from_form((id, replicas): Self::Form) -> Option<Self> {
        Some(Self::new(of(id)?, of(replicas)?))
    }
}

impl HasForm for Entry {
    type Form = EntryForm;

    fn to_form(&self) -> EntryForm {
        let payload = match &self.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(command) => Payload::Normal(command.clone()),
            EntryPayload::Membership(replicas) => Payload::Membership(replicas.to_form()),
        };
        EntryForm { id: self.log_id.to_form(), payload }
    }

    fn from_form(EntryForm { id, payload }: EntryForm) -> Option<Self> {
        let payload = match payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(command) => EntryPayload::Normal(command),
            Payload::Membership(replicas) => EntryPayload::Membership(of(replicas)?),
        };
        Some(Self { log_id: of(id)?, payload })
    }
}

impl HasForm for AppendEntriesRequest<Types> {
    type Form = AppendForm;

    fn to_form(&self) -> AppendForm {
        AppendForm {
            vote: self.vote.to_form(),
            previous: self.prev_log_id.to_form(),
            entries: self.entries.iter().map(Entry::to_form).collect(),
            committed: self.leader_commit.to_form(),
        }
    }

    fn from_form(AppendForm { vote, previous, entries, committed }: AppendForm) -> Option<Self> {
        Some(Self {
            vote: of(vote)?,
            prev_log_id: of(previous)?,
            entries: entries.into_iter().map(of).collect::<Option<_>>()?,
            leader_commit: of(committed)?,
        })
    }
}

impl HasForm for VoteResponse<Types> {
    /// The voter's vote, whether it has granted the request, and its last entry.
    type Form = (VoteForm, bool, Option<LogIdForm>);

    fn to_form(&self) -> Self::Form {
        (self.vote.to_form(), self.vote_granted, self.last_log_id.to_form())
    }

    fn from_form((vote, is_granted, last): Self::Form) -> Option<Self> {
        Some(Self::new(of::<Vote>(vote)?, of(last)?, is_granted))
    }
}

impl HasForm for TransferLeaderRequest<Types> {
    /// The leader's vote, its successor, and its last entry.
    type Form = (VoteForm, u64, Option<LogIdForm>);

    fn to_form(&self) -> Self::Form {
        (self.from_leader().to_form(), *self.to_node_id(), self.last_log_id().map(LogId::to_form))
    }

    fn from_form((vote, successor, last): Self::Form) -> Option<Self> {
        Some(Self::new(of(vote)?, successor, of(last)?))
    }
}

impl HasForm for TransferLeaderResponse<Types> {
    type Form = Result<(), TransferRefusal>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().copied().map_err(|error| match error {
            TransferLeaderError::VoteChanged { expected, actual } => TransferRefusal::VoteChanged {
                expected: expected.to_form(),
                actual: actual.to_form(),
            },
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                TransferRefusal::LogNotFlushed {
                    expected: expected.to_form(),
                    actual: actual.to_form(),
                }
            }
        })
    }

    fn from_form(form: Self::Form) -> Option<Self> {
        Some(match form {
            Ok(()) => Ok(()),
            Err(TransferRefusal::VoteChanged { expected, actual }) => {
                Err(TransferLeaderError::VoteChanged {
                    expected: of(expected)?,
                    actual: of(actual)?,
                })
            }
            Err(TransferRefusal::LogNotFlushed { expected, actual }) => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: of(expected)?,
                    actual: of(actual)?,
                })
            }
        })
    }
}

impl HasForm for SnapshotResponse<Types> {
    type Form = (VoteForm,);

    fn to_form(&self) -> Self::Form {
        (self.vote.to_form(),)
    }

    fn from_form((vote,): Self::Form) -> Option<Self> {
        Some(Self::new(of(vote)?))
    }
}
