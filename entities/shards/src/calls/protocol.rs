//! What a caller and a shard tell each other.

use alloc::string::String;

use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::{Blob, CallFailure, DiscardCause, Name};
use serde::{Deserialize, Serialize};

use crate::store::CommitId;
use crate::stored_calls::jobs::{AttemptId, JobReport};
use crate::stored_calls::message::StoredCall;

/// The largest reply of an entity. It leaves room in a message for the [`Response`] around it.
pub const REPLY_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 64;

/// One attempt of a call to an entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// The store that the caller uses; `None` until it knows one. A shard of another store lacks
    /// what the caller was told before, so it refuses the request.
    pub store_id: Option<u64>,
    /// The key of the entity.
    pub key: Name,
    /// The same in each attempt.
    pub id: CallId,
    /// What the entity must do.
    pub action: Action,
    /// The attempt of a job of this entity that makes the request. The entity refuses a former one.
    pub attempt: Option<AttemptId>,
    /// The highest [confirmed](crate::Output::Confirmed) commit of the shard that the caller knows.
    /// A shard that lacks it halts.
    pub seen: CommitId,
}

/// What a [`Request`] asks of an entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// Run a method.
    Call {
        /// The method and its arguments, which only the shell reads.
        message: Blob,
        /// A later call with this key gets the same reply, and does not run.
        idempotency_key: Option<Name>,
    },
    /// Tell whether the entity has a stored state. No code of the entity runs.
    Exists,
    /// Like `Exists`, and then delete the state, the rows and the timers.
    Delete,
    /// Run an [edit](crate::Work::Edit) for an operator. Only the shell reads it.
    Edit(Blob),
    /// Store a message. No code of the entity runs before the empty reply.
    Send {
        /// What the entity runs later.
        call: StoredCall,
        /// A later message with this key is not stored.
        idempotency_key: Option<Name>,
    },
    /// Take news of an attempt of a job. The reply is a [`JobVerdict`](crate::JobVerdict).
    Report(AttemptId, JobReport),
    /// Cancel the jobs with this name, for an operator. [Tell](Response::Exists) whether there is
    /// one.
    CancelJob(String),
    /// Like `CancelJob`, but end the pause of a job that waits.
    RetryJob(String),
    /// Retry or discard a [failed message](crate::FailedMessage), for an operator.
    /// [Tell](Response::Exists) whether it still waits.
    Repair {
        /// The id of the message.
        message: Blob,
        /// Whether the message goes. Otherwise its pause ends.
        discards: bool,
    },
}

impl Action {
    /// Returns whether it needs only the record, so that it need not wait for a turn.
    pub(crate) fn is_errand(&self) -> bool {
        matches!(
            self,
            Self::Send { .. } | Self::Report(..) | Self::CancelJob(_) | Self::RetryJob(_)
        )
    }

    /// Returns the bytes of a user that it carries, with their idempotency key.
    pub(crate) fn message(&self) -> Option<(&Blob, Option<&Name>)> {
        match self {
            Self::Call { message, idempotency_key }
            | Self::Send { call: StoredCall { message, .. }, idempotency_key } => {
                Some((message, idempotency_key.as_ref()))
            }
            Self::Edit(bytes) | Self::Report(_, JobReport::Finished(bytes)) => Some((bytes, None)),
            Self::Exists
            | Self::Delete
            | Self::Report(..)
            | Self::CancelJob(_)
            | Self::RetryJob(_)
            | Self::Repair { .. } => None,
        }
    }
}

/// Identifies a call in all its attempts. [`CallIds`](crate::CallIds) creates it.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CallId {
    /// Differs between all calling nodes, and between the runs of one node.
    pub origin: u64,
    /// Rises with each call of the origin.
    pub number: u64,
    /// No call of the origin to this entity is open below this number.
    pub oldest: u64,
}

impl CallId {
    /// The id of each call for a [feed](crate::Reply::Feed). No entity remembers it, so such a call
    /// can wait for long, and holds back no low watermark.
    pub const FOLLOWER: Self = Self { origin: 0, number: u64::MAX, oldest: 0 };

    /// Returns this id as if the caller of `running` still waited for it. A caller that times out
    /// or is dropped closes its call, although the turn goes on and must commit with that id.
    pub(crate) fn keeping_open(self, running: Self) -> Self {
        if self.origin != running.origin {
            return self;
        }
        Self { oldest: self.oldest.min(running.number), ..self }
    }
}

/// The answer to a [`Request`]. [`Retries`](crate::Retries) tells what follows from it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// The method has replied this, and its turn is durable.
    Reply(Blob),
    /// Whether the entity, the job or the message of the request exists.
    Exists(bool),
    /// The turn was discarded.
    Discarded(DiscardCause),
    /// The entity cannot read the message. Nothing has run.
    Refused(CallFailure),
    /// An earlier call had this idempotency key, and another message. Nothing has run.
    KeyReused,
    /// The mailbox of the entity has no room. Nothing has run.
    MailboxFull,
    /// The request has waited so long that its reply would be late. Nothing has run.
    TooLate,
    /// This node does not own the shard any more. Nothing has run.
    NotOwner,
    /// The entity may have forgotten each call below this number. Nothing has run.
    BelowWatermark(u64),
    /// The key belongs to another shard, because the kind has so many. Nothing has run.
    WrongShard(u32),
    /// The request does not name the store of the shard, which has this id. Nothing has run.
    WrongStore(u64),
    /// This node has lost the shard after the request began. It may have taken effect.
    Interrupted,
    /// The store has this problem. The request may still take effect.
    StoreUnavailable(String),
    /// The turn has committed, but there is no reply, for this reason.
    ReplyLost(String),
    /// The entity does not wait for the [attempt](Request::attempt) any more. Nothing has run.
    Superseded,
    /// The shard with this name is halted, because its store has lost commits. Nothing has run.
    WritesLost(String),
}
