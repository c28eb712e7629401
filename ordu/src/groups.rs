//! Process groups: names that any number of processes share.

use std::collections::BTreeMap;
use std::time::Duration;

use ordu_core::messages::Payload;
use ordu_core::{
    Blob, CausalToken, Command, Name, NameError, NodeId, ProcessId, Published, RequestError, Scope,
    UnknownRegistry, WriteError,
};

use crate::kind::{Kind, OldKind};
use crate::node::Node;
use crate::node::instance::delivery::Delivery;
use crate::operation::{Operation, TIMEOUT};
use crate::process::{Process, kind_of};
use crate::recipient::Recipient;
use crate::typed_message::{Message, encode_message};

/// A namespace of process groups, as seen by one node. Clones refer to the same namespace.
///
/// A group is a name that any number of processes on any nodes can share, like a registry with
/// duplicate keys. A group exists while it has members. Groups have no conflicts: after a partition
/// heals, a group contains the members of both sides.
///
/// A membership ends when the process ends, and is hidden while the node of the process is down. A
/// restarted child is a new process and must join again, preferably in its start function.
///
/// Reads use the node's local copy and do not wait for other nodes. A node always sees its own
/// writes.
///
/// # Example
///
/// ```no_run
/// # use ordu::{Context, Node, Process, ProcessId, StartError};
/// # struct Guest;
/// # impl Process for Guest {
/// #     const KIND: &'static str = "guest";
/// #     type Args = ();
/// #     type Message = String;
/// #     type Reply = ();
/// #     async fn start((): (), _: &mut Context<Self>) -> Result<Self, StartError> { Ok(Self) }
/// #     async fn handle(&mut self, _: String, _: &mut Context<Self>) {}
/// # }
/// # async fn example(node: Node, guest: ProcessId) -> Result<(), Box<dyn std::error::Error>> {
/// let rooms = node.groups("default");
/// rooms.join("lobby", &guest).metadata("speaks Mongolian").await?;
/// let sent = rooms.publish::<Guest>("lobby", &"welcome".to_owned()).await?;
/// println!("{} members on {} nodes", sent.members, sent.nodes);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Groups {
    node: Node,
    /// The scope of the set, or an error if the set is not declared on this node.
    scope: Result<Scope, UnknownRegistry>,
}

impl Node {
    /// Returns the namespace of process groups called `name`.
    ///
    /// The set must be declared ([`NodeBuilder::groups`](crate::NodeBuilder::groups)), except for
    /// `default`. Operations on an undeclared set return an error.
    pub fn groups(&self, name: &str) -> Groups {
        Groups { node: self.clone(), scope: self.shared.groups.scope(name) }
    }
}

/// A member of a group.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct GroupMember {
    /// The process.
    pub process: ProcessId,
    /// The metadata of the membership.
    pub metadata: Blob,
}

impl Groups {
    /// Adds `process`, which may run on any node, to `group`. Replaces the metadata if the process
    /// is already a member. Default timeout: 5 s.
    ///
    /// Returns a causal token, with which another node can [wait](Node::wait_for) until it sees the
    /// membership.
    pub fn join(
        &self,
        group: impl TryInto<Name, Error: Into<NameError>>,
        process: impl Into<Recipient>,
    ) -> JoinGroup {
        let (node, key) = (self.node.clone(), self.key(Name::new(group)));
        let process: Recipient = process.into();
        JoinGroup::new(Blob::default(), TIMEOUT, |metadata, timeout| async move {
            let (scope, group) = key?;
            let process = process.process(&node)?.ok_or(WriteError::NotFound)?;
            node.request(Command::JoinGroup { scope, group, process, metadata }, timeout).await
        })
    }

    /// Removes `process` from `group`. Default timeout: 5 s.
    ///
    /// Returns a causal token, with which another node can [wait](Node::wait_for) until it sees the
    /// end of the membership.
    pub fn leave(
        &self,
        group: impl TryInto<Name, Error: Into<NameError>>,
        process: impl Into<Recipient>,
    ) -> Operation<Result<CausalToken, WriteError>> {
        let (node, key) = (self.node.clone(), self.key(Name::new(group)));
        let process: Recipient = process.into();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let (scope, group) = key?;
            let process = process.process(&node)?.ok_or(WriteError::NotFound)?;
            node.request(Command::LeaveGroup { scope, group, process }, timeout).await
        })
    }

    /// Returns the current members of `group` on all nodes, in the order of their ids. Returns an
    /// empty list if the group does not exist. Takes O(n) time for n members.
    ///
    /// # Errors
    ///
    /// Fails if this namespace is not declared on the node.
    pub fn members(&self, group: impl AsRef<[u8]>) -> Result<Vec<GroupMember>, UnknownRegistry> {
        let tables = self.node.shared.view.read();
        let members = tables.scope(self.scope.clone()?).groups.get(group.as_ref()).cloned();
        let members = members.unwrap_or_default().into_iter();
        Ok(members.map(|(process, metadata)| GroupMember { process, metadata }).collect())
    }

    /// Returns the number of members of `group`, or 0 if this namespace is not declared on the
    /// node. Takes O(1) time.
    pub fn count(&self, group: impl AsRef<[u8]>) -> usize {
        let Ok(scope) = &self.scope else { return 0 };
        let tables = self.node.shared.view.read();
        tables.scope(*scope).groups.get(group.as_ref()).map_or(0, BTreeMap::len)
    }

    /// Returns the groups that `process` is a member of, in order.
    ///
    /// # Errors
    ///
    /// Fails if this namespace is not declared on the node.
    pub fn groups_of(&self, process: &ProcessId) -> Result<Vec<Name>, UnknownRegistry> {
        let tables = self.node.shared.view.read();
        Ok(tables.scope(self.scope.clone()?).groups_of(process).cloned().collect())
    }

    /// Returns the groups that have members, in order.
    ///
    /// # Errors
    ///
    /// Fails if this namespace is not declared on the node.
    pub fn names(&self) -> Result<Vec<Name>, UnknownRegistry> {
        let tables = self.node.shared.view.read();
        Ok(tables.scope(self.scope.clone()?).groups.keys().cloned().collect())
    }

    /// Sends `message` to all members of `group` on all nodes, without waiting for replies. Default
    /// timeout: 5 s.
    ///
    /// The message is sent only once to each node with members of the group, which delivers the
    /// message to them. The network traffic therefore depends on the number of nodes, not on the
    /// number of members. Messages from one node to the same member arrive in order, including
    /// messages of [`send`](crate::Node::send). [`Published`] contains how many members the message
    /// was sent to, not how many received it.
    ///
    /// # Panics
    ///
    /// Panics if `message` cannot be encoded.
    pub fn publish<P: Process>(
        &self,
        group: impl TryInto<Name, Error: Into<NameError>>,
        message: &P::Message,
    ) -> Operation<Result<Published, RequestError>> {
        let (node, key) = (self.node.clone(), self.key(Name::new(group)));
        let message = encode_message(P::KIND, message);
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let sender = node.clone();
            node.on_machine(async move {
                sender.publish_to_group(&key?, &kind_of::<P>(), &message, timeout).await
            })
            .await
        })
    }

    fn key(&self, group: Result<Name, NameError>) -> Result<(Scope, Name), RequestError> {
        Ok((self.scope.clone()?, group?))
    }
}

impl Node {
    /// Returns the kind that `node` runs instead of `kind`, during an upgrade.
    fn old_kind_on<'a>(&self, node: &NodeId, kind: &'a Kind) -> Option<&'a OldKind> {
        if kind.replaced.is_empty() {
            return None;
        }
        kind.old_among(&self.shared.view.read().members.get(node)?.kinds)
    }

    /// Sends `message` to all members of `group`. Each node receives the message once, and delivers
    /// it to its own members.
    async fn publish_to_group(
        &self,
        group: &(Scope, Name),
        kind: &Kind,
        message: &[u8],
        timeout: Duration,
    ) -> Result<Published, RequestError> {
        self.ready_for(message, self.shared.runtime.now() + timeout).await?;
        let mut published = Published::default();
        for (member_id, numbers) in self.shared.view.members_by_node(group.0, &group.1) {
            let converted = self.old_kind_on(member_id.node(), kind);
            let converted = converted.map(|old| old.convert_message(message));
            let Some(message) = converted.as_ref().map_or(Some(message), Option::as_deref) else {
                published.unreachable += numbers.len();
                continue;
            };
            if self.is_me(&member_id) {
                let payload = Payload::from(Blob::from(message));
                for number in &numbers {
                    let payload = Message::Shared(payload.clone());
                    self.receive(*number, Delivery::new(payload, None));
                }
            } else {
                let link = self.shared.links.get(member_id.node());
                let sent = link.map(|link| link.publish(member_id.key(), group, message));
                if !matches!(sent, Some(Ok(Some(())))) {
                    published.unreachable += numbers.len();
                    continue;
                }
            }
            published.nodes += 1;
            published.members += numbers.len();
        }
        Ok(published)
    }
}

/// An operation that adds a process to a group. Its setting is the [metadata](JoinGroup::metadata)
/// of the membership.
pub type JoinGroup = Operation<Result<CausalToken, WriteError>, Blob>;

impl JoinGroup {
    /// Sets the metadata of the membership, which all nodes can read.
    pub fn metadata(mut self, metadata: impl Into<Blob>) -> Self {
        self.settings = metadata.into();
        self
    }
}
