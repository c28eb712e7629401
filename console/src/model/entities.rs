//! Single entities, and their repairs. Each moment counts milliseconds from 1970.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::json::Json;

/// Identifies an entity.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct EntityName {
    /// The name of its kind.
    pub kind: String,
    /// Its key.
    pub key: String,
}

impl fmt::Display for EntityName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.key)
    }
}

/// One page of the entities of a kind that pass a filter, in the order of the hashes of their keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct List {
    /// The entities.
    pub entities: Vec<ListedEntity>,
    /// The parameter `after` for the next page; `None` on the last page. With a filter, a page
    /// can be empty although more follow.
    pub next: Option<String>,
    /// How many entities the page has looked at.
    pub scanned: usize,
    /// The paths in the filter that none of those has.
    pub absent_paths: Vec<String>,
    /// The same for its values, each as `PATH=VALUE`.
    pub absent_values: Vec<String>,
}

/// An entity in a [`List`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedEntity {
    /// A key that is no printable text is `$hex:` and its digits, in all of the model.
    pub key: String,
    /// When its state, a map or a log last changed.
    pub changed_ms: Option<u64>,
    /// The names of its first 32 top-level fields, each with up to 60 characters for people. If the
    /// state is a single value, its name is empty.
    pub fields: Vec<(String, String)>,
    /// Why no release can read it. It is then listed whether or not its fields would match.
    pub problem: Option<String>,
}

/// The result of the check of a repair run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlannedRun {
    /// The name to pass with each call.
    pub run: String,
}

/// The stored work of a kind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backlog {
    /// The messages that wait.
    pub messages: usize,
    /// The keys with the most waiting messages, each with their number.
    pub with_messages: Vec<(String, usize)>,
    /// The entities with a job that has no outcome.
    pub jobs: usize,
    /// The keys of some of these.
    pub with_jobs: Vec<String>,
    /// Whether both numbers are exact. Otherwise they are lower bounds.
    pub complete: bool,
}

/// An entity as of its last commit.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entity {
    /// The time of the reading.
    pub time_ms: u64,
    /// When its state, a map or a log last changed; `None` if it does not exist.
    pub changed_ms: Option<u64>,
    /// `None` if no owner has responded at once.
    pub location: Option<Location>,
    /// Its state; `null` without a `tag`.
    pub state: Json,
    /// Identifies that state in an edit; `None` if the entity has none.
    pub tag: Option<String>,
    /// The version of the kind that has written the state.
    pub version: Option<u32>,
    /// Why the observer could not run the entity.
    pub problem: Option<String>,
    /// The size of its record, which also contains its recent replies.
    pub bytes: usize,
    /// The maps and the logs in its state.
    pub collections: Vec<Collection>,
    /// The number of entries in its [history](super::History).
    pub history: u64,
    /// Its first messages, timers, jobs and open asks, up to 100 of each.
    pub calls: Vec<StoredCall>,
    /// Whether it may have more stored calls than are listed.
    pub has_more_calls: bool,
}

/// What the owner of an [`Entity`] says about it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Location {
    /// The node that owns its shard.
    pub node: String,
    /// The number of its shard.
    pub shard: u32,
    /// Whether its value is in memory.
    pub awake: bool,
    /// The turn that runs.
    pub turn: Option<Turn>,
    /// The calls and the timers that wait for their turns.
    pub waiting: usize,
    /// Whether an operator has paused its stored calls, or those of its kind.
    pub paused: bool,
}

/// A running turn.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Turn {
    /// Its method or hook, for people.
    pub runs: String,
    /// The time since it began.
    pub for_ms: u64,
}

/// A map or a log of an [`Entity`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Collection {
    /// Its path in the state, such as `/history`.
    pub path: String,
    /// Whether it is a log.
    pub is_log: bool,
    /// The number of its entries.
    pub entries: u64,
}

/// One page of a [`Collection`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Rows {
    /// In the order of their keys.
    pub entries: Vec<Entry>,
    /// The parameter `after` for the entries that follow; `None` if this page is empty.
    pub next: Option<String>,
}

/// An entry of a [`Collection`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Entry {
    /// The path of the collection.
    pub path: String,
    /// The key, or the number in a log; `null` with a `raw_key`.
    #[serde(default)]
    pub key: Json,
    /// The stored key in hexadecimal digits, if the observer cannot decode it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw_key: Option<String>,
    /// The value.
    pub value: Json,
}

/// A message, a timer, a job or an open `ask` of an [`Entity`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredCall {
    /// Identifies it within the entity, for a [`Repair`].
    pub id: String,
    /// What sort of call it is.
    pub role: CallRole,
    /// The name that the entity has given a timer or a job.
    pub name: Option<String>,
    /// The sender of a message, or the receiver of an `ask`.
    pub peer: Option<EntityName>,
    /// The method or the job function that it runs. An `ask` has its reply method.
    pub method: String,
    /// The arguments, by the names of their parameters. A reply has its value after them.
    pub arguments: Json,
    /// Where it is in its life cycle.
    pub state: CallState,
    /// When it was stored; `None` if its row is damaged.
    pub created_ms: Option<u64>,
    /// When its backoff ends, or when a waiting timer falls due.
    pub next_ms: Option<u64>,
    /// How many attempts have begun.
    pub attempts: u32,
    /// Why the last attempt has failed, or why it is paused.
    pub last_error: Option<String>,
    /// The period of a timer that has one.
    pub period_ms: Option<u64>,
    /// The cron expression and the zone of a timer that has them.
    pub schedule: Option<String>,
    /// The id that each attempt of a job sees.
    pub job_id: Option<String>,
    /// Whether a job is cancelled or too late, and waits for the end of its attempt.
    pub ending: bool,
    /// Whether a job has [`Steps`]. The JSON has this field only if it does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_steps: bool,
}

/// The latest steps of a job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Steps {
    /// In the order in which they were recorded.
    pub steps: Vec<Step>,
    /// The number of earlier steps, which are not listed.
    pub earlier: usize,
}

/// A step of a job that has its result, or a write that waits for one. Other steps leave no
/// record while they run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Step {
    /// The name that the job has given it.
    pub name: String,
    /// Whether it has finished, and how.
    pub state: StepState,
    /// The entity to which it writes, if it is a write.
    pub receiver: Option<EntityName>,
    /// The idempotency key that it has got for an outside service. A write has none.
    pub key: Option<String>,
    /// Its value, or its error if it has failed; `null` while it waits.
    pub result: Json,
}

/// The state of a [`Step`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepState {
    /// It is a write that waits for the reply of its receiver, or whose message was discarded.
    #[default]
    Waiting,
    /// It has returned a value.
    Done,
    /// It has returned a final error.
    Failed,
}

impl StepState {
    /// Returns the words that show it to people.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Done => "done",
            Self::Failed => "failed",
        }
    }
}

/// The sort of a [`StoredCall`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallRole {
    /// A message in the inbox, which can also be a reply or the outcome of a job.
    #[default]
    Message,
    /// A timer.
    Timer,
    /// A job without an outcome.
    Job,
    /// An `ask` of this entity, which waits for its reply.
    Ask,
}

impl CallRole {
    /// Returns the words that show it to people.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Timer => "timer",
            Self::Job => "job",
            Self::Ask => "ask",
        }
    }
}

/// The life cycle of a [`StoredCall`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallState {
    /// It waits for its due time, for a permit, for its entity, or for a reply.
    #[default]
    Waiting,
    /// An attempt runs.
    Running,
    /// The last attempt has failed, and another one will follow.
    BackingOff,
    /// It does not run until an operator acts.
    Paused,
}

impl CallState {
    /// Returns the words that show it to people.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::BackingOff => "backing off",
            Self::Paused => "paused",
        }
    }
}

/// The result of a call.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reply {
    /// What the console has done, for people.
    pub text: String,
    /// What the method has returned.
    pub reply: Json,
    /// Whether that is an `Err`.
    pub is_err: bool,
}

/// A change of one entity, as in `{"restart_call": "03af"}` or `"delete"`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Repair {
    /// Runs the stored call with this id again now. A job keeps its job id.
    RestartCall(String),
    /// Removes the stored call with this id, so that it never takes effect. A job is cancelled.
    DiscardCall(String),
    /// Deletes the state, the entries, the timers and the messages of the entity to itself.
    Delete,
}
