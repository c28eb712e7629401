//! The errors of a store. They are defined below the entity layer, because the error of a node's
//! start can contain one.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

/// An operation of a [`Store`](crate::store::Store) has failed, and may have taken effect.
///
/// Errors are equal if their kinds and their texts are.
#[derive(Clone, Debug)]
pub struct StoreError {
    kind: StoreErrorKind,
    reason: String,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

/// The class of a [`StoreError`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum StoreErrorKind {
    /// The data belongs to another cluster or node, or has another number of shards or format.
    /// Correct the path, the URL or the setting, or upgrade Ordu.
    Mismatch,
    /// A file is damaged. A replica repairs itself if a majority of the replicas is intact.
    /// Otherwise recover the store, or restore a backup.
    Damaged,
    /// Another program has opened the file. Stop that program, or give each node its own directory.
    InUse,
    /// The disk has no room. Free some space, and retry.
    Full,
    /// The store cannot be reached or does not answer, which may pass by itself. A node that gets
    /// this error at its start waits for the store. After any other, it refuses to start.
    Unavailable,
    /// Any other failure, such as a wrong password.
    Other,
}

impl StoreError {
    /// `reason` says what is wrong and what to do. Callers and health reports show it.
    pub fn new(reason: impl Into<String>) -> Self {
        Self::with_kind(StoreErrorKind::Other, reason)
    }

    /// Like [`StoreError::new`], for an error that a program can tell apart.
    pub fn with_kind(kind: StoreErrorKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), source: None }
    }

    /// Returns an error of the kind [`Unavailable`](StoreErrorKind::Unavailable).
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self::with_kind(StoreErrorKind::Unavailable, reason)
    }

    /// Attaches the cause, which [`Error::source`] returns. Callers and health reports do not show
    /// it, so the reason must be complete without it.
    #[must_use]
    pub fn with_source(self, source: impl Error + Send + Sync + 'static) -> Self {
        Self { source: Some(Arc::new(source)), ..self }
    }

    /// Returns the class of the error.
    pub fn kind(&self) -> StoreErrorKind {
        self.kind
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.source.as_deref()?)
    }
}

impl PartialEq for StoreError {
    fn eq(&self, other: &Self) -> bool {
        self.kind == other.kind && self.reason == other.reason
    }
}

impl Eq for StoreError {}
