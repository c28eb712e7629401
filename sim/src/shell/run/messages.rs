//! Messages of users to processes, and monitors of processes.

use std::fmt;
use std::sync::Arc;

use ordu::{CallError, Node, Recipient};

use crate::Host;
use crate::requests::{REQUEST_TIMEOUT, name};
use crate::shell::actor::{AnyActor, Message};
use crate::shell::run::ShellRun;

impl ShellRun<'_> {
    /// Calls the process that `to` refers to, and monitors it from then on.
    pub(super) fn call(&self, host: Host, node: &Node, to: Recipient) {
        if let Some(process) = node.resolve(&to) {
            let monitor = self.ledger.client_monitor(host, &process);
            let (node, ledger) = (node.clone(), self.ledger.clone());
            self.cluster.spawn(async move {
                let end = node.monitor(&process).await;
                ledger.end_monitor(monitor, &end);
            });
        }
        self.message(host, node, format!("a call to {to}"), &[], move |node, message| {
            node.call::<AnyActor>(to, message).timeout(REQUEST_TIMEOUT)
        });
    }

    /// Sends `payload` to the process that holds the name `text`, without waiting for a reply.
    pub(super) fn send(&self, host: Host, node: &Node, text: &str, payload: &[u8]) {
        let to = holder_of(text);
        self.message(host, node, format!("a message to {to}"), payload, move |node, message| {
            node.send::<AnyActor>(to, message).timeout(REQUEST_TIMEOUT)
        });
    }

    /// Sends a message to all members of `group`.
    pub(super) fn publish(&self, host: Host, node: &Node, group: &str) {
        let (description, group) = (format!("a message to group {group}"), group.to_owned());
        self.message(host, node, description, &[], move |node, message| {
            let groups = node.groups("default");
            groups.publish::<AnyActor>(group.as_str(), message).timeout(REQUEST_TIMEOUT)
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
        operation: impl FnOnce(&Node, &Message) -> O + Send + 'static,
    ) where
        O: IntoFuture<Output = Result<T, E>, IntoFuture: Send> + 'static,
    {
        let user = self.users.get(&host).expect("the plan names only existing machines");
        let (user, node, ledger) = (Arc::clone(user), node.clone(), self.ledger.clone());
        let payload = payload.to_vec();
        self.cluster.spawn(async move {
            let _turn = user.lock().await;
            let number = ledger.client_message(host, &description, REQUEST_TIMEOUT);
            let message = Message::Add { sender: host, number, payload };
            let result = operation(&node, &message).await.map_err(Into::into);
            ledger.answer_message(number, &result);
        });
    }
}

/// Returns the address of the process that holds the name `text`.
pub(super) fn holder_of(text: &str) -> Recipient {
    Recipient::Name { registry: "default".to_owned(), name: name(text) }
}
