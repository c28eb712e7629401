//! How urgent something is.

use serde::{Deserialize, Serialize};

/// How urgent an event or a problem is.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Normal operation.
    #[default]
    Info,
    /// A fault that the cluster tolerates.
    Warning,
    /// A fault that needs an operator, or that has lost data.
    Error,
}
