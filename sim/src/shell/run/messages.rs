//! Messages of users to processes, and monitors of processes.

use std::fmt;
use std::sync::Arc;

use ordu::{CallError, Handle, Node};

use crate::Host;
use crate::requests::REQUEST_TIMEOUT;
use crate::shell::actor::{Add, AnyActor};
use crate::shell::run::ShellRun;

impl ShellRun<'_> {
    /// Calls the process that `to` refers to, and monitors it from then on.
    pub(super) fn call(&self, host: Host, node: &Node, to: Handle<AnyActor>) {
        if let Some(process) = to.process_id() {
            let monitor = self.ledger.client_monitor(host, &process);
            let (node, ledger) = (node.clone(), self.ledger.clone());
            self.cluster.spawn(async move {
                let end = node.monitor(&process).await;
                ledger.end_monitor(monitor, &end);
            });
        }
        self.message(host, node, format!("a call to {to:?}"), &[], move |_, message| {
            to.call(message).timeout(REQUEST_TIMEOUT)
        });
    }

    /// Sends `payload` to the process that holds the name `text`, without waiting for a reply.
    pub(super) fn send(&self, host: Host, node: &Node, text: &str, payload: &[u8]) {
        let to = holder_of(node, text);
        self.message(host, node, format!("a message to {to:?}"), payload, move |_, message| {
            to.call(message).timeout(REQUEST_TIMEOUT).send()
        });
    }

    /// Sends a message to all members of `group`.
    pub(super) fn publish(&self, host: Host, node: &Node, group: &str) {
        let (description, group) = (format!("a message to group {group}"), group.to_owned());
        self.message(host, node, description, &[], move |node, message| {
            let groups = node.groups("default");
            groups.publish(group.as_str(), &message).timeout(REQUEST_TIMEOUT)
        });
    }

    /// Sends a message of the user on `host` with `operation`, after all earlier ones, and records
    /// its result.
    fn message<O, T: fmt::Debug, E: Into<CallError>>(
        &self,
        host: Host,
        node: &Node,
        description: String,
        payload: &[u8],
        operation: impl FnOnce(&Node, Add) -> O + Send + 'static,
    ) where
        O: IntoFuture<Output = Result<T, E>, IntoFuture: Send> + 'static,
    {
        let user = self.users.get(&host).expect("the plan names only existing machines");
        let (user, node, ledger) = (Arc::clone(user), node.clone(), self.ledger.clone());
        let payload = payload.to_vec();
        self.cluster.spawn(async move {
            let _turn = user.lock().await;
            let number = ledger.client_message(host, &description, REQUEST_TIMEOUT);
            let message = Add { sender: host, number, payload };
            let result = operation(&node, message).await.map_err(Into::into);
            ledger.answer_message(number, &result);
        });
    }
}

/// Returns a handle to the child `text` if `node` knows it, or else to the holder of that name.
pub(super) fn holder_of(node: &Node, text: &str) -> Handle<AnyActor> {
    let supervisor = node.supervisor("default");
    match supervisor.lookup(text) {
        Some(_) => supervisor.get::<AnyActor>(text),
        None => node.registry("default").get::<AnyActor>(text),
    }
}
