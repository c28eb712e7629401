//! The messages between entities. Each is a row of its receiver, which the commit of its sender
//! inserts, and the commit of the turn that handles it removes.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use core::fmt;
use core::time::Duration;

use ordu_core::internal::{Random, hash64};
use ordu_core::messages::TraceContext;
use ordu_core::{Backoff, Blob, WallTime};
use serde::{Deserialize, Serialize};

use crate::rows::{MESSAGES, decode_row, encode_row};
use crate::store::{Key, Row, RowId, RowRange};
use crate::stored_calls::due_index::Band;
use crate::stored_calls::job_outcome::UnfinishedJob;

/// The pauses of a message that fails.
const BACKOFF: Backoff = Backoff { min: Duration::from_secs(1), max: Duration::from_secs(60) };

/// What a message costs beside its calls and its keys.
const ENVELOPE_BYTES: usize = 128;

/// The length of a [`Stamp`] at the end of the key of a row.
const STAMP_BYTES: usize = 16;

/// A method with its arguments, as the store keeps it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct StoredCall {
    /// The name of the method, for operators.
    pub method: String,
    /// The method and its arguments, which only the shell reads.
    pub message: Blob,
    /// The trace that the call continues.
    pub trace: Option<TraceContext>,
}

/// What a turn sends to an entity.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Message {
    /// The receiver.
    pub to: EntityName,
    /// What the receiver runs.
    pub call: StoredCall,
    /// What the sender runs with the reply as its [last argument](Delivery::argument).
    pub reply_to: Option<StoredCall>,
}

impl Message {
    /// Returns about what its row counts against [`TURN_BYTES_MAX`](crate::TURN_BYTES_MAX).
    pub(crate) fn bytes(&self, sender: &Key) -> usize {
        let calls = [Some(&self.call), self.reply_to.as_ref()].into_iter().flatten();
        let keys = self.to.key.bytes().len() + 2 * sender.bytes().len();
        ENVELOPE_BYTES + keys + calls.map(|call| call.message.len()).sum::<usize>()
    }
}

/// Identifies an entity with any number of shards.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct EntityName {
    /// Its kind.
    pub kind: Arc<str>,
    /// Its key.
    pub key: Key,
}

impl fmt::Display for EntityName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.key.bytes())
    }
}

/// A message as its turn gets it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Delivery {
    /// The key of its row, which no other message to this entity ever has.
    pub id: Blob,
    /// What the entity runs.
    pub call: StoredCall,
    /// The last argument of the call, if that is a reply or the outcome of a job.
    pub argument: Option<Argument>,
    /// Whether the sender gets the reply of the turn.
    pub wants_reply: bool,
}

/// What an entity learns about its own message or job.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Argument {
    /// The reply of the receiver, or the result of the job.
    Encoded(Blob),
    /// The job has ended without a result.
    Unfinished(UnfinishedJob),
}

/// Orders the messages of a sender. A shard never commits one stamp twice, and a later one is
/// higher, also in another store and with another number of shards.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// Rises with each epoch that uses a stamp.
    pub(crate) era: u64,
    pub(crate) number: u64,
}

/// The content of the row of a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// `None` stands for all code outside entities.
    sender: Option<EntityName>,
    sent_at: WallTime,
    call: StoredCall,
    role: Role,
    retry: Option<Retry>,
}

/// A **life** of an entity ends with its deletion. A reply reaches only the life that has asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Role {
    Send,
    Ask { life: Stamp, reply_to: StoredCall },
    Reply { life: Stamp, argument: Argument },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Retry {
    failures: u32,
    at: WallTime,
    cause: String,
}

/// A message that has not taken effect yet, and holds back the later ones of its sender.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct FailedMessage {
    /// The receiver.
    pub to: EntityName,
    /// Its [id](Delivery::id).
    pub id: Blob,
    /// The sender; `None` for code outside entities, and if the message cannot be decoded.
    pub from: Option<EntityName>,
    /// The name of its method; empty if the message cannot be decoded.
    pub method: String,
    /// When it was sent, by the clock of its sender.
    pub sent_at: WallTime,
    /// How often its turn has failed.
    pub failures: u32,
    /// Why it has not taken effect.
    pub cause: String,
}

impl FailedMessage {
    /// Returns whether `row` can be the key of a message.
    pub fn is_id(row: &[u8]) -> bool {
        row.first() == Some(&MESSAGES)
    }

    /// Describes the message in the row `id`, which waits for the reason `cause`.
    pub fn from_row(id: RowId, bytes: &[u8], now: WallTime, cause: String) -> Self {
        let to = EntityName { kind: id.kind, key: id.key };
        match Envelope::decode(bytes) {
            Ok(envelope) => envelope.describe(to, id.row, cause),
            Err(_) => {
                let method = String::new();
                Self { to, id: id.row, from: None, method, sent_at: now, failures: 0, cause }
            }
        }
    }
}

/// A message in the store, as operators see it.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct WaitingMessage {
    /// What its turn gets.
    pub delivery: Delivery,
    /// The sender; `None` for code outside entities.
    pub from: Option<EntityName>,
    /// When it was sent, by the clock of its sender.
    pub sent_at: WallTime,
    /// Why its last turn has failed.
    pub failure: Option<String>,
}

impl WaitingMessage {
    /// Returns the rows of all messages to an entity. Those of one sender follow each other.
    pub fn rows() -> RowRange {
        inbox_rows()
    }

    /// Reads the row with the key `id`.
    ///
    /// # Errors
    ///
    /// Returns the reason if the bytes are damaged, or have the format of a later version.
    pub fn decode(id: Blob, bytes: &[u8]) -> Result<Self, String> {
        let envelope = Envelope::decode(bytes)?;
        Ok(Self {
            delivery: envelope.delivery(id),
            sent_at: envelope.sent_at,
            failure: envelope.failure().map(String::from),
            from: envelope.sender,
        })
    }
}

impl Envelope {
    pub(crate) fn new(
        sender: Option<EntityName>,
        sent_at: WallTime,
        call: StoredCall,
        role: Role,
    ) -> Self {
        Self { sender, sent_at, call, role, retry: None }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_row(bytes)
    }

    pub(crate) fn encode(&self) -> Row {
        Row { bytes: encode_row(self), due: Some(Band::Messages.start()), is_listed: false }
    }

    /// Returns the row that brings this message to the entity `to`.
    pub(crate) fn address(&self, to: EntityName, stamp: Stamp) -> (RowId, Row) {
        let mut row = vec![MESSAGES];
        // A kind and a key can be too long together. Only programs choose kinds.
        let kind = self.sender.as_ref().map_or(0, |sender| hash64(sender.kind.as_bytes()));
        let key = self.sender.as_ref().map_or(&[][..], |sender| sender.key.bytes());
        row.extend(kind.to_be_bytes());
        row.extend((key.len() as u16).to_be_bytes());
        row.extend(key);
        row.extend(stamp.era.to_be_bytes());
        row.extend(stamp.number.to_be_bytes());
        (RowId { kind: to.kind, key: to.key, row: row.into() }, self.encode())
    }

    pub(crate) fn sent_at(&self) -> WallTime {
        self.sent_at
    }

    /// Returns whether it is a reply for another life than this one.
    pub(crate) fn is_stale(&self, current: Option<Stamp>) -> bool {
        matches!(self.role, Role::Reply { life, .. } if Some(life) != current)
    }

    pub(crate) fn delivery(&self, id: Blob) -> Delivery {
        let argument = match &self.role {
            Role::Reply { argument, .. } => Some(argument.clone()),
            Role::Send | Role::Ask { .. } => None,
        };
        let wants_reply = matches!(self.role, Role::Ask { .. });
        Delivery { id, call: self.call.clone(), argument, wants_reply }
    }

    /// Returns the receiver and the content of the reply, if the sender has asked for one.
    pub(crate) fn into_reply(
        self,
        from: EntityName,
        now: WallTime,
        reply: Blob,
    ) -> Option<(EntityName, Self)> {
        let Role::Ask { life, reply_to } = self.role else { return None };
        let role = Role::Reply { life, argument: Argument::Encoded(reply) };
        Some((self.sender?, Self::new(Some(from), now, reply_to, role)))
    }

    /// Returns whether its turn may run. A pause that no right clock can have set has ended.
    pub(crate) fn is_due(&self, now: WallTime) -> bool {
        let Some(retry) = &self.retry else { return true };
        retry.at <= now || BACKOFF.max < retry.at.since(now)
    }

    pub(crate) fn postpone(&mut self, now: WallTime, random: &mut Random, cause: String) {
        let failures = self.retry.as_ref().map_or(0, |retry| retry.failures).saturating_add(1);
        let at = now.saturating_add(BACKOFF.pause(failures, random));
        self.retry = Some(Retry { failures, at, cause });
    }

    pub(crate) fn end_pause(&mut self, now: WallTime) {
        if let Some(retry) = &mut self.retry {
            retry.at = now;
        }
    }

    /// Returns why its last turn has failed.
    pub(crate) fn failure(&self) -> Option<&str> {
        Some(&self.retry.as_ref()?.cause)
    }

    pub(crate) fn describe(&self, to: EntityName, id: Blob, cause: String) -> FailedMessage {
        FailedMessage {
            to,
            id,
            from: self.sender.clone(),
            method: self.call.method.clone(),
            sent_at: self.sent_at,
            failures: self.retry.as_ref().map_or(0, |retry| retry.failures),
            cause,
        }
    }
}

/// Returns the rows of all messages to an entity.
pub(crate) fn inbox_rows() -> RowRange {
    RowRange { start: [MESSAGES].into(), end: [MESSAGES + 1].into() }
}

/// The messages from one sender to one receiver. Their rows begin with these bytes, and no lane
/// begins with another one.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) struct Lane<'a>(&'a [u8]);

impl<'a> Lane<'a> {
    pub(crate) fn of(row: &'a [u8]) -> Self {
        Self(&row[..row.len().saturating_sub(STAMP_BYTES).max(1)])
    }

    pub(crate) fn start(self) -> Blob {
        self.0.into()
    }

    /// No era reaches this byte.
    pub(crate) fn end(self) -> Blob {
        [self.0, &[u8::MAX]].concat().into()
    }
}
