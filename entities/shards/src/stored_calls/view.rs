//! A stored call as operators see it.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use ordu_core::{Blob, WallTime};

use crate::rows::{ASKS, EntityGeneration, JOBS, MESSAGES, TIMERS};
use crate::store::RowRange;
use crate::stored_calls::call::EncodedCall;
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::id::{self, Mark};
use crate::stored_calls::job_outcome::JobId;
use crate::stored_calls::message::{Argument, SenderQueue};
use crate::stored_calls::row::{CallRow, RoleData, Stage};
use crate::stored_calls::timer::Repeat;

/// A timer, a message, a job or an open `ask`.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct CallView {
    /// The entity that runs it.
    pub entity: EntityName,
    /// The id by which an operator [repairs](crate::Action::Repair) it. A later timer or job with
    /// the same name has another id.
    pub id: Blob,
    /// The key of its row.
    pub row: Blob,
    /// What sort of call it is.
    pub role: CallRole,
    /// The name of a timer or a job; empty otherwise.
    pub name: String,
    /// The entity generation that the call belongs to; `None` for a message from another sender.
    pub generation: Option<EntityGeneration>,
    /// The sender of a message, or the receiver of an `ask`.
    pub peer: Option<EntityName>,
    /// What it runs; empty if its row is damaged or was not read. Reports omit the arguments.
    pub call: EncodedCall,
    /// The last argument of a reply or an outcome.
    pub argument: Option<Argument>,
    /// When it was stored; `None` if its row is damaged or was not read.
    pub created: Option<WallTime>,
    /// When it first falls due: the due time of a timer, and otherwise when it was stored.
    pub due: WallTime,
    /// When a timer fires again.
    pub repeat: Repeat,
    /// Where it is in its life cycle.
    pub state: CallState,
    /// How many attempts have begun.
    pub attempts: u32,
    /// Why the last attempt has failed, or why the call is paused.
    pub last_error: Option<String>,
    /// The id that each attempt of a job sees.
    pub job_id: Option<JobId>,
    /// Whether a job is cancelled or too late, and only waits for its attempt or its writes.
    pub is_ending: bool,
    /// Whether a job has [steps](crate::Step::rows).
    pub has_steps: bool,
    /// Whether it is only a [`Note`](crate::Note) on its way to the history.
    pub is_note: bool,
}

/// The sorts of stored calls.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[repr(u8)]
pub enum CallRole {
    /// A message in the inbox, which can also be a reply or the outcome of a job.
    Message = MESSAGES,
    /// A timer.
    Timer = TIMERS,
    /// A job without an outcome.
    Job = JOBS,
    /// An `ask` of this entity, which waits for its reply.
    Ask = ASKS,
}

/// The life cycle of a stored call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CallState {
    /// It waits for its due time, for a permit, for its entity, or for a reply.
    Waiting,
    /// An attempt runs.
    Running {
        /// When the attempt began.
        since: WallTime,
    },
    /// The last attempt has failed.
    BackingOff {
        /// When the next attempt may begin.
        until: WallTime,
    },
    /// It does not run until an operator acts.
    Paused,
}

impl CallRole {
    /// All roles, in the order of their rows.
    pub const ALL: [Self; 4] = [Self::Message, Self::Timer, Self::Job, Self::Ask];

    /// Returns the role of the row with the key `row`; `None` if it is not a stored call.
    pub fn of(row: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|role| row.first() == Some(&(*role as u8)))
    }

    /// Returns the rows of an entity that have this role.
    pub fn rows(self) -> RowRange {
        RowRange { start: [self as u8].into(), end: [(self as u8).saturating_add(1)].into() }
    }
}

impl CallView {
    /// Reads the `bytes` of the row with the key `row`. A damaged row shows as paused.
    ///
    /// # Panics
    ///
    /// Panics unless `row` [has a role](CallRole::of).
    pub fn decode(entity: EntityName, row: Blob, bytes: &[u8]) -> Self {
        match CallRow::decode(&row, bytes) {
            Ok(call) => Self::new(entity, row, &call),
            Err(reason) => Self {
                state: CallState::Paused,
                last_error: Some(format!("cannot decode its row: {reason}")),
                ..Self::unread(entity, row, Mark::Damaged, WallTime::MAX)
            },
        }
    }

    /// Returns the rows of the messages that wait behind this one; `None` if it is no message.
    pub fn rows_behind(&self) -> Option<RowRange> {
        let start = [&self.row, &[0][..]].concat().into();
        let end = SenderQueue::of(&self.row).end();
        (self.role == CallRole::Message).then_some(RowRange { start, end })
    }

    /// Returns its id in hexadecimal digits.
    pub fn id_text(&self) -> String {
        Self::format_id(&self.id)
    }

    /// Returns `id` in hexadecimal digits.
    pub fn format_id(id: &[u8]) -> String {
        id.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Reverses [`format_id`](Self::format_id). Malformed text gives an id that matches no call.
    pub fn parse_id(text: &str) -> Blob {
        let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        (0..text.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>().unwrap_or_default().into()
    }

    /// Returns the key of the row in which the call `id` is stored.
    pub fn row_of(id: &[u8]) -> Blob {
        id::row_of(id)
    }

    /// Returns whether `id` names the call whose row has these `bytes`.
    pub fn is_named_by(id: &[u8], bytes: &[u8]) -> bool {
        CallRow::decode(&id::row_of(id), bytes).map_or(true, |call| id::names(id, &call))
    }

    /// Returns the name in the `row` of a timer or a job; `None` for any other row.
    pub fn name_in(row: &[u8]) -> Option<String> {
        let has_name = matches!(CallRole::of(row), Some(CallRole::Timer | CallRole::Job));
        has_name.then(|| String::from_utf8_lossy(EntityGeneration::split(row).1).into())
    }

    /// Returns what the due index tells about a call.
    pub(crate) fn unread(entity: EntityName, row: Blob, mark: Mark, due: WallTime) -> Self {
        let role = CallRole::of(&row).expect("the row is a stored call");
        let (generation, _) = EntityGeneration::split(&row);
        Self {
            entity,
            role,
            name: Self::name_in(&row).unwrap_or_default(),
            generation: (role != CallRole::Message).then_some(generation),
            id: mark.id_in(&row),
            row,
            peer: None,
            call: EncodedCall::default(),
            argument: None,
            created: None,
            due,
            repeat: Repeat::Never,
            state: CallState::Waiting,
            attempts: 0,
            last_error: None,
            job_id: None,
            is_ending: false,
            has_steps: false,
            is_note: false,
        }
    }

    pub(crate) fn new(entity: EntityName, key: Blob, row: &CallRow) -> Self {
        let mut view = Self {
            call: row.call.clone(),
            created: Some(row.created),
            state: match row.stage {
                Stage::Waiting => CallState::Waiting,
                Stage::Running(run) => CallState::Running { since: run.since },
                Stage::BackingOff => CallState::BackingOff { until: row.ready_at },
                Stage::Paused => CallState::Paused,
            },
            attempts: row.attempts,
            last_error: row.last_error.clone(),
            ..Self::unread(entity, key, Mark::Identity(row.identity), row.created)
        };
        match &row.role {
            RoleData::Message(envelope) => {
                view.peer.clone_from(&envelope.sender);
                view.generation = envelope.generation;
                view.is_note = envelope.note().is_some();
                view.argument.clone_from(&envelope.argument);
            }
            RoleData::Timer { due, repeat } => {
                view.due = *due;
                view.repeat.clone_from(repeat);
            }
            RoleData::Job(job) => {
                view.job_id = Some(row.identity.job_id());
                view.is_ending = job.end.is_some();
                view.has_steps = row.has_steps();
            }
            RoleData::Ask(receiver) => view.peer = Some(receiver.clone()),
        }
        view
    }

    /// Strips the arguments, because reports must stay small and contain no user data.
    pub(crate) fn without_arguments(mut self) -> Self {
        self.call.message = Blob::default();
        self.argument = None;
        self
    }

    /// Returns the last error, or else what the call waits for.
    pub fn reason(&self) -> &str {
        self.last_error.as_deref().unwrap_or(match self.role {
            CallRole::Job if matches!(self.state, CallState::Running { .. }) => {
                "its attempt has not finished; it may be slow, or hang"
            }
            CallRole::Job => "it waits for a permit; see `max_concurrent_jobs`",
            CallRole::Timer | CallRole::Message => "its entity is slow, or has a backlog",
            CallRole::Ask => "it waits for its reply",
        })
    }
}

/// Names the call within its entity, as in `timer "renewal"`.
impl fmt::Display for CallView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let method = &self.call.method;
        match (self.role, &self.peer) {
            (CallRole::Timer | CallRole::Job, _) => write!(f, "{} {:?}", self.role, self.name),
            _ if self.created.is_none() => write!(f, "{}", self.role),
            (CallRole::Message, Some(sender)) => write!(f, "message `{method}` from {sender}"),
            (CallRole::Ask, Some(receiver)) => write!(f, "ask to {receiver} for `{method}`"),
            (_, None) => write!(f, "message `{method}` from outside"),
        }
    }
}

impl fmt::Display for CallRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Message => "message",
            Self::Timer => "timer",
            Self::Job => "job",
            Self::Ask => "ask",
        })
    }
}

impl fmt::Display for CallState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Waiting => "waiting",
            Self::Running { .. } => "running",
            Self::BackingOff { .. } => "backing off",
            Self::Paused => "paused",
        })
    }
}
