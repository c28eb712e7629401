//! How a job that ended without a result is reported to its entity.

use alloc::string::{String, ToString};
use core::fmt;

use ordu_core::Name;
use ordu_core::internal::hash128;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Identifies a job, or [one of its steps](Self::step_key), in all attempts.
///
/// It looks like a random UUID, also in a stored state, so that people can search for it at an
/// outside service.
#[derive(Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct JobId(u64, u64);

impl JobId {
    /// Creates an id from two numbers, for example for a test. Real jobs get theirs from Ordu.
    pub fn new(high: u64, low: u64) -> Self {
        // These bits mark a UUID of version 4.
        Self(high & !0xf000 | 0x4000, low >> 2 | 1 << 63)
    }

    /// Returns the idempotency key of this job's step `name`, whether or not that step has run.
    #[must_use]
    pub fn step_key(&self, name: &str) -> Self {
        let hash = hash128(&[&self.to_bytes(), name.as_bytes()].concat());
        Self::new((hash >> 64) as u64, hash as u64)
    }

    pub(crate) fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.0) << 64 | u128::from(self.1)).to_be_bytes()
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

impl Serialize for JobId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => serializer.collect_str(self),
            false => (self.0, self.1).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for JobId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return Deserialize::deserialize(deserializer).map(|(high, low)| Self(high, low));
        }
        let text = String::deserialize(deserializer)?;
        let number = u128::from_str_radix(&text.replace('-', ""), 16).ok();
        let id = number.map(|number| Self((number >> 64) as u64, number as u64));
        id.filter(|id| id.to_string() == text)
            .ok_or_else(|| de::Error::custom("the id of a job is a UUID in lower case"))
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
    /// All its steps have lower numbers. Their rows stay until the entity has the outcome.
    pub(crate) step_bound: u16,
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
    /// It has returned a final error, but its code has not received the result of a step that
    /// may have taken effect. So it cannot have compensated for that step.
    #[error("it has failed without the result of its step {step:?}: {error}")]
    UnseenStep {
        /// The name of one such step.
        step: String,
        /// A description of the final error.
        error: String,
    },
    /// Its entity was deleted, so only operators see this.
    #[error("its entity was deleted")]
    EntityDeleted,
    /// Its result or one of its steps cannot be stored. Fix the type, or stay within the limit that
    /// the reason names.
    #[error("{reason}")]
    Broken {
        /// What is wrong.
        reason: String,
    },
}
