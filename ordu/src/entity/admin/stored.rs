//! What the store has about an entity. All values of users are MessagePack.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use ordu_core::wire::PackedState;
use ordu_core::{Blob, Name, WallTime, wire};
use ordu_shards::{
    Argument, CallRole, CallState, CallView, EntityGeneration, EntityRecord, JobId, Repeat, Step,
    StepState, Timer,
};
use serde::Serialize;

use crate::encoding::message::parts_of;
use crate::encoding::parts::NIL;
use crate::encoding::{EncodingError, encode};
use crate::entity::collections::stored::{StoredCollection, collections_in};
use crate::entity::execution::edit::tag_of;
use crate::entity::execution::turn::with_argument;
use crate::entity::telemetry::stuck_call::peer_of;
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
    /// When a turn last changed its state, a map or a log; `None` if it does not exist, or if its
    /// record is damaged. Reads, rollbacks and changes to stored calls do not count.
    pub changed_at: Option<WallTime>,
    /// The size of its record, which also has its recent replies.
    pub bytes: usize,
    /// Its first messages, timers, jobs and open asks, up to 100 of each. Messages are in the order
    /// of their senders, and timers and jobs in the order of their names.
    pub calls: Vec<StoredCall>,
    /// Whether it can have further ones, which
    /// [`EntityAdmin::stored_calls`](super::EntityAdmin::stored_calls) reads.
    pub has_more_calls: bool,
}

/// The state of a [`StoredEntity`].
///
/// Two reads of an entity return equal states only if no turn has changed the state, a map or a log
/// in between. To get a consistent copy, read the state, then the entries, and the state again.
#[derive(Clone, Eq, PartialEq)]
pub struct StoredState {
    version: u32,
    value: Blob,
    generation: EntityGeneration,
    revision: u32,
    history: Range<u64>,
    packed: Blob,
    /// See [`EntityRecord::is_redacted`].
    is_redacted: bool,
    /// Whether `value` lacks its secrets, which `packed` still has.
    hides_secrets: bool,
}

/// A method or a job with its arguments.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct MethodCall {
    /// The name of the method; empty if the stored call is damaged.
    pub method: String,
    /// A map from the names of parameters to values. A reply has a pair of that map and its value.
    pub arguments: Blob,
}

/// A timer for an [import](super::EntityAdmin::import).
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
    /// See [`EntityCall::ignore_error`](crate::EntityCall::ignore_error).
    pub ignores_error: bool,
}

/// A message, a timer, a job or an open `ask` of a [`StoredEntity`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct StoredCall {
    /// Identifies it within the entity for a repair, in hexadecimal digits.
    pub id: String,
    /// What sort of call it is.
    pub role: CallRole,
    /// The name of a timer or a job; empty otherwise.
    pub name: String,
    /// The kind and the key of the sender of a message, or of the receiver of an `ask`.
    pub peer: Option<(String, Blob)>,
    /// What it runs. An `ask` has its reply method, and its arguments only once it is paused.
    pub call: MethodCall,
    /// When it was stored; `None` if its row is damaged.
    pub created: Option<WallTime>,
    /// Where it is in its life cycle, according to its row. Only
    /// [its owner](super::EntityAdmin::locate) knows whether a turn runs for it at the moment, and
    /// whether its whole entity is paused.
    pub state: CallState,
    /// How many attempts have begun.
    pub attempts: u32,
    /// Why the last attempt has failed, or why it is paused.
    pub last_error: Option<String>,
    /// Set for a timer, unless its row is damaged.
    #[doc(hidden)]
    pub timer: Option<StoredTimer>,
    /// The id that each attempt of a job sees.
    pub job_id: Option<JobId>,
    /// Whether a job is cancelled or too late, and only waits for its attempt or its writes.
    pub is_ending: bool,
    /// Whether a job has finished or waiting steps.
    pub has_steps: bool,
}

/// A step of a job.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct StoredStep {
    /// Its name within the job.
    pub name: String,
    /// A `Result`, or the reply to a write; `None` if that write waits or was discarded.
    pub result: Option<Blob>,
    /// The kind and the key of the entity that a write calls.
    pub receiver: Option<(String, Blob)>,
    /// Whether it is a sleep, whose result says when it ends.
    pub is_sleep: bool,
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
        self.state.is_none() && self.defect.is_none() && self.calls.is_empty()
    }

    pub(super) fn new(key: Name, record: Option<Blob>) -> Self {
        let mut entity = Self {
            key,
            state: None,
            defect: None,
            changed_at: None,
            bytes: record.as_ref().map_or(0, |bytes| bytes.len()),
            calls: Vec::new(),
            has_more_calls: false,
        };
        entity.defect = record.and_then(|bytes| entity.read_record(&bytes).err());
        entity
    }

    /// Returns whether `call` can still run. A deletion leaves the others to the cleanup.
    pub(super) fn has_live(&self, call: &CallView) -> bool {
        let generation = self.state.as_ref().map(StoredState::generation);
        let is_live = call.role == CallRole::Job
            || self.defect.is_some()
            || call.generation.is_none()
            || call.generation == generation;
        is_live && !call.is_note
    }

    fn read_record(&mut self, bytes: &[u8]) -> Result<(), String> {
        let damaged = |reason| format!("its record is damaged: {reason}");
        let record = EntityRecord::decode(bytes).map_err(damaged)?;
        self.changed_at = record.changed_at();
        let Some(packed) = record.state().cloned() else { return Ok(()) };
        let unpacked = PackedState::decode(&packed).map_err(damaged)?;
        if unpacked.kind() == UNFINISHED_IMPORT {
            return Err("its import has not finished; retry the import, or delete it".into());
        }
        let (version, value) = unpacked.own().clone();
        self.state = Some(StoredState {
            version,
            value,
            generation: record.generation(),
            revision: record.revision(),
            history: record.history(),
            packed,
            is_redacted: record.is_redacted(),
            hides_secrets: false,
        });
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
    #[doc(hidden)]
    pub fn tag(&self) -> u64 {
        // With the hash, a reader could guess a short secret.
        if self.hides_secrets { 0 } else { tag_of(self.generation, &self.packed) }
    }

    /// Returns its maps and logs.
    #[doc(hidden)]
    pub fn collections(&self) -> Vec<StoredCollection> {
        collections_in(&self.value)
    }

    /// Returns its history as a log, whose [entries](super::EntityAdmin::entries) an export copies
    /// and an [import](super::EntityImport::add) takes.
    #[doc(hidden)]
    pub fn history(&self) -> StoredCollection {
        StoredCollection::history(&self.history)
    }

    pub(super) fn generation(&self) -> EntityGeneration {
        self.generation
    }

    pub(super) fn packed(&self) -> &Blob {
        &self.packed
    }

    pub(super) fn is_redacted(&self) -> bool {
        self.is_redacted
    }

    /// Replaces the value by one without secrets.
    pub(super) fn redact(&mut self, version: u32, value: Blob) {
        self.hides_secrets = value != self.value;
        (self.version, self.value) = (version, value);
    }
}

impl fmt::Debug for StoredState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("StoredState");
        fields.field("version", &self.version).field("value", &self.value).finish_non_exhaustive()
    }
}

impl MethodCall {
    /// Returns a call with the fields of `arguments`, such as a struct or a JSON object, as the
    /// values of its parameters.
    pub fn new(method: &str, arguments: &impl Serialize) -> Result<Self, EncodingError> {
        Ok(Self { method: method.to_owned(), arguments: encode(arguments)?.into() })
    }

    pub(super) fn encode(&self, kind: &str) -> Blob {
        [&wire::encode(&(kind, &*self.method))[..], &self.arguments].concat().into()
    }
}

impl StoredTimer {
    /// Returns a timer for an import. It fires once, unless it gets a period or a schedule.
    pub const fn new(name: String, call: MethodCall, due: WallTime) -> Self {
        Self { name, call, due, period: None, schedule: None, ignores_error: false }
    }

    pub(super) fn into_timer(self, kind: &str) -> Timer {
        let Self { name, call, due, period, schedule, ignores_error } = self;
        let repeat =
            schedule.map(Repeat::Schedule).or(period.map(Repeat::Every)).unwrap_or_default();
        let call = ordu_shards::EncodedCall {
            message: call.encode(kind),
            method: call.method,
            trace: None,
            ignores_error,
        };
        Timer { name, call, due, repeat }
    }
}

impl StoredCall {
    /// Returns whether the call is stored in the row with this key.
    #[doc(hidden)]
    pub fn is_in_row(&self, row: &[u8]) -> bool {
        *CallView::row_of(&CallView::parse_id(&self.id)) == *row
    }

    pub(super) fn new(view: CallView) -> Self {
        // `nil` stands for the reply that an `ask` lacks.
        let missing = (view.role == CallRole::Ask).then(|| Argument::Encoded([NIL[0]].into()));
        let message = with_argument(&view.call, view.argument.as_ref().or(missing.as_ref()), &[]);
        let arguments =
            parts_of(&message).map_or_else(|| [NIL[0]].into(), |(_, arguments)| arguments);
        let call = MethodCall { method: view.call.method.clone(), arguments };
        let timer = (view.role == CallRole::Timer && view.created.is_some()).then(|| StoredTimer {
            period: if let Repeat::Every(period) = view.repeat { Some(period) } else { None },
            schedule: if let Repeat::Schedule(rule) = &view.repeat {
                Some(rule.clone())
            } else {
                None
            },
            ignores_error: view.call.ignores_error,
            ..StoredTimer::new(view.name.clone(), call.clone(), view.due)
        });
        Self {
            id: view.id_text(),
            role: view.role,
            peer: peer_of(&view),
            name: view.name,
            call,
            created: view.created,
            state: view.state,
            attempts: view.attempts,
            last_error: view.last_error,
            timer,
            job_id: view.job_id,
            is_ending: view.is_ending,
            has_steps: view.has_steps,
        }
    }
}

impl StoredStep {
    pub(super) fn decode(bytes: &[u8]) -> Self {
        match Step::decode(bytes) {
            Ok(Step { name, receiver, state, is_sleep, .. }) => Self {
                name,
                is_sleep,
                result: if let StepState::Finished(result) = state { Some(result) } else { None },
                receiver: receiver.map(|to| (to.kind.to_string(), to.key.bytes().clone())),
            },
            Err(reason) => Self {
                name: format!("(damaged: {reason})"),
                result: None,
                receiver: None,
                is_sleep: false,
            },
        }
    }
}
