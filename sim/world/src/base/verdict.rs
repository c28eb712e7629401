//! The result of a run.

use ordu_sim::Violation;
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
