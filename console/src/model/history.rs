//! What has happened to an entity. [`ordu::admin::history`] says what is recorded.
//!
//! A value that is too large is `{"$abbreviated": "TEXT", "bytes": N}`, and one that the code has
//! marked is `{"$redacted": null}`.

use serde::{Deserialize, Deserializer, Serialize};

use crate::model::entities::{EntityName, Step};
use crate::model::json::Json;

/// One page of the history of an entity.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The oldest is first. Its number is the parameter `before` for the previous page.
    pub entries: Vec<HistoryEntry>,
}

/// Something that has happened to an entity.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HistoryEntry {
    /// Its place in the history, from 1.
    pub number: u64,
    /// When it happened.
    pub time_ms: u64,
    /// Who or what has caused it.
    pub cause: Cause,
    /// `turn`, `job_ended`, `edited`, `imported`, `restarted`, `corrected` or `discarded`.
    pub event: String,
    /// The method of a turn.
    pub method: Option<String>,
    /// Its arguments, by the names of their parameters.
    pub arguments: Json,
    /// What has changed in the state.
    pub changes: Vec<Change>,
    /// What the turn has sent, started and cancelled.
    pub actions: Vec<TurnAction>,
    /// The job that has ended.
    pub job: Option<EndedJob>,
    /// What an operator has done to a stored call.
    pub call: Option<TurnAction>,
    /// Whether arguments, changes, actions or steps are missing, because there were too many.
    pub partial: bool,
}

/// The cause of a [`HistoryEntry`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cause {
    /// `caller`, `operator`, `sender`, `reply`, `job`, `timer` or `hook`.
    pub sort: String,
    /// The name of the token, the job or the timer. A sender has that of its job, if any.
    pub name: Option<String>,
    /// The sender of a message or a reply.
    pub entity: Option<EntityName>,
    /// A short hash of the idempotency key of the call, or the name of its repair run.
    pub idempotency_key: Option<String>,
}

/// A change of a field, a map or a log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Change {
    /// Where it is in the state, such as `lines.3.quantity`.
    pub path: String,
    /// The old value, or the old number of entries. The JSON lacks it if the value was added.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub old: Option<Json>,
    /// The new value, or the new number of entries. The JSON lacks it if the value was removed.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "present")]
    pub new: Option<Json>,
    /// How many entries of a map or a log were added or replaced. A field lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written: Option<u64>,
}

/// What a turn or an operator has done to a message, a timer or a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TurnAction {
    /// The words for people, such as `sent to` or `started the job`.
    pub verb: String,
    /// The name of the timer or the job.
    pub name: Option<String>,
    /// The receiver, or the sender of a repaired message.
    pub entity: Option<EntityName>,
    /// What the call runs.
    pub method: Option<String>,
    /// The arguments of a job.
    pub arguments: Option<Json>,
    /// When a timer was to fire.
    pub due_ms: Option<u64>,
}

/// What remains of a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EndedJob {
    /// The function that it has run.
    pub method: String,
    /// The id that each attempt has seen.
    pub id: String,
    /// How many attempts have begun.
    pub attempts: u32,
    /// Why the last of the failed attempts has failed.
    pub last_error: Option<String>,
    /// Why it has ended without a result; `None` if it has one.
    pub unfinished: Option<String>,
    /// Its steps.
    pub steps: Vec<Step>,
}

/// Tells a field with the value `null` from a missing one.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Json>, D::Error> {
    Json::deserialize(deserializer).map(Some)
}
