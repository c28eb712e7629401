//! Makes the requests of a plan through the methods of complete nodes, and records the results.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ordu::{Blob, CallError, ChildId, Handle, Node, Operation, ProcessId};
use ordu_core::transport::BoxFuture;
use ordu_core::{ChildSpec, Command, Generation, Reply, StartedChild};
use tokio::sync::Mutex;

use crate::base::host::Host;
use crate::plan::commands::Directory;
use crate::plan::{ClientRequest, ProcessRef};
use crate::shell::actor::{Add, AnyActor, Counter, End};
use crate::shell::ledger::Ledger;
use crate::shell::runtime::spawn;
use crate::state::requests::REQUEST_TIMEOUT;

/// The users of all machines. Their tasks run outside the machines.
pub(super) struct Users {
    ledger: Ledger,
    /// Locked while the user on a machine sends a message, because messages sent at the same time
    /// have no order.
    turns: BTreeMap<Host, Arc<Mutex<()>>>,
}

/// The records, and the node that gets a request.
struct Knowledge<'a>(&'a Ledger, &'a Node);

impl Directory for Knowledge<'_> {
    fn child(&self, number: u32) -> Option<ChildId> {
        self.0.records().children.get(&number).copied()
    }

    fn process(&self, _: Host, process: ProcessRef) -> Option<ProcessId> {
        match process {
            ProcessRef::Process(number) => self.0.records().processes.get(&number).cloned(),
            ProcessRef::Child(number) => {
                let (child, children) =
                    (self.child(number)?, self.1.supervisor("default").children());
                children.into_iter().find(|view| view.id == child)?.process
            }
        }
    }

    fn holder(&self, _: Host, name: &str) -> Option<(ProcessId, Blob)> {
        self.1.registry("default").lookup(name).map(|holder| (holder.process, holder.value))
    }
}

#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "plans for complete nodes have no other requests"
)]
impl Users {
    pub(super) fn new(ledger: Ledger) -> Self {
        Self { ledger, turns: BTreeMap::new() }
    }

    /// Returns `false` if complete nodes never execute such a request.
    pub(super) fn request(&mut self, host: Host, node: Node, request: &ClientRequest) -> bool {
        let (known, node) = (Knowledge(&self.ledger, &node), &node);
        match request {
            ClientRequest::Publish { group } => self.publish(host, node, group),
            ClientRequest::CallName { name } => self.call(host, node, holder_of(node, name)),
            ClientRequest::Message { name, payload } => self.send(host, node, name, payload),
            ClientRequest::CallChild { child } => {
                if let Some(child) = known.child(*child) {
                    self.call(host, node, actor(node, child));
                }
            }
            _ => {
                let command = request.command(host, &known);
                return command.is_none_or(|(of, number)| self.perform(host, node, of, number));
            }
        }
        true
    }

    /// Calls the method that stands for `command`. A child or a process that starts gets `number`.
    /// Returns `false` if no method does.
    pub(super) fn perform(&self, host: Host, node: &Node, command: Command, number: u32) -> bool {
        let (supervisor, registry) = (node.supervisor("default"), node.registry("default"));
        let (groups, ledger) = (node.groups("default"), self.ledger.clone());
        let mut timeout = REQUEST_TIMEOUT;
        let reply = match command.clone() {
            Command::Start { spec, .. } => self.start(node, spec, number),
            Command::Terminate { child, .. } => {
                reply(supervisor.child(child).terminate(), Reply::Terminate)
            }
            Command::Restart { child, .. } => {
                reply(supervisor.child(child).restart(), Reply::Restart)
            }
            Command::Release { child, .. } => reply(supervisor.release(child), Reply::Release),
            Command::Spawn { .. } => {
                let spawn = node.spawn::<Counter>(ledger.clone(), ()).timeout(timeout);
                Box::pin(async move {
                    let id = spawn.await.ok()?.process_id()?;
                    ledger.records().processes.insert(number, id.clone());
                    Some(Reply::Spawn(Ok(id)))
                })
            }
            Command::Register { name, process, replicas, .. } => {
                written(registry.register(name, process).replicated(replicas).timeout(timeout))
            }
            Command::Unregister { name, process, .. } => {
                written(registry.unregister(name, process).timeout(timeout))
            }
            Command::Update { name, process, value, .. } => {
                let update = registry.update(name, &process, move |_| value.clone());
                let update = update.timeout(timeout).into_future();
                written(async { update.await.map(|change| change.causal_token) })
            }
            Command::WriteMeta { key, value, replicas, .. } => {
                let write = match value {
                    Some(value) => registry.put_meta(key, value),
                    None => registry.delete_meta(key),
                };
                written(write.replicated(replicas).timeout(timeout))
            }
            Command::JoinGroup { group, process, metadata, .. } => {
                written(groups.join(group, &process).metadata(metadata).timeout(timeout))
            }
            Command::LeaveGroup { group, process, .. } => {
                written(groups.leave(group, &process).timeout(timeout))
            }
            Command::Leave => {
                // A node that leaves has work to do after the timeout.
                timeout *= 4;
                let leave = node.leave();
                Box::pin(async { Some(Reply::Leave(leave.await)) })
            }
            _ => return false,
        };
        let (id, ledger) =
            (self.ledger.client_request(host, &command, timeout), self.ledger.clone());
        spawn(async move { ledger.answer(id, reply.await) });
        true
    }

    fn start(&self, node: &Node, spec: ChildSpec, number: u32) -> BoxFuture<Option<Reply>> {
        let supervisor = node.supervisor("default");
        let mut start = match spec.name {
            Some(name) => supervisor.ensure_fn(name, &spec.kind, ()),
            None => supervisor.start_fn(&spec.kind, ()),
        };
        start = spec.needs.into_iter().fold(start, |start, need| start.needs(need));
        start = spec.placement_key.into_iter().fold(start, |start, key| start.placement_key(key));
        start = spec.parent.into_iter().fold(start, |start, parent| start.parent(parent));
        start = if spec.escalates { start.escalates() } else { start };
        let (start, ledger) =
            (start.restart(spec.restart).placement(spec.placement), self.ledger.clone());
        Box::pin(async move {
            let started = start.timeout(REQUEST_TIMEOUT).await.map(|handle| {
                let child = handle.child_id().expect("a start returns a handle to a child");
                let mut records = ledger.records();
                records.children.insert(number, child);
                StartedChild {
                    child,
                    // A handle does not show the generation, and the oracle does not read it.
                    generation: Generation::default(),
                    process: records.last_processes[&child].clone(),
                    replicated: handle.was_replicated() == Some(true),
                    found: handle.was_replicated().is_none(),
                    token: handle.causal_token(),
                }
            });
            Some(Reply::Start(started))
        })
    }

    pub(super) fn end_child(&self, node: &Node, child: ChildId, failure: Option<String>) {
        let call = actor(node, child).call(End { failure });
        // The process may have ended by itself.
        spawn(async { drop(call.send().await) });
    }

    /// Calls the process that `to` refers to, and monitors it from then on.
    fn call(&mut self, host: Host, node: &Node, to: Handle<AnyActor>) {
        if let Some(process) = to.process_id() {
            let monitor = self.ledger.client_monitor(host, &process);
            let (node, ledger) = (node.clone(), self.ledger.clone());
            spawn(async move {
                let end = node.monitor(&process).await;
                ledger.end_monitor(monitor, &end);
            });
        }
        self.message(host, node, format!("a call to {to:?}"), &[], move |_, message| {
            to.call(message).timeout(REQUEST_TIMEOUT)
        });
    }

    /// Sends `payload` to the process that holds the name `text`, without waiting for a reply.
    fn send(&mut self, host: Host, node: &Node, text: &str, payload: &[u8]) {
        let to = holder_of(node, text);
        self.message(host, node, format!("a message to {to:?}"), payload, move |_, message| {
            to.call(message).timeout(REQUEST_TIMEOUT).send()
        });
    }

    fn publish(&mut self, host: Host, node: &Node, group: &str) {
        let (description, group) = (format!("a message to group {group}"), group.to_owned());
        self.message(host, node, description, &[], move |node, message| {
            let groups = node.groups("default");
            groups.publish(group.as_str(), &message).timeout(REQUEST_TIMEOUT)
        });
    }

    /// Sends a message of the user on `host` with `operation`, after all earlier ones, and records
    /// its result.
    fn message<O, T: fmt::Debug, E: Into<CallError>>(
        &mut self,
        host: Host,
        node: &Node,
        description: String,
        payload: &[u8],
        operation: impl FnOnce(&Node, Add) -> O + Send + 'static,
    ) where
        O: IntoFuture<Output = Result<T, E>, IntoFuture: Send> + 'static,
    {
        let user = self.turns.entry(host).or_default();
        let (user, node, ledger) = (Arc::clone(user), node.clone(), self.ledger.clone());
        let payload = payload.to_vec();
        spawn(async move {
            let _turn = user.lock().await;
            let number = ledger.client_message(host, &description, REQUEST_TIMEOUT);
            let message = Add { sender: host, number, payload };
            let result = operation(&node, message).await.map_err(Into::into);
            ledger.answer_message(number, &result);
        });
    }
}

fn reply<T: Send + 'static>(
    operation: Operation<T>,
    wrap: fn(T) -> Reply,
) -> BoxFuture<Option<Reply>> {
    Box::pin(async move { Some(wrap(operation.timeout(REQUEST_TIMEOUT).await)) })
}

fn written<W>(write: W) -> BoxFuture<Option<Reply>>
where
    W: IntoFuture<Output = Result<ordu::CausalToken, ordu::WriteError>, IntoFuture: Send + 'static>,
{
    let write = write.into_future();
    Box::pin(async { Some(Reply::Write(write.await)) })
}

fn actor(node: &Node, child: ChildId) -> Handle<AnyActor> {
    node.handle::<AnyActor>(&node.supervisor("default").child(child))
}

/// Returns a handle to the child `text` if `node` knows it, or else to the holder of that name.
fn holder_of(node: &Node, text: &str) -> Handle<AnyActor> {
    let supervisor = node.supervisor("default");
    match supervisor.lookup(text) {
        Some(_) => supervisor.get::<AnyActor>(text),
        None => node.registry("default").get::<AnyActor>(text),
    }
}
