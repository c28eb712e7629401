//! The JSON model: a cluster at one moment, what has changed, and what an operator can do.
//!
//! Ids and states are strings, and times are milliseconds. A field with the value `None` is `null`
//! in JSON, except in an [`Update`].

mod detail;
mod entities;
mod events;
mod groups;
mod history;
mod json;
mod kinds;
mod lines;
mod requests;
mod severity;
mod snapshot;
mod update;

pub use self::detail::{ChildDetail, Mailbox};
pub use self::entities::{
    Backlog, CallRole, CallState, Collection, Entity, EntityName, Entry, List, ListedEntity,
    Location, PlannedRun, Repair, Reply, Rows, Step, StepState, Steps, StoredCall, Turn,
};
pub use self::events::{Event, EventSummary, Events, Gap, GapCause};
pub use self::groups::{Group, GroupMember, GroupMembers, Groups};
pub use self::history::{Cause, Change, EndedJob, History, HistoryEntry, TurnAction};
pub use self::json::Json;
pub use self::kinds::{Entities, Kind, Method, StuckCall};
pub use self::lines::{ExportedEntity, Imported, Line, Timer};
pub(crate) use self::requests::NameQuery;
pub use self::requests::{
    Access, Action, ApiError, ChildName, ErrorCode, NameEntry, Names, Outcome, Plan, PlannedMove,
};
pub use self::severity::Severity;
pub use self::snapshot::{
    Child, ChildState, Health, Link, Member, Problem, Snapshot, Subject, Supervisor,
};
pub use self::update::{Changes, Update};
