//! Subscriptions that also tell who is in the group.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{BoxStream, Stream, StreamExt, unfold};
use ordu_core::{
    Blob, CausalToken, Command, Name, ProcessId, Replicas, RequestError, Scope, WriteError,
};
use tokio::select;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

use crate::api::groups::subscription::{Gap, GroupReader};
use crate::encoding::{Data, encode};
use crate::node::Node;
use crate::node::decoder::decode_on;
use crate::node::operation::{Operation, TIMEOUT};

/// A subscription that the group can see, from
/// [`Subscribe::with_presence`](crate::operations::Subscribe::with_presence). It yields who is
/// present, then each arrival and departure, and the values `T` that are published to the group.
/// Dropping it is a departure.
///
/// Each member has metadata `M`, such as the name of its user. Every node keeps a copy of it, so
/// [publish](crate::Groups::publish_at_most_once) what changes often, such as a cursor.
///
/// The members of a node depart when that node is considered down, and return when a partition
/// heals. The events always lead to the members that this node sees now. A [`Gap`] concerns only
/// publications, and a slow reader at most skips a member that has come and gone. Members without
/// metadata, such as plain subscriptions, are not shown.
///
/// A presence needs no store. It keeps a list of the members, so n of them take O(n²) memory and
/// events in all. For a large audience, give only the speakers a presence.
///
/// ```
/// use ordu::groups::GroupEvent;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node = ordu::test::node().start().await?;
/// let rooms = node.groups();
/// let enter = |user: &str| rooms.subscribe::<String>("lobby").with_presence(user.to_owned());
/// let mut ann = enter("ann").await?;
/// let present = vec![(ann.id().clone(), "ann".to_owned())];
/// assert_eq!(ann.next().await, Some(Ok(GroupEvent::Present(present))));
///
/// let bob = enter("bob").await?;
/// assert!(matches!(ann.next().await, Some(Ok(GroupEvent::Joined(_, user))) if user == "bob"));
/// drop(bob);
/// assert!(matches!(ann.next().await, Some(Ok(GroupEvent::Left(_, user))) if user == "bob"));
/// # Ok(())
/// # }
/// ```
#[must_use = "the subscription ends when it is dropped"]
pub struct Presence<T, M> {
    node: Node,
    group: (Scope, Name),
    id: ProcessId,
    events: BoxStream<'static, Result<GroupEvent<T, M>, Gap>>,
    metadata: PhantomData<fn(M)>,
}

/// What a [`Presence`] yields. A member is one subscription, so a user with two windows is two
/// members. You are among the members yourself.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum GroupEvent<T, M> {
    /// The members at the start. This is the first event, and occurs only once.
    Present(Vec<(ProcessId, M)>),
    /// A member has subscribed, or its node is reachable again.
    Joined(ProcessId, M),
    /// A member has [new metadata](Presence::update).
    Updated(ProcessId, M),
    /// A member with this metadata has dropped its subscription, or its node is down.
    Left(ProcessId, M),
    /// A value was published to the group. It travels apart from the other events, so it can come
    /// just before its author has joined, or just after its author has left.
    Published(T),
}

impl<T: Data, M: Data> Presence<T, M> {
    pub(super) fn new(node: Node, group: (Scope, Name), values: GroupReader) -> Self {
        // A change after this line is announced, and an earlier one is in the list.
        let changes = node.view().watch_group(&group);
        let mut roster = Roster {
            changes,
            node: node.clone(),
            group: group.clone(),
            known: BTreeMap::new(),
            unchecked: VecDeque::new(),
        };
        roster.known = roster.current();
        let members = roster.known.iter();
        let members = members.filter_map(|(id, bytes)| Some((id.clone(), roster.decode(bytes)?)));
        let present = GroupEvent::Present(members.collect());
        let id = values.id().clone();
        let next = |(mut roster, mut values): (Roster, GroupReader)| async move {
            let event = select! {
                biased;
                Some(change) = roster.next() => Ok(change),
                value = values.next() => value?.map(GroupEvent::Published),
            };
            Some((event, (roster, values)))
        };
        let events =
            futures_util::stream::iter([Ok(present)]).chain(unfold((roster, values), next));
        Self { node, group, id, events: events.fuse().boxed(), metadata: PhantomData }
    }

    /// Waits for the next event, without an import of `StreamExt`. Returns `None` once this node
    /// has stopped or has to rejoin the cluster.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If its future is dropped, as in `select!`, no event is lost.
    pub async fn next(&mut self) -> Option<Result<GroupEvent<T, M>, Gap>> {
        self.events.next().await
    }

    /// Returns the id under which the events show this subscription.
    pub fn id(&self) -> &ProcessId {
        &self.id
    }

    /// Replaces the metadata of this subscription, without waiting for other nodes. Default
    /// timeout: 5 s.
    pub fn update(&self, metadata: M) -> Operation<Result<(), WriteError>> {
        let node = self.node.clone();
        let (scope, group) = self.group.clone();
        let process = self.id.clone();
        let metadata = encode_metadata(&metadata);
        Operation::new((), TIMEOUT, move |(), timeout| async move {
            let replicas = Replicas::One;
            let command =
                Command::JoinGroup { scope, group, process, metadata: metadata?, replicas };
            let joined: Result<CausalToken, WriteError> =
                node.requests().send(command, timeout).await;
            joined.map(drop)
        })
    }
}

pub(super) fn encode_metadata(metadata: &impl Data) -> Result<Blob, RequestError> {
    Ok(encode(metadata)?.into())
}

impl<T, M> Stream for Presence<T, M> {
    type Item = Result<GroupEvent<T, M>, Gap>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.events.poll_next_unpin(context)
    }
}

impl<T, M> fmt::Debug for Presence<T, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Presence").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Compares the members that a subscriber has been told of with those in the node's view.
struct Roster {
    /// The members whose entries in the view have changed.
    changes: broadcast::Receiver<ProcessId>,
    node: Node,
    group: (Scope, Name),
    known: BTreeMap<ProcessId, Blob>,
    /// The members that may differ from the view.
    unchecked: VecDeque<ProcessId>,
}

impl Roster {
    /// Returns `None` once the node has stopped.
    async fn next<T, M: Data>(&mut self) -> Option<GroupEvent<T, M>> {
        loop {
            while let Some(member) = self.unchecked.pop_front() {
                if let Some(event) = self.check(member) {
                    return Some(event);
                }
            }
            match self.changes.recv().await {
                Ok(member) => self.unchecked.push_back(member),
                Err(RecvError::Lagged(_)) => {
                    self.unchecked.extend(self.known.keys().cloned());
                    self.unchecked.extend(self.current().into_keys());
                }
                Err(RecvError::Closed) => return None,
            }
        }
    }

    fn check<T, M: Data>(&mut self, member: ProcessId) -> Option<GroupEvent<T, M>> {
        let new = self.read(|members| members.get(&member).cloned()).flatten();
        let old = match new.clone().filter(|bytes| !bytes.is_empty()) {
            Some(bytes) => self.known.insert(member.clone(), bytes),
            None => self.known.remove(&member),
        };
        if old == new {
            return None;
        }
        let decode = |bytes: Option<Blob>| self.decode(&bytes?);
        Some(match (decode(old), decode(new)) {
            (None, None) => return None,
            (None, Some(metadata)) => GroupEvent::Joined(member, metadata),
            (Some(_), Some(metadata)) => GroupEvent::Updated(member, metadata),
            (Some(metadata), None) => GroupEvent::Left(member, metadata),
        })
    }

    /// Returns the members that have metadata.
    fn current(&self) -> BTreeMap<ProcessId, Blob> {
        let shown = self.read(|members| {
            let shown = members.iter().filter(|(_, bytes)| !bytes.is_empty());
            shown.map(|(member, bytes)| (member.clone(), bytes.clone())).collect()
        });
        shown.unwrap_or_default()
    }

    fn read<R>(&self, read: impl FnOnce(&BTreeMap<ProcessId, Blob>) -> R) -> Option<R> {
        let (scope, group) = &self.group;
        self.node.view().read().scope(*scope).groups.get(group).map(read)
    }

    /// Metadata of another type hides its member, and shows in the node's health.
    fn decode<M: Data>(&self, bytes: &[u8]) -> Option<M> {
        if bytes.is_empty() {
            return None;
        }
        let metadata = decode_on(&self.node, bytes);
        let report = |error| self.node.record_undecodable(format!("a group's metadata: {error}"));
        metadata.map_err(report).ok()
    }
}
