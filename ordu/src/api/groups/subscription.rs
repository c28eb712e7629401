//! Streams of publications. The core's module `publications` explains how they detect a loss.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{BoxStream, Stream, StreamExt, unfold};
use ordu_core::internal::publications::GapDetector;
use tokio::select;
use tokio::sync::watch;

use crate::encoding::Data;
use crate::instance::Incoming;
use crate::instance::delivery::Delivery;
use crate::node::decoder::take_on;
use crate::node::local::LocalProcess;
use crate::telemetry::drops::Dropped;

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
        reader.gaps = GapDetector::new(reader.local.node().runtime().now());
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
    gaps: GapDetector,
    /// The publication that has revealed the gap that was reported last.
    held: Option<Delivery>,
}

impl GroupReader {
    pub(super) fn new(local: LocalProcess) -> Self {
        let interruptions = local.node().links().interruptions();
        Self { local, interruptions, gaps: GapDetector::default(), held: None }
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
            let arrived = delivery.since.unwrap_or_default();
            let follows = self.gaps.follows(delivery.message.bytes(), arrived);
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
}

impl Drop for GroupReader {
    fn drop(&mut self) {
        self.local.instance().end(None);
    }
}
