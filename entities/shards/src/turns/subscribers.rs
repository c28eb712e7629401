//! The long polls of log subscribers: calls whose turn has ended, and which wait for a
//! [feed](crate::Reply::Feed).

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, Time};

use crate::bounds::Bounds;
use crate::calls::protocol::Response;
use crate::interface::{Shell, TurnId};
use crate::rows::FeedReply;
use crate::store::{Key, RowRange};
use crate::turns::gate::{Held, Waiter};

/// A long poll ends this long before its deadline, because its reply must still pass the gate.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

pub(crate) struct WaitingSubscribers<S: Shell> {
    /// The subscribers that wait for some of their entity's rows to change.
    waiting: Map<Key, Vec<(RowRange, WaitingSubscriber<S>)>>,
    /// The subscribers whose rows are being read from the store.
    reading: Map<TurnId, WaitingSubscriber<S>>,
    count: usize,
}

pub(crate) struct WaitingSubscriber<S: Shell> {
    pub(crate) waiter: Waiter<S>,
    pub(crate) head: Blob,
}

impl<S: Shell> WaitingSubscriber<S> {
    fn ends_soon(&self, now: Time) -> bool {
        self.waiter.deadline <= now + REPLY_MARGIN
    }

    fn reply(self, rows: Vec<(Blob, Blob)>) -> Held<S> {
        let reply = FeedReply { head: self.head, rows };
        Held::Response(self.waiter, Response::Reply(reply.encode()))
    }
}

impl<S: Shell> WaitingSubscribers<S> {
    pub(crate) fn new() -> Self {
        Self { waiting: Map::new(), reading: Map::new(), count: 0 }
    }

    pub(crate) fn is_full(&self, bounds: &Bounds) -> bool {
        bounds.subscribers <= self.count
    }

    pub(crate) fn wait_for_write(
        &mut self,
        key: &Key,
        rows: RowRange,
        subscriber: WaitingSubscriber<S>,
    ) {
        self.count += 1;
        self.waiting.get_or_default(key.clone()).push((rows, subscriber));
    }

    pub(crate) fn wait_for_rows(&mut self, turn: TurnId, subscriber: WaitingSubscriber<S>) {
        self.count += 1;
        self.reading.insert(turn, subscriber);
    }

    pub(crate) fn is_reading(&self, turn: TurnId) -> bool {
        self.reading.contains_key(&turn)
    }

    /// Returns the reply for which `turn` has asked, unless its call has expired.
    pub(crate) fn handle_rows(&mut self, turn: TurnId, rows: Vec<(Blob, Blob)>) -> Option<Held<S>> {
        let subscriber = self.reading.remove(&turn)?;
        self.count -= 1;
        Some(subscriber.reply(rows))
    }

    /// Returns the replies that tell the subscribers of changed rows of `key` to ask again.
    pub(crate) fn handle_change(
        &mut self,
        key: &Key,
        has_changed: impl Fn(&RowRange) -> bool,
    ) -> Vec<Held<S>> {
        let Some(waiting) = self.waiting.get_mut(key) else { return Vec::new() };
        let woken = waiting.extract_if(.., |(rows, _)| has_changed(rows));
        let replies = Vec::from_iter(woken.map(|(_, subscriber)| subscriber.reply(Vec::new())));
        if waiting.is_empty() {
            self.waiting.remove(key);
        }
        self.count -= replies.len();
        replies
    }

    /// Returns the replies for the calls that have waited for a change until near their deadlines.
    pub(crate) fn take_quiet(&mut self, now: Time) -> Vec<Held<S>> {
        let mut replies = Vec::new();
        self.waiting.retain(|_, waiting| {
            let quiet = waiting.extract_if(.., |(_, subscriber)| subscriber.ends_soon(now));
            replies.extend(quiet.map(|(_, subscriber)| subscriber.reply(Vec::new())));
            !waiting.is_empty()
        });
        self.count -= replies.len();
        replies
    }

    /// Returns the callers that have waited for the store until near their deadlines.
    pub(crate) fn take_late(&mut self, now: Time) -> Vec<S::Caller> {
        let late = self.reading.iter().filter(|(_, subscriber)| subscriber.ends_soon(now));
        let late = Vec::from_iter(late.map(|(turn, _)| *turn));
        self.count -= late.len();
        late.iter().filter_map(|turn| Some(self.reading.remove(turn)?.waiter.caller)).collect()
    }

    pub(crate) fn take_callers(&mut self) -> impl Iterator<Item = S::Caller> {
        let Self { waiting, reading, .. } = mem::replace(self, Self::new());
        let waiting =
            waiting.into_iter().flat_map(|(_, waiting)| waiting).map(|(_, subscriber)| subscriber);
        let reading = reading.into_iter().map(|(_, subscriber)| subscriber);
        waiting.chain(reading).map(|subscriber| subscriber.waiter.caller)
    }
}
