//! The result of a run, and the promise that it broke.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::process::ExitCode;

use ordu_core::Time;
use serde::{Deserialize, Serialize};

/// The result of a run.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum Verdict {
    /// Every promise held.
    Passed,
    /// A promise was broken.
    Failed(Violation),
}

impl Verdict {
    /// Returns the broken promise, or `None` if the run passed.
    pub fn violation(&self) -> Option<&Violation> {
        match self {
            Self::Passed => None,
            Self::Failed(violation) => Some(violation),
        }
    }
}

/// The result of a check; the error is the observation that breaks the promise.
pub(crate) type CheckResult = Result<(), String>;

/// Describes the first key with different values in two maps, as an error.
pub(crate) fn compare<K: Ord + Debug, V: PartialEq + Debug>(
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
    /// The id of the promise, such as `S8` or `L3`; see [`invariants`](crate::invariants).
    pub promise: String,
    /// How the promise was broken.
    pub reason: String,
    /// The true time in microseconds.
    pub at_us: u64,
}

impl Violation {
    pub(crate) fn new(class: Class, promise: &str, reason: impl ToString, at: Time) -> Self {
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

/// The kind of a promise. Each kind has its own exit code.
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

/// The exit code of the command line: 127 to 131, in the order of the variants.
impl From<Class> for ExitCode {
    fn from(class: Class) -> Self {
        (127 + class as u8).into()
    }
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
