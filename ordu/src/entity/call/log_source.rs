//! The calls through which a node reads a log: pages from the store, and a feed of new entries.
//!
//! A page is a read-only call, and the shard machine attaches the requested rows to its reply. A
//! feed is opened by such a call too, and then polled. `ordu_shards` describes it in
//! `turns/feeds.rs`. Each node has one feed per log, which fills its
//! [tail](crate::entity::node_state::tails).

use std::sync::Arc;
use std::time::Duration;

use ordu_core::{Blob, Name, RequestError, Time};
use ordu_shards::{Action, EntityError, EntityLife, FeedCursor, FeedReply, UnknownCause};
use tokio::select;

use crate::call::options::CallOptions;
use crate::encoding::{decode_own, encode_onto};
use crate::entity::call::route::{self, Query};
use crate::entity::collections::{Cursor, LogHeader, Position, PositionError, entry_number};
use crate::entity::node_state::tails::{LogName, Tail, TailPage, TailWriter};
use crate::node::Node;

/// How long a subscriber tries to reach its entity before it reports an error.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The backoff after an error, so that a loop which ignores errors does not spin.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// Why a [`LogSubscriber`](crate::LogSubscriber) has no next entry.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The next entry is truncated, or the position is not one of this log. The subscriber ends.
    #[error(transparent)]
    Position(#[from] PositionError),
    /// The entity was deleted during the subscription. The subscriber ends, even if there is a new
    /// entity with the same key.
    #[error("the entity has been deleted")]
    Deleted,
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

impl SubscribeError {
    /// Returns whether [waiting will not help](EntityError::is_permanent) this subscriber.
    pub fn is_permanent(&self) -> bool {
        self.is_final() || matches!(self, Self::Call(error) if error.is_permanent())
    }

    /// Returns whether the error ends the stream.
    pub(super) fn is_final(&self) -> bool {
        match self {
            Self::Position(_) | Self::Deleted | Self::Undecodable { .. } => true,
            Self::Call(error) => matches!(error, EntityError::Unknown(UnknownCause::Interrupted)),
        }
    }
}

/// A log as a node reaches it.
#[derive(Clone)]
pub(super) struct LogSource {
    pub(super) node: Node,
    pub(super) kind: &'static str,
    pub(super) name: LogName,
}

pub(super) struct Page {
    pub(super) life: EntityLife,
    /// The position that the entries follow. Without any, that is the end of the log.
    pub(super) after: Position,
    pub(super) entries: TailPage,
}

impl LogSource {
    /// Reads the entries that follow `after`, for a reader that has seen this `life` of the entity.
    /// The timeout counts from `began`.
    pub(super) async fn read(
        &self,
        after: Option<Position>,
        life: Option<EntityLife>,
        mut began: Time,
    ) -> Result<Page, SubscribeError> {
        let mut lacking = None;
        loop {
            let (header, reply) = match self.call(Cursor::After(after), life, began).await {
                // The subscribers of many nodes can fill the mailbox, and then have to wait.
                Err(SubscribeError::Call(error)) if error.is_overloaded() => {
                    self.node.runtime().sleep_until(self.now() + PAUSE).await;
                    began = self.now();
                    continue;
                }
                result => result?,
            };
            let start = header.continue_after(after)?;
            let in_order = reply.rows.into_iter().zip(start.number() + 1..);
            let in_order =
                in_order.take_while(|((row, _), number)| entry_number(row) == Some(*number));
            let entries = TailPage::from_iter(
                in_order.map(|((_, bytes), number)| (header.at(number), bytes)),
            );
            if !entries.is_empty() || start == header.end() {
                return Ok(Page { life: reply.life, after: start, entries });
            }
            // A truncation has overtaken the read, unless the same entry is missing again.
            if lacking.replace(start) == Some(start) {
                let reason = format!("the entry after {start}, because the store lacks it");
                return Err(SubscribeError::Undecodable {
                    reason: self.node.record_undecodable(reason),
                });
            }
            began = self.now();
        }
    }

    /// Returns the tail of the log, and starts the task that fills a new one.
    pub(super) fn join_tail(&self) -> Arc<Tail> {
        let (tail, is_new) = self.node.entity_store().tails().join(&self.name);
        if is_new {
            let source = self.clone();
            let writer = TailWriter::new(Arc::clone(&tail));
            self.node.runtime().spawn(Box::pin(async move {
                drop(while_running(&source.node, source.fill_tail(writer.tail())).await);
            }));
        }
        tail
    }

    /// Runs until the entity is deleted, or until a call has ended after the last subscriber.
    async fn fill_tail(&self, tail: &Tail) {
        let tails = self.node.entity_store().tails();
        let mut feed = None;
        while !tails.remove_unused(&self.name) {
            let began = self.now();
            let next = match feed {
                Some(cursor) => self.poll_feed(tail, cursor).await,
                None => self.open_feed(tail).await,
            };
            match next {
                Ok(next) => feed = next,
                Err(SubscribeError::Call(error)) => {
                    tail.fail(began, error);
                    self.node.runtime().sleep_until(self.now() + PAUSE).await;
                }
                Err(SubscribeError::Deleted) => return tails.remove_deleted(&self.name),
                Err(SubscribeError::Position(_) | SubscribeError::Undecodable { .. }) => {
                    unreachable!("a feed reads no page of its own")
                }
            }
        }
    }

    async fn open_feed(&self, tail: &Tail) -> Result<Option<FeedCursor>, SubscribeError> {
        let life = tail.end().map(|(life, _)| life);
        let (header, FeedReply { life, next, .. }) =
            self.call(Cursor::Open, life, self.now()).await?;
        let end = header.end();
        // After a failover, the feed begins beyond the tail. If the entries between are gone, the
        // tail starts over, and each subscriber learns from its own read what it has missed.
        while let Some((_, after)) = tail.end().filter(|(_, after)| after.number() < end.number())
            && let Ok(mut page) = self.read(Some(after), Some(life), self.now()).await
        {
            page.entries.retain(|(position, _)| position.log() == end.log() && *position <= end);
            if page.entries.is_empty() {
                break;
            }
            tail.push(self.now(), life, after, page.entries);
        }
        tail.push(self.now(), life, end, TailPage::new());
        Ok(Some(next.ok_or_else(|| malformed("it opens no feed".into()))?))
    }

    async fn poll_feed(
        &self,
        tail: &Tail,
        cursor: FeedCursor,
    ) -> Result<Option<FeedCursor>, SubscribeError> {
        let FeedReply { life, rows, next, is_deleted, .. } =
            self.request(Action::Poll(cursor), self.now()).await?;
        let (known, end) = tail.end().expect("the tail begins with its feed");
        let entries = rows.into_iter().map(|(at, entry)| Some((Position::from_bytes(&at)?, entry)));
        let entries: Option<TailPage> = entries.collect();
        let entries = entries.ok_or_else(|| malformed("it has an invalid position".into()))?;
        tail.push(self.now(), known.max(life), end, entries);
        if is_deleted { Err(SubscribeError::Deleted) } else { Ok(next) }
    }

    /// Runs the method that returns the log. Fails if the entity has been deleted since `life`.
    async fn call(
        &self,
        cursor: Cursor,
        life: Option<EntityLife>,
        began: Time,
    ) -> Result<(LogHeader, FeedReply), SubscribeError> {
        let mut message = self.name.1.to_vec();
        encode_onto(&cursor, &mut message)
            .map_err(|error| EntityError::from(RequestError::from(error)))?;
        let call = Action::Call { message: Blob::from(message), idempotency_key: None };
        let reply = self.request(call, began).await?;
        if life.is_some_and(|life| life.has_ended_by(reply.life)) {
            return Err(SubscribeError::Deleted);
        }
        Ok((decode_own(&reply.head).map_err(|error| malformed(error.to_string()))?, reply))
    }

    async fn request(&self, action: Action, began: Time) -> Result<FeedReply, EntityError> {
        let key: &Name = &self.name.0;
        let options = CallOptions { delays_leave: false, ..CallOptions::new(began, TIMEOUT) };
        let reply =
            route::request(&self.node, self.kind.into(), key, Query::Feed(action), &options);
        FeedReply::decode(&reply.await?).map_err(malformed)
    }

    pub(super) fn now(&self) -> Time {
        self.node.runtime().now()
    }
}

fn malformed(reason: String) -> EntityError {
    EntityError::Unknown(UnknownCause::MalformedReply { reason: format!("a log: {reason}") })
}

/// Ends `work` when the node stops, or begins to refuse calls for its leave.
pub(super) async fn while_running<T>(
    node: &Node,
    work: impl Future<Output = T>,
) -> Result<T, EntityError> {
    let interrupted = || Err(RequestError::Interrupted.into());
    select! {
        biased;
        () = node.open_calls().closed() => interrupted(),
        _ = node.lifecycle().stopped() => interrupted(),
        result = work => Ok(result),
    }
}
