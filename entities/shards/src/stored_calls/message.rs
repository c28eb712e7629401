//! Messages between entities. A message is a row that belongs to its receiver. The sending turn's
//! commit inserts the row, and the handling turn's commit removes it.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use ordu_core::internal::hash64;
use ordu_core::{Blob, WallTime};
use serde::{Deserialize, Serialize};

use crate::rows::{EntityGeneration, MESSAGES};
use crate::store::RowRange;
use crate::stored_calls::call::EncodedCall;
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::job::JobRemains;
use crate::stored_calls::job_outcome::{JobId, UnfinishedJob};
use crate::stored_calls::note::{Note, NotedEvent};
use crate::stored_calls::step::{Step, StepWrite};

/// The length of a [`MessageStamp`] at the end of the key of a row.
const STAMP_BYTES: usize = 16;

/// What a turn sends to an entity.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Message {
    /// The receiver.
    pub to: EntityName,
    /// What the receiver runs.
    pub call: EncodedCall,
    /// What the sender runs with the reply as its [last argument](Delivery::argument).
    pub reply_to: Option<EncodedCall>,
}

/// A message as its turn gets it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Delivery {
    /// The key of its row, which no other message to this entity ever has.
    pub id: Blob,
    /// What the entity runs.
    pub call: EncodedCall,
    /// The last argument of the call, if that is a reply or the outcome of a job.
    pub argument: Option<Argument>,
    /// Whether the sender gets the reply of the turn.
    pub wants_reply: bool,
    /// The steps of the job, if the argument is [`Argument::Unfinished`].
    pub steps: Vec<Step>,
}

/// What an entity learns about its own message or job.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Argument {
    /// The reply of the receiver, or the result of the job.
    Encoded(Blob),
    /// The job has ended without a result.
    Unfinished(UnfinishedJob),
}

/// Orders the messages of a sender. The stamps that a shard commits are strictly increasing, even
/// after a copy into another store or a change of the shard count.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct MessageStamp {
    /// Rises with each epoch that uses a stamp.
    pub(crate) era: u64,
    pub(crate) number: u64,
}

impl MessageStamp {
    pub(crate) fn to_bytes(self) -> [u8; STAMP_BYTES] {
        (u128::from(self.era) << 64 | u128::from(self.number)).to_be_bytes()
    }
}

/// What sets a message apart from other stored calls.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct MessageHeader {
    /// `None` stands for all code outside entities.
    pub(crate) sender: Option<EntityName>,
    /// The name of the sender's job, if the message comes from one.
    pub(crate) job: Option<String>,
    /// Set if the message is meant for one generation of its receiver, and is dropped by a
    /// deletion: a reply, the outcome of a job, or a message of an entity to itself.
    pub(crate) generation: Option<EntityGeneration>,
    pub(crate) exchange: Exchange,
    /// The last argument of a reply or an outcome.
    pub(crate) argument: Option<Argument>,
    /// Set for an outcome that must not vanish with its entity.
    pub(crate) remains: Option<Box<JobRemains>>,
    /// When the idempotency key of a message from outside expires. A send cannot write the record,
    /// so the turn that handles the message tells the entity's cleanup about the key.
    pub(crate) key_expiry: Option<WallTime>,
}

/// The part that a message plays in an `ask`, in the write of a job, or in the history. Each `ask`
/// is the key of a row of the asking entity.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum Exchange {
    #[default]
    OneWay,
    Question {
        ask: Blob,
        reply_to: EncodedCall,
    },
    Reply {
        ask: Blob,
    },
    /// An operator has discarded the question. This message runs no code, but pauses the `ask`.
    NoReply {
        ask: Blob,
    },
    Write(Box<StepWrite>),
    /// This message runs no code, but finishes the step.
    WriteReply(Box<StepWrite>),
    /// This message runs no code, but extends the history.
    Note(Box<Note>),
}

/// The steps of a job that has ended.
pub(crate) struct LeftSteps {
    pub(crate) job: JobId,
    /// All steps have lower numbers.
    pub(crate) bound: u16,
    /// Whether the steps are removed together with the message.
    pub(crate) is_last_use: bool,
}

impl MessageHeader {
    /// Returns whether the sender gets the reply of the turn, even if that is an `Err`.
    pub(crate) fn wants_reply(&self) -> bool {
        matches!(self.exchange, Exchange::Question { .. } | Exchange::Write(_))
    }

    /// Returns the steps that a job has left behind for this outcome or this note.
    pub(crate) fn steps(&self) -> Option<LeftSteps> {
        let steps = match (&self.argument, self.note().map(|note| &note.event)) {
            (Some(Argument::Unfinished(job)), _) => {
                LeftSteps { job: job.id, bound: job.step_bound, is_last_use: true }
            }
            (_, Some(NotedEvent::JobEnded(job))) => {
                LeftSteps { job: job.id, bound: job.step_bound, is_last_use: !job.leaves_steps }
            }
            (_, _) => return None,
        };
        (0 < steps.bound).then_some(steps)
    }

    pub(crate) fn note(&self) -> Option<&Note> {
        if let Exchange::Note(note) = &self.exchange { Some(note) } else { None }
    }

    /// Returns the key of the row of this message. The sender's job with the name `job` has a queue
    /// of its own.
    pub(crate) fn row(&self, job: Option<&[u8]>, stamp: MessageStamp) -> Blob {
        let mut row = vec![MESSAGES];
        // The kind is hashed because a kind and a key together could exceed the row key limit.
        // Kinds are chosen by the program, never by outside input.
        let kind = self.sender.as_ref().map_or(0, |sender| hash64(sender.kind.as_bytes()));
        // The note of a repair sorts before the messages of all entities, and so before the turn
        // of a repaired one.
        let kind = if self.note().is_some() && job.is_none() { 0 } else { kind };
        // Two jobs whose hashes collide only share a queue, since the stamp is unique.
        let kind = job.map_or(kind, |name| hash64(&[&kind.to_be_bytes(), name].concat()));
        let key = self.sender.as_ref().map_or(&[][..], |sender| sender.key.bytes());
        row.extend(kind.to_be_bytes());
        row.extend((key.len() as u16).to_be_bytes());
        row.extend(key);
        row.extend(stamp.to_bytes());
        row.into()
    }

    /// Returns whether the message was meant for an earlier life of its receiver.
    pub(crate) fn is_stale(&self, current: EntityGeneration) -> bool {
        self.generation.is_some_and(|generation| generation != current)
    }
}

pub(crate) fn is_message(row: &[u8]) -> bool {
    row.first() == Some(&MESSAGES)
}

/// Returns the rows of all messages to an entity.
pub(crate) fn inbox_rows() -> RowRange {
    RowRange { start: [MESSAGES].into(), end: [MESSAGES + 1].into() }
}

/// The messages from one sender to one receiver. Their row keys begin with this prefix, which is
/// never a prefix of another queue's.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) struct SenderQueue<'a>(&'a [u8]);

impl<'a> SenderQueue<'a> {
    pub(crate) fn of(row: &'a [u8]) -> Self {
        Self(&row[..row.len().saturating_sub(STAMP_BYTES).max(1)])
    }

    pub(crate) fn start(self) -> Blob {
        self.0.into()
    }

    /// Returns a key above all rows of this queue. No era is large enough to begin with `0xff`.
    pub(crate) fn end(self) -> Blob {
        [self.0, &[u8::MAX]].concat().into()
    }
}
