//! Queries and actions, with their results and errors.

use serde::{Deserialize, Serialize};

/// An operation on the cluster. In JSON, the field `action` contains its name. Unknown fields are
/// an error. A child and a node are given by their ids, and a supervisor by its name.
// Serde ignores the unknown fields of a variant without braces.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum Action {
    /// Restarts a child from its arguments, which discards its state.
    Restart {
        /// The id of the child, as the snapshot shows it.
        child: String,
    },
    /// Ends a child and its nested children, and discards their states.
    Terminate {
        /// The id of the child, as the snapshot shows it.
        child: String,
    },
    /// Moves a child with its state to a member, which it prefers from then on.
    Move {
        /// The id of the child, as the snapshot shows it.
        child: String,
        /// The name of the member.
        node: String,
    },
    /// Undoes a move, so that the placement of the child chooses its member again.
    ClearMove {
        /// The id of the child, as the snapshot shows it.
        child: String,
    },
    /// Releases a child from quarantine.
    Release {
        /// The id of the child, as the snapshot shows it.
        child: String,
    },
    /// Starts to move all children away from a member. [`Member::cordon`](super::Member::cordon)
    /// shows the progress.
    Drain {
        /// The name of the member.
        node: String,
    },
    /// Closes a member to further children.
    Cordon {
        /// The name of the member.
        node: String,
    },
    /// Removes a cordon, and cancels a drain.
    Uncordon {
        /// The name of the member.
        node: String,
    },
    /// Makes the cluster forget a member that is down and will not return.
    Evict {
        /// The name of the member.
        node: String,
    },
    /// Pauses the rebalancing of a supervisor.
    PauseMoves {
        /// The name of the supervisor.
        supervisor: String,
    },
    /// Resumes the rebalancing of a supervisor.
    ResumeMoves {
        /// The name of the supervisor.
        supervisor: String,
    },
    /// Lets all shards serve again that have halted because the store has lost writes.
    AcceptLostWrites {},
}

/// The result of an action.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outcome {
    /// What the console has done, for people.
    pub text: String,
}

impl Outcome {
    /// Returns an outcome with this `text`.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into() }
    }
}

/// A request for one page of the names in a registry, or of the groups in a namespace.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct NameQuery {
    /// The name of the registry or the namespace.
    pub scope: String,
    /// The text with which the names begin.
    pub prefix: String,
    /// The last name of the previous page; empty for the first page.
    pub after: Vec<u8>,
    /// The maximum number of names, from 1 to 10,000.
    pub limit: usize,
}

/// One page of the names in a registry.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Names {
    /// The names, in byte order.
    pub names: Vec<NameEntry>,
    /// The parameter `after` for the next page; `None` on the last page.
    pub next: Option<String>,
}

/// A name and its holder.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NameEntry {
    /// The name. If it is not printable text, it contains escapes such as `\xff`.
    pub name: String,
    /// The node of the holder.
    pub node: String,
    /// The id of the holder.
    pub process: String,
    /// The length of the value that is stored with the name.
    pub value_bytes: usize,
    /// The child that the holder runs; `None` if it has no supervisor.
    pub child: Option<ChildName>,
}

/// What identifies a child for programs and for people.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChildName {
    /// The id of the child.
    pub id: String,
    /// The name in its specification.
    pub name: Option<String>,
}

/// What the token of a client allows.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Access {
    /// The name of the token, which the timeline and the audit log record.
    pub name: String,
    /// `monitor`, `read`, `call` or `operator`.
    pub level: String,
}

/// The moves that would bring each child to the member where it belongs.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Plan {
    /// The supervisors of the plan with paused rebalancing, sorted by name.
    pub paused: Vec<String>,
    /// The moves, sorted by child id.
    pub moves: Vec<PlannedMove>,
    /// The number of children that run on the member `without` and have no move. No other member
    /// can run them, or the observer lacks their placement strategy.
    pub staying: usize,
}

/// One move of a [`Plan`].
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlannedMove {
    /// The id of the child.
    pub child: String,
    /// The name of the child.
    pub name: Option<String>,
    /// The name of its supervisor.
    pub supervisor: String,
    /// The node that runs it.
    pub from: String,
    /// The node where it belongs.
    pub to: String,
}

/// Why a request has failed. This is the body of each error response.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct ApiError {
    /// The kind of error, for programs.
    pub code: ErrorCode,
    /// What is wrong and what to do, for people.
    pub message: String,
}

impl ApiError {
    /// Returns an error with the text of `message`.
    pub fn new(code: ErrorCode, message: impl ToString) -> Self {
        Self { code, message: message.to_string() }
    }
}

/// The kind of an [`ApiError`], with its HTTP status.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorCode {
    /// A parameter, the body or the content type is invalid.
    BadRequest = 400,
    /// The token is missing or wrong.
    Unauthorized = 401,
    /// The request names an unknown host, comes from another site, or lacks the access.
    Forbidden = 403,
    /// The route, child, entity, member, supervisor or registry does not exist.
    NotFound = 404,
    /// The route does not accept the method.
    MethodNotAllowed = 405,
    /// The state of the cluster does not allow the action.
    Refused = 409,
    /// The state has changed since it was shown.
    Stale = 412,
    /// The body exceeds its limit.
    TooLarge = 413,
    /// The maximum number of streams is open.
    TooManyStreams = 429,
    /// The console was built without the feature that the request needs.
    Unsupported = 501,
    /// The node is not ready, or has stopped.
    Unavailable = 503,
    /// The request has timed out. An action can still take effect.
    TimedOut = 504,
}

impl ErrorCode {
    /// Returns the HTTP status of a response with this code.
    pub const fn status(self) -> u16 {
        self as u16
    }
}
