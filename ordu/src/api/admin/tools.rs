//! What tools read about a node and its processes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::internal::Map;
use ordu_core::internal::services::{ASK_MAILBOX, ASK_STATE};
use ordu_core::{Blob, CallError, Conflict, Mode, Namespace, NodeId, ProcessId, Scope};
use serde::Serialize;

use crate::api::admin::Admin;
use crate::api::admin::survey::{self, MemberReport};
use crate::call::options::CallOptions;
use crate::call::recipient::To;
use crate::call::route::Route;
use crate::encoding::message::Message;
use crate::encoding::{Data, decode_own};
use crate::instance::inspection::NoState;
use crate::node::decoder::take_with;
use crate::node::operation::{Operation, TIMEOUT};

const STATE_TIMEOUT: Duration = Duration::from_secs(1);

/// The mailbox and the state of one process, from [`Admin::inspect_process`].
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Inspection {
    /// The number of unread messages. The message that the process is handling does not count.
    pub mailbox_len: usize,
    /// How long the next unread message has waited in the mailbox; zero if there is none.
    pub mailbox_age: Duration,
    /// The result of [`Child::inspect`](crate::Child::inspect): up to 64 KiB of text that
    /// should be JSON. The node does not check the syntax.
    pub state: Result<String, NoState>,
}

impl Admin {
    /// Reads the mailbox of a process on any node, and its state if the process
    /// [shows](crate::Child::inspect) one. Default timeout: 5 s.
    ///
    /// The node of the process reports the mailbox, even while the process waits in a handler. The
    /// process reports its state after the current message, ahead of all unread messages. If this
    /// takes more than 1 s, the result has no state.
    ///
    /// Fails like a [call](crate::Call) if the process has ended, if its node is unreachable, or if
    /// the process itself waits for the caller.
    #[doc(hidden)]
    pub fn inspect_process(&self, process: &ProcessId) -> Operation<Result<Inspection, CallError>> {
        let node = self.node.clone();
        let process = process.clone();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let route = Route::new(node.clone(), To::Process(process), None);
            let deadline = node.runtime().now() + timeout;
            let (mailbox_len, mailbox_age) = ask(&route, ASK_MAILBOX, timeout).await?;
            let timeout = STATE_TIMEOUT.min(deadline.since(node.runtime().now()));
            let state = ask(&route, ASK_STATE, timeout).await;
            let state = state.unwrap_or(Err(NoState::Busy));
            Ok(Inspection { mailbox_len, mailbox_age, state })
        })
    }

    /// Asks this node and each member that is not down for its health and its kinds of entities.
    /// The entry is `None` for a member that did not reply in time. Default timeout: 5 s.
    #[doc(hidden)]
    pub fn survey(&self) -> Operation<BTreeMap<NodeId, Option<MemberReport>>> {
        let node = self.node.clone();
        Operation::new((), TIMEOUT, |(), timeout| async move { survey::run(&node, timeout).await })
    }

    /// Returns the last 256 conflicts that processes of this node won or lost, oldest first. Each
    /// entry contains the name or child that both processes claimed, the ranks of the processes,
    /// and the conflict rule.
    pub fn conflicts(&self) -> Vec<Conflict> {
        self.node.reporter().conflicts()
    }

    /// Returns the names and modes of `default`, of the supervisors that any member declares, and
    /// of all other supervisors with children, ordered by name. The mode is the one that this node
    /// declares.
    ///
    /// If no member declares a supervisor any more, the result has `#` and the 16 digits of a hash
    /// in place of its name. [`Node::supervisor_named`](crate::Node::supervisor_named) accepts this
    /// form.
    #[doc(hidden)]
    pub fn supervisors(&self) -> Vec<(String, Mode)> {
        let domains = self.node.domains();
        let with_children = self.node.view().supervisors();
        let tables = self.node.view().read();
        let declared = domains.names(&tables, Namespace::Supervisor).map(Scope::named);
        let described = |scope| (domains.supervisor_name(&tables, scope), domains.mode(scope));
        declared.chain(with_children).map(described).collect::<Map<_, _>>().into_iter().collect()
    }

    /// Returns the names of `default` and of the registries that any member
    /// [declares](crate::NodeBuilder::registry), ordered by name.
    #[doc(hidden)]
    pub fn registries(&self) -> Vec<String> {
        self.node.known_names(Namespace::Registry)
    }
}

async fn ask<T: Data>(
    route: &Arc<Route>,
    question: &[u8],
    timeout: Duration,
) -> Result<T, CallError> {
    let node = route.node();
    let message = Message::Encoded(Blob::from(question).into());
    let options = CallOptions::new(node.runtime().now(), timeout);
    let route = Arc::clone(route);
    let ask =
        async move { route.transmit(&mut Some(message), &options).await.map_err(|error| *error) };
    let answer = node.scheduler().on_machine(ask).await?;
    take_with(node, answer, decode_own)
        .map_err(|error| CallError::MalformedReply { reason: error.to_string() })
}
