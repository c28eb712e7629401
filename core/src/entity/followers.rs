//! The calls of a shard that wait for a [feed](super::Reply::Feed). Their turns have ended.

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::entity::gate::{Held, Waiter};
use crate::entity::interface::{Shell, TurnId};
use crate::entity::protocol::Response;
use crate::entity::rows::FeedReply;
use crate::entity::store::Key;
use crate::types::{Blob, Map, Time};

/// How many calls wait in one shard. The followers of a log on one node share a call.
const FOLLOWERS_MAX: usize = 4_096;

/// A call gets its reply so long before its deadline, because the reply must still pass the gate.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

pub(super) struct Followers<S: Shell> {
    /// These wait for a write of their entity.
    waiting: Map<Key, Vec<Follower<S>>>,
    /// These wait for the store.
    reading: Map<TurnId, Follower<S>>,
    count: usize,
}

pub(super) struct Follower<S: Shell> {
    pub(super) waiter: Waiter<S>,
    pub(super) head: Blob,
}

impl<S: Shell> Follower<S> {
    fn reply(self, rows: Vec<(Blob, Blob)>) -> Held<S> {
        let reply = FeedReply { head: self.head, rows };
        Held::Response(self.waiter, Response::Reply(reply.encode()))
    }
}

impl<S: Shell> Followers<S> {
    pub(super) fn new() -> Self {
        Self { waiting: Map::new(), reading: Map::new(), count: 0 }
    }

    pub(super) fn is_full(&self) -> bool {
        FOLLOWERS_MAX <= self.count
    }

    pub(super) fn wait_for_write(&mut self, key: &Key, follower: Follower<S>) {
        self.count += 1;
        self.waiting.get_or_default(key.clone()).push(follower);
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

    /// Returns the replies that tell the followers of `key` to ask again.
    pub(super) fn handle_write(&mut self, key: &Key) -> Vec<Held<S>> {
        let woken = self.waiting.remove(key).unwrap_or_default();
        self.count -= woken.len();
        woken.into_iter().map(|follower| follower.reply(Vec::new())).collect()
    }

    /// Returns replies without rows for the calls that are near their deadlines.
    pub(super) fn take_expired(&mut self, now: Time) -> Vec<Held<S>> {
        let is_expired = |follower: &Follower<S>| follower.waiter.deadline <= now + REPLY_MARGIN;
        let mut expired = Vec::new();
        self.waiting.retain(|_, followers| {
            expired.extend(followers.extract_if(.., |follower| is_expired(follower)));
            !followers.is_empty()
        });
        let late = self.reading.iter().filter(|(_, follower)| is_expired(follower));
        for turn in Vec::from_iter(late.map(|(turn, _)| *turn)) {
            expired.extend(self.reading.remove(&turn));
        }
        self.count -= expired.len();
        expired.into_iter().map(|follower| follower.reply(Vec::new())).collect()
    }

    pub(super) fn take_callers(&mut self) -> impl Iterator<Item = S::Caller> {
        let Self { waiting, reading, .. } = mem::replace(self, Self::new());
        let waiting = waiting.into_iter().flat_map(|(_, followers)| followers);
        let reading = reading.into_iter().map(|(_, follower)| follower);
        waiting.chain(reading).map(|follower| follower.waiter.caller)
    }
}
