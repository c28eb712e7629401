//! The three sorts of things that have a [`Scope`](crate::Scope).

use core::fmt;

use serde::{Deserialize, Serialize};

/// What a name in [`Config::namespaces`](crate::Config::namespaces) stands for.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub enum Namespace {
    /// A supervisor, which has children.
    Supervisor,
    /// A registry, which has names and metadata.
    Registry,
    /// A namespace of process groups.
    Groups,
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Supervisor => "supervisor",
            Self::Registry => "registry",
            Self::Groups => "group namespace",
        })
    }
}
