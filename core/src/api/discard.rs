//! Why a turn of an entity has not committed.

use alloc::string::String;
use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Why an entity has discarded a turn. Its state and its timers are as before, and nothing that the
/// turn has sent leaves. The turn's own I/O and the calls that it has awaited are not undone.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum DiscardCause {
    /// The code of the entity panicked.
    #[error("it panicked: {message}")]
    Panicked {
        /// The message of the panic.
        message: String,
    },
    /// The turn has asked to be discarded.
    #[error("{reason}")]
    Failed {
        /// The text that the turn has given.
        reason: String,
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
    /// The turn has left more state and timers than a record holds.
    #[error("its state and timers have {bytes} bytes, over the limit of {limit}; split the entity")]
    StateTooLarge {
        /// The encoded size.
        bytes: usize,
        /// The largest size that commits.
        limit: usize,
    },
    /// The reply does not fit into a message.
    #[error("its reply has {bytes} bytes, over the limit of {limit}")]
    ReplyTooLarge {
        /// The encoded size.
        bytes: usize,
        /// The largest size that travels.
        limit: usize,
    },
    /// The turn sends something, but too many messages of earlier turns have not left yet.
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
}
