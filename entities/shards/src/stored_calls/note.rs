//! What the history of an entity must record although no turn has run.
//!
//! Jobs end and operators repair stored calls while a turn can be running, and only the work in an
//! entity's mailbox and inbox may write its record. So these events send the entity a **note**,
//! which is a message that runs no code. Its delivery appends an entry to the history.

use alloc::string::String;

use ordu_core::{Blob, WallTime};
use serde::{Deserialize, Serialize};

use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::job_outcome::{JobEnd, JobId};

/// An event for the history, which [the shell encodes](crate::Shell::encode_note).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Note {
    /// When it happened.
    pub time: WallTime,
    /// The method or the job that the stored call runs.
    pub method: String,
    /// What has happened to that call.
    pub event: NotedEvent,
}

/// The content of a [`Note`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum NotedEvent {
    /// A job has ended.
    JobEnded(EndedJob),
    /// An operator has repaired a stored call.
    Repaired {
        /// The name of the operator.
        by: String,
        /// The [row](crate::CallView::row) of the call.
        call: Blob,
        /// The sender of a message, or the receiver of an `ask`.
        peer: Option<EntityName>,
        /// What the operator has done.
        repair: NotedRepair,
    },
}

/// A [`Repair`](crate::Repair) as the history needs it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "see `Repair`")]
pub enum NotedRepair {
    Restart,
    /// Has the [record](crate::Repair::Correct::record) of the new arguments.
    Correct(Blob),
    Discard,
}

/// What remains of a job.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct EndedJob {
    /// The name within the entity.
    pub name: String,
    /// The id that each attempt has seen.
    pub id: JobId,
    /// How many attempts have begun.
    pub attempts: u32,
    /// Why the last of the failed attempts has failed.
    pub last_error: Option<String>,
    /// Why it has no result; `None` if it has one.
    pub end: Option<JobEnd>,
    /// All its steps have lower numbers.
    pub(crate) step_bound: u16,
    /// Whether something else still needs the steps after this note, and removes them.
    pub(crate) leaves_steps: bool,
}
