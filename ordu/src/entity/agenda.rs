//! Decides when a shard wakes its entities for their timers. It has no I/O.
//!
//! The agenda can be too early, because the entity itself knows what is due. It is never too late:
//! a timer before `until` comes from a page or from its commit, and a later one from a later page.

use ordu_core::{Map, Set, WallTime};

use crate::store::Key;

pub(super) const PAGE: usize = 256;

/// How far the shard reads ahead.
const AHEAD_MS: u64 = 60_000;

/// How many entities of one shard handle timers at a time.
const FIRING_MAX: usize = 64;

const RETRY_MS_MIN: u64 = 1_000;
const RETRY_MS_MAX: u64 = 300_000;
const OVERDUE_MS: u64 = 10_000;

/// The due time and the name of a timer.
pub(super) type Alarm = (WallTime, String);

type Appointment = (WallTime, Key);

#[derive(Default)]
pub(super) struct Agenda {
    by_time: Set<Appointment>,
    by_key: Map<Key, WallTime>,
    firing: Map<Key, WallTime>,
    /// The failed timers of each entity, by due time and name.
    retries: Map<Key, Map<Alarm, Retry>>,
    /// The end of the last page.
    cursor: Option<Appointment>,
    until: WallTime,
    has_more: bool,
}

struct Retry {
    at: WallTime,
    delay_ms: u64,
    reason: String,
}

impl Agenda {
    /// Returns the bounds of the page that the shard must read now.
    pub(super) fn poll_page(&mut self, now: WallTime) -> Option<(Option<Appointment>, WallTime)> {
        // After the clock has jumped back, the retries are far away. The store has all timers.
        if later(now, 2 * AHEAD_MS) < self.until {
            *self = Self { firing: std::mem::take(&mut self.firing), ..Self::default() };
        }
        let is_needed = if self.has_more {
            self.by_time.first().is_none_or(|first| self.cursor.as_ref() < Some(first))
        } else {
            self.until < later(now, AHEAD_MS / 2)
        };
        is_needed.then(|| {
            self.until = self.until.max(later(now, AHEAD_MS));
            (self.cursor.clone(), self.until)
        })
    }

    pub(super) fn handle_page(&mut self, page: Vec<Appointment>) {
        self.has_more = PAGE <= page.len();
        self.cursor = page.last().cloned().or(self.cursor.take());
        page.into_iter().for_each(|(due, key)| self.advance(&key, due));
    }

    /// Records that the store now has `due` for `key`.
    pub(super) fn handle_commit(&mut self, key: &Key, due: Option<WallTime>) {
        // The next attempt finds out whether a failed timer still exists.
        if !self.retries.contains_key(key) {
            self.remove(key);
        }
        if let Some(due) = due.filter(|due| *due < self.until) {
            self.advance(key, due);
        }
    }

    /// Returns when [`Agenda::pop`] has its next result.
    pub(super) fn next(&self) -> Option<&Appointment> {
        let has_room = self.firing.len() < FIRING_MAX;
        self.by_time.iter().find(|(_, key)| !self.firing.contains_key(key)).filter(|_| has_room)
    }

    /// Returns an entity that must check its timers, and then call [`Agenda::handle_fired`].
    pub(super) fn pop(&mut self, now: WallTime) -> Option<Key> {
        let (due, key) = self.next().filter(|(due, _)| *due <= now)?.clone();
        self.remove(&key);
        self.firing.insert(key.clone(), due);
        Some(key)
    }

    /// Returns the timer that fires first, with the time of its next attempt.
    pub(super) fn first<'a>(
        &self,
        key: &Key,
        timers: &'a [Alarm],
    ) -> Option<(WallTime, &'a Alarm)> {
        let retry = |timer| Some(self.retries.get(key)?.get(timer)?.at);
        timers.iter().map(|timer| (retry(timer).unwrap_or(timer.0).max(timer.0), timer)).min()
    }

    pub(super) fn handle_attempt(
        &mut self,
        now: WallTime,
        key: &Key,
        timer: &Alarm,
        failure: Option<String>,
    ) {
        let last = self.retries.get_mut(key).and_then(|retries| retries.remove(timer));
        let Some(reason) = failure else { return };
        let delay_ms = last.map_or(RETRY_MS_MIN, |last| RETRY_MS_MAX.min(2 * last.delay_ms));
        let retry = Retry { at: later(now, delay_ms), delay_ms, reason };
        self.retries.get_or_default(key.clone()).insert(timer.clone(), retry);
    }

    /// `timers` are those that the entity has now.
    pub(super) fn handle_fired(&mut self, key: &Key, timers: &[Alarm]) {
        self.firing.remove(key);
        let mut retries = self.retries.remove(key).unwrap_or_default();
        retries.retain(|failed, _| timers.contains(failed));
        self.retries.extend((!retries.is_empty()).then(|| (key.clone(), retries)));
        if timers.iter().any(|(due, _)| *due < self.until)
            && let Some((at, _)) = self.first(key, timers)
        {
            self.advance(key, at);
        }
    }

    /// Returns the number of entities with a failed or late timer, and the reason for one.
    pub(super) fn overdue(&self, now: WallTime) -> Option<(usize, String)> {
        let is_late = |due| later(due, OVERDUE_MS) < now;
        let waiting = self.by_time.iter().take_while(|of| is_late(of.0)).map(|of| &of.1);
        let firing = self.firing.iter().filter(|of| is_late(*of.1)).map(|of| of.0);
        let keys: Set<_> = waiting.chain(firing).chain(self.retries.keys()).collect();
        let late = format!("entity {} waits for its turn", keys.first()?.bytes());
        let failed = self.retries.values().flatten().next();
        Some((keys.len(), failed.map_or(late, |(_, retry)| retry.reason.clone())))
    }

    fn advance(&mut self, key: &Key, due: WallTime) {
        let due = self.remove(key).map_or(due, |earlier| earlier.min(due));
        self.by_key.insert(key.clone(), due);
        self.by_time.insert((due, key.clone()));
    }

    fn remove(&mut self, key: &Key) -> Option<WallTime> {
        let due = self.by_key.remove(key)?;
        self.by_time.remove(&(due, key.clone()));
        Some(due)
    }
}

fn later(time: WallTime, millis: u64) -> WallTime {
    WallTime::from_millis(time.as_millis() + millis)
}
