//! Registries of the names that processes register, and the results of their queries.
//!
//! A registration runs in the caller's task, unless the engine is busy:
//!
//! 1. `Registry::register` sends a command to the engine.
//! 2. `driver/machine.rs` passes it to the state machine as `Input::Request`. The top of
//!    `core/src/node/mod.rs` has the steps within the core.
//! 3. `driver/effects` carries out `Output::View`, and then `Output::Reply`. So `engine/view`
//!    updates the map that `lookup` reads before the caller continues.

mod select;
mod subscription;

use std::collections::BTreeMap;

use ordu_core::{
    Blob, CausalToken, Command, Name, ProcessId, Replicas, RequestError, Scope, Time, WriteError,
};

use crate::call::recipient::{Recipient, To};
use crate::node::Node;
use crate::node::operation::{Operation, TIMEOUT, Write, operation};
use crate::process::Child;
use crate::process::handle::Handle;

pub use ordu_core::{Holder, NameConflict, NameError};

pub use crate::api::registry::select::Select;
pub use crate::api::registry::subscription::{NameEvent, NameEvents};

/// A registry of process names, as seen by one node. Clones refer to the same registry.
///
/// A name has 1 to 512 bytes. Text (`&str`, `String`) must not contain control characters.
/// Operations accept any type that converts into a [`Name`]. If the conversion fails, the operation
/// returns the error.
///
/// Reads use the node's local view, and never wait for other nodes. A node always sees its own
/// writes.
///
/// # Example
///
/// ```
/// use ordu::error::WriteError;
///
/// async fn announce(node: &ordu::Node, worker: ordu::ProcessId) -> Result<(), WriteError> {
///     let registry = node.registry();
///     registry.register("printer", &worker).value("second floor").await?;
///     if let Some(holder) = registry.lookup("printer") {
///         println!("{} is the printer", holder.process);
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Registry {
    node: Node,
    scope: Scope,
}

impl Registry {
    pub(crate) fn new(node: &Node, scope: Scope) -> Self {
        Self { node: node.clone(), scope }
    }

    /// Returns the process that holds `name`, on any node, and the value of the name. Does not
    /// wait, and takes no lock.
    pub fn lookup(&self, name: impl AsRef<[u8]>) -> Option<Holder> {
        self.node.view().holder(self.scope, name.as_ref())
    }

    /// Returns the names that `process` holds, in byte order.
    pub fn names_of(&self, process: &ProcessId) -> Vec<Name> {
        self.node.view().read().scope(self.scope).names_by_process.of(process).cloned().collect()
    }

    /// Returns the number of names. Takes O(1) time.
    pub fn count(&self) -> usize {
        self.node.view().read().scope(self.scope).names.len()
    }

    /// Returns all names and their holders at one point in time. See [`Registry::select`] for the
    /// cost.
    pub fn snapshot(&self) -> BTreeMap<Name, Holder> {
        self.select().entries().into_iter().collect()
    }

    /// Returns a handle to the `P` that holds `name` at the time of each call. A call fails at once
    /// while the name is free, and if it is invalid.
    pub fn get<P: Child>(&self, name: impl TryInto<Name, Error: Into<NameError>>) -> P::Handle {
        let to = self.key(Name::new(name)).map(|(scope, name)| To::Holder(scope, name));
        Handle::to(&self.node, to.unwrap_or_else(To::invalid)).into()
    }

    /// Registers `name` for `process`, which may run on any node. Default timeout: 5 s.
    ///
    /// Returns a causal token, with which another node can [wait](Node::wait_for) until it sees the
    /// name.
    ///
    /// The name follows a child through a planned move, and no other process can take it meanwhile.
    /// If you give it to the handle of a child, it lasts as long as that child, through restarts
    /// and crashes. If a process takes it for itself, or you give it to a [`ProcessId`], it becomes
    /// free when that process ends. A start hook can register a name again after a move.
    ///
    /// If another process holds a given name when the child restarts, the child does not get it
    /// back. While the child moves or restarts, this operation waits for its next process.
    pub fn register(
        &self,
        name: impl TryInto<Name, Error: Into<NameError>>,
        process: impl Into<Recipient>,
    ) -> Register {
        let node = self.node.clone();
        let key = self.key(Name::new(name));
        let process = process.into();
        let is_given = process.is_other_child(&node);
        let settings = RegisterSettings::default();
        Register::new(settings, TIMEOUT, move |settings, timeout| async move {
            let RegisterSettings { value, replicas } = settings;
            let (scope, name) = key?;
            let command = |process| {
                let (name, value) = (name.clone(), value.clone());
                if is_given {
                    Command::GiveName { scope, name, process, value, replicas }
                } else {
                    Command::Register { scope, name, process, value, replicas }
                }
            };
            process.write(&node, timeout, &command).await
        })
    }

    /// Unregisters `name`, which `process` must hold. Default timeout: 5 s.
    ///
    /// Returns a causal token, with which another node can [wait](Node::wait_for) until it sees the
    /// removal.
    pub fn unregister(
        &self,
        name: impl TryInto<Name, Error: Into<NameError>>,
        process: impl Into<Recipient>,
    ) -> Operation<Result<CausalToken, WriteError>> {
        let node = self.node.clone();
        let key = self.key(Name::new(name));
        let process = process.into();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let (scope, name) = key?;
            let command = |process| Command::Unregister { scope, name: name.clone(), process };
            process.write(&node, timeout, &command).await
        })
    }

    /// Unregisters the names of `process` for which `matches` returns true, one after the other,
    /// and returns these names. Default timeout: 5 s for the whole operation.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, only some of the names may have been unregistered, and you do not
    /// learn which. Run the operation again to unregister the rest.
    pub fn unregister_matching(
        &self,
        process: impl Into<Recipient>,
        mut matches: impl FnMut(&Name, &Holder) -> bool + Send + 'static,
    ) -> Operation<Result<Vec<Name>, WriteError>> {
        let registry = self.clone();
        let process: Recipient = process.into();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let node = &registry.node;
            let began = node.runtime().now();
            let deadline = began + timeout;
            node.lifecycle().ready_by(deadline).await.ok_or(RequestError::NotReady)?;
            let recipient = process;
            let process = loop {
                match recipient.process(node) {
                    Ok(process) => break process,
                    Err(error) => recipient.back_off(node, error, began, deadline).await?,
                }
            };
            // A child takes its names along if it moves during this operation.
            let holder = if recipient.0.child().is_some() { recipient } else { (&process).into() };
            let mut freed = Vec::new();
            let names = registry.names_of(&process).into_iter();
            let held = names.filter_map(|name| Some((registry.lookup(&name)?, name)));
            for (found, name) in Vec::from_iter(held.filter(|(found, _)| found.process == process))
            {
                if !matches(&name, &found) {
                    continue;
                }
                let left = deadline.since(node.runtime().now());
                match registry.unregister(&name, &holder).timeout(left).await {
                    Ok(_) => freed.push(name),
                    // Another caller removed the name first, or the process has ended.
                    Err(WriteError::NotHolder { .. } | WriteError::NoProcess { .. }) => (),
                    Err(WriteError::Request(RequestError::NotReady)) if !freed.is_empty() => {
                        return Err(RequestError::Interrupted.into());
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(freed)
        })
    }

    /// Replaces the value of `name` with the result of `change`, and returns the new and the old
    /// value. Default timeout: 5 s.
    ///
    /// `process` must hold the name. No concurrent change is lost: if another caller changes the
    /// value first, `change` is called again with that value. When the operation completes, this
    /// node and the node of the process show the new value.
    pub fn update<V: Into<Blob>>(
        &self,
        name: impl TryInto<Name, Error: Into<NameError>>,
        process: impl Into<Recipient>,
        mut change: impl FnMut(&Blob) -> V + Send + 'static,
    ) -> Operation<Result<ValueChange, WriteError>> {
        let node = self.node.clone();
        let key = self.key(Name::new(name));
        let process = process.into();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let (scope, name) = key?;
            let began = node.runtime().now();
            let deadline = began + timeout;
            node.lifecycle().ready_by(deadline).await.ok_or(RequestError::NotReady)?;
            let mut change = move |old: &Blob| change(old).into();
            loop {
                match update_value(&node, (scope, &name), &process, &mut change, deadline).await {
                    Ok(changed) => return Ok(changed),
                    Err(error) => process.back_off(&node, error, began, deadline).await?,
                }
            }
        })
    }

    fn key(&self, name: Result<Name, NameError>) -> Result<(Scope, Name), RequestError> {
        Ok((self.scope, name?))
    }
}

/// Applies `change` to the value of a name of the current process of `holder`, by compare-and-set.
async fn update_value(
    node: &Node,
    (scope, name): (Scope, &Name),
    holder: &Recipient,
    change: &mut (dyn FnMut(&Blob) -> Blob + Send),
    deadline: Time,
) -> Result<ValueChange, WriteError> {
    let process = holder.process(node)?;
    let holder = node.view().holder(scope, name.as_bytes());
    let Some(holder) = holder.filter(|holder| holder.process == process) else {
        return Err(WriteError::NotHolder { name: name.clone(), process });
    };
    let mut old = holder.value;
    loop {
        let new = change(&old);
        let timeout = deadline.since(node.runtime().now());
        if timeout.is_zero() {
            return Err(WriteError::TimedOut { wanted: 1 });
        }
        let name = name.clone();
        let process = process.clone();
        let expected = old.clone();
        let value = new.clone();
        let command = Command::Update { scope, name, process, expected, value };
        let updated: Result<_, WriteError> = node.requests().send(command, timeout).await;
        match updated {
            Ok(causal_token) => return Ok(ValueChange { new, old, causal_token }),
            Err(WriteError::Changed { value }) => old = value,
            Err(error) => return Err(error),
        }
    }
}

operation! {
    /// Gives a process a name, from [`Registry::register`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the process may still get the name, and then holds it as usual.
    /// Use [`Registry::unregister`] if it should not keep the name.
    pub struct Register { settings: RegisterSettings } -> Result<CausalToken, WriteError>
}

#[derive(Debug, Default)]
pub(crate) struct RegisterSettings {
    value: Blob,
    replicas: Replicas,
}

impl Register {
    /// Stores `value` with the name.
    pub fn value(mut self, value: impl Into<Blob>) -> Self {
        self.settings.value = value.into();
        self
    }

    /// Sets how many members must store the entry before the operation completes. Default: one.
    pub fn replicated(mut self, replicas: Replicas) -> Self {
        self.settings.replicas = replicas;
        self
    }
}

/// The result of [`Registry::update`].
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ValueChange {
    /// The new value.
    pub new: Blob,
    /// The value before the change.
    pub old: Blob,
    /// A causal token. A node that has [caught up](crate::Node::wait_for) with the token shows the
    /// new value, or a later one.
    pub causal_token: CausalToken,
}

/// Metadata: values that a registry stores under keys, in addition to its names. Metadata does not
/// belong to a process: any node can write metadata, and all nodes can read it.
///
/// A write replaces all earlier writes that the writing node has seen, and outlives that node. Of
/// two concurrent writes, for example on both sides of a network partition, the later one applies.
/// A write takes precedence over a concurrent delete, because a delete removes only the writes that
/// the deleting node has seen.
///
/// A registry holds up to 1,024 entries of up to 64 KiB each. A deleted entry counts towards this
/// limit for about ten minutes. Keep data that is larger or changes often in a process with a name.
///
/// # Example
///
/// ```no_run
/// # use ordu::{Node, Replicas};
/// # async fn example(node: Node) -> Result<(), Box<dyn std::error::Error>> {
/// let carts = node.registry_named("carts")?;
/// carts.put_meta("schema", "3").replicated(Replicas::Two).await?;
/// assert_eq!(carts.meta("schema").as_deref(), Some(b"3".as_slice()));
/// carts.delete_meta("schema").await?;
/// assert_eq!(carts.metadata().len(), 0);
/// # Ok(())
/// # }
/// ```
impl Registry {
    /// Stores `value` under `key`, for all nodes to read. Default timeout: 5 s.
    ///
    /// When the operation completes, the value is visible on this node. Other nodes see the value
    /// after a network delay, and can [wait](crate::Node::wait_for) for it with the returned causal
    /// token. If the value must survive a failure of this node directly after the write, use
    /// `replicated`.
    pub fn put_meta(
        &self,
        key: impl TryInto<Name, Error: Into<NameError>>,
        value: impl Into<Blob>,
    ) -> Write {
        self.write_meta(Name::new(key), Some(value.into()))
    }

    /// Deletes the value under `key`, if this node knows one. Default timeout: 5 s.
    pub fn delete_meta(&self, key: impl TryInto<Name, Error: Into<NameError>>) -> Write {
        self.write_meta(Name::new(key), None)
    }

    fn write_meta(&self, key: Result<Name, NameError>, value: Option<Blob>) -> Write {
        let node = self.node.clone();
        let key = self.key(key);
        Write::new(Replicas::default(), TIMEOUT, |replicas, timeout| async move {
            let (scope, key) = key?;
            node.requests().send(Command::WriteMeta { scope, key, value, replicas }, timeout).await
        })
    }

    /// Returns the value under `key`, or `None` if there is no value, or if the registry is not
    /// declared on this node.
    pub fn meta(&self, key: impl AsRef<[u8]>) -> Option<Blob> {
        self.node.view().read().scope(self.scope).metadata.get(key.as_ref()).cloned()
    }

    /// Returns all metadata of the registry, as a consistent snapshot.
    pub fn metadata(&self) -> BTreeMap<Name, Blob> {
        self.node.view().read().scope(self.scope).metadata.clone()
    }
}
