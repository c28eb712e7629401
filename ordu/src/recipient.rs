//! The address of a message: a process, a name or a child.

use std::fmt;

use ordu_core::{ChildId, Name, ProcessId, RequestError, Scope};
use serde::{Deserialize, Serialize};

use crate::node::Node;

/// The address of a process: by its id, by a name, or by a child.
///
/// [`Registry::recipient`](crate::Registry::recipient) creates an address from a name. A
/// [`ProcessId`] or a [`Child`](crate::Child) also converts into an address. An address can be
/// stored, printed, and sent to other nodes. Each use of the address looks up the current process.
#[derive(Clone, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Recipient {
    /// The process with this id.
    Process(ProcessId),
    /// The process that holds a name.
    Name {
        /// The registry.
        registry: String,
        /// The name.
        name: Name,
    },
    /// The process that runs a child.
    Child {
        /// The supervisor.
        scope: Scope,
        /// The child.
        child: ChildId,
    },
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(process) => write!(f, "process {process}"),
            Self::Name { registry, name } => write!(f, "{name} in {}", registry.escape_debug()),
            Self::Child { child, .. } => write!(f, "child {child}"),
        }
    }
}

impl From<ProcessId> for Recipient {
    fn from(process: ProcessId) -> Self {
        Self::Process(process)
    }
}

impl From<&ProcessId> for Recipient {
    fn from(process: &ProcessId) -> Self {
        Self::Process(process.clone())
    }
}

impl From<&Self> for Recipient {
    fn from(recipient: &Self) -> Self {
        recipient.clone()
    }
}

impl Recipient {
    /// Looks up the process in the node's local view.
    pub(crate) fn process(&self, node: &Node) -> Result<Option<ProcessId>, RequestError> {
        Ok(match self {
            Self::Process(process) => Some(process.clone()),
            Self::Name { registry, name } => {
                let scope = node.shared.registries.scope(registry)?;
                node.shared.view.holder(scope, name.as_bytes()).map(|holder| holder.process)
            }
            Self::Child { scope, child } => {
                let tables = node.shared.view.read();
                tables.scope(*scope).children.get(child).and_then(|seen| seen.info.process.clone())
            }
        })
    }
}
