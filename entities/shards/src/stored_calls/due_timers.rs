//! The due timers of a shard, by entity.
//!
//! An entity fires one timer at a time. If 100,000 of its timers are due at once, they must neither
//! fill the memory nor hold up the timers of other entities. So the scanner moves on, and each
//! entity keeps about a page of its timers. It remembers which part of the queue it has skipped,
//! and reads that part again at its own pace.
//!
//! A timer first waits until a scan of its entity's inbox has **cleared** it: the messages that
//! came before its due time have run. `epoch/order.rs` has the whole rule.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, WallTime};

use crate::store::{DueQuery, DueRow, Key, Shard};
use crate::stored_calls::queue::Queue;

/// For how many pages of entities with a backlog of messages there is room beside the others.
const BEHIND_PAGES: usize = 8;

pub(crate) struct DueTimers {
    backlogs: Map<Key, TimerBacklog>,
    /// The entities that wait for a permit to fire their first timer.
    ready: VecDeque<Key>,
    /// The entities that must read a page of what they have skipped.
    refills: Vec<Key>,
    /// What the entities need from their inboxes.
    inbox_requests: VecDeque<(Key, InboxRequest)>,
    /// How many entities have a permit.
    firing: usize,
    /// How many entities [are behind](TimerBacklog::is_behind).
    behind: usize,
    page_rows: usize,
}

pub(crate) enum InboxRequest {
    /// The first timer, which has this due time, waits for [`DueTimers::handle_scan`].
    Scan(WallTime),
    /// The last timer has fired, so the messages that it has held back may run.
    Resume,
}

#[derive(Default)]
struct TimerBacklog {
    /// The earliest is first, unless the entity was already firing another when it came.
    timers: VecDeque<DueTimer>,
    is_firing: bool,
    /// The timers that are due up to this time need not wait for any message.
    cleared: WallTime,
    awaits_scan: bool,
    /// Whether the first timer needs more than one scan, because its inbox has a backlog.
    is_behind: bool,
    holds_messages: bool,
    skipped: Option<Skipped>,
    /// The skipped part, while a page of it is being read.
    reading: Option<Skipped>,
}

struct DueTimer {
    entry: DueRow,
    is_pinned: bool,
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
            inbox_requests: VecDeque::new(),
            firing: 0,
            behind: 0,
            page_rows,
        }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.waiting() < self.page_rows
    }

    /// Counts the entities that should soon get a permit. Those behind their messages may wait for
    /// minutes, and must not keep the scanner from the timers of others.
    fn waiting(&self) -> usize {
        self.backlogs.len() - self.firing - self.behind.min(BEHIND_PAGES * self.page_rows)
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

    /// Adds a timer that a message waits for, before the scanner has reached it. Such timers have
    /// room of their own, because the scanner has filled the rest.
    pub(crate) fn add_ahead(&mut self, timer: DueRow) {
        let has_room =
            self.waiting() < 2 * self.page_rows || self.backlogs.contains_key(&timer.key);
        if has_room && !self.has_timer_by(&timer.key, timer.due.at) {
            self.backlogs.get_or_default(timer.key.clone());
            self.push(timer);
        }
    }

    fn push(&mut self, entry: DueRow) {
        let key = entry.key.clone();
        let TimerBacklog { timers, is_firing, .. } = self.backlog(&key);
        let later = timers.iter().rev().take_while(|timer| entry.due < timer.entry.due).count();
        let place = (timers.len() - later).max(usize::from(*is_firing));
        timers.insert(place, DueTimer { entry, is_pinned: false });
        if timers.len() == 1 {
            self.schedule_first(key);
        }
    }

    /// Lets the first timer of an entity wait for a permit, or before that for its inbox.
    fn schedule_first(&mut self, key: Key) {
        let backlog = self.backlog(&key);
        let due = backlog.timers[0].entry.due.at;
        backlog.awaits_scan = backlog.cleared < due;
        if backlog.awaits_scan {
            self.inbox_requests.push_back((key, InboxRequest::Scan(due)));
        } else {
            self.ready.push_back(key);
        }
    }

    pub(crate) fn poll_inbox_request(&mut self) -> Option<(Key, InboxRequest)> {
        self.inbox_requests.pop_front()
    }

    /// Takes the time up to which a scan has cleared the timers of an entity.
    ///
    /// That is `None` if the entity is paused, and no scan can clear a timer after the clock has
    /// gone back. In both cases, the timer moves on uncleared, and so does not fire.
    pub(crate) fn handle_scan(&mut self, now: WallTime, key: Key, cleared: Option<WallTime>) {
        let backlog = self.backlog(&key);
        assert!(backlog.awaits_scan, "a scan answers one request");
        backlog.cleared = backlog.cleared.max(cleared.unwrap_or_default());
        let due = backlog.timers[0].entry.due.at;
        let is_behind = cleared.is_some() && backlog.cleared < due && due <= now;
        backlog.awaits_scan = is_behind;
        let was_behind = mem::replace(&mut backlog.is_behind, is_behind);
        self.behind = self.behind + usize::from(is_behind) - usize::from(was_behind);
        if is_behind {
            self.inbox_requests.push_back((key, InboxRequest::Scan(due)));
        } else {
            self.ready.push_back(key);
        }
    }

    pub(crate) fn is_cleared(&self, key: &Key, due: WallTime) -> bool {
        due <= self.backlogs[key].cleared
    }

    /// Returns whether an entity has a timer here that is due by `time`. It may have one while it
    /// reads those that it has skipped.
    pub(crate) fn has_timer_by(&self, key: &Key, time: WallTime) -> bool {
        let first = self.backlogs.get(key).map(|backlog| backlog.timers.front());
        first.is_some_and(|first| first.is_none_or(|first| first.entry.due.at <= time))
    }

    /// Returns whether an entity may have skipped a timer that is due by `time`. After a pause,
    /// such a timer can precede those in memory.
    pub(crate) fn has_skipped_by(&self, key: &Key, time: WallTime) -> bool {
        let Some(TimerBacklog { skipped, reading, .. }) = self.backlogs.get(key) else {
            return false;
        };
        skipped.iter().chain(reading).any(|skipped| skipped.first.due.at <= time)
    }

    /// Makes the inbox of an entity resume after its last timer.
    pub(crate) fn hold_messages(&mut self, key: &Key) {
        if let Some(backlog) = self.backlogs.get_mut(key) {
            backlog.holds_messages = true;
        }
    }

    /// Returns an entity that must read a page now, and its query.
    pub(crate) fn poll_query(&mut self, shard: &Shard) -> Option<(Key, DueQuery)> {
        let key = self.refills.pop()?;
        let backlog = self.backlog(&key);
        let Skipped { first, last } = backlog.skipped.take().expect("it has skipped timers");
        backlog.reading = Some(Skipped { first: first.clone(), last });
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
        let Skipped { last, .. } = backlog.reading.take().expect("a page follows its query");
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
        backlog.is_firing = true;
        let mut rows = Vec::new();
        for timer in backlog.timers.iter_mut().take(read_ahead) {
            if !mem::replace(&mut timer.is_pinned, true) {
                rows.push(timer.entry.row.clone());
            }
        }
        (key, rows)
    }

    /// Returns the row of the timer that an entity fires.
    pub(crate) fn first(&self, key: &Key) -> &Blob {
        &self.backlogs[key].timers[0].entry.row
    }

    /// Ends what [`begin`](Self::begin) has begun, and returns the row to unpin.
    pub(crate) fn finish(&mut self, key: &Key) -> Blob {
        self.firing -= 1;
        let backlog = self.backlog(key);
        let timer = backlog.timers.pop_front().expect("a timer has fired");
        backlog.is_firing = false;
        if !backlog.timers.is_empty() {
            self.schedule_first(key.clone());
        }
        self.settle(key);
        timer.entry.row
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
        } else if self.backlogs.remove(key).is_some_and(|backlog| backlog.holds_messages) {
            self.inbox_requests.push_back((key.clone(), InboxRequest::Resume));
        }
    }

    pub(crate) fn firing(&self) -> usize {
        self.firing
    }

    /// Returns the first timer of each entity.
    pub(crate) fn firsts(&self) -> impl Iterator<Item = &DueRow> {
        self.backlogs.values().filter_map(|backlog| Some(&backlog.timers.front()?.entry))
    }

    fn backlog(&mut self, key: &Key) -> &mut TimerBacklog {
        self.backlogs.get_mut(key).expect("the entity has due timers")
    }
}
