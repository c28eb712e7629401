//! The reasons for rolling back a turn.

use alloc::string::String;
use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Why a turn was rolled back. The state, the rows and the stored calls of its entity are
/// unchanged, and none of the turn's messages are sent. A rollback only undoes changes to the
/// entity: if the method has already sent an HTTP request, that request has still happened.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum RollbackCause {
    /// The code of the entity panicked. The log names its kind and key.
    #[error("it panicked: {message}")]
    Panicked {
        /// The message of the panic.
        message: String,
    },
    /// The turn called `fail`, or made an invalid request, such as a timer for another entity.
    #[error("{reason}")]
    Failed {
        /// The text that the turn has given.
        reason: String,
    },
    /// The method has returned an `Err`, and nobody waits for its reply: it ran for a timer or a
    /// one-way message. A caller gets such an error as its reply instead. If the error is expected,
    /// send the message with `ask`, or add `ignore_error`.
    #[error("it returned an error: {error}")]
    Returned {
        /// The text of the error.
        error: String,
    },
    /// The start hook has returned an error, so the method has not run.
    #[error("it did not start: {reason}")]
    StartFailed {
        /// The error of the hook.
        reason: String,
    },
    /// The turn ran longer than the turn timeout of its kind.
    #[error(
        "its turn did not end within {timeout:?}; move slow work into a job, or raise \
         `turn_timeout`"
    )]
    TimedOut {
        /// The turn timeout of the kind.
        timeout: Duration,
    },
    /// The entity's encoded state would exceed the size limit.
    #[error(
        "its state has {bytes} bytes, over the limit of {limit}; move growing data into a `Map` \
         or a `Log`"
    )]
    StateTooLarge {
        /// The encoded size.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The turn wrote a value to a map or log that exceeds the size limit of an entry.
    #[error("a value in a map or a log has {bytes} bytes, over the limit of {limit}; split it")]
    EntryTooLarge {
        /// The encoded size.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The turn used a map key that exceeds the length limit.
    #[error("a key of a map has {bytes} bytes, over the limit of {limit}; use a hash of it")]
    KeyTooLong {
        /// The encoded size.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The turn's writes and messages together exceed the size limit of a turn.
    #[error(
        "it writes {bytes} bytes to maps, logs and stored calls, over the limit of {limit}; spread \
         the work over several turns"
    )]
    WritesTooLarge {
        /// The encoded keys and values, about 80 bytes for each entry, and 128 for each stored
        /// call.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The turn dropped a map or log while too many earlier ones were still being removed from the
    /// store.
    #[error(
        "{ranges} of its dropped maps and logs are still being removed from the store; try again \
         later"
    )]
    CleanupBehind {
        /// The number of those collections, and of truncated parts of logs.
        ranges: usize,
    },
    /// The reply does not fit into a message.
    #[error("its reply has {bytes} bytes, over the limit of {limit}; return the data in pages")]
    ReplyTooLarge {
        /// The encoded size.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The turn sent a message to a child or group while too many of its earlier ones were still
    /// unsent.
    #[error(
        "{unsent} of its earlier messages are still unsent, because their receivers are too slow"
    )]
    Backlog {
        /// The number of those messages.
        unsent: usize,
    },
    /// The state or the reply cannot be encoded. Correct the type that the error names.
    #[error("cannot encode {reason}")]
    Unencodable {
        /// The type and the field.
        reason: String,
    },
    /// This release cannot decode what the store has, so the method has not run. Deploy a release
    /// that can, or repair the entity.
    #[error("cannot decode {reason}")]
    Undecodable {
        /// The record, or the type and the field.
        reason: String,
    },
    /// The turn has changed a stored field that this release does not read in full, so a commit
    /// would lose data. That usually follows a rollback to an older release.
    #[error(
        "it changes stored data, but {reason}; run the release that wrote the data, keep an old \
         name with `rename`, convert the data with a `version`, or, only if the field is obsolete, \
         declare it as `removed`"
    )]
    Misread {
        /// The path to the part that is dropped or misread, such as `best_bid.card`.
        field: String,
        /// How this release drops or misreads that part.
        reason: String,
    },
    /// The turn started a job with the same name as one that has not finished.
    #[error("its job {name:?} has not ended; cancel it first, or give the new one another name")]
    JobExists {
        /// The name of both jobs.
        name: String,
    },
    /// The turn or the sent message would add data, but the store has no space left. Reads,
    /// deletions and turns that add nothing still work.
    #[error("the store is full; delete data or enlarge its disks, and see the health of this node")]
    StoreFull,
    /// The entity runs on a later release of Ordu, which has a cause that this one lacks.
    #[error("{reason}")]
    Other {
        /// The text of that cause.
        reason: String,
        /// See [`EntityError::is_permanent`](crate::EntityError::is_permanent).
        is_permanent: bool,
    },
}

impl RollbackCause {
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            // A start hook can fail because something that it needs is down.
            Self::StartFailed { .. }
            | Self::TimedOut { .. }
            | Self::CleanupBehind { .. }
            | Self::Backlog { .. }
            | Self::JobExists { .. }
            | Self::StoreFull => false,
            Self::Panicked { .. }
            | Self::Failed { .. }
            | Self::Returned { .. }
            | Self::StateTooLarge { .. }
            | Self::EntryTooLarge { .. }
            | Self::KeyTooLong { .. }
            | Self::WritesTooLarge { .. }
            | Self::ReplyTooLarge { .. }
            | Self::Unencodable { .. }
            | Self::Undecodable { .. }
            | Self::Misread { .. } => true,
            Self::Other { is_permanent, .. } => *is_permanent,
        }
    }
}
