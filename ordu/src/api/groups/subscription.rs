//! Streams of publications, and the stamps by which they detect a loss.
//!
//! To detect gaps, each publication names the previous one of its node to the same group, and how
//! long ago that was. A subscriber has missed something if it has not seen that publication,
//! although it had subscribed by then. A network delay can cause a false alarm, but cannot hide a
//! gap. The last publications before a fault have no successor, so the links report each
//! interruption too.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{BoxStream, Stream, StreamExt, unfold};
use ordu_core::Time;
use ordu_core::internal::Map;
use ordu_core::internal::publications::{Author, PublicationStamp};
use ordu_core::limits::MEMBERS_MAX;
use tokio::select;
use tokio::sync::watch;

use crate::encoding::Data;
use crate::instance::Incoming;
use crate::instance::delivery::Delivery;
use crate::node::decoder::take_on;
use crate::node::local::LocalProcess;
use crate::telemetry::drops::Dropped;

/// How many children a subscription remembers. To forget them is a gap.
const AUTHORS_MAX: usize = 1 << 16;

/// The values that are published to a group, from [`Groups::subscribe`](crate::Groups::subscribe).
/// Any task can read this stream. Dropping it ends the subscription.
///
/// Values from one node arrive in the order in which they were published. So do values from one
/// child's methods, even if the child moves, unless a [`Gap`] is reported between them. The stream
/// continues after a gap, and ends when its own node stops or has to rejoin the cluster.
#[must_use = "the subscription ends when it is dropped"]
pub struct Subscription<T>(BoxStream<'static, Result<T, Gap>>);

/// A subscriber may have missed values, and should read the current state from its source.
///
/// This happens if the reader fell further behind than its
/// [mailbox](crate::NodeBuilder::mailbox_capacity) allows, if a value had the wrong type or arrived
/// out of order, or if a member was unreachable.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("the subscription may have missed values; read the current state again")]
pub struct Gap;

impl<T: Data> Subscription<T> {
    pub(super) fn new(mut reader: GroupReader) -> Self {
        reader.since = reader.local.node().runtime().now();
        let next = |mut reader: GroupReader| async move { Some((reader.next().await?, reader)) };
        Self(unfold(reader, next).fuse().boxed())
    }

    /// Waits for the next value, without an import of `StreamExt`. Dropping the future loses none.
    pub async fn next(&mut self) -> Option<Result<T, Gap>> {
        self.0.next().await
    }
}

impl<T> Stream for Subscription<T> {
    type Item = Result<T, Gap>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl<T> fmt::Debug for Subscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}

/// Reads the mailbox of the process that is the member of the group, and ends that process.
pub(super) struct GroupReader {
    local: LocalProcess,
    interruptions: watch::Receiver<()>,
    since: Time,
    /// The number of the last publication of each incarnation.
    seen: Map<u64, u64>,
    /// The claim under which each child has published its last value.
    authors: Map<u64, u64>,
    /// The publication that has revealed the gap that was reported last.
    held: Option<Delivery>,
}

impl GroupReader {
    pub(super) fn new(local: LocalProcess) -> Self {
        let interruptions = local.node().links().interruptions();
        Self {
            local,
            interruptions,
            since: Time::ZERO,
            seen: Map::default(),
            authors: Map::default(),
            held: None,
        }
    }

    async fn next<T: Data>(&mut self) -> Option<Result<T, Gap>> {
        if self.held.is_none() {
            let next = select! {
                biased;
                Ok(()) = self.interruptions.changed() => return Some(Err(Gap)),
                next = self.local.instance().next() => next,
                () = self.local.instance().ended() => return None,
            };
            let Ok(Incoming::Message(delivery)) = next else { return None };
            let follows = self.follows(&delivery);
            self.held = Some(delivery);
            let overflow = self.local.instance().take_overflow();
            self.local.report_drop(Dropped::Message, &"the subscriber reads too slowly", overflow);
            if 0 < overflow || !follows {
                return Some(Err(Gap));
            }
        }
        let node = self.local.node();
        let Delivery { message, method, .. } = self.held.take()?;
        Some(take_on(node, message.into_arguments(method.1)).map_err(|error| {
            node.record_undecodable(format!("a publication: {error}"));
            self.local.report_drop(Dropped::Message, &format!("cannot decode {error}"), 1);
            Gap
        }))
    }

    /// Returns whether no publication is missing before `delivery`, and none has overtaken it.
    fn follows(&mut self, delivery: &Delivery) -> bool {
        let Some(stamp) = PublicationStamp::read(delivery.message.bytes()) else { return false };
        if MEMBERS_MAX < self.seen.len() {
            self.seen.clear();
        }
        let subscribed_for = delivery.since.unwrap_or(self.since).since(self.since);
        let is_complete = self.seen.insert(stamp.publisher, stamp.number) == Some(stamp.previous)
            || subscribed_for < stamp.pause;
        self.is_in_order(stamp.author) && is_complete
    }

    fn is_in_order(&mut self, Author { generation, claimed }: Author) -> bool {
        let is_full = AUTHORS_MAX < self.authors.len();
        if is_full {
            self.authors.clear();
        }
        self.authors.insert(generation, claimed) <= Some(claimed) && !is_full
    }
}

impl Drop for GroupReader {
    fn drop(&mut self) {
        self.local.instance().end(None);
    }
}
