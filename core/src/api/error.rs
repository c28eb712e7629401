//! Errors of operations.

mod child;
mod join;
mod node;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::{Blob, Name, NameError, NodeId, ProcessId};
use crate::wire::message::CallFailure;

pub use crate::api::error::child::*;
pub use crate::api::error::join::*;
pub use crate::api::error::node::*;

/// An error that is common to most requests.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// This node is joining, has handed over its children in a leave, or has stopped. The request
    /// has no effect. Ask another node, or wait until this node has joined.
    #[error("the node is not ready: it is joining or leaving, or has stopped")]
    NotReady,
    /// This node stopped after it had accepted the request. The request may have
    /// taken effect, or may still do so. Ask another node for the outcome.
    #[error("the node has stopped during the request, which may have taken effect")]
    Interrupted,
    /// A part of the request exceeds its limit. Shorten that part, or send a reference to the data.
    #[error("the {what} has {bytes} bytes, over the limit of {max}")]
    TooLarge {
        /// The part of the request that is too large, for example "message".
        what: String,
        /// The size of the oversized part, in bytes.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// `Serialize` has failed for a value of the request. The request has no effect.
    #[error("cannot encode {reason}")]
    Unencodable {
        /// The type and its error.
        reason: String,
    },
    /// The name or key is invalid. Choose another name.
    #[error(transparent)]
    BadName(#[from] NameError),
    /// The journal (replicated data) of `node` is full. Nothing was changed. Remove names, groups,
    /// children or metadata from `node`, use another node, or raise
    /// [`Config::max_journal_bytes`](crate::Config::max_journal_bytes) on all nodes.
    #[error(
        "the journal of node {node} has reached {max} bytes; remove names or children there, or \
         raise max_journal_bytes on all nodes"
    )]
    JournalFull {
        /// The node that has no room for the change in its journal.
        node: NodeId,
        /// The limit in bytes.
        max: usize,
    },
    /// An open request has the same id or tag. That request goes on, and this one has no effect.
    #[error("an open request has the same id; give each request a new one")]
    DuplicateId,
}

impl RequestError {
    /// Checks that the part `what` of a request has at most `max` bytes.
    pub(crate) fn check_size(what: &str, bytes: usize, max: usize) -> Result<(), Self> {
        if max < bytes {
            return Err(Self::TooLarge { what: what.into(), bytes, max });
        }
        Ok(())
    }
}

/// Why a change of a name, a group, metadata or the list of members failed. Unless a variant says
/// otherwise, nothing was changed.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Another process holds the name. Retry when the name is free.
    #[error("name {name} is taken by process {holder}")]
    NameTaken {
        /// The name that the request tried to register.
        name: Name,
        /// The process that has the name now.
        holder: ProcessId,
    },
    /// The process has stopped, so it cannot hold the name or join the group. A child that
    /// registers in its start hook does so again after each restart.
    #[error("process {process} has stopped")]
    NoProcess {
        /// The process that the request names.
        process: ProcessId,
    },
    /// The process does not hold the name, or is not a member of the group. Only the holder can
    /// unregister a name or change its value.
    #[error("process {process} is not registered as {name}")]
    NotHolder {
        /// The registered name or the group that the request refers to.
        name: Name,
        /// The process that the request names.
        process: ProcessId,
    },
    /// The value of the name differs from the expected value. Retry with the current value.
    #[error("the value of the name has changed")]
    Changed {
        /// The current value.
        value: Blob,
    },
    /// The registry has too many metadata entries. A deleted entry still counts towards the limit
    /// for a few minutes. Delete some metadata and wait a few minutes, or combine several entries
    /// in one value.
    #[error(
        "the registry has {max} metadata entries, the maximum, including recently deleted ones; \
         delete some and wait, or combine several in one value"
    )]
    TooMuchMetadata {
        /// The most entries that a registry can have.
        max: usize,
    },
    /// The request would set or remove the cordon of a node that is not a member.
    #[error("{node} is not a member")]
    UnknownNode {
        /// The node that the request names.
        node: NodeId,
    },
    /// The request would upgrade the children of `kind`, but all members have its first version.
    #[error("no member has a higher version of the kind {kind}; start such a member first")]
    NoNewVersion {
        /// The kind that the rollout names.
        kind: Name,
    },
    /// A rollout was requested for more than 100 percent of the children.
    #[error("a rollout of {percent} percent exceeds 100 percent")]
    BadPercentage {
        /// The requested share of the children.
        percent: u8,
    },
    /// The list of members names nodes that are not members. The previous list still applies.
    #[error(
        "not members: {}; the members are {}; correct the names, join these nodes first, or set \
         the list in advance",
        listed(unknown),
        listed(members)
    )]
    UnknownMembers {
        /// The listed nodes that are not members.
        unknown: Vec<NodeId>,
        /// All members, including those that are down.
        members: Vec<NodeId>,
    },
    /// The list of members would stop the whole cluster. The previous list still applies.
    #[error("the member list would stop the cluster; list at least one of {}", listed(live))]
    NoMembers {
        /// The members that are up and ready, except for clients. The list has none of them.
        live: Vec<NodeId>,
    },
    /// The list of members contains more nodes than a cluster may have. The previous list still
    /// applies.
    #[error("the member list has {count} names; the maximum is {max}")]
    TooManyMembers {
        /// The number of nodes on the refused list.
        count: usize,
        /// The most members that a cluster can have.
        max: usize,
    },
    /// The deadline passed before enough members reported that they had stored the change. The
    /// change may still take effect. If the request changed metadata or the member list, this node
    /// has already stored the change. In that case, repeat the request to wait for the other
    /// members. An update of a name's value also times out if other users keep changing that value.
    #[error("the deadline passed before {wanted} members confirmed the change")]
    TimedOut {
        /// The number of members that had to confirm the change.
        wanted: usize,
    },
    /// The request refers to an unregistered name, or to a child that is not running. Nothing was
    /// changed.
    #[error("no process found: the name is free, or the child is not running")]
    NotFound,
    /// The request failed with an error that is common to most requests.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Why a message was not delivered, or got no reply. [`CallError::is_safe_to_retry`] tells whether
/// a process may have handled the message.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The message was addressed to an unregistered name, or to a child that is not running.
    /// Nothing was delivered. In the crate `ordu`, a handle from `ensure` creates an ended child
    /// again, unlike a handle from `get`.
    #[error("no process found: the name is free, or the child is not running")]
    NotFound,
    /// This node has no session with the node of the process. Nothing was delivered. Retry, and
    /// check the network if the error persists.
    #[error("no connection to node {node}")]
    Unreachable {
        /// The node of the process.
        node: NodeId,
    },
    /// The process did not receive the message, or did not reply.
    #[error("{} {failure}", callee(name.as_ref(), process))]
    Failed {
        /// The called process, or the shard of the called entity.
        process: ProcessId,
        /// The name of the child, or the registered name, if a handle has called it by one.
        name: Option<Name>,
        /// What went wrong, and whether the message may have been handled.
        failure: CallFailure,
    },
    /// The deadline passed. The message may have been handled. Retry only if it can safely be
    /// handled twice, and give a slow method a longer timeout.
    #[error("no reply within {timeout:?}")]
    TimedOut {
        /// How long the caller has waited.
        timeout: Duration,
    },
    /// The called process could never reply, because it is itself waiting for this call, directly
    /// or through other processes. Nothing was delivered. Make the call in a separate task, and do
    /// not wait for that task in the message handler.
    #[error(
        "this call would deadlock, because {} is itself waiting for the caller; send a one-way \
         message instead",
        callee(name.as_ref(), process)
    )]
    WouldDeadlock {
        /// The called process.
        process: ProcessId,
        /// The name of the child, or the registered name, if a handle has called it by one.
        name: Option<Name>,
    },
    /// The caller cannot decode the reply, because the process replies with another type. The
    /// message was handled. Don't retry, but make the types of the two releases compatible.
    #[error("cannot decode {reason}")]
    MalformedReply {
        /// The kind, the child, the type and the field.
        reason: String,
    },
    /// The child does not run, and its handle could not start it again. Nothing was delivered.
    #[error(transparent)]
    NotStarted(Box<StartChildError>),
    /// The request failed with an error that is common to most requests.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl CallError {
    /// Returns whether the process has refused the call, because it has too much work.
    /// The method has not run. An HTTP service would answer with the status 503.
    pub fn is_overloaded(&self) -> bool {
        matches!(self, Self::Failed { failure: CallFailure::Overloaded, .. })
    }

    /// Returns whether waiting will not help. The same call keeps failing until somebody changes
    /// the call or the code, as with a message that is too large, or an unknown method. Any other
    /// error, such as an unreachable node or a child that does not start, can pass by itself.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::NotFound | Self::Unreachable { .. } | Self::TimedOut { .. } => false,
            Self::WouldDeadlock { .. } | Self::MalformedReply { .. } => true,
            Self::Failed { failure, .. } => failure.is_permanent(),
            Self::NotStarted(error) => {
                matches!(
                    &**error,
                    StartChildError::OtherKind { .. } | StartChildError::OtherMode { .. }
                ) || matches!(&**error, StartChildError::Request(error) if is_invalid(error))
            }
            Self::Request(error) => is_invalid(error),
        }
    }

    /// Returns `true` if no process has handled the message, and none will. A second attempt then
    /// cannot take effect twice, although it can fail for the same reason.
    ///
    /// Returns `false` if the outcome is unknown: the message may have taken effect, or may still
    /// do so.
    pub fn is_safe_to_retry(&self) -> bool {
        match self {
            Self::NotFound
            | Self::NotStarted(_)
            | Self::Unreachable { .. }
            | Self::WouldDeadlock { .. } => true,
            Self::TimedOut { .. } | Self::MalformedReply { .. } => false,
            Self::Request(error) => *error != RequestError::Interrupted,
            Self::Failed { failure, .. } => match failure {
                CallFailure::NoProcess
                | CallFailure::Overloaded
                | CallFailure::Malformed { .. }
                | CallFailure::UnknownMethod { .. }
                | CallFailure::OtherKind { .. } => true,
                CallFailure::Ended
                | CallFailure::ReplyDropped
                | CallFailure::UnencodableReply { .. }
                | CallFailure::ReplyTooLarge { .. } => false,
            },
        }
    }
}

fn callee(name: Option<&Name>, process: &ProcessId) -> String {
    match name {
        Some(name) => format!("{name} (process {process})"),
        None => format!("process {process}"),
    }
}

fn is_invalid(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::TooLarge { .. } | RequestError::Unencodable { .. } | RequestError::BadName(_)
    )
}

impl CallFailure {
    /// Returns whether [waiting will not help](CallError::is_permanent).
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::NoProcess | Self::Overloaded | Self::Ended | Self::ReplyDropped => false,
            Self::Malformed { .. }
            | Self::OtherKind { .. }
            | Self::UnknownMethod { .. }
            | Self::UnencodableReply { .. }
            | Self::ReplyTooLarge { .. } => true,
        }
    }

    /// Converts this failure into the error of a call to `process`.
    pub fn at(self, process: ProcessId) -> CallError {
        CallError::Failed { process, name: None, failure: self }
    }
}
