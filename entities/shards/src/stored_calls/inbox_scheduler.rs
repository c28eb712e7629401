//! Which entities of a shard read their messages, and how the shard learns of new ones.
//!
//! A **hint** from the sender's node says that an entity must read. A hint can get lost, and a
//! failed message has none. So the shard also **polls** the index of all its messages. A backlog
//! stays in the store: the shard has a bounded number of inboxes, and a few of them have a page in
//! memory.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, Time, WallTime};

use crate::bounds::Bounds;
use crate::rows::Rows;
use crate::store::{DueQuery, DueRow, Key, RowRange, Selection, Shard};
use crate::stored_calls::due_index::{Band, is_entity_of};
use crate::stored_calls::inbox::{Inbox, Obstacle};
use crate::stored_calls::message::{Envelope, FailedMessage, inbox_rows};

/// A page that takes so long waits for a slow turn.
const SLOW: Duration = Duration::from_millis(500);

/// How many failed messages a shard describes.
const FAILED_MAX: usize = 64;

/// A poll can pass dead rows, or find thousands of failed messages. It then rests for up to so many
/// periods of housekeeping, one for each hundred entities.
const REST_MAX: usize = 10;
const ENTITIES_PER_REST: usize = 100;

/// The inboxes of one epoch. `W` is a caller that waits for a [`Repair`].
pub(crate) struct Inboxes<W> {
    open: Map<Key, OpenInbox<W>>,
    /// The inboxes that wait to read.
    queued: VecDeque<Key>,
    active: usize,
    polled: usize,
    poll: Poll,
    /// By the entity and the key of the row.
    failed: Map<(Key, Blob), FailedMessage>,
    bounds: Bounds,
}

struct OpenInbox<W> {
    inbox: Inbox,
    stage: Stage,
    is_polled: bool,
    repairs: VecDeque<Repair<W>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Queued,
    /// It reads, or has a page.
    Active,
    /// It has a page, and its entity runs a slow turn.
    Slow,
    /// The node had no memory for its page.
    Paused,
}

/// What an operator wants to do with a failed message.
pub(crate) struct Repair<W> {
    pub(crate) row: Blob,
    pub(crate) discards: bool,
    pub(crate) waiter: W,
}

/// One round after another through the index of messages.
#[derive(Default)]
struct Poll {
    /// `None` before the first page of a round.
    after: Option<DueRow>,
    is_reading: bool,
    /// The entities that this round has found.
    found: usize,
    /// The periods of housekeeping until the next round.
    rest: usize,
    /// Whether the shard knows of messages that no inbox reads, so that a round must begin anew.
    is_wanted: bool,
}

impl<W> Inboxes<W> {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            open: Map::new(),
            queued: VecDeque::new(),
            active: 0,
            polled: 0,
            poll: Poll::default(),
            failed: Map::new(),
            bounds,
        }
    }

    pub(crate) fn hint(&mut self, key: &Key) {
        if self.open_hinted(key).is_none() {
            self.poll.is_wanted = true;
        }
    }

    /// Returns the repair if the shard has no room for it.
    pub(crate) fn push_repair(&mut self, key: &Key, repair: Repair<W>) -> Option<Repair<W>> {
        let repairs_max = self.bounds.repairs;
        match self.open_hinted(key).filter(|open| open.repairs.len() < repairs_max) {
            Some(open) => open.repairs.push_back(repair),
            None => return Some(repair),
        }
        None
    }

    fn open_hinted(&mut self, key: &Key) -> Option<&mut OpenInbox<W>> {
        let has_room = self.open.len() - self.polled < self.bounds.hinted_inboxes;
        let open =
            (has_room || self.open.contains_key(key)).then(|| self.open_inbox(key, false))?;
        open.inbox.hint();
        Some(open)
    }

    fn open_inbox(&mut self, key: &Key, is_polled: bool) -> &mut OpenInbox<W> {
        self.open.get_or_insert_with(key.clone(), || {
            self.queued.push_back(key.clone());
            self.polled += usize::from(is_polled);
            let repairs = VecDeque::new();
            OpenInbox { inbox: Inbox::new(&self.bounds), stage: Stage::Queued, is_polled, repairs }
        })
    }

    /// Returns the page of the index that the shard must read now.
    pub(crate) fn poll_query(&mut self, shard: &Shard) -> Option<DueQuery> {
        let poll = &mut self.poll;
        let rests = 0 < poll.rest && !poll.is_wanted;
        // The poll keeps at most two pages of inboxes open, including the page that it reads now.
        if poll.is_reading || rests || self.bounds.due_page < self.polled {
            return None;
        }
        if poll.after.is_none() {
            *poll = Poll::default();
        }
        poll.is_reading = true;
        Some(Band::Messages.query_all(shard, poll.after.clone(), self.bounds.due_page))
    }

    pub(crate) fn handle_page(&mut self, mut page: Vec<DueRow>, shard: &Shard) {
        self.poll.is_reading = false;
        // The inbox of the last entity reads the rest of its rows.
        let skip = |last: &DueRow| DueRow { row: inbox_rows().end, ..last.clone() };
        self.poll.after = page.get(self.bounds.due_page - 1).map(skip);
        page.dedup_by(|next, first| next.key == first.key);
        self.poll.found += page.len();
        // An open inbox gets no hint. In a crowd, it would then want the next round at once.
        for DueRow { key, .. } in page.iter().filter(|row| is_entity_of(shard, &row.key)) {
            self.open_inbox(key, true);
        }
        if self.poll.after.is_none() {
            let has_backlog = self.open.values().any(|open| open.inbox.has_backlog());
            let rest = if has_backlog { REST_MAX } else { self.poll.found / ENTITIES_PER_REST };
            self.poll.rest = rest.clamp(1, REST_MAX);
        }
    }

    /// Returns an entity that must read now, and its rows: a range, or the one row of a repair.
    pub(crate) fn poll_read(&mut self) -> Option<(Key, Selection)> {
        if self.bounds.active_inboxes <= self.active {
            return None;
        }
        let key = self.queued.pop_front()?;
        self.active += 1;
        let open = self.get_mut(&key);
        open.stage = Stage::Active;
        let rows = match open.repairs.front() {
            Some(repair) => Selection::One(repair.row.clone()),
            None => open.inbox.begin_read(),
        };
        Some((key, rows))
    }

    /// Takes the answer to the read of a range. Returns the failed messages in it.
    pub(crate) fn handle_rows(
        &mut self,
        key: &Key,
        clocks: (Time, WallTime),
        (range, rows): (&RowRange, &Rows),
        free_bytes: &mut usize,
    ) -> Vec<Obstacle> {
        let open = self.get_mut(key);
        let obstacles = open.inbox.handle_rows(clocks, range, rows, free_bytes);
        if open.inbox.first().is_none() && obstacles.is_empty() && !rows.found.is_empty() {
            open.stage = Stage::Paused;
            self.active -= 1;
        } else {
            self.settle(key, free_bytes);
        }
        obstacles
    }

    /// Takes the first repair, after the read of its row.
    pub(crate) fn pop_repair(&mut self, key: &Key) -> Repair<W> {
        let open = self.get_mut(key);
        let repair = open.repairs.pop_front().expect("a repair has asked for this row");
        open.inbox.hint();
        open.stage = Stage::Queued;
        self.active -= 1;
        self.queued.push_back(key.clone());
        repair
    }

    /// Returns the next message of an entity, with the key of its row.
    pub(crate) fn first(&self, key: &Key) -> Option<&(Blob, Envelope)> {
        self.open.get(key)?.inbox.first()
    }

    /// Records that a turn for the first message of an entity has taken `time`.
    pub(crate) fn add_work(&mut self, key: &Key, time: Duration) {
        self.get_mut(key).inbox.add_work(time);
    }

    /// Takes the first message of an entity, which has been handled or has failed.
    pub(crate) fn pop(
        &mut self,
        key: &Key,
        is_handled: bool,
        free_bytes: &mut usize,
    ) -> (Blob, Envelope) {
        let inbox = &mut self.get_mut(key).inbox;
        let (row, envelope) = if is_handled { inbox.pop_handled() } else { inbox.pop_failed() };
        if envelope.failure().is_some() {
            self.forget_failure(key, &row);
        }
        self.settle(key, free_bytes);
        (row, envelope)
    }

    /// Lets an inbox without a message read again, or closes it.
    fn settle(&mut self, key: &Key, free_bytes: &mut usize) {
        let is_crowded = self.bounds.due_page <= self.open.len();
        let open = self.open.get_mut(key).expect("the inbox is open");
        if open.inbox.first().is_some() {
            return;
        }
        *free_bytes += open.inbox.end_page();
        self.active -= usize::from(open.stage == Stage::Active);
        // In a crowd, each inbox makes room after one sweep. The poll comes back to it.
        let goes_on = !open.inbox.has_ended_sweep() || open.inbox.has_more() && !is_crowded;
        if goes_on || !open.repairs.is_empty() {
            open.stage = Stage::Queued;
            return self.queued.push_back(key.clone());
        }
        self.poll.is_wanted |= open.inbox.has_more();
        self.polled -= usize::from(open.is_polled);
        self.open.remove(key);
    }

    pub(crate) fn keep_house(&mut self, now: Time, is_running: impl Fn(&Key) -> bool) {
        self.poll.rest = self.poll.rest.saturating_sub(1);
        for (key, open) in self.open.iter_mut() {
            let is_old = open.inbox.first().is_some() && SLOW <= now.since(open.inbox.page_began());
            if open.stage == Stage::Active && is_old && is_running(key) {
                open.stage = Stage::Slow;
                self.active -= 1;
            } else if open.stage == Stage::Paused {
                open.stage = Stage::Queued;
                self.queued.push_back(key.clone());
            }
        }
    }

    pub(crate) fn note_failure(&mut self, message: FailedMessage) {
        let id = (message.to.key.clone(), message.id.clone());
        if self.failed.len() < FAILED_MAX || self.failed.contains_key(&id) {
            self.failed.insert(id, message);
        }
    }

    pub(crate) fn forget_failure(&mut self, key: &Key, row: &Blob) {
        self.failed.remove(&(key.clone(), row.clone()));
    }

    pub(crate) fn failed(&self) -> impl Iterator<Item = &FailedMessage> {
        self.failed.values()
    }

    /// Returns when the oldest message was sent that is next in its inbox, and has not failed.
    pub(crate) fn oldest(&self) -> Option<WallTime> {
        let next = self.open.values().filter_map(|open| Some(&open.inbox.first()?.1));
        next.filter(|envelope| envelope.failure().is_none()).map(Envelope::sent_at).min()
    }

    /// Drops the repairs of the inboxes that wait for their turn, and returns their callers.
    pub(crate) fn take_repairs(&mut self) -> Vec<W> {
        let queued = self.open.values_mut().filter(|open| open.stage == Stage::Queued);
        queued.flat_map(|open| open.repairs.drain(..)).map(|repair| repair.waiter).collect()
    }

    /// Gives the memory of all pages back. Returns the callers of the repairs.
    pub(crate) fn end(&mut self, free_bytes: &mut usize) -> Vec<W> {
        let mut waiters = Vec::new();
        for open in self.open.values_mut() {
            *free_bytes += open.inbox.end_page();
            waiters.extend(open.repairs.drain(..).map(|repair| repair.waiter));
        }
        waiters
    }

    fn get_mut(&mut self, key: &Key) -> &mut OpenInbox<W> {
        self.open.get_mut(key).expect("an inbox stays while it reads or has a page")
    }
}
