//! Single entities, and their repairs. Each moment counts milliseconds from 1970.

use serde::{Deserialize, Serialize};

use crate::model::json::Json;

/// One page of the keys of a kind, in the order of their hashes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Keys {
    /// A key that is no printable text is `$hex:` and its digits, in all of the model.
    pub keys: Vec<String>,
    /// The parameter `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

/// The stored work of a kind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Backlog {
    /// The messages that wait.
    pub messages: usize,
    /// The keys with the most of them, each with that number.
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
    /// Whether this console may change it.
    pub may_change: bool,
    /// `None` if no owner has answered at once.
    pub place: Option<Place>,
    /// Its state; `null` without a `tag`.
    pub state: Json,
    /// Identifies that state in an edit; `None` if the entity has none.
    pub tag: Option<String>,
    /// The version of the kind that has written the state.
    pub version: Option<u32>,
    /// Why the observer could not run the entity.
    pub problem: Option<String>,
    /// The size of its record, which also contains its timers, jobs and recent replies.
    pub bytes: usize,
    /// The maps and the logs in its state.
    pub collections: Vec<Collection>,
    /// Its timers, the earliest first.
    pub timers: Vec<Timer>,
    /// Its jobs that have no outcome.
    pub jobs: Vec<Job>,
    /// The first 100 messages that wait for it.
    pub inbox: Vec<Message>,
    /// Whether further messages can follow those.
    pub has_more_messages: bool,
}

/// What the owner of an [`Entity`] says about it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Place {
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
    /// Why one of its timers has failed.
    pub timer_failure: Option<String>,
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
    /// Its place in the state, such as `/history`.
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
    /// The place of the collection.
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

/// A durable timer of an [`Entity`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Timer {
    /// The name that the entity has given it.
    pub name: String,
    /// The method that it runs.
    pub method: String,
    /// The arguments, by the names of their parameters.
    pub arguments: Json,
    /// When it falls due next.
    pub due_ms: u64,
    /// Its period, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub period_ms: Option<u64>,
    /// Its cron expression with the zone, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// When it fires again, if it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_ms: Option<u64>,
}

/// A job of an [`Entity`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Job {
    /// The name that the entity has given it.
    pub name: String,
    /// The same in each attempt.
    pub id: String,
    /// The function that it runs.
    pub method: String,
    /// The arguments, by the names of their parameters.
    pub arguments: Json,
    /// How many attempts have begun.
    pub attempts: u32,
    /// When the next attempt may begin; `None` while one runs.
    pub retry_ms: Option<u64>,
    /// Whether it is cancelled or too late, and waits for the end of its attempt.
    pub ending: bool,
    /// Why the last attempt has ended.
    pub failure: Option<String>,
}

/// A message that waits for an [`Entity`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Message {
    /// Its name in a [`Repair`].
    pub id: String,
    /// The kind and the key of the sender; `None` for code outside entities.
    pub sender: Option<String>,
    /// The method that it runs.
    pub method: String,
    /// The arguments, by the names of their parameters. A reply has its value after them.
    pub arguments: Json,
    /// When it was sent.
    pub sent_ms: Option<u64>,
    /// Why its last turn has failed.
    pub failure: Option<String>,
}

/// The result of a call.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Reply {
    /// What the console has done, for people.
    pub text: String,
    /// What the method has returned; `null` without the right to read.
    pub reply: Json,
}

/// A change of one entity, as in `{"retry_job": "charge"}` or `"delete"`.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Repair {
    /// Ends the pause of the failed timer with this name.
    RetryTimer(String),
    /// Removes the timer with this name.
    CancelTimer(String),
    /// Ends the pause of the job with this name.
    RetryJob(String),
    /// Cancels the job with this name. The entity gets its outcome.
    CancelJob(String),
    /// Ends the pause of the message with this id.
    RetryMessage(String),
    /// Removes the message with this id. It never takes effect, and its sender gets no reply.
    CancelMessage(String),
    /// Deletes the state, the entries and the timers.
    Delete,
}
