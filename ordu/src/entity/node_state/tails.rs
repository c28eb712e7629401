//! A cache of the newest entries of each log that has subscribers on this node.
//!
//! A thousand subscribers should not cost a thousand calls. So one task per log polls a feed of the
//! entity and fills this cache, the **tail**, from which all subscribers that have caught up read.
//! A subscriber that falls behind the tail goes back to reading its own pages.
//!
//! A broadcast channel in place of the tail is hardly faster, because the kernel and the clients
//! take most of the time.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, Name, RequestError, Time};
use ordu_shards::{EntityError, EntityLife, TURN_BYTES_MAX};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};

use crate::entity::collections::Position;
use crate::util::locks::{lock, wait_for};

/// A tail drops its oldest entries above this size.
const TAIL_BYTES: usize = 256 << 10;
const ENTRY_BYTES: usize = 48;

/// For this long, it keeps as much as a turn can write. Otherwise one large entry would leave
/// behind each subscriber that is busy for a moment.
const RECENT: Duration = Duration::from_secs(10);

/// How many subscribers of one log read their own pages at a time. The others wait here, and so
/// leave room in the entity's mailbox for its writers.
const OWN_READS_MAX: usize = 64;

/// The key of an entity, and the encoded method that returns its log.
pub(crate) type LogName = (Name, Blob);

/// Consecutive entries of a log.
pub(crate) type TailPage = VecDeque<(Position, Blob)>;

#[derive(Default)]
pub(crate) struct Tails(Mutex<Map<LogName, Arc<Tail>>>);

pub(crate) struct Tail {
    state: Mutex<TailState>,
    changed: Notify,
    own_reads: Semaphore,
}

/// The share of the task that fills a tail. Its drop ends the subscribers that wait there, so they
/// need not watch the node themselves.
pub(crate) struct TailWriter(Arc<Tail>);

#[derive(Default)]
struct TailState {
    /// Rises with each change. It is zero until the first call of the task has ended.
    version: u64,
    /// The entity's life, and the position that the entries follow; `None` before the first feed.
    start: Option<(EntityLife, Position)>,
    /// Each entry has the time of its arrival.
    entries: VecDeque<(Position, Blob, Time)>,
    bytes: usize,
    /// When the last call began, and why it has failed.
    failure: Option<(Time, EntityError)>,
    /// When the entity has last answered the own read of any subscriber.
    answered_at: Time,
    /// Whether the entity was deleted after these entries.
    is_deleted: bool,
    /// Whether the [`TailWriter`] is gone.
    is_closed: bool,
}

/// What a tail can tell a subscriber.
pub(crate) enum Found {
    /// The next entries. There are none if the subscriber has caught up.
    Entries(EntityLife, TailPage),
    /// The subscriber has all entries of a deleted entity.
    Deleted,
    /// Nothing yet. If the subscriber read a page before the feed is open, a compaction could
    /// remove the entries between the two.
    Opening,
    /// Nothing, so the subscriber must ask the entity.
    Unknown,
}

impl Tails {
    /// Returns the tail of `log`, and whether it is new. The caller must fill a new one.
    pub(crate) fn join(&self, log: &LogName) -> (Arc<Tail>, bool) {
        let mut tails = lock(&self.0);
        if let Some(tail) = tails.get(log) {
            return (Arc::clone(tail), false);
        }
        let own_reads = Semaphore::new(OWN_READS_MAX);
        let tail = Arc::new(Tail { state: Mutex::default(), changed: Notify::new(), own_reads });
        tails.insert(log.clone(), Arc::clone(&tail));
        (tail, true)
    }

    /// Removes the tail of `log` if only the task that fills it is left. Returns whether it has.
    pub(crate) fn remove_unused(&self, log: &LogName) -> bool {
        let mut tails = lock(&self.0);
        let is_unused = tails.get(log).is_some_and(|tail| Arc::strong_count(tail) <= 2);
        is_unused && tails.remove(log).is_some()
    }

    /// Removes the tail of a deleted entity. Its subscribers can still read the last entries.
    pub(crate) fn remove_deleted(&self, log: &LogName) {
        if let Some(tail) = lock(&self.0).remove(log) {
            tail.change(|state| state.is_deleted = true);
        }
    }
}

impl Tail {
    /// Returns the version, and what follows `after` for a subscriber that has seen this `life`.
    pub(crate) fn read(&self, after: Option<Position>, life: Option<EntityLife>) -> (u64, Found) {
        let state = lock(&self.state);
        let found = match after.and_then(|after| state.entries_after(after, life)) {
            Some((_, page)) if page.is_empty() && state.is_deleted => Found::Deleted,
            Some((life, page)) => Found::Entries(life, page),
            None if state.version == 0 => Found::Opening,
            None => Found::Unknown,
        };
        (state.version, found)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        lock(&self.state).is_deleted
    }

    /// Returns the life of the entity and the end of its log, as far as the tail knows them.
    pub(crate) fn end(&self) -> Option<(EntityLife, Position)> {
        lock(&self.state).end()
    }

    /// Waits for a later version than `seen`. The failure of a call that began before `answered_at`
    /// does not count, because the subscriber has reached the entity since.
    pub(crate) async fn changed(&self, seen: u64, answered_at: Time) -> Result<(), EntityError> {
        let result = |state: &mut TailState| {
            if state.is_closed && !state.is_deleted {
                return Some(Err(RequestError::Interrupted.into()));
            }
            (seen < state.version).then(|| match &state.failure {
                Some((began, error)) if answered_at <= *began => Err(error.clone()),
                Some(_) | None => Ok(()),
            })
        };
        wait_for(&self.state, &self.changed, result).await
    }

    /// Waits until a subscriber may read a page. Also returns when another one last got a page.
    pub(crate) async fn begin_own_read(&self) -> (SemaphorePermit<'_>, Time) {
        let permit = self.own_reads.acquire().await.expect("nobody closes the semaphore");
        (permit, lock(&self.state).answered_at)
    }

    pub(crate) fn note_own_read(&self, now: Time) {
        lock(&self.state).answered_at = now;
    }

    /// Adds the `entries` that follow `after`. Older ones are dropped unless they end there.
    pub(crate) fn push(&self, now: Time, life: EntityLife, after: Position, entries: TailPage) {
        let mut state = lock(&self.state);
        let end =
            state.end().filter(|(own, end)| own.continues_as(life) && end.is_same_entry(after));
        let has_news = end.is_none_or(|(own, _)| own < life) || !entries.is_empty();
        match &mut state.start {
            Some((own, _)) if end.is_some() => *own = life.max(*own),
            _ => {
                state.start = Some((life, after));
                state.entries.clear();
                state.bytes = 0;
            }
        }
        for (position, entry) in entries {
            state.bytes += ENTRY_BYTES + entry.len();
            state.entries.push_back((position, entry, now));
        }
        state.trim(now);
        if state.failure.take().is_some() || has_news {
            state.version += 1;
            self.changed.notify_waiters();
        }
    }

    pub(crate) fn fail(&self, began: Time, error: EntityError) {
        self.change(|state| state.failure = Some((began, error)));
    }

    fn change(&self, change: impl FnOnce(&mut TailState)) {
        let mut state = lock(&self.state);
        state.failure = None;
        change(&mut state);
        state.version += 1;
        self.changed.notify_waiters();
    }
}

impl TailState {
    fn end(&self) -> Option<(EntityLife, Position)> {
        let (life, start) = self.start?;
        Some((life, self.entries.back().map_or(start, |(last, ..)| *last)))
    }

    fn entries_after(
        &self,
        after: Position,
        seen: Option<EntityLife>,
    ) -> Option<(EntityLife, TailPage)> {
        let (life, start) = self.start?;
        // Any other position names its log, and thereby one life of the entity.
        if after == Position::START && !seen?.continues_as(life) {
            return None;
        }
        let skipped = usize::try_from(after.number().checked_sub(start.number())?).ok()?;
        let own = match skipped.checked_sub(1) {
            Some(index) => self.entries.get(index)?.0,
            None => start,
        };
        // The subscriber can have seen an entry that the store has lost since.
        own.is_same_entry(after).then(|| {
            let rest = self.entries.range(skipped..);
            let page = rest.map(|(position, entry, _)| (*position, entry.clone())).collect();
            (seen.map_or(life, |seen| seen.max(life)), page)
        })
    }

    fn trim(&mut self, now: Time) {
        while let Some((position, entry, arrived)) = self.entries.front()
            && let Some((_, start)) = &mut self.start
        {
            let limit = if now.since(*arrived) < RECENT { TURN_BYTES_MAX } else { TAIL_BYTES };
            if self.bytes <= limit {
                return;
            }
            self.bytes -= ENTRY_BYTES + entry.len();
            *start = *position;
            self.entries.pop_front();
        }
    }
}

impl TailWriter {
    pub(crate) fn new(tail: Arc<Tail>) -> Self {
        Self(tail)
    }

    pub(crate) fn tail(&self) -> &Tail {
        &self.0
    }
}

impl Drop for TailWriter {
    fn drop(&mut self) {
        lock(&self.0.state).is_closed = true;
        self.0.changed.notify_waiters();
    }
}
