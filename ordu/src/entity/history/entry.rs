//! The entries of a history. The store has them as MessagePack, with these names.

use ordu_core::{Blob, WallTime};
use ordu_shards::JobId;
use serde::{Deserialize, Serialize};

use crate::encoding::encode;

/// Something that has happened to an entity, from
/// [`EntityAdmin::history`](crate::admin::EntityAdmin::history).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Entry {
    /// Its place in the history. Entries are numbered consecutively from 1.
    #[serde(skip)]
    pub number: u64,
    /// When it happened, by the cluster's clock.
    pub time: WallTime,
    /// Who or what has caused it.
    pub cause: Cause,
    /// What has happened.
    pub event: Event,
    /// The arguments of the method, by the names of their parameters. The last argument of a reply
    /// method is named `reply`, or `outcome` if it comes from a job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arguments: Vec<(String, Value)>,
    /// What has changed in the state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
    /// What the turn has sent, started and cancelled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<Action>,
    /// Whether arguments, changes, actions or steps are missing, because there were too many.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_partial: bool,
}

/// Who or what has caused an [`Entry`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Cause {
    /// A call or a message from outside the entities.
    Caller {
        /// The name of a [client](crate::admin::EntityAdmin::client); `None` for your own code.
        name: Option<String>,
        /// A short hash of the idempotency key of the call, such as `#1f0c93ab`.
        idempotency_key: Option<String>,
    },
    /// A call or a repair of an [operator](crate::admin::EntityAdmin::operator).
    Operator {
        /// The name of the operator.
        name: String,
        /// The name of the repair run, or a short hash of another idempotency key.
        idempotency_key: Option<String>,
    },
    /// A message of an entity.
    Sender {
        /// The kind and the key of that entity.
        entity: (String, Blob),
        /// The name of its job, if the message is a step of one.
        job: Option<String>,
    },
    /// The reply of the entity with this kind and key to an `ask`.
    Reply((String, Blob)),
    /// The entity's own job with this name.
    Job(String),
    /// The timer with this name.
    Timer(String),
    /// The entity has woken, or gone to sleep.
    Hook,
}

/// What an [`Entry`] is about.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Event {
    /// This method has run. The hooks are named `#start` and `#stop`, and the rewrite of all
    /// states to the current version `#upgrade`.
    Turn(String),
    /// The job that the cause names has ended. Its reply method gets the outcome in a later turn.
    JobEnded(EndedJob),
    /// An operator has edited the state.
    Edited,
    /// An operator has imported the entity. The earlier entries come from the export.
    Imported,
    /// An operator has restarted this stored call.
    Restarted(RepairedCall),
    /// An operator has given this stored call other [arguments](Entry::arguments), and restarted
    /// it.
    Corrected(RepairedCall),
    /// An operator has discarded this stored call.
    Discarded(RepairedCall),
}

/// What remains of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct EndedJob {
    /// The function that it has run.
    pub method: String,
    /// Its id. [`JobId::step_key`] gives the idempotency keys of its steps.
    pub id: JobId,
    /// How many attempts have begun, since its start or its last restart by an operator.
    pub attempts: u32,
    /// Why the last of the failed attempts has failed.
    pub last_error: Option<String>,
    /// Why it has ended without a result. `None` if it has returned a value or a final error.
    pub unfinished: Option<String>,
    /// Its steps, in the order in which they were first stored. If there are many, the last ones.
    pub steps: Vec<Step>,
}

/// A step of an [`EndedJob`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Step {
    /// Its name within the job.
    pub name: String,
    /// The kind and the key of the entity that a write has called.
    pub receiver: Option<(String, Blob)>,
    /// Its value or its final error; `None` for a write without a reply.
    pub result: Option<Result<Value, Value>>,
}

/// A timer, a job, a message or an `ask` that an operator has repaired.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RepairedCall {
    /// `timer`, `job`, `message` or `ask`.
    pub role: String,
    /// The name of a timer or a job.
    pub name: Option<String>,
    /// The kind and the key of the sender of a message, or of the receiver of an `ask`.
    pub peer: Option<(String, Blob)>,
    /// What it runs.
    pub method: String,
}

/// A change of the state. A path has the names of fields and the indices of lists, as in
/// `lines.3.quantity`. It is empty if the whole state is a single value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Change {
    /// A value has changed.
    Field {
        /// Where it is in the state.
        path: String,
        /// `None` if it was added.
        old: Option<Value>,
        /// `None` if it was removed.
        new: Option<Value>,
    },
    /// A map or a log has changed. Its entries are not recorded.
    Collection {
        /// Where it is in the state.
        path: String,
        /// How many entries the turn has added or replaced.
        written: u64,
        /// The number of its entries before the turn.
        old_len: u64,
        /// The number of its entries after the turn.
        new_len: u64,
    },
}

/// What a turn has done beyond its state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Action {
    /// It has sent a message. The history of the receiver has the arguments.
    Sent {
        /// The kind and the key of the receiver.
        to: (String, Blob),
        /// What the receiver runs.
        method: String,
        /// Whether it is an `ask`.
        awaits_reply: bool,
    },
    /// It has set a timer.
    SetTimer {
        /// The name of the timer.
        name: String,
        /// What it runs.
        method: String,
        /// When it was to fire. A timer that already repeats in the same way keeps its due time.
        due: WallTime,
    },
    /// It has cancelled the timer with this name, if there was one.
    CancelledTimer(String),
    /// It has started a job.
    StartedJob {
        /// The name of the job.
        name: String,
        /// The function that it runs.
        method: String,
        /// Its arguments, by the names of their parameters.
        arguments: Vec<(String, Value)>,
    },
    /// It has cancelled the job with this name, if there was one.
    CancelledJob(String),
}

/// An argument, a field or a result, as far as the history has it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Value {
    /// The value as [MessagePack](https://msgpack.org).
    Whole(Blob),
    /// The value was too large.
    Abbreviated {
        /// The beginning of its description.
        text: String,
        /// The length of its encoding.
        bytes: usize,
    },
    /// The code has marked the value with `redact`, or as [`Redacted`](crate::Redacted).
    Redacted,
}

impl Value {
    /// Returns the value as a `T`; `None` unless it is [whole](Self::Whole), and has that type.
    pub fn decode<T: serde::de::DeserializeOwned>(&self) -> Option<T> {
        let Self::Whole(bytes) = self else { return None };
        crate::encoding::decode(bytes).ok()
    }
}

impl Entry {
    pub(crate) fn new(time: WallTime, cause: Cause, event: Event) -> Self {
        Self {
            number: 0,
            time,
            cause,
            event,
            arguments: Vec::new(),
            changes: Vec::new(),
            actions: Vec::new(),
            is_partial: false,
        }
    }

    pub(crate) fn encode(&self) -> Blob {
        crate::encoding::buffers::into_blob(encode(self).expect("an entry has only plain fields"))
    }
}
