//! How a job that ended without a result is reported to its entity.

use alloc::string::{String, ToString};
use core::fmt;

use ordu_core::Name;
use serde::{Deserialize, Serialize};

/// Identifies a job in all its attempts. It looks like a random UUID.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct JobId(u64, u64);

impl JobId {
    /// Creates an id from two numbers, for example for a test. Real jobs get theirs from Ordu.
    pub fn new(high: u64, low: u64) -> Self {
        // These bits mark a UUID of version 4.
        Self(high & !0xf000 | 0x4000, low >> 2 | 1 << 63)
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(high, low) = *self;
        write!(f, "{:08x}-{:04x}-{:04x}-", high >> 32, high >> 16 & 0xffff, high & 0xffff)?;
        write!(f, "{:04x}-{:012x}", low >> 48, low & 0xffff_ffff_ffff)
    }
}

impl fmt::Debug for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text of the id, as an idempotency key.
impl From<JobId> for Name {
    fn from(id: JobId) -> Self {
        Self::new(id.to_string()).expect("an id is short")
    }
}

/// The outcome of a job that has no result.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnfinishedJob {
    /// The job.
    pub id: JobId,
    /// Whether any of its code may have run.
    pub has_begun: bool,
    /// Why it has ended.
    pub cause: JobEnd,
}

/// Why a job has ended without a result.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum JobEnd {
    /// A turn or an operator has cancelled it.
    #[error("it was cancelled")]
    Cancelled,
    /// Its deadline has passed.
    #[error("its deadline has passed")]
    Deadline,
    /// It has used all its attempts.
    #[error("its last attempt has failed: {error}")]
    OutOfAttempts {
        /// Why the last attempt has ended.
        error: String,
    },
    /// Its result cannot be stored.
    #[error("{reason}")]
    Broken {
        /// What is wrong with the result.
        reason: String,
    },
}
