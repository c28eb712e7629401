//! The calls of a shard that wait for a [feed](super::Reply::Feed). Their turns have ended.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::entity::bounds::Bounds;
use crate::entity::gate::{Held, Waiter};
use crate::entity::interface::{Shell, TurnId};
use crate::entity::protocol::Response;
use crate::entity::rows::FeedReply;
use crate::entity::store::{Key, RowRange};
use crate::types::{Blob, Map, Time};

/// A call gets its reply so long before its deadline, because the reply must still pass the gate.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

pub(super) struct Followers<S: Shell> {
    /// These wait for a change of some rows of their entity.
    waiting: Map<Key, Vec<(RowRange, Follower<S>)>>,
    /// These wait for the store.
    reading: Map<TurnId, Follower<S>>,
    count: usize,
}

pub(super) struct Follower<S: Shell> {
    pub(super) waiter: Waiter<S>,
    pub(super) head: Blob,
}

impl<S: Shell> Follower<S> {
    fn ends_soon(&self, now: Time) -> bool {
        self.waiter.deadline <= now + REPLY_MARGIN
    }

    fn reply(self, rows: Vec<(Blob, Blob)>) -> Held<S> {
        let reply = FeedReply { head: self.head, rows };
        Held::Response(self.waiter, Response::Reply(reply.encode()))
    }
}

impl<S: Shell> Followers<S> {
    pub(super) fn new() -> Self {
        Self { waiting: Map::new(), reading: Map::new(), count: 0 }
    }

    pub(super) fn is_full(&self, bounds: &Bounds) -> bool {
        bounds.followers <= self.count
    }

    pub(super) fn wait_for_write(&mut self, key: &Key, rows: RowRange, follower: Follower<S>) {
        self.count += 1;
        self.waiting.get_or_default(key.clone()).push((rows, follower));
    }

    pub(super) fn wait_for_rows(&mut self, turn: TurnId, follower: Follower<S>) {
        self.count += 1;
        self.reading.insert(turn, follower);
    }

    pub(super) fn is_reading(&self, turn: TurnId) -> bool {
        self.reading.contains_key(&turn)
    }

    /// Returns the reply for which `turn` has asked, unless its call has expired.
    pub(super) fn handle_rows(&mut self, turn: TurnId, rows: Vec<(Blob, Blob)>) -> Option<Held<S>> {
        let follower = self.reading.remove(&turn)?;
        self.count -= 1;
        Some(follower.reply(rows))
    }

    /// Returns the replies that tell the followers of changed rows of `key` to ask again.
    pub(super) fn handle_change(
        &mut self,
        key: &Key,
        has_changed: impl Fn(&RowRange) -> bool,
    ) -> Vec<Held<S>> {
        let Some(waiting) = self.waiting.get_mut(key) else { return Vec::new() };
        let woken = waiting.extract_if(.., |(rows, _)| has_changed(rows));
        let replies = Vec::from_iter(woken.map(|(_, follower)| follower.reply(Vec::new())));
        if waiting.is_empty() {
            self.waiting.remove(key);
        }
        self.count -= replies.len();
        replies
    }

    /// Returns the replies for the calls that have waited for a change until near their deadlines.
    pub(super) fn take_quiet(&mut self, now: Time) -> Vec<Held<S>> {
        let mut replies = Vec::new();
        self.waiting.retain(|_, waiting| {
            let quiet = waiting.extract_if(.., |(_, follower)| follower.ends_soon(now));
            replies.extend(quiet.map(|(_, follower)| follower.reply(Vec::new())));
            !waiting.is_empty()
        });
        self.count -= replies.len();
        replies
    }

    /// Returns the callers that have waited for the store until near their deadlines.
    pub(super) fn take_late(&mut self, now: Time) -> Vec<S::Caller> {
        let late = self.reading.iter().filter(|(_, follower)| follower.ends_soon(now));
        let late = Vec::from_iter(late.map(|(turn, _)| *turn));
        self.count -= late.len();
        late.iter().filter_map(|turn| Some(self.reading.remove(turn)?.waiter.caller)).collect()
    }

    pub(super) fn take_callers(&mut self) -> impl Iterator<Item = S::Caller> {
        let Self { waiting, reading, .. } = mem::replace(self, Self::new());
        let waiting =
            waiting.into_iter().flat_map(|(_, waiting)| waiting).map(|(_, follower)| follower);
        let reading = reading.into_iter().map(|(_, follower)| follower);
        waiting.chain(reading).map(|follower| follower.waiter.caller)
    }
}
