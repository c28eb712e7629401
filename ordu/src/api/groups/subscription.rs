//! Streams of publications. The core's module `publications` explains how they detect a loss.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt, unfold};
use ordu_core::transport::BoxFuture;
use ordu_core::{CausalToken, Command, ProcessId, Replicas, Time, WriteError};
use tokio::select;

use crate::encoding::Data;
use crate::encoding::message::GAP_METHOD;
use crate::instance::Incoming;
use crate::instance::delivery::Delivery;
use crate::links::interruptions::InterruptionListener;
use crate::node::decoder::take_on;
use crate::node::local::LocalProcess;
use crate::node::operation::TIMEOUT;
use crate::telemetry::drops::Dropped;
use crate::telemetry::observer::{Fact, Watch};

/// How long a new subscription waits for the other nodes. This covers a round trip around the
/// world, so in a healthy cluster, it gets all that is published after it has begun.
const PUBLISHERS_WAIT: Duration = Duration::from_millis(500);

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
    pub(super) fn new(reader: GroupReader) -> Self {
        let next = |mut reader: GroupReader| async move { Some((reader.next().await?, reader)) };
        Self(unfold(reader, next).fuse().boxed())
    }

    /// Waits for the next value, without an import of `StreamExt`.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If its future is dropped, as in `select!`, no value is lost.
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
    interruptions: InterruptionListener,
    /// Waits for the nodes that had not heard of the subscription when it began.
    late_publishers: Option<BoxFuture<()>>,
    pub(super) watch: Watch,
}

impl GroupReader {
    pub(super) fn new(local: LocalProcess) -> Self {
        let interruptions = local.node().links().interruptions();
        Self { local, interruptions, late_publishers: None, watch: Watch::default() }
    }

    pub(super) fn id(&self) -> &ProcessId {
        self.local.instance().id()
    }

    /// Gives the other nodes a moment to learn of the membership, and then begins the subscription.
    pub(super) async fn await_publishers(&mut self, deadline: Time) {
        let node = self.local.node().clone();
        let until = deadline.min(node.runtime().now() + PUBLISHERS_WAIT);
        let mut all_know: BoxFuture<()> = Box::pin(async move {
            loop {
                let command = Command::Replicate { replicas: Replicas::Up };
                let result: Result<CausalToken, WriteError> =
                    node.requests().send(command, TIMEOUT).await;
                if !matches!(result, Err(WriteError::TimedOut { .. })) {
                    return;
                }
            }
        });
        let node = self.local.node();
        if node.scheduler().until(until, &mut all_know).await.is_none() {
            self.late_publishers = Some(all_know);
        }
        self.local.instance().detect_gaps(node.runtime().now());
    }

    pub(super) async fn next<T: Data>(&mut self) -> Option<Result<T, Gap>> {
        let next = self.receive().await?;
        self.watch.note(|| Fact::Yielded { is_gap: next.is_err() });
        Some(next)
    }

    async fn receive<T: Data>(&mut self) -> Option<Result<T, Gap>> {
        let next = select! {
            biased;
            // Only from now on can the subscriber read the current state and miss nothing.
            Some(()) = OptionFuture::from(self.late_publishers.as_mut()) => {
                self.late_publishers = None;
                return Some(Err(Gap));
            }
            () = self.interruptions.next() => return Some(Err(Gap)),
            next = self.local.instance().next() => next,
            () = self.local.instance().ended() => return None,
        };
        let Ok(Incoming::Message(Delivery { message, method, .. })) = next else { return None };
        if message.method() == GAP_METHOD {
            let overflow = self.local.instance().take_overflow();
            self.local.report_drop(Dropped::Message, &"the subscriber reads too slowly", overflow);
            return Some(Err(Gap));
        }
        let node = self.local.node();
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
