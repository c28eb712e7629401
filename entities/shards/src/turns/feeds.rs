//! Brings the entries of logs to the nodes that subscribe to them.
//!
//! A node opens a **feed** with a turn, at the end of the log. Each later turn that writes tells
//! the feed what it has appended, and its commit adds those entries. The node polls the feed, and
//! thereby acknowledges what it has received. A poll needs neither a turn nor the store, so it
//! waits for no other work, and a compaction cannot take its entries away.
//!
//! A feed lives in memory. It closes if its entity is deleted, if the log is replaced, or if the
//! node falls too far behind. The node then opens another, and reads what it has missed in pages.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, Time};

use crate::bounds::Bounds;
use crate::calls::protocol::Response;
use crate::interface::{Feed, FeedUpdate, Shell, TurnId};
use crate::rows::{
    EntityLife, FeedCursor, FeedReply, STORED_BYTES_MAX, TURN_BYTES_MAX, WRITE_BYTES,
};
use crate::store::Key;
use crate::turns::context::Outputs;
use crate::turns::gate::{Entry, FeedChanges, Held, Waiter};

/// A long poll ends this long before its deadline, because its reply must still pass the gate.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

/// A feed that has had no poll for this long has lost its node.
const IDLE_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Feeds<S: Shell> {
    open: Map<Key, Map<u64, OpenFeed<S>>>,
    /// The replies whose rows are being read from the store.
    pages: Map<TurnId, (Waiter<S>, FeedReply)>,
    /// The feeds of all entities.
    count: usize,
}

struct OpenFeed<S: Shell> {
    /// The call that returns the log.
    message: Blob,
    /// The end of the log after the last staged turn; `None` once a turn has closed the feed.
    staged_end: Option<Blob>,
    /// This and the following fields show only what has committed.
    life: EntityLife,
    acknowledged: u64,
    entries: VecDeque<Entry>,
    bytes: usize,
    is_closed: bool,
    is_deleted: bool,
    poll: Option<Waiter<S>>,
    /// When the feed is dropped, unless a poll waits.
    expires_at: Time,
}

impl<S: Shell> Feeds<S> {
    pub(crate) fn new() -> Self {
        Self { open: Map::new(), pages: Map::new(), count: 0 }
    }

    /// Pages have a bound of their own. A node keeps its feed while it waits for a page, so it
    /// could otherwise wait for itself.
    pub(crate) fn has_room_for(&self, feed: &Feed, bounds: &Bounds) -> bool {
        match feed {
            Feed::Empty => true,
            Feed::Open { .. } => self.count < bounds.subscribers,
            Feed::Read(_) => self.pages.len() < bounds.subscribers,
        }
    }

    /// Opens the feed `id` for the log that `message` returns, and that ends at `end`.
    pub(crate) fn open(
        &mut self,
        now: Time,
        (key, life): (&Key, EntityLife),
        id: u64,
        message: Blob,
        end: Blob,
    ) -> FeedCursor {
        let feed = OpenFeed {
            message,
            staged_end: Some(end),
            life,
            acknowledged: 0,
            entries: VecDeque::new(),
            bytes: 0,
            is_closed: false,
            is_deleted: false,
            poll: None,
            expires_at: now + IDLE_MAX,
        };
        self.count += 1;
        let replaced = self.open.get_or_default(key.clone()).insert(id, feed);
        assert!(replaced.is_none(), "each feed has a new id");
        FeedCursor { feed: id, received: 0 }
    }

    /// Returns what a turn of `key` must know, for [`Turn::feeds`](crate::Turn::feeds).
    pub(crate) fn of(&self, key: &Key) -> Vec<(u64, Blob)> {
        let Some(feeds) = self.open.get(key) else { return Vec::new() };
        let open = feeds.iter().filter(|(_, feed)| feed.staged_end.is_some());
        open.map(|(id, feed)| (*id, feed.message.clone())).collect()
    }

    /// Takes the `updates` of a turn that has changed its entity, and returns what must wait for
    /// its commit. A feed closes unless its update continues where the last one has ended.
    pub(crate) fn stage(
        &mut self,
        key: &Key,
        life: EntityLife,
        updates: Vec<FeedUpdate>,
    ) -> Option<Held<S>> {
        let feeds = self.open.get_mut(key)?;
        let mut updates = Map::from_iter(updates.into_iter().map(|update| (update.feed, update)));
        let mut entries = Vec::new();
        for (id, feed) in feeds.iter_mut() {
            let Some(end) = feed.staged_end.take() else { continue };
            let added = updates.remove(id).filter(|update| update.after == end);
            let added = added.map(|update| update.entries);
            feed.staged_end =
                added.as_ref().map(|added| added.last().map_or(end, |(last, _)| last.clone()));
            entries.push((*id, added));
        }
        Some(Held::Feeds(FeedChanges { key: key.clone(), life, entries }.into()))
    }

    /// Adds all `changes` of one commit, and only then answers the polls. Otherwise the entries of
    /// the commit's second turn would wait for another round trip.
    pub(crate) fn commit(&mut self, now: Time, changes: Vec<FeedChanges>, out: &mut Outputs<S>) {
        let mut changed = Vec::new();
        for FeedChanges { key, life, entries } in changes {
            for (id, added) in entries {
                if self.get(&key, id).is_some_and(|feed| feed.add(life, added)) {
                    changed.push((key.clone(), id));
                }
            }
        }
        for (key, id) in changed {
            if let Some((waiter, reply)) = self.get(&key, id).and_then(|feed| feed.answer(now, id))
            {
                out.respond(waiter.caller, reply);
            }
        }
    }

    /// Answers a poll, or keeps it until the feed has news.
    pub(crate) fn poll(
        &mut self,
        now: Time,
        key: &Key,
        cursor: FeedCursor,
        waiter: Waiter<S>,
        out: &mut Outputs<S>,
    ) {
        let id = cursor.feed;
        let feed = self.get(key, id);
        let Some(feed) = feed.and_then(|feed| feed.acknowledge(cursor.received).map(|()| feed))
        else {
            return out.respond(waiter.caller, Response::Reply(FeedReply::default().encode()));
        };
        // The node has given up on this one.
        if let Some(earlier) = feed.poll.replace(waiter) {
            out.respond(earlier.caller, Response::Interrupted);
        }
        if (feed.is_closed || !feed.entries.is_empty())
            && let Some((waiter, reply)) = feed.answer(now, id)
        {
            out.respond(waiter.caller, reply);
        }
    }

    fn get(&mut self, key: &Key, id: u64) -> Option<&mut OpenFeed<S>> {
        self.open.get_mut(key)?.get_mut(&id)
    }

    /// Keeps `reply` until the store has returned its rows.
    pub(crate) fn wait_for_rows(&mut self, turn: TurnId, waiter: Waiter<S>, reply: FeedReply) {
        self.pages.insert(turn, (waiter, reply));
    }

    pub(crate) fn is_reading(&self, turn: TurnId) -> bool {
        self.pages.contains_key(&turn)
    }

    /// Returns the reply for which `turn` has asked, unless its call has expired.
    pub(crate) fn handle_rows(&mut self, turn: TurnId, rows: Vec<Entry>) -> Option<Held<S>> {
        let (waiter, reply) = self.pages.remove(&turn)?;
        Some(Held::Response(waiter, Response::Reply(FeedReply { rows, ..reply }.encode())))
    }

    /// Drops the feeds that nobody polls. Returns the replies for the polls that are near their
    /// deadlines. These pass the gate, so that they also tell the node that its owner is current.
    pub(crate) fn keep_house(&mut self, now: Time) -> Vec<Held<S>> {
        let mut replies = Vec::new();
        self.open.retain(|_, feeds| {
            feeds.retain(|id, feed| {
                if feed.poll.as_ref().is_some_and(|poll| ends_soon(poll, now)) {
                    let reply = feed.answer(now, *id);
                    replies.extend(reply.map(|(waiter, reply)| Held::Response(waiter, reply)));
                }
                let is_used = feed.poll.is_some() || now < feed.expires_at;
                self.count -= usize::from(!is_used);
                is_used
            });
            !feeds.is_empty()
        });
        replies
    }

    /// Returns the callers that have waited for the store until near their deadlines.
    pub(crate) fn take_late(&mut self, now: Time) -> Vec<S::Caller> {
        let late = self.pages.iter().filter(|(_, (waiter, _))| ends_soon(waiter, now));
        let late = Vec::from_iter(late.map(|(turn, _)| *turn));
        late.iter().filter_map(|turn| Some(self.pages.remove(turn)?.0.caller)).collect()
    }

    pub(crate) fn take_callers(&mut self) -> impl Iterator<Item = S::Caller> {
        let Self { open, pages, .. } = mem::replace(self, Self::new());
        let polls = open.into_iter().flat_map(|(_, feeds)| feeds).filter_map(|(_, feed)| feed.poll);
        let pages = pages.into_iter().map(|(_, (waiter, _))| waiter);
        polls.chain(pages).map(|waiter| waiter.caller)
    }
}

impl<S: Shell> OpenFeed<S> {
    /// Returns whether the node must hear of this change.
    fn add(&mut self, life: EntityLife, added: Option<Vec<Entry>>) -> bool {
        if self.is_closed {
            return false;
        }
        // The node may not have heard of that life yet, and its last entries belong to it.
        self.is_deleted = self.life.has_ended_by(life);
        let has_new_life = !self.is_deleted && mem::replace(&mut self.life, life) != life;
        let bytes = added.iter().flatten().map(size_of_entry).sum::<usize>();
        let Some(added) = added.filter(|_| self.bytes + bytes <= TURN_BYTES_MAX) else {
            self.is_closed = true;
            self.staged_end = None;
            return true;
        };
        let has_news = has_new_life || !added.is_empty();
        self.bytes += bytes;
        self.entries.extend(added);
        has_news
    }

    /// Drops the entries that the node has. Fails for the late duplicate of an earlier poll.
    fn acknowledge(&mut self, received: u64) -> Option<()> {
        let new = usize::try_from(received.checked_sub(self.acknowledged)?).ok();
        let new = new.filter(|new| *new <= self.entries.len())?;
        self.bytes -= self.entries.drain(..new).map(|entry| size_of_entry(&entry)).sum::<usize>();
        self.acknowledged = received;
        Some(())
    }

    /// Ends the waiting poll, if any. The entries stay, in case the reply gets lost.
    fn answer(&mut self, now: Time, id: u64) -> Option<(Waiter<S>, Response)> {
        let waiter = self.poll.take()?;
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += size_of_entry(entry);
            is_first || bytes <= STORED_BYTES_MAX
        };
        let rows = Vec::from_iter(self.entries.iter().take_while(fits).cloned());
        let continues = !self.is_closed || rows.len() < self.entries.len();
        self.expires_at = if continues { now + IDLE_MAX } else { now };
        let received = self.acknowledged.saturating_add(rows.len() as u64);
        let next = continues.then_some(FeedCursor { feed: id, received });
        let is_deleted = self.is_deleted && !continues;
        let reply = FeedReply { life: self.life, head: Blob::default(), rows, next, is_deleted };
        Some((waiter, Response::Reply(reply.encode())))
    }
}

fn ends_soon<S: Shell>(waiter: &Waiter<S>, now: Time) -> bool {
    waiter.deadline <= now + REPLY_MARGIN
}

fn size_of_entry((position, entry): &Entry) -> usize {
    WRITE_BYTES + position.len() + entry.len()
}
