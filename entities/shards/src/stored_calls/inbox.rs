//! Reads the messages of one entity from the store, page by page.
//!
//! One sender's messages are inserted in key order, but another sender can insert a row before the
//! position that has been read. The inbox therefore reads in repeated **scans** from its first row
//! to its last. Each scan takes at most one page from each [sender's queue](SenderQueue), so a
//! sender with 100,000 messages cannot starve the others. A page is finished before the next read
//! starts, so that read can leave out every row that was handled.

use alloc::collections::VecDeque;
use core::mem;
use core::ops::Bound::{Excluded, Unbounded};
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::{Blob, Time, WallTime};

use crate::bounds::Bounds;
use crate::rows::Rows;
use crate::store::{RowRange, Selection};
use crate::stored_calls::message::{SenderQueue, inbox_rows};
use crate::stored_calls::row::{CallRow, Stage};

/// The bounds on the number of rows per read. The number adapts, so that handling a page takes
/// about [`PAGE_TIME`].
const LIMIT_MIN: usize = 2;
const LIMIT_FIRST: usize = 32;
const PAGE_TIME: Duration = Duration::from_millis(200);

/// The memory overhead of a message, in addition to its row.
const MESSAGE_BYTES: usize = 512;

pub(crate) struct Inbox {
    /// Where the scan continues. The earlier rows of that sender queue are handled.
    position: Blob,
    /// For each long sender queue, the row before which every message has been handled. Reading
    /// from there avoids stepping over PostgreSQL's dead rows or an LSM tree's tombstones.
    cursors: Map<Blob, Blob>,
    /// Whether another scan must follow.
    has_more: bool,
    /// When the earliest message came that this scan has left for lack of room, and the earliest
    /// that must wait for a timer. Until a hint comes, another scan finds nothing after that one.
    left: WallTime,
    deferred: WallTime,
    /// The messages that came before this time are not left to a later scan, unless they fail or
    /// wait behind one that does. It begins as the time of the scan's first read.
    cleared: WallTime,
    limit: usize,
    limit_max: usize,
    cursors_max: usize,
    /// The messages of the last read that may run, with the keys of their rows.
    page: VecDeque<(Blob, CallRow)>,
    page_bytes: usize,
    /// The initial number of messages in the page. A short page is no reason to raise `limit`.
    page_length: usize,
    page_began: Time,
    /// How long the turns for this page have taken. The calls between them do not count.
    page_work: Duration,
}

impl Inbox {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        Self {
            position: inbox_rows().start,
            cursors: Map::new(),
            has_more: false,
            left: WallTime::MAX,
            deferred: WallTime::MAX,
            cleared: WallTime::default(),
            limit: LIMIT_FIRST.min(bounds.inbox_page),
            limit_max: bounds.inbox_page,
            cursors_max: bounds.inbox_cursors,
            page: VecDeque::new(),
            page_bytes: 0,
            page_length: 0,
            page_began: Time::ZERO,
            page_work: Duration::ZERO,
        }
    }

    /// Records that a row may have appeared.
    pub(crate) fn hint(&mut self) {
        self.has_more = true;
        self.deferred = WallTime::MAX;
    }

    pub(crate) fn cleared(&self) -> WallTime {
        self.cleared
    }

    /// Leaves messages to the next scan, of which none runs before one that came at `time`.
    fn leave(&mut self, time: WallTime) {
        self.has_more = true;
        self.left = self.left.min(time);
        self.cleared = self.cleared.min(time);
    }

    pub(crate) fn has_ended_scan(&self) -> bool {
        inbox_rows().end <= self.position
    }

    pub(crate) fn has_more(&self) -> bool {
        self.has_more && (self.deferred == WallTime::MAX || self.left < self.deferred)
    }

    /// Returns whether a sender has more messages here than a page holds.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.cursors.is_empty()
    }

    pub(crate) fn begin_read(&mut self, now: WallTime) -> Selection {
        assert!(self.page.is_empty(), "rule 9: a read knows all rows that were handled");
        let all = inbox_rows();
        if self.has_ended_scan() {
            self.position = all.start.clone();
        }
        if self.position == all.start {
            self.has_more = false;
            self.left = WallTime::MAX;
            self.deferred = WallTime::MAX;
            self.cleared = now;
        }
        let start = self.cursors.get(&self.position).unwrap_or(&self.position).clone();
        let mut later = self.cursors.range((Excluded(self.position.clone()), Unbounded));
        let end = later.next().map_or(all.end, |(sender_queue, _)| sender_queue.clone());
        Selection::Range { range: RowRange { start, end }, is_reversed: false, limit: self.limit }
    }

    /// Loads the `rows` read from `range` into the page, using about half of the node's
    /// `free_bytes` at most. Passes each row to `inspect`, and returns whether at least one row
    /// fitted.
    pub(crate) fn handle_rows(
        &mut self,
        (now, wall): (Time, WallTime),
        range: &RowRange,
        rows: &Rows,
        free_bytes: &mut usize,
        mut inspect: impl FnMut(&Blob, &Blob, Option<&CallRow>),
    ) -> bool {
        // Every cursor costs an extra read per scan, so drop it once its sender queue is empty.
        if rows.found.first().is_none_or(|(row, _)| !row.starts_with(&self.position)) {
            self.cursors.remove(&self.position);
        }
        let mut rest = rows.rest.as_ref().map(|rest| &rest.start);
        let mut last_sender_queue = None;
        let mut held_sender_queue = None;
        for (row, bytes) in &rows.found {
            let sender_queue = SenderQueue::of(row);
            if held_sender_queue == Some(sender_queue) {
                continue;
            }
            let size = MESSAGE_BYTES + row.len() + bytes.len();
            if *free_bytes < self.page_bytes + size {
                rest = Some(row);
                break;
            }
            last_sender_queue = Some(sender_queue);
            let message = CallRow::decode(row, bytes).ok();
            inspect(row, bytes, message.as_ref());
            // A message with crashes may have to wait for a probation.
            if !message
                .as_ref()
                .is_some_and(|message| message.is_ready(wall) && message.crashes.count() == 0)
            {
                held_sender_queue = Some(sender_queue);
            }
            // A message that is tied to one generation need not wait once the entity is deleted,
            // which only the record can tell.
            if let Some(message) = message
                && (message.is_ready(wall) || message.envelope().generation.is_some())
            {
                *free_bytes -= size;
                self.page_bytes += size;
                self.page.push_back((row.clone(), message));
            }
        }
        self.page_length = self.page.len();
        self.page_began = now;
        self.position = match (rest, last_sender_queue) {
            (None, _) => range.end.clone(),
            (Some(rest), Some(sender_queue)) if *rest < sender_queue.end() => {
                if held_sender_queue != Some(sender_queue) {
                    self.come_back_to(sender_queue);
                }
                sender_queue.end()
            }
            (Some(rest), Some(_) | None) => rest.clone(),
        };
        last_sender_queue.is_some()
    }

    /// Forgets what it has read, except for the first `kept` messages, and begins a new scan.
    pub(crate) fn restart(&mut self, kept: usize) {
        self.page.truncate(kept);
        self.position = inbox_rows().start;
    }

    pub(crate) fn first_mut(&mut self) -> &mut CallRow {
        &mut self.page.front_mut().expect("the inbox has a message").1
    }

    /// Leaves the rest of `sender_queue` to the next scan.
    fn come_back_to(&mut self, sender_queue: SenderQueue<'_>) {
        // The rest waits for all of these, even if their sender's clock has gone back.
        let read = self.page.iter().filter(|(row, _)| SenderQueue::of(row) == sender_queue);
        self.leave(read.map(|(_, message)| message.created).max().unwrap_or_default());
        let fills_page =
            self.page.front().is_some_and(|(row, _)| SenderQueue::of(row) == sender_queue);
        if fills_page && self.cursors.len() < self.cursors_max {
            self.cursors.get_or_insert_with(sender_queue.start(), || sender_queue.start());
        }
    }

    /// Returns the next message that may run, with the key of its row.
    pub(crate) fn first(&self) -> Option<&(Blob, CallRow)> {
        self.page.front()
    }

    /// Returns how many messages it has read, and not handled yet.
    pub(crate) fn loaded(&self) -> usize {
        self.page.len()
    }

    pub(crate) fn page_began(&self) -> Time {
        self.page_began
    }

    pub(crate) fn add_work(&mut self, time: Duration) {
        self.page_work = self.page_work.saturating_add(time);
    }

    /// Takes the first message. The next commit must remove its row.
    pub(crate) fn pop_handled(&mut self) -> (Blob, CallRow) {
        let (row, message) = self.page.pop_front().expect("a message has run");
        // The read may have left out the messages behind this one.
        if message.stage != Stage::Waiting || 0 < message.crashes.count() {
            self.leave(message.created);
        }
        if !self.cursors.is_empty()
            && let Some(cursor) = self.cursors.get_mut(&SenderQueue::of(&row).start())
        {
            *cursor = [&row, &[0][..]].concat().into();
        }
        (row, message)
    }

    /// Takes the first message, which stays in the store. The later ones of its sender queue must
    /// wait.
    pub(crate) fn pop_failed(&mut self) -> (Blob, CallRow) {
        let (row, message) = self.page.pop_front().expect("a message has failed");
        self.page.retain(|(other, _)| SenderQueue::of(other) != SenderQueue::of(&row));
        (row, message)
    }

    /// Like [`Self::pop_failed`], for a message that could run, so later timers must wait for it.
    pub(crate) fn defer(&mut self) {
        let (_, message) = self.pop_failed();
        self.leave(message.created);
        self.deferred = self.deferred.min(message.created);
    }

    /// Ends the page, and returns how many bytes that frees.
    ///
    /// This also adapts the size of the next page. The limit drops to a quarter if the turns took
    /// longer than `PAGE_TIME`, and doubles if a mostly full page took less than half of that time.
    pub(crate) fn end_page(&mut self) -> usize {
        let took = mem::take(&mut self.page_work);
        if PAGE_TIME < took {
            self.limit = LIMIT_MIN.max(self.limit / 4).min(self.limit_max);
        } else if self.limit / 2 < self.page_length && took < PAGE_TIME / 2 {
            self.limit = self.limit_max.min(self.limit.saturating_mul(2));
        }
        self.page.clear();
        mem::take(&mut self.page_bytes)
    }
}
