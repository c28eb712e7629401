//! Subscribes to an entity's log from any node.
//!
//! A subscriber remembers the position of its last entry, and accepts only the one that comes next,
//! so retries and moves cannot drop or duplicate entries. It asks the entity for pages until it has
//! caught up, and then reads the [tail](crate::entity::node_state::tails) of its node.
//!
//! These calls are read-only long polls: the shard machine attaches the requested rows to the
//! reply, or holds the reply until a turn changes them. Each node has one such call per log, which
//! fills the tail.

use std::collections::VecDeque;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, CallError, Name, NameError, RequestError, Time};
use ordu_shards::{EntityError, FeedReply, NotRunCause, RollbackCause, UnknownCause};
use tokio::select;
use tracing::{Instrument, Span};

use crate::call::options::CallOptions;
use crate::encoding::message::Message;
use crate::encoding::{Data, decode_own, encode_onto};
use crate::entity::call::route::{self, Query};
use crate::entity::collections::value::decode_followed;
use crate::entity::collections::{Cursor, LogHeader, Position, PositionError, entry_number};
use crate::entity::node_state::tails::{LogName, Tail, TailPage, TailWriter};
use crate::node::Node;
use crate::telemetry::log_limiter::counted;
use crate::telemetry::spans;

/// How long a subscriber tries to reach its entity before it reports an error.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The backoff after an error, so that a loop which ignores errors does not spin.
const PAUSE: Duration = Duration::from_secs(1);

/// A stream of a [`Log`](crate::Log)'s entries with their positions. It yields the stored entries
/// first, and then each new one once it has committed. You get one by calling, on a handle, an
/// entity method that returns `&Log<T>`.
///
/// Each entry arrives exactly once and in order, even if the entity sleeps, moves or loses its
/// node. If entries are no longer available, you get an error rather than a silent gap.
///
/// A subscriber buffers one page of up to 768 KiB and reads only while it is polled, so a slow one
/// delays neither the entity nor other subscribers. All subscribers of a log on one node share a
/// single call that waits for the next entry. That call runs a turn every 25 s, which keeps the
/// entity awake under the default settings.
#[must_use = "a subscriber does nothing unless it is polled"]
pub struct LogSubscriber<T> {
    state: State,
    entry: PhantomData<fn() -> T>,
}

enum State {
    Ready(Box<Reader>),
    Filling(BoxFuture<(Box<Reader>, Result<(), SubscribeError>)>),
    /// The subscriber has only this error left.
    Ended(Option<SubscribeError>),
}

/// Why a [`LogSubscriber`] has no next entry.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The next entry is truncated, or the log is deleted or is another one. The subscriber ends.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// The next entry does not decode, or the store lacks it. The subscriber ends.
    #[error("cannot decode {reason}")]
    Undecodable {
        /// The position, the type and the field.
        reason: String,
    },
    /// The entity has not replied for 30 s, or has refused the call. The next poll retries without
    /// missing an entry. The stream ends if its own node leaves or stops, or if the key or the
    /// arguments are invalid.
    #[error(transparent)]
    Call(#[from] EntityError),
}

impl<T> LogSubscriber<T> {
    /// `method` is the encoded message without its cursor.
    pub(crate) fn new(
        node: &Node,
        kind: &'static str,
        key: Result<Name, NameError>,
        method: Result<Blob, RequestError>,
    ) -> Self {
        let name = key.map_err(RequestError::from).and_then(|key| Ok((key, method?)));
        let state = match name {
            Ok(name) => {
                State::Ready(Box::new(Reader::new(Source { node: node.clone(), kind, name })))
            }
            Err(error) => State::Ended(Some(EntityError::from(error).into())),
        };
        Self { state, entry: PhantomData }
    }

    /// Begins with the entry that follows `position`, for example one from a `Last-Event-ID`
    /// header. With `None`, the default, the subscriber begins with the oldest entry that the log
    /// has.
    ///
    /// # Panics
    ///
    /// Panics if the subscriber has already been polled.
    pub fn after(mut self, position: impl Into<Option<Position>>) -> Self {
        match &mut self.state {
            State::Ready(reader) if !reader.has_begun => reader.after = position.into(),
            State::Ended(Some(_)) => (),
            State::Ready(_) | State::Filling(_) | State::Ended(None) => {
                panic!("call `after` before polling the subscriber")
            }
        }
        self
    }
}

impl<T: Data> LogSubscriber<T> {
    /// Waits for the next entry. Returns `None` after an error that ends the stream. This method is
    /// cancel safe: dropping its future loses no entry.
    pub async fn next(&mut self) -> Option<Result<(Position, T), SubscribeError>> {
        StreamExt::next(self).await
    }

    /// Waits for the next entry that `matches`, and returns it. Stored entries count too, so it
    /// does not matter whether the event happens before or after this call.
    ///
    /// The wait continues while the entity sleeps, moves or fails over, and through outages of any
    /// length. To limit it, wrap it in `tokio::time::timeout`. Entries that the log had dropped
    /// before the wait began are not seen.
    ///
    /// A deleted entity looks like one that has not been created yet, so a wait that begins after
    /// the deletion does not end. If callers wait for a last entry, delete the entity from a later
    /// timer.
    ///
    /// ```
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Order {
    ///     events: ordu::Log<String>,
    /// }
    ///
    /// #[ordu::entity(kind = "order")]
    /// impl Order {
    ///     fn events(&self) -> &ordu::Log<String> {
    ///         &self.events
    ///     }
    /// }
    ///
    /// # async fn wait(order: OrderHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// order.events().wait_for(|event| event == "done").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if waiting longer would not help: a log with entries is deleted, an unread entry is
    /// truncated or cannot be decoded, the entity rejects the method, or this node stops.
    pub async fn wait_for(
        &mut self,
        mut matches: impl FnMut(&T) -> bool,
    ) -> Result<T, SubscribeError> {
        let span = self.state.span();
        while let Some(next) = self.next().instrument(span.clone()).await {
            match next {
                Ok((_, entry)) if matches(&entry) => return Ok(entry),
                Err(error) if !error.is_transient() => {
                    spans::fail(&span, &error);
                    return Err(error);
                }
                Err(error) => self.state.log_retry(&error),
                Ok(_) => (),
            }
        }
        let reason = "this subscriber has already ended with an error; create a new one".into();
        Err(EntityError::from(NotRunCause::Invalid { reason }).into())
    }
}

impl<T: Data> Stream for LogSubscriber<T> {
    type Item = Result<(Position, T), SubscribeError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(next) = ready!(self.state.poll_entry(context)) else { return Poll::Ready(None) };
        let entry = next.and_then(|(node, position, bytes)| match decode_followed(node, &bytes) {
            Ok(entry) => Ok((position, entry)),
            Err(error) => {
                let reason = node.record_undecodable(format!("the entry {position}: {error}"));
                Err(SubscribeError::Undecodable { reason })
            }
        });
        if entry.as_ref().is_err_and(SubscribeError::is_final) {
            self.state = State::Ended(None);
        }
        Poll::Ready(Some(entry))
    }
}

impl<T> fmt::Debug for LogSubscriber<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogSubscriber").finish_non_exhaustive()
    }
}

impl SubscribeError {
    /// Returns whether the error comes from an outage or an overload, which pass by themselves.
    fn is_transient(&self) -> bool {
        let Self::Call(error) = self else { return false };
        match error {
            EntityError::NotRun(NotRunCause::Undelivered(cause)) => {
                !matches!(&**cause, CallError::Request(error) if *error != RequestError::NotReady)
            }
            EntityError::NotRun(cause) => {
                error.is_overloaded() || matches!(cause, NotRunCause::NoShard { .. })
            }
            // A start hook can fail because something that it needs is down.
            EntityError::RolledBack { cause, .. } => matches!(
                cause,
                RollbackCause::StartFailed { .. }
                    | RollbackCause::TimedOut { .. }
                    | RollbackCause::Backlog { .. }
                    | RollbackCause::CleanupBehind { .. }
                    | RollbackCause::StoreFull
            ),
            EntityError::Unknown(cause) => {
                !matches!(cause, UnknownCause::Interrupted | UnknownCause::MalformedReply { .. })
            }
        }
    }

    fn is_final(&self) -> bool {
        match self {
            Self::Position(_) | Self::Undecodable { .. } => true,
            Self::Call(error) => matches!(error, EntityError::Unknown(UnknownCause::Interrupted)),
        }
    }
}

type Entry<'a> = Result<(&'a Node, Position, Blob), SubscribeError>;

impl State {
    fn span(&self) -> Span {
        let Self::Ready(reader) = self else { return Span::none() };
        let Source { kind, name: (key, message), .. } = &reader.source;
        spans::call(kind, key, Message::Encoded(message.clone().into()).method())
    }

    fn log_retry(&self, error: &SubscribeError) {
        let Self::Ready(reader) = self else { return };
        let Source { node, kind, name: (key, _) } = &reader.source;
        let limiter = node.reporter().log_limiter();
        counted!(limiter, warn, "cannot read a log; `wait_for` keeps trying", %kind, %key, %error);
    }

    fn poll_entry(&mut self, context: &mut Context<'_>) -> Poll<Option<Entry<'_>>> {
        if matches!(self, Self::Ready(reader) if reader.page.is_empty())
            && let Self::Ready(mut reader) = std::mem::replace(self, Self::Ended(None))
        {
            *self = Self::Filling(Box::pin(async move {
                let result = reader.fill().await;
                (reader, result)
            }));
        }
        if let Self::Filling(filling) = self {
            let (reader, result) = ready!(filling.as_mut().poll(context));
            *self = Self::Ready(reader);
            if let Err(error) = result {
                return Poll::Ready(Some(Err(error)));
            }
        }
        Poll::Ready(match self {
            Self::Ready(reader) => Some(Ok(reader.pop())),
            Self::Ended(error) => error.take().map(Err),
            Self::Filling(_) => unreachable!("the page is filled"),
        })
    }
}

/// The part of a subscriber that is compiled once for all types.
struct Reader {
    source: Source,
    /// The position that the page follows. `None` until the log has told where it begins.
    after: Option<Position>,
    page: TailPage,
    tail: Option<Arc<Tail>>,
    /// When the entity has last answered a call of this subscriber.
    answered_at: Time,
    has_begun: bool,
    has_failed: bool,
}

impl Reader {
    fn new(source: Source) -> Self {
        Self {
            source,
            after: None,
            page: VecDeque::new(),
            tail: None,
            answered_at: Time::ZERO,
            has_begun: false,
            has_failed: false,
        }
    }

    fn pop(&mut self) -> (&Node, Position, Blob) {
        let (position, entry) = self.page.pop_front().expect("the page is filled");
        self.after = Some(position);
        (&self.source.node, position, entry)
    }

    async fn fill(&mut self) -> Result<(), SubscribeError> {
        self.has_begun = true;
        if self.has_failed {
            let node = &self.source.node;
            while_running(node, node.runtime().sleep_until(node.runtime().now() + PAUSE)).await?;
        }
        let result = self.wait_for_entries().await;
        self.has_failed = result.is_err();
        result
    }

    async fn wait_for_entries(&mut self) -> Result<(), SubscribeError> {
        while self.page.is_empty() {
            let Some((tail, after)) = self.tail.clone().zip(self.after) else {
                let end = self.read_own_page().await?;
                self.tail = self.page.is_empty().then(|| self.source.join_tail(end));
                continue;
            };
            let (version, entries) = tail.read(after);
            match entries {
                Some(entries) => self.page = entries,
                None => _ = self.read_own_page().await?,
            }
            if self.page.is_empty() {
                tail.changed(version, self.answered_at).await?;
            }
        }
        Ok(())
    }

    /// Asks the entity, and returns the position that the page follows.
    async fn read_own_page(&mut self) -> Result<Position, SubscribeError> {
        // The box keeps the future small that a subscriber allocates for each live entry.
        let read = Box::pin(while_running(&self.source.node, self.source.read(self.after, false)));
        let (after, entries) = read.await??;
        self.answered_at = self.source.node.runtime().now();
        self.after = Some(after);
        self.page = entries;
        Ok(after)
    }
}

/// A log as a node reaches it.
#[derive(Clone)]
struct Source {
    node: Node,
    kind: &'static str,
    name: LogName,
}

impl Source {
    /// Returns entries, and the position that they follow. Without any, that is the end of the log.
    async fn read(
        &self,
        after: Option<Position>,
        waits: bool,
    ) -> Result<(Position, TailPage), SubscribeError> {
        let mut lacking = None;
        loop {
            let (header, rows) = self.call(Cursor { after, waits }).await?;
            let start = header.continue_after(after)?;
            let in_order = rows.into_iter().zip(start.number() + 1..);
            let in_order =
                in_order.take_while(|((row, _), number)| entry_number(row) == Some(*number));
            let entries = VecDeque::from_iter(
                in_order.map(|((_, bytes), number)| (header.at(number), bytes)),
            );
            if !entries.is_empty() || start == header.end() {
                return Ok((start, entries));
            }
            // A truncation has overtaken the read, unless the same entry is missing again.
            if lacking.replace(start) == Some(start) {
                let reason = format!("the entry after {start}, because the store lacks it");
                return Err(SubscribeError::Undecodable {
                    reason: self.node.record_undecodable(reason),
                });
            }
        }
    }

    async fn call(&self, cursor: Cursor) -> Result<(LogHeader, Vec<(Blob, Blob)>), EntityError> {
        let (key, method) = &self.name;
        let mut message = method.to_vec();
        encode_onto(&cursor, &mut message).map_err(RequestError::from)?;
        let now = self.node.runtime().now();
        let options = CallOptions { delays_leave: false, ..CallOptions::new(now, TIMEOUT) };
        let query = Query::Feed(message.into());
        let reply = route::request(&self.node, self.kind.into(), key, query, &options).await?;
        let malformed = |reason| {
            EntityError::Unknown(UnknownCause::MalformedReply {
                reason: format!("a log: {reason}"),
            })
        };
        let FeedReply { head, rows } = FeedReply::decode(&reply).map_err(malformed)?;
        Ok((decode_own(&head).map_err(|error| malformed(error.to_string()))?, rows))
    }

    fn join_tail(&self, end: Position) -> Arc<Tail> {
        let (tail, is_new) = self.node.entity_store().tails().join(&self.name, end);
        if is_new {
            let source = self.clone();
            let writer = TailWriter::new(Arc::clone(&tail));
            self.node.runtime().spawn(Box::pin(async move {
                drop(while_running(&source.node, source.fill_tail(writer.tail(), end)).await);
            }));
        }
        tail
    }

    /// Runs until a call has ended after the last subscriber.
    async fn fill_tail(&self, tail: &Tail, end: Position) {
        let runtime = self.node.runtime();
        let mut after = Some(end);
        while !self.node.entity_store().tails().remove_unused(&self.name) {
            let began = runtime.now();
            // After a gap, the tail learns at once where the log continues.
            match self.read(after, after.is_some()).await {
                Ok((start, entries)) => {
                    after = Some(entries.back().map_or(start, |(last, _)| *last));
                    tail.push(start, entries);
                }
                Err(SubscribeError::Call(error)) => {
                    tail.fail(began, error);
                    runtime.sleep_until(runtime.now() + PAUSE).await;
                }
                Err(SubscribeError::Position(_)) => after = None,
                Err(SubscribeError::Undecodable { .. }) => {
                    tail.reset();
                    runtime.sleep_until(runtime.now() + PAUSE).await;
                }
            }
        }
    }
}

/// Ends `work` when the node stops, or begins to refuse calls for its leave.
async fn while_running<T>(node: &Node, work: impl Future<Output = T>) -> Result<T, EntityError> {
    let interrupted = || Err(RequestError::Interrupted.into());
    select! {
        biased;
        () = node.open_calls().closed() => interrupted(),
        _ = node.lifecycle().stopped() => interrupted(),
        result = work => Ok(result),
    }
}
