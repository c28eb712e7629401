//! The promise that a run has broken.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use ordu_core::Time;
use serde::{Deserialize, Serialize};

/// The result of a check; the error is the observation that breaks the promise.
pub type CheckResult = Result<(), String>;

/// The id of a broken promise, and the observation that breaks it.
pub type Breach = (&'static str, String);

/// Describes the first key with different values in two maps, as an error.
pub fn compare<K: Ord + Debug, V: PartialEq + Debug>(
    ours: &BTreeMap<K, V>,
    theirs: &BTreeMap<K, V>,
) -> CheckResult {
    if ours == theirs {
        return Ok(());
    }
    let key = ours.keys().chain(theirs.keys()).find(|key| ours.get(key) != theirs.get(key));
    let key = key.expect("the maps differ");
    Err(format!("{key:?} is {:?} and {:?}", ours.get(key), theirs.get(key)))
}

/// A broken promise.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Violation {
    /// The kind of promise.
    pub class: Class,
    /// The label of the failed expectation, or the id of one of Ordu's own promises, such as `S17`.
    pub promise: String,
    /// How the promise was broken.
    pub reason: String,
    /// The true time in microseconds.
    pub at_us: u64,
}

impl Violation {
    /// Returns a violation of `promise` at the true time `at`.
    pub fn new(class: Class, promise: &str, reason: impl ToString, at: Time) -> Self {
        let promise = promise.to_owned();
        let reason = reason.to_string();
        Self { class, promise, reason, at_us: at.as_micros() }
    }

    /// Returns whether `other` breaks the same promise. The time and the reason may differ.
    pub(crate) fn breaks_same_promise(&self, other: &Self) -> bool {
        self.class == other.class && self.promise == other.promise
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.at_us as f64 / 1e6;
        write!(f, "{} {} at {seconds:.3} s: {}", self.class, self.promise, self.reason)
    }
}

/// The kind of a promise.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Class {
    /// A node panicked.
    Panic,
    /// An expected state was not reached in time.
    Liveness,
    /// A forbidden state was reached.
    Safety,
    /// Two runs of one seed differed.
    NonDeterminism,
    /// A limit was exceeded.
    Bounds,
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Panic => "panic",
            Self::Liveness => "liveness",
            Self::Safety => "safety",
            Self::NonDeterminism => "non-determinism",
            Self::Bounds => "bounds",
        })
    }
}
