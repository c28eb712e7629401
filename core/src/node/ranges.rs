//! Keeps all that this node knows to have ended in its own journal.
//!
//! Each node writes the whole of the [`EndedRanges`], and not only its own part. So they need no
//! adoption, and whoever sees that a node has deleted an end record also has the range that
//! replaces it.
//!
//! The journal holds them as a log of pages. The last page is rewritten while it is small. Once the
//! log is twice as long as the ranges themselves, the node replaces it, so an end costs O(1) on
//! average.

use alloc::vec::Vec;
use core::mem;

use crate::node::Node;
use crate::replication::Replication;
use crate::replication::ended_ranges::EndedRanges;
use crate::types::Stamp;
use crate::wire::entry::{DeletionReason, Entry as _, Key, MemberPhase};
use crate::wire::ranges::{RangeList, RangesEntry};

/// The number of ranges from which the next change goes into a new page.
const OPEN_RANGES_MAX: usize = 16;

/// The number of ranges that a log may have in any case.
const LOGGED_RANGES_MIN: usize = 256;

/// A node keeps one range for this many bytes of `max_journal_bytes`, of generations and of writes
/// each. A range takes about 12 bytes, and can be in the log twice.
const JOURNAL_BYTES_PER_RANGE: usize = 128;

#[derive(Debug, Default)]
pub(super) struct RangeLog {
    /// The number of the first page in the journal.
    first: u64,
    /// The number of the page that the next write replaces or adds.
    open: u64,
    /// The number of ranges in the pages before `open`.
    logged: usize,
    /// See [`RangesEntry::exposed`].
    exposed: Stamp,
    /// Whether the journal lacks `exposed`.
    is_outdated: bool,
}

/// The ended generations, and the ended writes.
type Sets<'a> = [&'a mut EndedRanges; 2];

impl RangeLog {
    pub(super) fn exposed(&self) -> Stamp {
        self.exposed
    }

    pub(super) fn expose(&mut self, stamp: Stamp) {
        self.is_outdated |= self.exposed < stamp;
        self.exposed = self.exposed.max(stamp);
    }

    /// Writes what has changed. Keeps at most `max` ranges of each set.
    fn write(&mut self, mut sets: Sets<'_>, max: usize, journal: &mut Replication) {
        let has_news = sets.each_mut().map(|set| set.take_news()).contains(&true);
        if !mem::take(&mut self.is_outdated) && !has_news {
            return;
        }
        let recent: usize = sets.iter().map(|set| set.recent_len()).sum();
        let next = self.put(sets.each_ref().map(|set| set.recent_pages()), journal);
        if recent < OPEN_RANGES_MAX {
            return;
        }
        self.open = next;
        self.logged += recent;
        sets.iter_mut().for_each(|set| set.clear_recent());
        let lengths = sets.each_ref().map(|set| set.len());
        if lengths.iter().any(|length| max < *length) {
            sets.iter_mut().for_each(|set| set.keep_newest(max / 4 * 3));
            self.rewrite(sets, journal);
        } else if LOGGED_RANGES_MIN + 2 * lengths.iter().sum::<usize>() < self.logged {
            self.rewrite(sets, journal);
        }
    }

    /// Replaces all pages.
    fn rewrite(&mut self, mut sets: Sets<'_>, journal: &mut Replication) {
        let replaced = self.first..self.open;
        self.first = self.open;
        self.open = self.put(sets.each_ref().map(|set| set.pages()), journal);
        self.logged = sets.iter().map(|set| set.len()).sum();
        sets.iter_mut().for_each(|set| set.clear_recent());
        for page in replaced {
            journal.delete(&Key::Ranges(page).encode(), DeletionReason::Ended.byte());
        }
    }

    /// Writes at least one page, from the open one on. Returns the number of the page after them.
    fn put(&self, pages: [Vec<RangeList>; 2], journal: &mut Replication) -> u64 {
        let count = pages.iter().map(Vec::len).fold(1, usize::max) as u64;
        let next = self.open.saturating_add(count);
        let [mut generations, mut writes] = pages.map(Vec::into_iter);
        for page in self.open..next {
            let entry = RangesEntry {
                generations: generations.next().unwrap_or_default(),
                writes: writes.next().unwrap_or_default(),
                exposed: self.exposed,
            };
            journal.put(Key::Ranges(page).encode(), entry.encode());
        }
        next
    }
}

impl Node {
    /// Adds a page of a peer's journal to this node's ranges.
    pub(super) fn merge_ranges(&mut self, entry: &RangesEntry) {
        self.children.ended_mut().merge(&entry.generations);
        self.shared_entries.merge_ended(&entry.writes);
        self.range_log.expose(entry.exposed);
    }

    pub(super) fn write_ranges(&mut self) {
        // Peers store nothing after the entry that says `Left`. Between two incarnations, the
        // journal already belongs to the next one.
        let has_left = self.announcement.presence() == MemberPhase::Left;
        if self.me.is_some() && !has_left && self.next_incarnation.is_none() {
            let sets = [&mut self.children.ended_mut().ranges, self.shared_entries.ended_mut()];
            let max = self.config.journal_limit() / JOURNAL_BYTES_PER_RANGE;
            self.range_log.write(sets, max, &mut self.replication);
        }
    }

    /// Writes all ranges to the empty journal of a new incarnation.
    pub(super) fn begin_range_log(&mut self) {
        self.range_log = RangeLog { exposed: self.range_log.exposed, ..RangeLog::default() };
        let sets = [&mut self.children.ended_mut().ranges, self.shared_entries.ended_mut()];
        if sets.iter().any(|set| 0 < set.len()) || self.range_log.exposed != Stamp::default() {
            self.range_log.rewrite(sets, &mut self.replication);
        }
    }
}
