//! Decides which entities of a shard read their inboxes, and discovers new messages.
//!
//! Normally, the sender's node sends a **hint** after its commit, which makes the receiver read at
//! once. But hints can get lost, and the retry of a failed message has none, so the shard also
//! **polls** the store's index of messages. A backlog stays in the store rather than in memory:
//! only a bounded number of inboxes are open, and only a few of those hold a page.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::internal::{Map, Set};
use ordu_core::{Blob, Time, WallTime};

use crate::bounds::Bounds;
use crate::rows::Rows;
use crate::store::{DueQuery, DueRow, Key, RowRange, Selection, Shard};
use crate::stored_calls::inbox::Inbox;
use crate::stored_calls::message::inbox_rows;
use crate::stored_calls::queue::Queue;
use crate::stored_calls::row::CallRow;
use crate::stored_calls::scanner::Scanner;

/// If handling a page takes this long, its entity is assumed to be in a slow turn.
const SLOW: Duration = Duration::from_millis(500);

/// A poll can be expensive, because it may step over dead rows or find thousands of failed
/// messages. So after each poll, the shard skips one housekeeping period per hundred entities
/// found, up to this limit.
const REST_MAX: usize = 10;
const ENTITIES_PER_REST: usize = 100;

/// The inboxes of one epoch.
pub(crate) struct Inboxes {
    open: Map<Key, OpenInbox>,
    /// The inboxes that wait to read.
    queued: VecDeque<Key>,
    /// The same for those that a timer has just opened. They are usually empty, so they need not
    /// wait for the backlogs of other entities. The two queues take turns.
    queued_for_timers: VecDeque<Key>,
    is_turn_of_timers: bool,
    /// The scans that timers wait for, and that have ended. See [`Inboxes::poll_scan`].
    scans: VecDeque<(Key, Option<WallTime>)>,
    active: usize,
    polled: usize,
    scanner: Scanner,
    poll: Poll,
    /// When the last poll that has found few entities began, and those entities. All other inboxes
    /// were empty at that time.
    last_poll: Option<(WallTime, Set<Key>)>,
    bounds: Bounds,
}

struct OpenInbox {
    inbox: Inbox,
    stage: Stage,
    is_polled: bool,
    /// Whether an operator has changed a message since the last read began.
    is_outdated: bool,
    /// Whether a timer waits for the end of the scan.
    is_awaited: bool,
    timer_lookup: Option<TimerLookup>,
}

/// A read of an entity's timers, on behalf of the messages in its page.
pub(crate) struct TimerLookup {
    /// The sequence number of the read, until it has ended.
    pub(crate) reading: Option<u64>,
    /// The timer that is due first, among those read so far.
    pub(crate) first: Option<DueRow>,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Queued,
    /// It reads, or has a page.
    Active,
    /// It has a page, and its entity runs a slow turn.
    Slow,
    /// The node had no memory for its page.
    OutOfMemory,
}

/// The repeated scan of the message index.
#[derive(Default)]
struct Poll {
    has_ended: bool,
    began: Option<WallTime>,
    /// The number of entities that this round has found, and up to a page of their keys.
    found: usize,
    keys: Set<Key>,
    /// The periods of housekeeping until the next round.
    rest: usize,
    /// Whether the next round must start at once, because there are messages that no inbox reads.
    is_wanted: bool,
}

impl Inboxes {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            open: Map::new(),
            queued: VecDeque::new(),
            queued_for_timers: VecDeque::new(),
            is_turn_of_timers: false,
            scans: VecDeque::new(),
            active: 0,
            polled: 0,
            scanner: Scanner::new(Queue::Messages, bounds.due_page),
            poll: Poll::default(),
            last_poll: None,
            bounds,
        }
    }

    pub(crate) fn hint(&mut self, key: &Key) {
        let has_capacity = self.open.len() - self.polled < self.bounds.hinted_inboxes;
        if has_capacity || self.open.contains_key(key) {
            self.open_inbox(key, false).inbox.hint();
        } else {
            self.rescan();
        }
    }

    /// Scans an inbox for a timer that was `due` at that time, unless a later poll found it empty.
    pub(crate) fn scan_for_timer(&mut self, key: &Key, due: WallTime) {
        let is_new = !self.is_open(key);
        if let Some((began, keys)) = &self.last_poll
            && due <= *began
            && is_new
            && !keys.contains(key)
        {
            return self.scans.push_back((key.clone(), Some(*began)));
        }
        let open = self.open_inbox(key, false);
        open.is_awaited = true;
        open.inbox.hint();
        if is_new {
            self.queued_for_timers.extend(self.queued.pop_back());
        }
    }

    /// Returns an entity whose [scan](Self::scan_for_timer) has ended, and the time before which no
    /// message can still run. The time is `None` if the entity is paused.
    pub(crate) fn poll_scan(&mut self) -> Option<(Key, Option<WallTime>)> {
        self.scans.pop_front()
    }

    pub(crate) fn has_ended_scans(&self) -> bool {
        !self.scans.is_empty()
    }

    pub(crate) fn is_open(&self, key: &Key) -> bool {
        self.open.contains_key(key)
    }

    pub(crate) fn timer_lookup(&self, key: &Key) -> Option<&TimerLookup> {
        self.open.get(key)?.timer_lookup.as_ref()
    }

    /// The lookup lasts as long as the page.
    pub(crate) fn timer_lookup_mut(&mut self, key: &Key) -> &mut Option<TimerLookup> {
        &mut self.get_mut(key).timer_lookup
    }

    /// Requests another poll as soon as the current one ends, without the usual delay.
    pub(crate) fn rescan(&mut self) {
        self.poll.is_wanted = true;
    }

    /// Lets an inbox read again, because an operator has changed one of its messages (rule 9). With
    /// `is_running`, a turn handles its first message.
    pub(crate) fn reread(&mut self, key: &Key, is_running: bool, free_bytes: &mut usize) {
        let Some(open) = self.open.get_mut(key) else { return self.hint(key) };
        let has_page = open.inbox.first().is_some();
        open.is_outdated = true;
        open.inbox.restart(is_running.into());
        if has_page {
            self.settle(key, free_bytes);
        }
    }

    fn open_inbox(&mut self, key: &Key, is_polled: bool) -> &mut OpenInbox {
        self.open.get_or_insert_with(key.clone(), || {
            self.queued.push_back(key.clone());
            self.polled += usize::from(is_polled);
            OpenInbox {
                inbox: Inbox::new(&self.bounds),
                stage: Stage::Queued,
                is_polled,
                is_outdated: false,
                is_awaited: false,
                timer_lookup: None,
            }
        })
    }

    /// Opens the inboxes that the poll has found, and returns the page that it must read next.
    pub(crate) fn poll_query(&mut self, now: WallTime, shard: &Shard) -> Option<DueQuery> {
        while self.polled < 2 * self.bounds.due_page
            && let Some(found) = self.scanner.pop_due(now)
        {
            self.poll.found += 1;
            if self.poll.found <= self.bounds.due_page {
                self.poll.keys.insert(found.key.clone());
            }
            // Do not hint an inbox that is already open. With many inboxes open, the hint would
            // trigger the next poll immediately.
            self.open_inbox(&found.key, true);
        }
        if !self.poll.has_ended && self.scanner.has_caught_up(now) {
            let has_backlog = self.open.values().any(|open| open.inbox.has_backlog());
            let rest = if has_backlog { REST_MAX } else { self.poll.found / ENTITIES_PER_REST };
            self.poll.rest = rest.clamp(1, REST_MAX);
            self.poll.has_ended = true;
            if self.poll.found <= self.bounds.due_page {
                self.last_poll = self.poll.began.zip(Some(mem::take(&mut self.poll.keys)));
            }
        }
        if self.poll.has_ended && (self.poll.rest == 0 || self.poll.is_wanted) {
            self.poll = Poll::default();
            self.scanner.rescan(now);
        }
        self.poll.began.get_or_insert(now);
        self.scanner.poll_query(now, shard)
    }

    pub(crate) fn handle_page(&mut self, mut page: Vec<DueRow>, shard: &Shard) {
        // An inbox reads its own rows, so one entry stands for all of them, and the scan skips the
        // rest.
        let end = inbox_rows().end;
        for found in &mut page {
            found.row = end.clone();
        }
        self.scanner.handle_page(page, shard);
    }

    /// Returns an entity that must read now, and its rows. Closes the inboxes of paused entities.
    pub(crate) fn poll_read(
        &mut self,
        now: WallTime,
        is_paused: impl Fn(&Key) -> bool,
    ) -> Option<(Key, Selection)> {
        while self.active < self.bounds.active_inboxes {
            let key = self.pop_queued()?;
            if is_paused(&key) {
                self.close(&key);
                continue;
            }
            self.active += 1;
            let open = self.get_mut(&key);
            open.stage = Stage::Active;
            open.is_outdated = false;
            let rows = open.inbox.begin_read(now);
            return Some((key, rows));
        }
        None
    }

    fn pop_queued(&mut self) -> Option<Key> {
        let for_timers =
            self.queued.is_empty() || self.is_turn_of_timers && !self.queued_for_timers.is_empty();
        self.is_turn_of_timers = !for_timers;
        if for_timers { self.queued_for_timers.pop_front() } else { self.queued.pop_front() }
    }

    /// Takes the answer to a read. See [`Inbox::handle_rows`].
    pub(crate) fn handle_rows(
        &mut self,
        key: &Key,
        clocks: (Time, WallTime),
        (range, rows): (&RowRange, &Rows),
        free_bytes: &mut usize,
        inspect: impl FnMut(&Blob, &Blob, Option<&CallRow>),
    ) {
        let open = self.get_mut(key);
        if open.is_outdated {
            return self.settle(key, free_bytes);
        }
        if !open.inbox.handle_rows(clocks, range, rows, free_bytes, inspect)
            && !rows.found.is_empty()
        {
            open.stage = Stage::OutOfMemory;
            self.active -= 1;
        } else {
            self.settle(key, free_bytes);
        }
    }

    /// Returns the next message of an entity, with the key of its row.
    pub(crate) fn first(&self, key: &Key) -> Option<&(Blob, CallRow)> {
        self.open.get(key)?.inbox.first()
    }

    /// Records that a turn for the first message of an entity has taken `time`.
    /// Returns how many messages wait in memory.
    pub(crate) fn loaded(&self) -> usize {
        self.open.values().map(|open| open.inbox.loaded()).sum()
    }

    pub(crate) fn add_work(&mut self, key: &Key, time: Duration) {
        self.get_mut(key).inbox.add_work(time);
    }

    /// Takes the first message of an entity, which has been handled or has failed.
    pub(crate) fn pop(
        &mut self,
        key: &Key,
        is_handled: bool,
        free_bytes: &mut usize,
    ) -> (Blob, CallRow) {
        let inbox = &mut self.get_mut(key).inbox;
        let first = if is_handled { inbox.pop_handled() } else { inbox.pop_failed() };
        self.settle(key, free_bytes);
        first
    }

    /// Leaves the first message of an entity, and the later ones of its sender, in the store.
    pub(crate) fn defer(&mut self, key: &Key, free_bytes: &mut usize) {
        self.get_mut(key).inbox.defer();
        self.settle(key, free_bytes);
    }

    pub(crate) fn first_mut(&mut self, key: &Key) -> &mut CallRow {
        self.get_mut(key).inbox.first_mut()
    }

    /// Lets an inbox without a message read again, or closes it.
    fn settle(&mut self, key: &Key, free_bytes: &mut usize) {
        let is_crowded = self.bounds.due_page <= self.open.len();
        let open = self.open.get_mut(key).expect("the inbox is open");
        if open.inbox.first().is_some() {
            return;
        }
        *free_bytes += open.inbox.end_page();
        open.timer_lookup = None;
        self.active -= usize::from(open.stage == Stage::Active);
        if open.inbox.has_ended_scan() && mem::take(&mut open.is_awaited) {
            self.scans.push_back((key.clone(), Some(open.inbox.cleared())));
        }
        // When many inboxes are waiting, each closes after one scan, and the poll reopens it later.
        let goes_on = !open.inbox.has_ended_scan() || open.inbox.has_more() && !is_crowded;
        if goes_on {
            open.stage = Stage::Queued;
            return self.queued.push_back(key.clone());
        }
        self.poll.is_wanted |= open.inbox.has_more();
        self.close(key);
    }

    fn close(&mut self, key: &Key) {
        let open = self.open.remove(key).expect("the inbox is open");
        self.polled -= usize::from(open.is_polled);
        if open.is_awaited {
            self.scans.push_back((key.clone(), None));
        }
    }

    pub(crate) fn keep_house(&mut self, now: Time, is_running: impl Fn(&Key) -> bool) {
        self.poll.rest = self.poll.rest.saturating_sub(1);
        for (key, open) in self.open.iter_mut() {
            let is_old = open.inbox.first().is_some() && SLOW <= now.since(open.inbox.page_began());
            if open.stage == Stage::Active && is_old && is_running(key) {
                open.stage = Stage::Slow;
                self.active -= 1;
            } else if open.stage == Stage::OutOfMemory {
                open.stage = Stage::Queued;
                self.queued.push_back(key.clone());
            }
        }
    }

    /// Returns the next message of each entity that has read a page.
    pub(crate) fn firsts(&self) -> impl Iterator<Item = (&Key, &(Blob, CallRow))> {
        self.open.iter().filter_map(|(key, open)| Some((key, open.inbox.first()?)))
    }

    /// Gives the memory of all pages back.
    pub(crate) fn end(&mut self, free_bytes: &mut usize) {
        for open in self.open.values_mut() {
            *free_bytes += open.inbox.end_page();
        }
    }

    fn get_mut(&mut self, key: &Key) -> &mut OpenInbox {
        self.open.get_mut(key).expect("an inbox stays while it reads or has a page")
    }
}

#[cfg(test)]
mod tests {
    use core::iter;

    use super::*;

    #[test]
    fn scans_for_timers_and_hinted_inboxes_take_turns() {
        let keys = ["a", "b", "c", "d", "e", "f"].map(Key::new);
        let now = WallTime::default();
        let mut inboxes = Inboxes::new(Bounds::default());
        keys[..3].iter().for_each(|key| inboxes.hint(key));
        keys[3..].iter().for_each(|key| inboxes.scan_for_timer(key, now));
        let reads = iter::from_fn(|| inboxes.poll_read(now, |_| false));
        let order = Vec::from_iter(reads.map(|(key, _)| key));
        assert_eq!(order, ["a", "d", "b", "e", "c", "f"].map(Key::new));
    }
}
