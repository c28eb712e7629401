//! Reads one queue of the due index, and hands out its rows when they fall due.
//!
//! The whole queue is in the store, and the scanner caches only the first few hundred rows that are
//! due within a minute. The end of that cached range is the **horizon**. No row is missed: one
//! before the horizon is added by a page or by the commit that writes it, and one beyond it is
//! found by a later page.
//!
//! A cached entry is only a hint. It can be stale or a duplicate, so the shard reads the row before
//! acting on it. Other shards can insert messages before the horizon without this scanner's
//! knowledge, so the message queue is rescanned regularly.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use ordu_core::internal::Map;
use ordu_core::{Blob, WallTime};

use crate::store::{Due, DueQuery, DueRow, Key, Shard};
use crate::stored_calls::queue::{Queue, is_entity_of};

/// All shards read at multiples of this period, so that they share one query. Each read looks two
/// periods ahead.
const READ_PERIOD_MS: u64 = 30_000;

pub(crate) struct Scanner {
    queue: Queue,
    page_rows: usize,
    by_time: BTreeSet<DueRow>,
    by_row: Map<(Key, Blob), Due>,
    /// `None` before the first page, which sorts before all rows.
    horizon: Option<DueRow>,
    /// The horizon that the page being read can reach. That page can miss a concurrent commit.
    next_horizon: Option<DueRow>,
    rescan_at: Option<WallTime>,
    must_restart: bool,
}

impl Scanner {
    pub(crate) fn new(queue: Queue, page_rows: usize) -> Self {
        Self {
            queue,
            page_rows,
            by_time: BTreeSet::new(),
            by_row: Map::new(),
            horizon: None,
            next_horizon: None,
            rescan_at: None,
            must_restart: false,
        }
    }

    /// Returns the page that the shard must read now.
    pub(crate) fn poll_query(&mut self, now: WallTime, shard: &Shard) -> Option<DueQuery> {
        if self.next_horizon.is_some() {
            return None;
        }
        if self.must_restart
            || self.rescan_at.is_some_and(|at| at <= now) && self.has_caught_up(now)
        {
            *self = Self::new(self.queue, self.page_rows);
        }
        let period = (now.as_millis() / READ_PERIOD_MS).saturating_add(2);
        let until = if self.queue.has_times() { period.saturating_mul(READ_PERIOD_MS) } else { 1 };
        let until = self.queue.at(WallTime::from_millis(until));
        let is_complete = self.horizon.as_ref().is_some_and(|horizon| until <= horizon.due);
        if is_complete || self.page_rows < self.by_time.len() {
            return None;
        }
        self.next_horizon = Some(self.queue.before(until.at));
        Some(DueQuery {
            shard: shard.clone(),
            after: self.horizon.clone(),
            until,
            limit: self.page_rows,
        })
    }

    pub(crate) fn handle_page(&mut self, page: Vec<DueRow>, shard: &Shard) {
        let reach = self.next_horizon.take().expect("a page follows its query");
        self.horizon = Some(match page.get(self.page_rows - 1) {
            Some(last) => reach.min(last.clone()),
            None => reach,
        });
        self.trim();
        for DueRow { due, key, row } in page {
            // The page can be older than the entry, or newer. The earlier time is safe.
            let known = self.by_row.get(&(key.clone(), row.clone()));
            let earliest = known.map_or(due, |known| due.min(*known));
            if is_entity_of(shard, &key) {
                self.set(&key, &row, Some(earliest));
            }
        }
    }

    /// Updates the cached due time of a row. Drops the entry if the row is no longer in this queue.
    pub(crate) fn set(&mut self, key: &Key, row: &Blob, due: Option<Due>) {
        let reach = self.reach().map(|reach| reach.due);
        let due = due.filter(|due| due.queue == self.queue as u8 && Some(*due) <= reach);
        if due.is_none() && self.by_row.is_empty() {
            return;
        }
        let entry = |due| DueRow { due, key: key.clone(), row: row.clone() };
        let id = (key.clone(), row.clone());
        if let Some(old) = self.by_row.remove(&id) {
            self.by_time.remove(&entry(old));
        }
        if let Some(due) = due {
            self.by_row.insert(id, due);
            self.by_time.insert(entry(due));
            self.trim();
        }
    }

    /// Schedules a scan from the start of the queue, to pick up rows that the shard has skipped. It
    /// begins no earlier than `at`, and only once the scanner has caught up, so later rows cannot
    /// starve.
    pub(crate) fn rescan(&mut self, at: WallTime) {
        self.rescan_at = Some(self.rescan_at.map_or(at, |earlier| earlier.min(at)));
    }

    /// Like [`rescan`](Self::rescan), but at once, so that a lasting backlog cannot starve the
    /// skipped rows.
    pub(crate) fn restart(&mut self) {
        self.must_restart = true;
    }

    /// Returns whether all rows that are due have been handed out.
    pub(crate) fn has_caught_up(&self, now: WallTime) -> bool {
        let now = if self.queue.has_times() { now } else { WallTime::default() };
        !self.has_due(now) && self.horizon.as_ref().is_some_and(|horizon| now < horizon.due.at)
    }

    /// Returns whether all rows of the entity `key` that are due by `time` have been handed out.
    pub(crate) fn has_handed_out(&self, key: &Key, time: WallTime) -> bool {
        let is_read = self.horizon.as_ref().is_some_and(|horizon| time < horizon.due.at);
        let has_cached = || {
            let rows = self.by_row.range((key.clone(), Blob::default())..);
            rows.take_while(|((other, _), _)| other == key).any(|(_, due)| due.at <= time)
        };
        is_read && !self.must_restart && !(self.has_due(time) && has_cached())
    }

    pub(crate) fn next_due(&self) -> Option<WallTime> {
        self.by_time.first().map(|first| first.due.at)
    }

    pub(crate) fn has_due(&self, now: WallTime) -> bool {
        self.next_due().is_some_and(|due| due <= now)
    }

    pub(crate) fn pop_due(&mut self, now: WallTime) -> Option<DueRow> {
        if !self.has_due(now) {
            return None;
        }
        let first = self.by_time.pop_first()?;
        self.by_row.remove(&(first.key.clone(), first.row.clone()));
        Some(first)
    }

    /// The earliest entry is first.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &DueRow> {
        self.by_time.iter()
    }

    fn reach(&self) -> Option<&DueRow> {
        self.next_horizon.as_ref().or(self.horizon.as_ref())
    }

    /// Drops the entries beyond the horizon, and lowers the horizon if over two pages are cached.
    fn trim(&mut self) {
        while self.reach() < self.by_time.last() {
            self.drop_last();
        }
        if 2 * self.page_rows < self.by_time.len() {
            self.drop_last();
            let last = self.by_time.last().cloned();
            self.horizon = self.horizon.take().min(last.clone());
            self.next_horizon = self.next_horizon.take().min(last);
        }
    }

    fn drop_last(&mut self) {
        let last = self.by_time.pop_last().expect("the scanner has an entry");
        self.by_row.remove(&(last.key, last.row));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_does_not_wait_for_the_end_of_a_backlog() {
        let shard = Shard::new("k", 0, 1);
        let now = WallTime::from_millis(9);
        let mut scanner = Scanner::new(Queue::Jobs, 1);
        scanner.poll_query(now, &shard).unwrap();
        scanner
            .handle_page([DueRow { key: Key::new("7"), ..Queue::Jobs.before(now) }].into(), &shard);
        scanner.restart();
        assert_eq!(scanner.poll_query(now, &shard).unwrap().after, None);
    }
}
