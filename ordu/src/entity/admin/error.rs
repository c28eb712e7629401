//! The errors of administrative operations on entities.

use ordu_core::NameError;
use ordu_shards::EntityError;

/// Why an [`EntityAdmin`](super::EntityAdmin) operation failed. After [`Call`](Self::Call) or
/// [`Store`](Self::Store), it may still have taken effect. The other errors have none.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum EntityAdminError {
    /// The node has no store, has not reached it yet, or has stopped.
    #[error("this node has no store at the moment; ask a node that runs entities")]
    NoStore,
    /// The operation needs the code of this kind.
    #[error("this node lacks the kind {0:?}; check the name, or ask a node that runs it")]
    UnknownKind(String),
    /// A member has this kind, so it cannot be deleted. One that is down counts too.
    #[error("a member has the kind {0:?}; remove it from all nodes, and evict those that are down")]
    KindInUse(String),
    /// The kind has no method of this name, or a private one.
    #[error("the kind has no public method {0:?}; operators can call only methods with `pub`")]
    NoPublicMethod(String),
    /// The kind has no method or log of this name with `#[ordu(expose)]`.
    #[error("the kind does not expose {0:?} in this way; that needs `#[ordu(expose)]`")]
    NotExposed(String),
    /// The entity has changed since it was read, or another import has taken it.
    #[error("the entity has changed since you read it; reload it and try again")]
    Stale,
    /// A value of the operator does not fit. A repair run also fails in this way once it is too
    /// old, or for an entity that does not exist.
    #[error("invalid {what}: {reason}")]
    Invalid {
        /// The value, such as `state` or `arguments`.
        what: &'static str,
        /// Names the type and the field.
        reason: String,
    },
    /// An operation of the store has failed for this reason. Look at the entity before you retry.
    #[error("the store has failed: {0}")]
    Store(String),
    /// The request to the entity has failed.
    #[error(transparent)]
    Call(#[from] EntityError),
}

impl EntityAdminError {
    pub(super) fn invalid(what: &'static str, reason: impl ToString) -> Self {
        Self::Invalid { what, reason: reason.to_string() }
    }
}

impl From<NameError> for EntityAdminError {
    fn from(error: NameError) -> Self {
        Self::invalid("key", error)
    }
}
