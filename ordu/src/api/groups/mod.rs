//! Process groups: names that any number of processes share.

pub(crate) mod presence;
pub(crate) mod subscription;

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::TryFutureExt;
use ordu_core::internal::publications::{Author, PUBLICATION_HEADER_BYTES};
use ordu_core::internal::routing::group_by_node;
use ordu_core::messages::Payload;
use ordu_core::transport::BoxFuture;
use ordu_core::{
    Blob, CallFailure, CausalToken, Command, MemberId, Name, NameError, ProcessId, Published,
    Replicas, RequestError, Scope, WriteError,
};
use serde::Serialize;
use tokio::sync::oneshot;

use crate::api::groups::presence::{Presence, encode_metadata};
use crate::api::groups::subscription::{GroupReader, Subscription};
use crate::call::recipient::Recipient;
use crate::encoding::message::{Message, check_length};
use crate::encoding::{Data, EncodingError, encode_onto};
use crate::instance::current::{current_gate, current_process};
use crate::instance::delivery::Delivery;
use crate::instance::gate::Effect;
use crate::instance::kind::Kind;
use crate::node::Node;
use crate::node::local::LocalProcess;
use crate::node::operation::{Operation, TIMEOUT, operation};
use crate::process::context::Context;
use crate::process::runner::run_function;
use crate::process::spawn::{ProcessFnOnce, Spawn};
use crate::telemetry::observer::{Activity, Fact};
use crate::util::locks::lock;

/// A namespace of process groups, as seen by one node.
///
/// Clones refer to the same namespace.
///
/// A group is a name that any number of processes on any nodes can share, like a registry with
/// duplicate keys. A group exists while it has members. Groups have no conflicts: after a partition
/// heals, a group contains the members of both sides.
///
/// A membership follows a child through a planned move. The old process stays listed until the new
/// one runs, and the hook `#[ordu(gap)]` then tells the child that it may have missed values.
/// A membership that you give to the handle of a child lasts as long as that child. One that a
/// process takes for itself ends with that process, so take it in the start hook.
///
/// Reads use the node's local copy and do not wait for other nodes. A node always sees its own
/// writes.
///
/// # Example
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = ordu::test::node().start().await?;
/// let rooms = node.groups();
/// let mut lines = rooms.subscribe::<String>("lobby").await?;
/// rooms.publish_at_most_once("lobby", "welcome").await?;
/// assert_eq!(lines.next().await, Some(Ok("welcome".to_owned())));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Groups {
    node: Node,
    scope: Scope,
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
    pub(crate) fn new(node: &Node, scope: Scope) -> Self {
        Self { node: node.clone(), scope }
    }

    /// Adds `process`, which may run on any node, to `group`. Replaces the metadata if the process
    /// is already a member. The hook `#[ordu(receive)]` of the process gets what is published.
    /// Default timeout: 5 s.
    ///
    /// Returns a causal token, with which another node can [wait](Node::wait_for) until it sees the
    /// membership. That lasts as long as [a name](crate::Registry::register) would.
    pub fn join(
        &self,
        group: impl TryInto<Name, Error: Into<NameError>>,
        process: impl Into<Recipient>,
    ) -> JoinGroup {
        let node = self.node.clone();
        let key = self.key(Name::new(group));
        let process = process.into();
        let is_given = process.is_other_child(&node);
        JoinGroup::new(Blob::default(), TIMEOUT, move |metadata, timeout| async move {
            let (scope, group) = key?;
            let replicas = Replicas::One;
            let command = |process| {
                let (group, metadata) = (group.clone(), metadata.clone());
                if is_given {
                    Command::GiveGroup { scope, group, process, metadata, replicas }
                } else {
                    Command::JoinGroup { scope, group, process, metadata, replicas }
                }
            };
            process.write(&node, timeout, &command).await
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
        let node = self.node.clone();
        let key = self.key(Name::new(group));
        let process = process.into();
        Operation::new((), TIMEOUT, |(), timeout| async move {
            let (scope, group) = key?;
            let command = |process| Command::LeaveGroup { scope, group: group.clone(), process };
            process.write(&node, timeout, &command).await
        })
    }

    /// Returns the current members of `group` on all nodes, in the order of their ids. Returns an
    /// empty list if the group does not exist. Takes O(n) time for n members.
    pub fn members(&self, group: impl AsRef<[u8]>) -> Vec<GroupMember> {
        let tables = self.node.view().read();
        let members = tables.scope(self.scope).groups.get(group.as_ref()).cloned();
        let members = members.unwrap_or_default().into_iter();
        members.map(|(process, metadata)| GroupMember { process, metadata }).collect()
    }

    /// Returns the number of members of `group`. Takes O(1) time.
    pub fn count(&self, group: impl AsRef<[u8]>) -> usize {
        let tables = self.node.view().read();
        tables.scope(self.scope).groups.get(group.as_ref()).map_or(0, BTreeMap::len)
    }

    /// Returns the groups that `process` is a member of, in order.
    pub fn groups_of(&self, process: &ProcessId) -> Vec<Name> {
        let tables = self.node.view().read();
        tables.scope(self.scope).groups_by_process.of(process).cloned().collect()
    }

    /// Returns the groups that have members, in order.
    pub fn names(&self) -> Vec<Name> {
        let tables = self.node.view().read();
        tables.scope(self.scope).groups.keys().cloned().collect()
    }

    /// Returns a stream of the values that any node publishes to `group` from now on. Add
    /// [`with_presence`](Subscribe::with_presence) to learn who else is there. Default
    /// timeout: 5 s.
    ///
    /// Waits until the other nodes know of the subscription, but for at most half a second. If one
    /// stays silent, the stream yields a [`Gap`](crate::groups::Gap) once it has answered or is
    /// down.
    ///
    /// Each subscription is a member of the group, so it costs a small entry on every node.
    pub fn subscribe<T: Data>(
        &self,
        group: impl TryInto<Name, Error: Into<NameError>>,
    ) -> Subscribe<T> {
        let group = self.key(Name::new(group));
        Subscribe { groups: self.clone(), group, timeout: TIMEOUT, value: PhantomData }
    }

    /// Starts the process behind a subscription, and makes it a member of `group`.
    fn join_reader(
        self,
        group: Result<(Scope, Name), RequestError>,
        metadata: Blob,
        timeout: Duration,
    ) -> BoxFuture<Result<GroupReader, WriteError>> {
        Box::pin(async move {
            let (scope, group) = group?;
            let node = &self.node;
            let deadline = node.runtime().now() + timeout;
            let (sender, reader) = oneshot::channel();
            let begin = |local: LocalProcess| {
                // If the caller is gone, the dropped reader ends the process.
                drop(sender.send(GroupReader::new(local.clone())));
                Box::pin(run_function(local, async |cx: Context| drop(cx.stopped().await))) as _
            };
            let code = ProcessFnOnce { kind: Kind::subscriber(), begin: Box::new(begin) };
            let process =
                Spawn::with_code(node, Ok(code), |_, process| process).timeout(timeout).await?;
            let mut reader = reader.await.map_err(|_| RequestError::Interrupted)?;
            let replicas = Replicas::One;
            let key = (scope, group.clone());
            let command = Command::JoinGroup { scope, group, process, metadata, replicas };
            let joined: Result<CausalToken, WriteError> =
                node.requests().send(command, deadline.since(node.runtime().now())).await;
            joined?;
            reader.await_publishers(deadline).await;
            reader.watch = node.watch(|| Some(Activity::Subscription(key)));
            Ok(reader)
        })
    }

    /// Sends `value` to all subscribers and other members of `group`, without waiting for them.
    /// Default timeout: 5 s.
    ///
    /// Each node with members receives the value once, so the traffic does not depend on the number
    /// of members. Values from one node to the same member arrive in order, also relative to
    /// [sent](crate::Call::send_at_most_once) messages. The result counts the members that the
    /// value was sent to, not those that have received it.
    ///
    /// Within an entity's turn, the value is sent only after the commit, so the counts in the
    /// result are zero.
    pub fn publish_at_most_once(
        &self,
        group: impl TryInto<Name, Error: Into<NameError>>,
        value: &(impl Serialize + ?Sized),
    ) -> Operation<Result<Published, RequestError>> {
        let mut message = vec![0; PUBLICATION_HEADER_BYTES];
        let encoded = encode_onto(value, &mut message);
        self.publish_encoded(Name::new(group), encoded.map(|()| message))
    }

    fn publish_encoded(
        &self,
        group: Result<Name, NameError>,
        message: Result<Vec<u8>, EncodingError>,
    ) -> Operation<Result<Published, RequestError>> {
        let this = self.clone();
        let key = self.key(group);
        let author = self.author().unwrap_or_default();
        Operation::new((), TIMEOUT, move |(), timeout| async move {
            let message = message?;
            check_length(&message)?;
            let node = this.node.clone();
            let publish = async move {
                let group = key?;
                let deadline = this.node.runtime().now() + timeout;
                this.node.lifecycle().ready_by(deadline).await.ok_or(RequestError::NotReady)?;
                let Some(gate) = current_gate() else {
                    // A leave delivers only what was sent before it has closed the calls.
                    let _open = this.node.open_calls().open().ok_or(RequestError::NotReady)?;
                    return Ok(this.send_to_members(&group, author, message));
                };
                let author = gate.author();
                gate.hold(Effect::GROUPS, async move {
                    this.send_to_members(&group, author, message);
                    Ok(())
                });
                Ok(Published::default())
            };
            node.scheduler().on_machine(publish).await
        })
    }

    fn author(&self) -> Option<Author> {
        let (_, number) =
            current_process().filter(|(key, _)| *key == self.node.identity().key())?;
        self.node.processes().get(number)?.start().map(Author::of)
    }

    fn send_to_members(
        &self,
        group: &(Scope, Name),
        author: Author,
        mut message: Vec<u8>,
    ) -> Published {
        let node = &self.node;
        let has_members = |(scope, name): &(Scope, Name)| {
            node.view().read().scope(*scope).groups.contains_key(name)
        };
        // The lock makes the publications leave in the order of their numbers.
        let mut publications = lock(node.publications());
        let me = node.identity().key().0;
        let now = node.runtime().now();
        publications.stamp(me, author, group, now, has_members).write(&mut message);
        let message = Payload::from(Blob::from(message));
        let mut published = Published::default();
        let members = group_by_node(node.view().read().scope(group.0).groups.get(&group.1));
        for (member_id, numbers) in members {
            if member_id.key() == node.identity().key() {
                for number in &numbers {
                    let delivery = Delivery::new(Message::Encoded(message.clone()), None);
                    self.deliver(*number, delivery.since(now));
                }
            } else if !self.send_to_peer(&member_id, &numbers, group, &message) {
                published.unreachable += numbers.len();
                continue;
            }
            published.nodes += 1;
            published.members += numbers.len();
        }
        node.note(|| Fact::Published {
            group: group.clone(),
            value: Blob::from(&message[PUBLICATION_HEADER_BYTES..]),
            members: published.members,
            unreachable: published.unreachable,
        });
        published
    }

    fn deliver(&self, number: u64, delivery: Delivery) {
        let instance = self.node.processes().get(number).ok_or(CallFailure::NoProcess);
        if let Err(failure) =
            instance.and_then(|to| to.deliver(delivery).map_err(|refusal| refusal.0))
        {
            let process = self.node.processes().label(number);
            self.node.reporter().record_refused_message(&process, failure);
        }
    }

    /// Returns `false` if the peer is out of reach or too slow. It then learns of the gap later.
    fn send_to_peer(
        &self,
        peer: &MemberId,
        numbers: &[u64],
        group: &(Scope, Name),
        message: &[u8],
    ) -> bool {
        let Some(link) = self.node.links().get(peer.node()) else { return false };
        let newest = *numbers.last().expect("each listed node has a member");
        let is_sent = matches!(link.publish((peer.key(), newest), group, message), Ok(Some(())));
        if !is_sent {
            self.node.report_gap_to(link, peer, group);
        }
        is_sent
    }

    fn key(&self, group: Result<Name, NameError>) -> Result<(Scope, Name), RequestError> {
        Ok((self.scope, group?))
    }
}

/// Subscribes to a group, from [`Groups::subscribe`].
///
/// # Cancel safety
///
/// Dropping the future ends the subscription that it has begun, so no member stays behind in the
/// group. With [`with_presence`](Self::with_presence), the other members may see it join and leave.
#[must_use = "nothing happens before it is awaited"]
pub struct Subscribe<T> {
    groups: Groups,
    group: Result<(Scope, Name), RequestError>,
    timeout: Duration,
    value: PhantomData<fn() -> T>,
}

impl<T: Data> Subscribe<T> {
    /// Sets the maximum time to wait for the result.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Shows the subscription to the group with this `metadata`, which can have 64 KiB. The stream
    /// then also yields who is present, who joins and who leaves.
    pub fn with_presence<M: Data>(
        self,
        metadata: M,
    ) -> Operation<Result<Presence<T, M>, WriteError>> {
        let Self { groups, group, timeout, .. } = self;
        let metadata = encode_metadata(&metadata);
        Operation::new((), timeout, |(), timeout| async move {
            let node = groups.node.clone();
            let reader = groups.join_reader(group.clone(), metadata?, timeout).await?;
            Ok(Presence::new(node, group?, reader))
        })
    }
}

impl<T: Data> IntoFuture for Subscribe<T> {
    type Output = Result<Subscription<T>, WriteError>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let reader = self.groups.join_reader(self.group, Blob::default(), self.timeout);
        Box::pin(reader.map_ok(Subscription::new))
    }
}

impl<T> fmt::Debug for Subscribe<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscribe").field("timeout", &self.timeout).finish_non_exhaustive()
    }
}

operation! {
    /// Adds a process to a group, from [`Groups::join`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the process may still become a member. It is safe to join again,
    /// which only replaces the metadata.
    pub struct JoinGroup { settings: Blob } -> Result<CausalToken, WriteError>
}

impl JoinGroup {
    /// Sets the metadata of the membership, which all nodes can read.
    pub fn metadata(mut self, metadata: impl Into<Blob>) -> Self {
        self.settings = metadata.into();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::groups::subscription::Gap;
    use crate::node::testing::SECOND;

    #[tokio::test(start_paused = true)]
    async fn lost_publication_is_a_gap_unless_it_preceded_the_subscription() {
        let node = crate::builder::test::node().start().await.unwrap();
        let groups = node.groups();
        let group = groups.key(Name::new("ticks")).unwrap();
        let mut early = groups.subscribe::<u8>("ticks").await.unwrap();
        // This publication gets its number, and reaches no mailbox.
        let now = node.runtime().now();
        lock(node.publications()).stamp(
            node.identity().key().0,
            Author::default(),
            &group,
            now,
            |_| true,
        );
        tokio::time::sleep(SECOND).await;
        let mut late = groups.subscribe::<u8>("ticks").await.unwrap();
        groups.publish_at_most_once("ticks", &2).await.unwrap();
        assert_eq!(early.next().await, Some(Err(Gap)));
        assert_eq!(early.next().await, Some(Ok(2)));
        assert_eq!(late.next().await, Some(Ok(2)));
    }
}
