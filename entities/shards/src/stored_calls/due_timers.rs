//! The due timers of a shard, by entity.
//!
//! An entity fires one timer at a time. If 100,000 of its timers are due at once, they must neither
//! fill the memory nor hold up the timers of other entities. So the scanner moves on, and each
//! entity keeps about a page of its timers. It remembers which part of the queue it has skipped,
//! and reads that part again at its own pace.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, WallTime};

use crate::store::{DueQuery, DueRow, Key, Shard};
use crate::stored_calls::queue::Queue;

pub(crate) struct DueTimers {
    backlogs: Map<Key, TimerBacklog>,
    /// The entities that wait for a permit to fire their first timer.
    ready: VecDeque<Key>,
    /// The entities that must read a page of what they have skipped.
    refills: Vec<Key>,
    /// How many entities have a permit.
    firing: usize,
    page_rows: usize,
}

#[derive(Default)]
struct TimerBacklog {
    timers: VecDeque<DueRow>,
    /// For how many of the first timers the shard has pinned the row.
    pinned: usize,
    skipped: Option<Skipped>,
    /// The last due time of the skipped part, while a page of it is being read.
    reading: Option<WallTime>,
}

/// The inclusive range of the timer queue that an entity has skipped and must read again.
struct Skipped {
    first: DueRow,
    last: WallTime,
}

impl TimerBacklog {
    fn skip(&mut self, first: DueRow, last: WallTime) {
        self.skipped = Some(match self.skipped.take() {
            Some(old) => Skipped { first: old.first.min(first), last: old.last.max(last) },
            None => Skipped { first, last },
        });
    }
}

impl DueTimers {
    pub(crate) fn new(page_rows: usize) -> Self {
        Self {
            backlogs: Map::new(),
            ready: VecDeque::new(),
            refills: Vec::new(),
            firing: 0,
            page_rows,
        }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.backlogs.len() - self.firing < self.page_rows
    }

    pub(crate) fn add(&mut self, timer: DueRow) {
        let backlog = self.backlogs.get_or_default(timer.key.clone());
        let is_behind = backlog.skipped.is_some() || backlog.reading.is_some();
        if is_behind || self.page_rows <= backlog.timers.len() {
            let due = timer.due.at;
            backlog.skip(timer, due);
        } else {
            self.push(timer);
        }
    }

    fn push(&mut self, timer: DueRow) {
        let key = timer.key.clone();
        let timers = &mut self.backlog(&key).timers;
        timers.push_back(timer);
        if timers.len() == 1 {
            self.ready.push_back(key);
        }
    }

    /// Returns an entity that must read a page now, and its query.
    pub(crate) fn poll_query(&mut self, shard: &Shard) -> Option<(Key, DueQuery)> {
        let key = self.refills.pop()?;
        let backlog = self.backlog(&key);
        let Skipped { first, last } = backlog.skipped.take().expect("it has skipped timers");
        backlog.reading = Some(last);
        if first.key == key {
            self.push(first.clone());
        }
        let until = Queue::Timers.at(last.saturating_add(Duration::from_millis(1)));
        Some((
            key,
            DueQuery { shard: shard.clone(), after: Some(first), until, limit: self.page_rows },
        ))
    }

    pub(crate) fn handle_page(&mut self, key: &Key, mut page: Vec<DueRow>) {
        let next = if self.page_rows <= page.len() { page.pop() } else { None };
        let backlog = self.backlog(key);
        let last = backlog.reading.take().expect("a page follows its query");
        if let Some(next) = next {
            backlog.skip(next, last);
        }
        for timer in page.into_iter().filter(|timer| timer.key == *key) {
            self.push(timer);
        }
        self.settle(key);
    }

    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Lets the next entity fire its first timer. Returns the entity, and the further rows to pin
    /// so that up to `read_ahead` of its timers are read together.
    pub(crate) fn begin(&mut self, read_ahead: usize) -> (Key, Vec<Blob>) {
        let key = self.ready.pop_front().expect("an entity is ready");
        self.firing += 1;
        let backlog = self.backlog(&key);
        let unpinned = backlog.timers.iter().take(read_ahead).skip(backlog.pinned);
        let rows = Vec::from_iter(unpinned.map(|timer| timer.row.clone()));
        backlog.pinned += rows.len();
        (key, rows)
    }

    /// Returns the row of the timer that an entity fires.
    pub(crate) fn first(&self, key: &Key) -> &Blob {
        &self.backlogs[key].timers[0].row
    }

    /// Ends what [`begin`](Self::begin) has begun, and returns the row to unpin.
    pub(crate) fn finish(&mut self, key: &Key) -> Blob {
        self.firing -= 1;
        let backlog = self.backlog(key);
        let timer = backlog.timers.pop_front().expect("a timer has fired");
        backlog.pinned -= 1;
        if !backlog.timers.is_empty() {
            self.ready.push_back(key.clone());
        }
        self.settle(key);
        timer.row
    }

    /// Once an entity has no timers left in memory, schedules a read of those that it skipped. If
    /// it skipped none, removes its backlog.
    fn settle(&mut self, key: &Key) {
        let backlog = self.backlog(key);
        if !backlog.timers.is_empty() || backlog.reading.is_some() {
            return;
        }
        if backlog.skipped.is_some() {
            self.refills.push(key.clone());
        } else {
            self.backlogs.remove(key);
        }
    }

    pub(crate) fn firing(&self) -> usize {
        self.firing
    }

    /// Returns the first timer of each entity.
    pub(crate) fn firsts(&self) -> impl Iterator<Item = &DueRow> {
        self.backlogs.values().filter_map(|backlog| backlog.timers.front())
    }

    fn backlog(&mut self, key: &Key) -> &mut TimerBacklog {
        self.backlogs.get_mut(key).expect("the entity has due timers")
    }
}
