//! What the store has about an entity. All values of users are MessagePack.

use std::time::Duration;

use ordu_core::internal::Sort as _;
use ordu_core::wire::PackedState;
use ordu_core::{Blob, Name, WallTime, wire};
use ordu_shards::{EntityRecord, Generation, JobId, JobView, Rows, TimerView, WaitingMessage};

use crate::encoding::message::parts_of;
use crate::entity::collections::stored::{StoredCollection, collections_in};
use crate::entity::execution::edit::tag_of;
use crate::entity::execution::turn::complete;
use crate::entity::telemetry::failed_message::format_id;
use crate::process::state::UNFINISHED_IMPORT;

/// An entity as of its last commit, from [`EntityAdmin::read`](super::EntityAdmin::read).
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct StoredEntity {
    /// Its key.
    pub key: Name,
    /// `None` if it is deleted, has never existed, or has a [defect](Self::defect).
    pub state: Option<StoredState>,
    /// Why no release can read it: its record is damaged, or its import has not finished.
    pub defect: Option<String>,
    /// The size of its record, which also has its timers, its jobs and its recent replies.
    pub bytes: usize,
    /// Its timers, the earliest first.
    pub timers: Vec<StoredTimer>,
    /// Its jobs that have no outcome yet.
    pub jobs: Vec<StoredJob>,
    /// The first messages that wait for it, in the order of their senders.
    pub messages: Vec<StoredMessage>,
    /// Whether further messages can follow those.
    pub has_more_messages: bool,
}

/// The state of a [`StoredEntity`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StoredState {
    version: u32,
    value: Blob,
    generation: Generation,
    packed: Blob,
}

/// A method or a job with its arguments.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct MethodCall {
    /// The name of the method; empty if the stored call is damaged.
    pub method: String,
    /// A map from the names of parameters to values. A reply has a pair of that map and its value.
    pub arguments: Blob,
}

/// A timer of a [`StoredEntity`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct StoredTimer {
    /// Its name within the entity.
    pub name: String,
    /// What it runs.
    pub call: MethodCall,
    /// When it falls due next.
    pub due: WallTime,
    /// Its period, if it has one.
    pub period: Option<Duration>,
    /// Its cron expression with the zone, if it has one.
    pub schedule: Option<String>,
    /// When it fires again, if its last turn has failed. An import ignores this.
    pub retry_at: Option<WallTime>,
}

/// A job of a [`StoredEntity`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct StoredJob {
    /// The same in each attempt.
    pub id: JobId,
    /// Its name within the entity.
    pub name: String,
    /// What it runs.
    pub call: MethodCall,
    /// How many attempts have begun.
    pub attempts: u32,
    /// When the next attempt may begin; `None` while one runs.
    pub waits_until: Option<WallTime>,
    /// Whether it is cancelled or too late, and only waits for the end of its attempt.
    pub is_ending: bool,
    /// Why the last attempt has ended; `None` before that, and once an attempt has run a minute.
    pub failure: Option<String>,
}

/// A message that waits for a [`StoredEntity`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct StoredMessage {
    /// Identifies it among those of the entity, in hexadecimal digits.
    pub id: String,
    /// The kind and the key of the sender; `None` for code outside entities.
    pub sender: Option<String>,
    /// What it runs.
    pub call: MethodCall,
    /// When it was sent; `None` if its row is damaged.
    pub sent_at: Option<WallTime>,
    /// Why its last turn has failed.
    pub failure: Option<String>,
}

/// An entry of a map or a log.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct StoredEntry {
    /// The key, or the number in a log; `None` if this node cannot decode it.
    pub key: Option<Blob>,
    /// The key as it sorts in the store. In a log, that is the number in eight bytes, big-endian.
    pub raw_key: Blob,
    /// The value.
    pub value: Blob,
}

impl StoredEntity {
    /// Returns whether the store has nothing that an operator could look at.
    pub fn is_absent(&self) -> bool {
        self.state.is_none()
            && self.defect.is_none()
            && self.jobs.is_empty()
            && self.messages.is_empty()
    }

    pub(super) fn new(key: Name, record: Option<Blob>, inbox: Rows) -> Self {
        let mut entity = Self {
            key,
            state: None,
            defect: None,
            bytes: record.as_ref().map_or(0, |bytes| bytes.len()),
            timers: Vec::new(),
            jobs: Vec::new(),
            messages: inbox.found.into_iter().map(StoredMessage::new).collect(),
            has_more_messages: inbox.rest.is_some(),
        };
        entity.defect = record.and_then(|bytes| entity.read_record(&bytes).err());
        entity
    }

    fn read_record(&mut self, bytes: &[u8]) -> Result<(), String> {
        let damaged = |reason| format!("its record is damaged: {reason}");
        let record = EntityRecord::decode(bytes).map_err(damaged)?;
        self.timers = record.timers().views().into_iter().map(StoredTimer::from_record).collect();
        self.timers.order_by_key(|timer| timer.due);
        self.jobs = record.job_views().into_iter().map(StoredJob::new).collect();
        let Some(packed) = record.state().cloned() else { return Ok(()) };
        let unpacked = PackedState::decode(&packed).map_err(damaged)?;
        if unpacked.kind() == UNFINISHED_IMPORT {
            return Err("its import has not finished; repeat the import, or delete it".into());
        }
        let (version, value) = unpacked.own().clone();
        self.state = Some(StoredState { version, value, generation: record.generation(), packed });
        Ok(())
    }
}

impl StoredState {
    /// Returns the version of the kind that has written it.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns the value, also with the fields that this release does not know.
    pub fn value(&self) -> &Blob {
        &self.value
    }

    /// Returns a hash of the state, by which [an edit](super::EntityAdmin::replace) notices a
    /// change.
    pub fn tag(&self) -> u64 {
        tag_of(self.generation, &self.packed)
    }

    /// Returns its maps and logs.
    pub fn collections(&self) -> Vec<StoredCollection> {
        collections_in(&self.value)
    }

    pub(super) fn generation(&self) -> Generation {
        self.generation
    }

    pub(super) fn packed(&self) -> &Blob {
        &self.packed
    }
}

impl MethodCall {
    fn decode(message: &Blob) -> Self {
        let (method, arguments) = parts_of(message).unwrap_or_default();
        Self { method, arguments }
    }

    pub(super) fn encode(&self, kind: &str) -> Blob {
        [&wire::encode(&(kind, &*self.method))[..], &self.arguments].concat().into()
    }
}

impl StoredTimer {
    /// Returns a timer for an import. It fires once, unless it gets a period or a schedule.
    pub const fn new(name: String, call: MethodCall, due: WallTime) -> Self {
        Self { name, call, due, period: None, schedule: None, retry_at: None }
    }

    fn from_record(
        TimerView { name, due, message, period, schedule, retry_at }: TimerView,
    ) -> Self {
        Self { name, call: MethodCall::decode(&message), due, period, schedule, retry_at }
    }

    pub(super) fn into_view(self, kind: &str) -> TimerView {
        let Self { name, call, due, period, schedule, retry_at } = self;
        TimerView { name, due, message: call.encode(kind), period, schedule, retry_at }
    }
}

impl StoredJob {
    fn new(job: JobView) -> Self {
        let JobView { id, name, message, attempts, waits_until, is_ending, last_error, .. } = job;
        let call = MethodCall::decode(&message);
        let failure = Some(last_error).filter(|error| !error.is_empty());
        Self { id, name, call, attempts, waits_until, is_ending, failure }
    }
}

impl StoredMessage {
    fn new((row, bytes): (Blob, Blob)) -> Self {
        let id = format_id(&row);
        match WaitingMessage::decode(row, &bytes) {
            Ok(message) => Self {
                id,
                sender: message.from.as_ref().map(ToString::to_string),
                call: MethodCall::decode(&complete(&message.delivery)),
                sent_at: Some(message.sent_at),
                failure: message.failure,
            },
            Err(reason) => {
                Self { id, failure: Some(format!("it is damaged: {reason}")), ..Self::default() }
            }
        }
    }
}
