//! The address of a process.

use std::time::Duration;

use ordu_core::internal::hash64;
use ordu_core::internal::routing::{Addressing, Resend};
use ordu_core::{
    CallError, CausalToken, ChildId, Command, Name, ProcessId, RequestError, Scope, Target, Time,
    WriteError, wire,
};
use serde::{Deserialize, Serialize, Serializer, ser};
use tokio::select;

use crate::instance::gate::Receiver;
use crate::instance::usage::polled_process;
use crate::node::Node;

/// The address of a process, without its type.
///
/// A [`ProcessId`] and a reference to a [`Handle`](crate::Handle) convert into it.
///
/// An address can be compared, and stored outside the cluster. [`Node::handle`] turns it into a
/// handle. An address that was made from an invalid name cannot be encoded, nor can its handle.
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
    #[serde(serialize_with = "refuse_invalid", skip_deserializing)]
    Invalid(Box<RequestError>),
}

/// Nobody could ever call it, and its reason would become a part of the stored format.
fn refuse_invalid<S: Serializer>(error: &RequestError, _: S) -> Result<S::Ok, S::Error> {
    Err(ser::Error::custom(format!("its recipient is invalid: {error}")))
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
        // Lookups do not show a child while its start hook runs.
        let own = calling_child(node).filter(|(child, _)| Some(*child) == self.0.child());
        own.map(|(_, process)| process).or(self.0.process(node)?).ok_or(WriteError::NotFound)
    }

    /// Returns whether a name or a group for this recipient is given to a child, and so outlasts
    /// its process. One that a process takes for itself ends with it, or a lock could stay stuck.
    pub(crate) fn is_other_child(&self, node: &Node) -> bool {
        let own = calling_child(node).map(|(_, process)| process);
        !matches!(self.0, To::Process(_)) && (own.is_none() || own != self.process(node).ok())
    }

    /// Changes a name or a membership of the current process. Like a call, this waits while the
    /// child moves or restarts.
    pub(crate) async fn write(
        &self,
        node: &Node,
        timeout: Duration,
        command: &(dyn Fn(ProcessId) -> Command + Sync),
    ) -> Result<CausalToken, WriteError> {
        let began = node.runtime().now();
        let deadline = began + timeout;
        if !self.0.is_known(node) && self.process(node).is_err() {
            self.0.await_news(node, deadline).await;
        }
        loop {
            let left = deadline.since(node.runtime().now());
            let result = match self.process(node) {
                Ok(process) => node.requests().send(command(process), left).await,
                Err(error) => Err(error),
            };
            match result {
                Ok(token) => return Ok(token),
                Err(error) => self.back_off(node, error, began, deadline).await?,
            }
        }
    }

    /// Waits before the retry of a write that has found its child between two processes.
    ///
    /// # Errors
    ///
    /// Returns `error` if it has another cause, or if no process is expected before `deadline`.
    pub(crate) async fn back_off(
        &self,
        node: &Node,
        error: WriteError,
        began: Time,
        deadline: Time,
    ) -> Result<(), WriteError> {
        let next = Resend::next_attempt(began, node.runtime().now());
        let has_no_process = matches!(error, WriteError::NotFound | WriteError::NoProcess { .. });
        let own = calling_child(node).map(|(child, _)| child);
        let child = self.0.child().filter(|child| Some(*child) != own);
        let Some((scope, child)) = child.filter(|_| has_no_process && next < deadline) else {
            return Err(error);
        };
        let target = Target::Child(scope, child);
        let expected = node.requests().inspect(move |machine| machine.expected_child(&target));
        node.scheduler().until(deadline, expected).await.flatten().flatten().ok_or(error)?;
        node.runtime().sleep_until(next).await;
        Ok(())
    }
}

/// Returns the child of `node` whose code is running on this task, and its process.
pub(super) fn calling_child(node: &Node) -> Option<((Scope, ChildId), ProcessId)> {
    let (_, number) = polled_process().filter(|(key, _)| *key == node.identity().key())?;
    let instance = node.processes().get(number)?;
    Some((instance.child()?, instance.id().clone()))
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

    /// Adds the name of the recipient to an error that would otherwise show only a process.
    pub(super) fn add_name(&self, error: &mut CallError) {
        if let Self::Holder(_, own) | Self::NamedChild(_, own) = self
            && let CallError::Failed { name, .. } | CallError::WouldDeadlock { name, .. } = error
        {
            *name = Some(own.clone());
        }
    }

    /// Returns the name of the recipient, or else its id.
    pub(crate) fn key(&self) -> &dyn std::fmt::Display {
        match self {
            Self::Process(process) => process,
            Self::Holder(_, name) | Self::NamedChild(_, name) => name,
            Self::Child(_, child) => child,
            Self::Invalid(_) => &"",
        }
    }

    pub(crate) fn child(&self) -> Option<(Scope, ChildId)> {
        match self {
            Self::Child(scope, child) => Some((*scope, *child)),
            Self::NamedChild(scope, name) => Some((*scope, ChildId::of_name(name))),
            Self::Process(_) | Self::Holder(..) | Self::Invalid(_) => None,
        }
    }

    pub(super) fn addressing(&self) -> Addressing {
        match self {
            Self::Process(_) | Self::Invalid(_) => Addressing::Process,
            Self::Holder(..) => Addressing::Name,
            Self::Child(..) | Self::NamedChild(..) => Addressing::Child,
        }
    }

    /// A child is one receiver under its name and under its id.
    pub(crate) fn receiver(&self) -> Receiver {
        if let Self::Invalid(_) = self {
            return Receiver(0);
        }
        let child = self.child().map(|(scope, child)| Self::Child(scope, child));
        Receiver(hash64(&wire::encode(child.as_ref().unwrap_or(self))))
    }

    /// Returns `false` if the view of `node` has no such child, or no holder of the name.
    pub(super) fn is_known(&self, node: &Node) -> bool {
        match (self, self.child()) {
            (_, Some((scope, child))) => node.view().child(scope, child).is_some(),
            (Self::Holder(scope, name), None) => {
                node.view().holder(*scope, name.as_bytes()).is_some()
            }
            (_, None) => true,
        }
    }

    /// Waits until `node` knows the recipient, or has all that its peers had written. A frozen peer
    /// delays that by at most the failure timeout. Returns whether it knows the recipient.
    pub(super) async fn await_news(&self, node: &Node, deadline: Time) -> bool {
        let runtime = node.runtime();
        let began = runtime.now();
        let timeout = deadline.since(began).min(node.failure_timeout());
        let appeared = async {
            while !self.is_known(node) {
                runtime.sleep_until(Resend::next_attempt(began, runtime.now())).await;
            }
        };
        select! {
            biased;
            () = appeared => (),
            _ = node.requests().execute(Command::CatchUpWithPeers, None, timeout) => (),
        }
        self.is_known(node)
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
