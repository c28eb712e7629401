//! The requests and responses between a caller and a shard.

use alloc::boxed::Box;
use alloc::string::String;

use ordu_core::limits::PAYLOAD_BYTES_MAX;
use ordu_core::{Blob, CallFailure, Name, WallTime};
use serde::{Deserialize, Serialize};

use crate::calls::error::NotRunCause;
use crate::calls::wire_cause;
use crate::rollback::RollbackCause;
use crate::rows::FeedCursor;
use crate::store::CommitId;
use crate::stored_calls::call::EncodedCall;
use crate::stored_calls::job::{JobAttempt, JobReport};
use crate::stored_calls::step::{NewStep, StepWork};

/// The largest reply of an entity. It leaves room in a message for the [`Response`] around it.
pub const REPLY_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 64;

/// One attempt of a call to an entity.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// The store that the caller uses; `None` until it knows one. A shard that uses a different
    /// store refuses the request, because it lacks the writes that the caller has seen.
    pub store_id: Option<u64>,
    /// The key of the entity.
    pub key: Name,
    /// The id of the call, which stays the same across retries.
    pub id: EntityCallId,
    /// What the entity must do.
    pub action: Action,
    /// Set if the request comes from one of this entity's jobs. The entity rejects requests from an
    /// attempt that has been superseded.
    pub attempt: Option<JobAttempt>,
    /// The highest [confirmed](crate::Output::Confirmed) commit of the shard that the caller knows.
    /// A shard that lacks it halts.
    pub seen: CommitId,
    /// How old the evidence may be that the shard has no newer owner, if the request only reads.
    /// With zero, the read is linearizable.
    pub max_staleness_ms: u32,
    /// On whose behalf the request is made, if that is known. The history records it.
    pub by: Option<Box<Principal>>,
}

/// Someone who uses entities from outside the program, such as the holder of a token.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Principal {
    /// The name for people.
    pub name: String,
    /// Whether it is an operator, as opposed to a client of the application.
    pub is_operator: bool,
}

impl Request {
    /// Returns whether a correct caller can have chosen the id.
    pub(crate) fn has_valid_id(&self, wall: WallTime) -> bool {
        let is_subscriber =
            self.id == EntityCallId::SUBSCRIBER && matches!(self.action, Action::Call { .. });
        is_subscriber || self.id.number.max(self.id.oldest) <= EntityCallId::ceiling(wall)
    }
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
    /// Wait for the messages that other senders have stored, and then delete the entity. Tell
    /// whether it existed.
    Delete,
    /// Run an [edit](crate::Work::Edit) for an operator. Only the shell reads it.
    Edit(Blob),
    /// Store a message. No code of the entity runs before the empty reply.
    Send {
        /// What the entity runs later.
        call: EncodedCall,
        /// A later message with this key is not stored.
        idempotency_key: Option<Name>,
    },
    /// Report the status of a job attempt. The reply is a [`JobVerdict`](crate::JobVerdict).
    Report(JobAttempt, JobReport),
    /// Repair the stored call with this [id](crate::CallView::id), for an operator.
    /// [Tell](Response::Exists) whether there is such a call.
    Repair(Blob, Repair),
    /// Pause or resume the stored calls of the entity. [Tell](Response::Exists) whether that has
    /// changed anything.
    SetPaused(bool),
    /// Add a step to the job of [`Request::attempt`], unless it has that step. The reply is the
    /// step's [`StepState`](crate::StepState).
    Step(Box<NewStep>),
    /// Wait until a [feed](crate::Feed::Open) has entries beyond the cursor, or until 5 s before
    /// the deadline. No code of the entity runs. The reply is a [`FeedReply`](crate::FeedReply).
    Poll(FeedCursor),
}

/// What an operator does to a timer, a message, a job or an open `ask`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Repair {
    /// Ends a backoff or a pause, and drops a running attempt of a job. The attempts count from
    /// zero again. A job keeps its id, and a timer never fires early. A job that has failed for
    /// good follows its [`Rerun`](crate::Rerun).
    Restart,
    /// Like `Restart`, with another encoded method and arguments.
    Correct {
        /// The new [message](EncodedCall::message).
        message: Blob,
        /// What the history keeps of it. The arguments themselves can be large or confidential.
        record: Blob,
    },
    /// Removes the call. A job is cancelled instead, so that its entity learns the outcome. If a
    /// message was an `ask`, that `ask` is paused on the entity that waits for the reply. A second
    /// discard of a job ends its wait for the replies to its writes.
    Discard,
}

impl Action {
    /// Returns the user payload of the action, if any, with its idempotency key.
    pub(crate) fn message(&self) -> Option<(&Blob, Option<&Name>)> {
        match self {
            Self::Call { message, idempotency_key }
            | Self::Send { call: EncodedCall { message, .. }, idempotency_key } => {
                Some((message, idempotency_key.as_ref()))
            }
            Self::Edit(bytes)
            | Self::Report(_, JobReport::Finished(bytes) | JobReport::FinishedWithError(bytes))
            | Self::Repair(_, Repair::Correct { message: bytes, .. }) => Some((bytes, None)),
            Self::Step(step) => match &step.work {
                StepWork::Done(result) | StepWork::Sleep(result) => Some((result, None)),
                StepWork::Write(_, call) => Some((&call.message, None)),
            },
            Self::Exists
            | Self::Delete
            | Self::Report(..)
            | Self::Repair(..)
            | Self::Poll(_)
            | Self::SetPaused(_) => None,
        }
    }
}

/// Identifies a call in all its attempts. [`CallIds`](crate::CallIds) creates it.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct EntityCallId {
    /// Differs between all calling nodes, and between the runs of one node.
    pub origin: u64,
    /// Rises with each call of the origin.
    pub number: u64,
    /// The lowest number among the origin's calls to this entity that may still be open.
    pub oldest: u64,
}

impl EntityCallId {
    /// The id shared by all calls of [subscribers](crate::Reply::Feed). Entities don't record
    /// it for deduplication, so these long polls don't hold back the low watermark.
    pub const SUBSCRIBER: Self = Self { origin: 0, number: u64::MAX, oldest: 0 };

    /// Higher than any call number derived from a wall clock, until the year 4199.
    const CLOCK_NUMBERS: u64 = 1 << 58;

    /// Returns the first number for calls at the time `wall`.
    pub(crate) fn number_at(wall: WallTime) -> u64 {
        wall.as_millis().saturating_mul(1 << 12).min(Self::CLOCK_NUMBERS)
    }

    /// Returns the highest number that a shard accepts at the time `wall`.
    ///
    /// The number of a call ends up in a low watermark, which all later calls must pass. So one
    /// faulty member could use up all numbers with a single request. The ceiling is far above
    /// what a wrong clock causes, and it rises faster than callers use numbers.
    pub(crate) fn ceiling(wall: WallTime) -> u64 {
        Self::number_at(wall).saturating_add(2 * Self::CLOCK_NUMBERS)
    }
}

/// The answer to a [`Request`]. [`Retries`](crate::Retries) decides what the caller does next.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// The method's encoded reply. Its turn is durable.
    Reply(Blob),
    /// Whether the entity or the stored call of the request exists.
    Exists(bool),
    /// The turn was rolled back.
    RolledBack(#[serde(with = "wire_cause")] RollbackCause),
    /// The entity cannot read the message. Nothing has run.
    Refused(CallFailure),
    /// An earlier call had this idempotency key, and another message. Nothing has run.
    ///
    /// The machine adds that message if it has kept it. The shell must remove it, unless the two
    /// have equal arguments. Otherwise the caller repeats the call with it, and gets the reply.
    KeyReused(Option<Blob>),
    /// The entity's mailbox is full. Nothing has run.
    MailboxFull,
    /// The request has waited so long that its reply would be late. Nothing has run.
    TooLate,
    /// This node does not own the shard any more. Nothing has run.
    NotOwner,
    /// The entity may have forgotten each call below this number. Nothing has run.
    BelowWatermark(u64),
    /// The key belongs to another shard, because the kind has this number of shards. Nothing has
    /// run.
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
    /// Nothing has run, for another reason.
    NotRun(#[serde(with = "wire_cause")] NotRunCause),
}
