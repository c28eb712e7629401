//! The errors of calls to entities.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use core::time::Duration;

use ordu_core::{CallError, CallFailure, Name, RequestError};
use serde::{Deserialize, Serialize};

use crate::rollback::RollbackCause;

/// Why a call to an entity did not return a reply.
///
/// The variant tells you whether the call may have taken effect, which is what matters for a retry,
/// and its content gives the cause.
///
/// An `Err` that the method itself returns is a reply, so the caller gets it with its own type.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub enum EntityError {
    /// The method has not run, and never will for this call.
    #[error(transparent)]
    NotRun(#[from] NotRunCause),
    /// The turn failed and was rolled back, so the entity is unchanged. Any I/O that the method did
    /// itself, such as an HTTP request, has still happened.
    #[error("entity {key} of kind {kind:?} has rolled back the turn: {cause}")]
    RolledBack {
        /// The kind of the entity.
        kind: String,
        /// The key of the entity.
        key: Name,
        /// Why the turn has not committed.
        cause: RollbackCause,
    },
    /// The call may have taken effect, or may still do so. Retry it only with the same idempotency
    /// key.
    #[error(transparent)]
    Unknown(#[from] UnknownCause),
}

/// Why a call has [not run](EntityError::NotRun).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum NotRunCause {
    /// No node was running the entity's shard before the deadline. That is normal for a moment
    /// during startup or a failover.
    #[error(
        "no node runs this entity of kind {kind:?} yet; try again, and if this lasts, check \
         `NodeBuilder::entity` and health"
    )]
    NoShard {
        /// The kind of the entity.
        kind: String,
    },
    /// The entity could never reply, because its turn waits for this call, directly or through
    /// other calls.
    #[error(
        "this call would deadlock, because entity {key} of kind {kind:?} is itself waiting for \
         the caller; use `cx.ask`"
    )]
    WouldDeadlock {
        /// The kind of the called entity.
        kind: String,
        /// The key of the called entity.
        key: Name,
    },
    /// The entity refused the call, for example because it is overloaded.
    #[error("entity {key} of kind {kind:?} {failure}")]
    Refused {
        /// The kind of the entity.
        kind: String,
        /// The key of the entity.
        key: Name,
        /// Why the method has not begun.
        failure: CallFailure,
    },
    /// The idempotency key was already used for a call with a different method or different
    /// arguments.
    #[error(
        "this idempotency key was already used with a different method or different arguments; \
         use a new key"
    )]
    IdempotencyKeyReused,
    /// A turn awaited a call that can change another entity.
    ///
    /// That change would survive a rollback, and happen twice if the turn ran again, so the turn
    /// fails too. Code that computes a deferred reply after its turn also gets this error.
    #[error(
        "a turn cannot await `{method}`, which can change a {kind:?}; use `cx.send` or `cx.ask`"
    )]
    WriteInTurn {
        /// The kind of the called entity.
        kind: String,
        /// The called method.
        method: String,
    },
    /// A job has called a method that can change an entity, without saying whether its next attempt
    /// should make that change again. The attempt fails too.
    #[error(
        "a job can run twice, so its call of `{method}` on a {kind:?} needs `.step(name)` to take \
         effect once, or `.every_attempt()`"
    )]
    UnmarkedWrite {
        /// The kind of the called entity.
        kind: String,
        /// The called method.
        method: String,
    },
    /// A job attempt called its entity, but a newer attempt has replaced it or the entity has been
    /// deleted. The node drops the attempt.
    #[error(
        "this job attempt is obsolete, because its entity was deleted or no longer waits for it"
    )]
    JobSuperseded,
    /// The store has lost writes that it had acknowledged, for example in a failover to a lagging
    /// standby. The shard serves again once an operator accepts the loss.
    #[error(
        "the store has lost acknowledged writes of {shard}, so that shard has halted; restore \
         the writes, or accept the loss with `ordu accept-lost-writes`"
    )]
    WritesLost {
        /// The name of the shard of the entity.
        shard: String,
    },
    /// A deletion has to wait for the messages that are already in the inbox, because otherwise
    /// they would create the entity again. One of them keeps failing, is paused, or has not run
    /// before the deadline.
    #[error(
        "the deletion is blocked by an earlier message; try again later, or repair or discard \
         the message {id}: {reason}"
    )]
    DeletionBlocked {
        /// The id by which an operator repairs the message.
        id: String,
        /// The method and the sender of the message, and why it waits.
        reason: String,
    },
    /// The request is invalid, because one of its options, or the repair that it asks for, does not
    /// apply.
    #[error("{reason}")]
    Invalid {
        /// What does not apply, and what to do instead.
        reason: String,
    },
    /// The request has not reached a shard, for example because it is too large, or because this
    /// node has stopped.
    #[error(transparent)]
    Undelivered(Box<CallError>),
    /// The entity runs on a later release of Ordu, which has a cause that this one lacks.
    #[error("{reason}")]
    Other {
        /// The text of that cause.
        reason: String,
        /// See [`EntityError::is_permanent`](crate::EntityError::is_permanent).
        is_permanent: bool,
    },
}

/// Why the outcome of a call is [unknown](EntityError::Unknown).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum UnknownCause {
    /// The deadline has passed. Give a slow method a longer timeout.
    #[error("no reply within {timeout:?}")]
    TimedOut {
        /// How long the caller has waited.
        timeout: Duration,
    },
    /// The deadline has passed while the entity waited for its store.
    #[error("the store is unavailable: {reason}")]
    StoreUnavailable {
        /// The last error of the store.
        reason: String,
    },
    /// The reply was lost, and the node could not get it again. Read the entity to find out what
    /// has happened.
    #[error("the call may have taken effect: {reason}")]
    ReplyLost {
        /// Why the last attempt has failed.
        reason: String,
    },
    /// The entity replied with a different type from the one that the caller expects, so the caller
    /// cannot tell an `Ok` from an `Err`. Make the types of the two releases compatible.
    #[error("cannot decode {reason}")]
    MalformedReply {
        /// The entity, the type and the field.
        reason: String,
    },
    /// This node stopped or began to shut down during the call. Retry on another node, with the
    /// same idempotency key.
    #[error("the node has stopped during the request, which may have taken effect")]
    Interrupted,
}

impl EntityError {
    /// Returns whether the call has not changed the entity, and never will. A retry then cannot
    /// take effect twice, although it can fail for the same reason.
    pub fn is_safe_to_retry(&self) -> bool {
        !matches!(self, Self::Unknown(_))
    }

    /// Returns whether waiting will not help. The same call keeps failing until somebody changes
    /// the call, the code or the data, as with a value that is too large, an unknown method or a
    /// panic. Any other error, such as an outage or an overload, can pass by itself.
    ///
    /// Check this first in a retry loop. [`is_safe_to_retry`](Self::is_safe_to_retry) then tells
    /// you whether the retry needs an idempotency key.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::NotRun(cause) => cause.is_permanent(),
            Self::RolledBack { cause, .. } => cause.is_permanent(),
            Self::Unknown(cause) => matches!(cause, UnknownCause::MalformedReply { .. }),
        }
    }

    /// Returns whether the entity has refused the call because it has too much work. An HTTP
    /// service would answer with the status 503.
    ///
    /// Each node measures how long its calls spend in queues, and limits how many it has in flight.
    /// Further calls wait on the caller's node, so a short burst succeeds if the cluster can finish
    /// it within the timeout. They are admitted fairly, so a flood on some entities barely delays
    /// the others.
    ///
    /// A single entity refuses a call if its queue stays full, or if the reply would be late. Even
    /// successful calls then take most of their timeout, so set a shorter one if you prefer a quick
    /// refusal. Health names the entity under `slow-queues`.
    pub fn is_overloaded(&self) -> bool {
        matches!(self, Self::NotRun(NotRunCause::Refused { failure: CallFailure::Overloaded, .. }))
    }
}

impl NotRunCause {
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Self::NoShard { .. } | Self::DeletionBlocked { .. } => false,
            Self::Refused { failure, .. } => failure.is_permanent(),
            Self::Undelivered(error) => error.is_permanent(),
            Self::WouldDeadlock { .. }
            | Self::IdempotencyKeyReused
            | Self::WriteInTurn { .. }
            | Self::UnmarkedWrite { .. }
            | Self::JobSuperseded
            | Self::WritesLost { .. }
            | Self::Invalid { .. } => true,
            Self::Other { is_permanent, .. } => *is_permanent,
        }
    }
}

/// Converts a failure on the way to a shard.
impl From<CallError> for EntityError {
    fn from(error: CallError) -> Self {
        if error.is_safe_to_retry() {
            return NotRunCause::Undelivered(Box::new(error)).into();
        }
        Self::Unknown(if let CallError::TimedOut { timeout } = error {
            UnknownCause::TimedOut { timeout }
        } else if let CallError::MalformedReply { reason } = error {
            UnknownCause::MalformedReply { reason }
        } else if error == CallError::Request(RequestError::Interrupted) {
            UnknownCause::Interrupted
        } else {
            UnknownCause::ReplyLost { reason: error.to_string() }
        })
    }
}

impl From<RequestError> for EntityError {
    fn from(error: RequestError) -> Self {
        CallError::from(error).into()
    }
}
