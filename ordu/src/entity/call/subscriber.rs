//! Subscribes to an entity's log from any node.
//!
//! A subscriber remembers the position of its last entry, and accepts only the one that comes next,
//! so retries and moves cannot drop or duplicate entries. It asks the entity for pages until it has
//! caught up, and then reads the [tail](crate::entity::node_state::tails) of its node.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt};
use ordu_core::transport::BoxFuture;
use ordu_core::{Blob, Name, NameError, RequestError, Time};
use ordu_shards::{EntityError, EntityLife, NotRunCause};
use tracing::{Instrument, Span};

use crate::encoding::Data;
use crate::encoding::message::Message;
use crate::entity::call::log_source::{LogSource, PAUSE, SubscribeError, while_running};
use crate::entity::collections::Position;
use crate::entity::collections::value::decode_followed;
use crate::entity::node_state::tails::{Found, Tail, TailPage};
use crate::node::Node;
use crate::telemetry::log_limiter::counted;
use crate::telemetry::spans;

/// A stream of a [`Log`](crate::Log)'s entries with their positions.
///
/// It yields the stored entries first, and then each new one once it has committed. You get one by
/// calling, on a handle, an entity method that returns `&Log<T>`.
///
/// Each entry arrives exactly once and in order, even if the entity sleeps, moves or loses its
/// node. If entries are no longer available, you get an error rather than a silent gap.
///
/// Once you have caught up, each commit brings its entries to your node, without a turn or a read
/// of the store. All subscribers of a log on one node share these. So you also get entries that
/// the log has truncated in the meantime, unless you fall behind or the entity changes its node.
/// The entity can sleep while you wait.
///
/// A subscriber holds one page and reads only while it is polled, so a slow one delays neither the
/// entity nor other subscribers. If many begin at once, they wait for each other.
///
/// For subscribers that lag, their node keeps up to 8 MiB of the log's entries for 10 s, and 256
/// KiB for longer. Beyond that, a subscriber reads from the store, where a truncation can overtake
/// it.
///
/// A subscription begins with a call, and makes another after a move. Like any call, that runs the
/// start hook of a deleted entity, and if the hook writes, the entity exists again. The method that
/// returns the log also runs after each turn that writes, once for each subscribed node and set of
/// arguments. If it then returns `None` or another log, the subscription ends.
///
/// # Example
///
/// ```
/// use ordu::{Log, Position, SubscribeError};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Room {
///     messages: Log<String>,
/// }
///
/// #[ordu::entity(kind = "room")]
/// impl Room {
///     fn messages(&self) -> &Log<String> {
///         &self.messages
///     }
/// }
///
/// async fn follow(room: RoomHandle, seen: Option<Position>) -> Result<(), SubscribeError> {
///     let mut messages = room.messages().after(seen);
///     while let Some(entry) = messages.next().await {
///         let (position, message) = entry?;
///         println!("{position}: {message}");
///     }
///     Ok(())
/// }
/// ```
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
                State::Ready(Box::new(Reader::new(LogSource { node: node.clone(), kind, name })))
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

impl LogSubscriber<Blob> {
    /// Like [`next`](Self::next), but returns the entry as the store has it.
    pub(crate) async fn next_encoded(
        &mut self,
    ) -> Option<Result<(Position, Blob), SubscribeError>> {
        let poll = |context: &mut Context<'_>| {
            let next = ready!(self.state.poll_entry(context));
            Poll::Ready(next.map(|entry| entry.map(|(_, position, bytes)| (position, bytes))))
        };
        let next = std::future::poll_fn(poll).await;
        if next.as_ref().is_some_and(|next| next.as_ref().is_err_and(SubscribeError::is_final)) {
            self.state = State::Ended(None);
        }
        next
    }
}

impl<T: Data> LogSubscriber<T> {
    /// Waits for the next entry. Returns `None` after an error that ends the stream.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. If its future is dropped, as in `select!`, no entry is lost.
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
    /// # Cancel safety
    ///
    /// This method is cancel safe: dropping its future loses no entry that matches. The subscriber
    /// continues after the entries that `matches` has already rejected.
    ///
    /// # Errors
    ///
    /// Fails if waiting longer would not help: the entity is deleted, an unread entry is truncated
    /// or cannot be decoded, the entity rejects the method, or this node stops.
    pub async fn wait_for(
        &mut self,
        mut matches: impl FnMut(&T) -> bool,
    ) -> Result<T, SubscribeError> {
        let span = self.state.span();
        while let Some(next) = self.next().instrument(span.clone()).await {
            match next {
                Ok((_, entry)) if matches(&entry) => return Ok(entry),
                Err(error) if error.is_permanent() => {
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
                let reason = format!("the entry {position}: {error}");
                // A subscriber doesn't know whether the log is redacted, so health gets no value.
                let error = error.redacted(|_| true);
                node.record_undecodable(format!("the entry {position}: {error}"));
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

type Entry<'a> = Result<(&'a Node, Position, Blob), SubscribeError>;

impl State {
    fn span(&self) -> Span {
        let Self::Ready(reader) = self else { return Span::none() };
        let LogSource { kind, name: (key, message), .. } = &reader.source;
        spans::call(kind, key, Message::Encoded(message.clone().into()).method())
    }

    fn log_retry(&self, error: &SubscribeError) {
        let Self::Ready(reader) = self else { return };
        let LogSource { node, kind, name: (key, _) } = &reader.source;
        let limiter = node.reporter().log_limiter();
        counted!(limiter, warn, "cannot read a log; `wait_for` keeps trying", kind, %key, error = error.to_string());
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
    source: LogSource,
    /// The position that the page follows. `None` until the log has told where it begins.
    after: Option<Position>,
    /// The life of the entity that this subscriber has seen, so that it notices a deletion.
    life: Option<EntityLife>,
    page: TailPage,
    tail: Option<Arc<Tail>>,
    /// When the entity has last answered a call of this subscriber.
    answered_at: Time,
    has_begun: bool,
    has_failed: bool,
}

impl Reader {
    fn new(source: LogSource) -> Self {
        Self {
            source,
            after: None,
            life: None,
            page: TailPage::new(),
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
            let tail = Arc::clone(self.tail.get_or_insert_with(|| self.source.join_tail()));
            let (version, found) = tail.read(self.after, self.life);
            match found {
                Found::Entries(life, page) => (self.life, self.page) = (Some(life), page),
                Found::Deleted => return Err(SubscribeError::Deleted),
                Found::Opening => (),
                // That tail is of an earlier life, or this subscriber is far behind.
                Found::Unknown if tail.is_deleted() => {
                    self.tail = None;
                    continue;
                }
                Found::Unknown => {
                    // The box keeps the future small that a subscriber allocates for each entry.
                    Box::pin(self.read_own_page(Arc::clone(&tail))).await?;
                    // The tail can have taken the subscriber in without a change of its own.
                    if matches!(tail.read(self.after, self.life).1, Found::Entries(..)) {
                        continue;
                    }
                }
            }
            if self.page.is_empty() {
                tail.changed(version, self.answered_at).await?;
            }
        }
        Ok(())
    }

    /// Reads in a task of its own. Otherwise a subscriber that is no longer polled, for example
    /// after a timeout, would keep its permit from the other subscribers.
    async fn read_own_page(&mut self, tail: Arc<Tail>) -> Result<(), SubscribeError> {
        let (source, after, life) = (self.source.clone(), self.after, self.life);
        let began = source.now();
        let read = async move {
            let (_permit, answered_at) = tail.begin_own_read().await;
            // The wait for other subscribers counts against the timeout only if they got no answer.
            let page = source.read(after, life, began.max(answered_at)).await?;
            tail.note_own_read(source.now());
            Ok::<_, SubscribeError>(page)
        };
        let (mut done, page) = tokio::sync::oneshot::channel();
        let task = async move {
            tokio::select! {
                biased;
                () = done.closed() => (),
                page = read => drop(done.send(page)),
            }
        };
        self.source.node.runtime().spawn(Box::pin(task.in_current_span()));
        let page = while_running(&self.source.node, page).await?;
        let page = page.map_err(|_| EntityError::from(RequestError::Interrupted))??;
        self.answered_at = self.source.now();
        self.life = Some(page.life);
        self.after = Some(page.after);
        self.page = page.entries;
        Ok(())
    }
}
