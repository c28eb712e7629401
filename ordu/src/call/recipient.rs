//! The address of a process.

use ordu_core::entity::Receiver;
use ordu_core::{ChildId, Name, ProcessId, RequestError, Scope, WriteError, hash64, wire};
use serde::{Deserialize, Serialize};

use crate::node::Node;

/// The address of a process, without its type. A [`ProcessId`] and a reference to a
/// [`Handle`](crate::Handle) convert into it.
///
/// An address can be compared, and stored outside the cluster. [`Node::handle`] turns it into a
/// handle.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Recipient(pub(crate) To);

#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) enum To {
    Process(ProcessId),
    /// The holder of a name in a registry.
    Holder(Scope, Name),
    Child(Scope, ChildId),
    NamedChild(Scope, Name),
    /// Each use reports why the address is invalid.
    Invalid(Box<RequestError>),
}

impl From<ProcessId> for Recipient {
    fn from(process: ProcessId) -> Self {
        Self(To::Process(process))
    }
}

impl From<&ProcessId> for Recipient {
    fn from(process: &ProcessId) -> Self {
        process.clone().into()
    }
}

impl From<&Self> for Recipient {
    fn from(recipient: &Self) -> Self {
        recipient.clone()
    }
}

impl Recipient {
    /// Returns the process for which a name or a membership changes.
    pub(crate) fn process(&self, node: &Node) -> Result<ProcessId, WriteError> {
        self.0.process(node)?.ok_or(WriteError::NotFound)
    }
}

impl To {
    pub(crate) fn invalid(error: impl Into<RequestError>) -> Self {
        Self::Invalid(Box::new(error.into()))
    }

    pub(crate) fn describe(&self) -> String {
        match self {
            Self::Process(process) => format!("process {process}"),
            Self::Holder(_, name) => format!("name {name}"),
            Self::Child(_, child) => format!("child {child}"),
            Self::NamedChild(_, name) => format!("child {name}"),
            Self::Invalid(_) => "an invalid recipient".to_owned(),
        }
    }

    pub(crate) fn child(&self) -> Option<(Scope, ChildId)> {
        match self {
            Self::Child(scope, child) => Some((*scope, *child)),
            Self::NamedChild(scope, name) => Some((*scope, ChildId::of_name(name))),
            Self::Process(_) | Self::Holder(..) | Self::Invalid(_) => None,
        }
    }

    /// A child is one receiver under its name and under its id.
    pub(crate) fn receiver(&self) -> Receiver {
        let child = self.child().map(|(scope, child)| Self::Child(scope, child));
        Receiver(hash64(&wire::encode(child.as_ref().unwrap_or(self))))
    }

    /// Looks up the process in the node's local view.
    pub(crate) fn process(&self, node: &Node) -> Result<Option<ProcessId>, RequestError> {
        let view = node.view();
        Ok(match self {
            Self::Process(process) => Some(process.clone()),
            Self::Holder(scope, name) => {
                view.holder(*scope, name.as_bytes()).map(|holder| holder.process)
            }
            Self::Child(..) | Self::NamedChild(..) => {
                self.child().and_then(|child| view.process(child))
            }
            Self::Invalid(error) => return Err(RequestError::clone(error)),
        })
    }
}
