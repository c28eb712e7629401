//! Why a turn of an entity has not committed.

use alloc::string::String;
use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Why a turn was rolled back. The state, the rows and the stored calls of its entity are as
/// before, and nothing that the turn has sent leaves. A rollback only undoes changes to the entity:
/// if the method has already sent an HTTP request, that request has still happened.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum RollbackCause {
    /// The code of the entity panicked.
    #[error("it panicked: {message}")]
    Panicked {
        /// The message of the panic.
        message: String,
    },
    /// The turn has asked for a rollback, or has misused its context.
    #[error("{reason}")]
    Failed {
        /// The text that the turn has given.
        reason: String,
    },
    /// The method has returned an `Err`, and nobody waits for its reply: it ran for a timer or a
    /// one-way message. A caller gets such an error as its reply instead.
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
    /// The turn has taken longer than its kind allows.
    #[error("its turn did not end within {limit:?}")]
    TimedOut {
        /// The turn timeout of the kind.
        limit: Duration,
    },
    /// The turn has left more state than a record holds.
    #[error(
        "its state has {bytes} bytes, over the limit of {limit}; keep what grows in a `Map` or a \
         `Log`"
    )]
    StateTooLarge {
        /// The encoded size.
        bytes: usize,
        /// The largest size that commits.
        limit: usize,
    },
    /// The turn has written a value to a map or a log that no row holds.
    #[error("a value in a map or a log has {bytes} bytes, over the limit of {limit}; split it")]
    EntryTooLarge {
        /// The encoded size.
        bytes: usize,
        /// The largest size that commits.
        limit: usize,
    },
    /// The turn has used a key of a map that no row has.
    #[error("a key of a map has {bytes} bytes, over the limit of {limit}; use a hash of it")]
    KeyTooLong {
        /// The encoded size.
        bytes: usize,
        /// The largest size that commits.
        limit: usize,
    },
    /// The turn has written and sent more than one commit holds.
    #[error(
        "it writes {bytes} bytes to maps, logs and stored calls, over the limit of {limit}; spread \
         the work over several turns"
    )]
    WritesTooLarge {
        /// The encoded keys and values, about 80 bytes for each entry, and 128 for each stored
        /// call.
        bytes: usize,
        /// The largest size that commits.
        limit: usize,
    },
    /// The turn drops a map or a log, but too many earlier ones have not left the store yet.
    #[error("{ranges} of its dropped maps and logs have not left the store yet; try again later")]
    CleanupBehind {
        /// The number of those collections, and of truncated parts of logs.
        ranges: usize,
    },
    /// The reply does not fit into a message.
    #[error("its reply has {bytes} bytes, over the limit of {limit}")]
    ReplyTooLarge {
        /// The encoded size.
        bytes: usize,
        /// The largest size that travels.
        limit: usize,
    },
    /// The turn sends to a child or a group, but too many earlier such messages have not left yet.
    #[error("{unsent} of its earlier messages have not left yet; their receivers are too slow")]
    Backlog {
        /// The number of those messages.
        unsent: usize,
    },
    /// The state or the reply cannot be encoded.
    #[error("cannot encode {reason}")]
    Unencodable {
        /// The type and the field.
        reason: String,
    },
    /// This release cannot decode what the store has, so the method has not run.
    #[error("cannot decode {reason}")]
    Undecodable {
        /// The record, or the type and the field.
        reason: String,
    },
    /// Another release has stored a field that this one does not know. The turn has changed the
    /// values so that the field may be lost, or may belong to another value.
    #[error(
        "it may drop or misplace the unknown field `{field}`; run a release that knows the field, \
         change one value in each turn, or declare the field as `removed`"
    )]
    UnknownField {
        /// The name of the field.
        field: String,
    },
    /// The turn has started a job under the name of one that has not ended.
    #[error("its job {name:?} has not ended; cancel it first, or give the new one another name")]
    JobExists {
        /// The name of both jobs.
        name: String,
    },
}
