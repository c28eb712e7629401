//! When a shard wakes its entities for their timers. A second queue does that for waiting jobs.
//!
//! The store has all timers. The queue has the first few hundred that are due within a minute. An
//! entry can be too early, because the record tells what is due. None is missing or late: a timer
//! up to the **horizon** comes from a page or from its commit, and a later one from a later page.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::{Map, Set};
use ordu_core::{Blob, WallTime};

use crate::store::{DueQuery, DueRow, Key, Shard};
use crate::stored_calls::due_index::{Band, is_entity_of, lowest_key};

/// For how many entities the queue remembers why their timers have failed.
const FAILURES_MAX: usize = 256;

/// All shards read at multiples of this period, so that they share one query. They read two ahead.
const READ_PERIOD_MS: u64 = 30_000;

/// How long the timers of a damaged record rest.
const REREAD_PAUSE: Duration = Duration::from_secs(60);

/// A timer that is so late shows in the report.
const OVERDUE: Duration = Duration::from_secs(10);

/// A place in the order of all timers of a shard.
type Position = (WallTime, Key);

pub(crate) struct TimerQueue {
    band: Band,
    /// The key of the row that each entity has in that band.
    row: Blob,
    page_rows: usize,
    by_time: BTreeSet<Position>,
    by_key: Map<Key, WallTime>,
    /// `None` before the first page, which sorts before all positions.
    horizon: Option<Position>,
    /// The horizon that the page on its way can reach. That page can miss a concurrent commit.
    next_horizon: Option<Position>,
    /// The entities that handle a timer, each with its due time. They have no entry meanwhile.
    firing: Map<Key, WallTime>,
    /// Why the timers of some entities have failed.
    failures: Map<Key, String>,
    /// When the queue begins again with the first page, because it has skipped a record.
    reread_at: Option<WallTime>,
}

impl TimerQueue {
    pub(crate) fn new(band: Band, row: Blob, page_rows: usize) -> Self {
        Self {
            band,
            row,
            page_rows,
            by_time: BTreeSet::new(),
            by_key: Map::new(),
            horizon: None,
            next_horizon: None,
            firing: Map::new(),
            failures: Map::new(),
            reread_at: None,
        }
    }

    /// Returns the page that the shard must read now.
    pub(crate) fn poll_query(&mut self, now: WallTime, shard: &Shard) -> Option<DueQuery> {
        if self.next_horizon.is_some() {
            return None;
        }
        let has_caught_up = self.horizon.as_ref().is_some_and(|(time, _)| now < *time);
        if has_caught_up && self.reread_at.take_if(|at| *at <= now).is_some() {
            self.horizon = None;
            self.trim();
        }
        let period = (now.as_millis() / READ_PERIOD_MS).saturating_add(2);
        let until = WallTime::from_millis(period.saturating_mul(READ_PERIOD_MS));
        let is_complete = self.horizon.as_ref().is_some_and(|(time, _)| until <= *time);
        if is_complete || self.capacity() < self.by_time.len() + self.page_rows {
            return None;
        }
        self.next_horizon = Some((until, lowest_key()));
        let row = |(time, key)| DueRow { due: self.band.due(time), key, row: self.row.clone() };
        Some(self.band.query(shard, self.horizon.clone().map(row), until, self.page_rows))
    }

    pub(crate) fn handle_page(&mut self, page: Vec<DueRow>, shard: &Shard) {
        let page = Vec::from_iter(page.into_iter().map(|row| (self.band.time(row.due), row.key)));
        let reach = self.next_horizon.take().expect("a page follows its query");
        self.horizon = Some(match page.get(self.page_rows - 1) {
            Some(last) => reach.min(last.clone()),
            None => reach,
        });
        self.trim();
        for (due, key) in page.into_iter().filter(|(_, key)| is_entity_of(shard, key)) {
            // The page can be older than the entry, or newer. The earlier time is safe.
            let earliest = self.by_key.get(&key).map_or(due, |known| due.min(*known));
            self.set(&key, Some(earliest));
        }
    }

    /// Follows a write that the store has confirmed.
    pub(crate) fn handle_write(&mut self, key: &Key, row: &Blob, due: Option<WallTime>) {
        if *row == self.row {
            self.set(key, due.map(|due| self.band.time(due)));
        }
    }

    /// Records when the entity `key` is due.
    fn set(&mut self, key: &Key, due: Option<WallTime>) {
        if let Some(old) = self.by_key.remove(key) {
            self.by_time.remove(&(old, key.clone()));
        }
        if let Some(due) = due.filter(|_| !self.firing.contains_key(key)) {
            self.by_key.insert(key.clone(), due);
            self.by_time.insert((due, key.clone()));
            self.trim();
        }
    }

    /// Drops the entries beyond the horizon, and those for which there is no room.
    fn trim(&mut self) {
        while self.next_horizon.as_ref().or(self.horizon.as_ref()) < self.by_time.last() {
            self.drop_last();
        }
        if self.capacity() < self.by_time.len() {
            self.drop_last();
            let last = self.by_time.last().cloned();
            self.horizon = self.horizon.take().min(last.clone());
            self.next_horizon = self.next_horizon.take().min(last);
        }
    }

    /// With more entries, the queue drops the last ones, and draws its horizon in.
    fn capacity(&self) -> usize {
        2 * self.page_rows
    }

    fn drop_last(&mut self) {
        let (_, key) = self.by_time.pop_last().expect("the queue has an entry");
        self.by_key.remove(&key);
    }

    pub(crate) fn next_due(&self) -> Option<WallTime> {
        self.by_time.first().map(|(due, _)| *due)
    }

    /// Returns the entity of the first entry, which must then [finish](Self::finish).
    pub(crate) fn pop(&mut self) -> Key {
        let (due, key) = self.by_time.pop_first().expect("a timer is due");
        self.by_key.remove(&key);
        self.firing.insert(key.clone(), due);
        key
    }

    /// Records that an entity has handled its timer, and when it is due again.
    pub(crate) fn finish(&mut self, key: &Key, due: Option<WallTime>) {
        self.firing.remove(key).expect("the timer has fired");
        self.set(key, due);
    }

    pub(crate) fn firing(&self) -> usize {
        self.firing.len()
    }

    /// Comes back later for a record that cannot tell when it is due.
    pub(crate) fn skip(&mut self, now: WallTime) {
        self.reread_at.get_or_insert(now.saturating_add(REREAD_PAUSE));
    }

    pub(crate) fn record_failure(&mut self, key: &Key, reason: String) {
        self.failures.insert(key.clone(), reason);
        if FAILURES_MAX < self.failures.len() {
            self.failures.pop_first();
        }
    }

    pub(crate) fn clear_failure(&mut self, key: &Key) {
        self.failures.remove(key);
    }

    pub(crate) fn reasons(&self) -> &Map<Key, String> {
        &self.failures
    }

    /// Returns the number of entities with a failure, and the reason for one.
    pub(crate) fn failures(&self, kind: &str) -> Option<(usize, String)> {
        let (key, reason) = self.failures.iter().next()?;
        Some((self.failures.len(), format!("entity {} of kind {kind:?}: {reason}", key.bytes())))
    }

    /// Returns the number of entities with a failed or late timer, and the reason for one.
    pub(crate) fn overdue(&self, now: WallTime, kind: &str) -> Option<(usize, String)> {
        let is_late = |due: &WallTime| due.saturating_add(OVERDUE) < now;
        let waiting = self.by_time.iter().take_while(|(due, _)| is_late(due)).map(|(_, key)| key);
        let firing = self.firing.iter().filter(|(_, due)| is_late(due)).map(|(key, _)| key);
        let keys: Set<&Key> = waiting.chain(firing).chain(self.failures.keys()).collect();
        let (key, reason) = match self.failures.iter().next() {
            Some((key, reason)) => (key, reason.as_str()),
            None => (*keys.first()?, "its timer waits for a turn"),
        };
        Some((keys.len(), format!("entity {} of kind {kind:?}: {reason}", key.bytes())))
    }
}
