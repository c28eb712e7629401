//! The background removal of rows that an entity no longer needs.
//!
//! Dropping a map with a million entries is too much for one commit, so the entity's record stores
//! what is left to remove and when the next step is due. Any later owner can continue from there,
//! without running the entity's code. Each step reads one page of rows, and commits their removal
//! together with the updated record.
//!
//! The steps remove garbage, expired idempotency keys, and the replies of deleted entities. A
//! step writes the record, so it waits in the mailbox like a turn.

use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::{Blob, WallTime};
use serde::{Deserialize, Serialize};

use crate::calls::idempotency::KeyedCall;
use crate::rows::{EntityGeneration, Rows, idempotency_rows};
use crate::store::{Row, RowRange, Selection};

/// How long a deleted entity keeps its replies, so that calls which are still being retried get
/// them.
const REPLY_GRACE: Duration = Duration::from_secs(60);

/// The current time on the wall clock and on the shard clock.
#[derive(Clone, Copy)]
pub(crate) struct Clocks {
    pub(crate) wall: WallTime,
    pub(crate) shard: WallTime,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RowCleanup {
    /// When the next step is due by the wall clock. It only tells the owner when to look.
    due: Option<WallTime>,
    /// The rows of collections that no turn can reach any more, in the order of their removal.
    garbage: Vec<RowRange>,
    /// Whether the last step scanned idempotency keys. Steps alternate between scanning keys and
    /// removing garbage, so that neither starves the other.
    has_scanned_last: bool,
    /// `None` if the entity has no row of an idempotency key.
    keys: Option<KeptKeys>,
    /// The oldest generation whose replies are kept.
    first_kept: EntityGeneration,
    /// When `first_kept` advances next, and to which generation.
    next_mark: Option<(WallTime, EntityGeneration)>,
}

/// Tracks the expiry of an entity's idempotency keys. They are not indexed by time, so a scan
/// visits all of them twice per retention period.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct KeptKeys {
    /// This time and the next are measured on the shard clock.
    last_expiry: WallTime,
    next_scan: WallTime,
    scan: Option<Scan>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Scan {
    /// When the scan began, on the shard clock. It removes every key that had expired by then.
    began: WallTime,
    rest: RowRange,
}

impl RowCleanup {
    pub(crate) fn due(&self) -> Option<WallTime> {
        self.due
    }

    pub(crate) fn has_keys(&self) -> bool {
        self.keys.is_some()
    }

    pub(crate) fn garbage_ranges(&self) -> usize {
        self.garbage.len()
    }

    pub(crate) fn first_kept(&self) -> EntityGeneration {
        self.first_kept
    }

    pub(crate) fn add_garbage(&mut self, wall: WallTime, range: RowRange) {
        match self.garbage.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            Some(_) | None => self.garbage.push(range),
        }
        self.be_due_by(wall);
    }

    pub(crate) fn add_key(&mut self, now: Clocks, expiry: WallTime) {
        if let Some(keys) = &mut self.keys {
            keys.last_expiry = keys.last_expiry.max(expiry);
            return;
        }
        self.keys = Some(KeptKeys { last_expiry: expiry, next_scan: expiry, scan: None });
        self.be_due_by(now.wall.saturating_add(expiry.since(now.shard)));
    }

    /// Records that the generations before `current` are deleted.
    pub(crate) fn add_deletion(&mut self, wall: WallTime, current: EntityGeneration) {
        let at = wall.saturating_add(REPLY_GRACE);
        self.next_mark.get_or_insert((at, current));
        self.be_due_by(at);
    }

    /// Begins a step, and returns the rows that it must read before it [ends](Self::end_step).
    pub(crate) fn begin_step(
        &mut self,
        now: Clocks,
        current: EntityGeneration,
        retention: Duration,
        limit: usize,
    ) -> Option<Selection> {
        if let Some((_, mark)) = self.next_mark.take_if(|(at, _)| *at <= now.wall) {
            self.first_kept = mark;
            if mark < current {
                self.add_deletion(now.wall, current);
            }
            if let Some(keys) = &mut self.keys {
                keys.next_scan = now.shard;
            }
        }
        if let Some(keys) = &mut self.keys
            && keys.scan.is_none()
            && keys.next_scan <= now.shard
        {
            keys.scan = Some(Scan { began: now.shard, rest: idempotency_rows() });
            keys.next_scan = now.shard.saturating_add(retention / 2);
        }
        let keys = self.scan().map(|scan| &scan.rest);
        let garbage = self.garbage.first();
        let range =
            if self.has_scanned_last { garbage.or(keys) } else { keys.or(garbage) }?.clone();
        Some(Selection::Range { range, is_reversed: false, limit })
    }

    /// Takes what the step has read of `range`, and returns its writes.
    pub(crate) fn handle_rows(
        &mut self,
        now: Clocks,
        range: &RowRange,
        rows: Rows,
    ) -> Vec<(Blob, Option<Row>)> {
        self.has_scanned_last = idempotency_rows().contains(&range.start);
        if self.has_scanned_last {
            return self.handle_keys(now, rows);
        }
        let first = self.garbage.first_mut().expect("a step has read this range");
        assert_eq!(first.start, range.start, "an entity runs one step at a time");
        // A turn may have extended the range while the page was being read.
        first.start = rows.rest.map_or(range.end.clone(), |rest| rest.start);
        if first.is_empty() {
            self.garbage.remove(0);
        }
        rows.found.into_iter().map(|(row, _)| (row, None)).collect()
    }

    fn handle_keys(&mut self, now: Clocks, rows: Rows) -> Vec<(Blob, Option<Row>)> {
        let keys = self.keys.as_mut().expect("a scan runs");
        let mut writes = Vec::new();
        for (row, bytes) in rows.found {
            // A row that does not decode stays until all keys have expired.
            let call = KeyedCall::decode(&bytes).ok();
            if call.as_ref().map_or(keys.last_expiry, KeyedCall::expiry) <= now.shard {
                writes.push((row, None));
            } else if let Some(rest) = call.and_then(|call| call.without_old_data(self.first_kept))
            {
                writes.push((row, Some(rest)));
            }
        }
        // Moving the shard resets its clock to the last saved value, so later pages may keep keys
        // that had expired when the scan began. Use the earlier of the two times.
        let began = keys.scan.take().expect("a scan runs").began.min(now.shard);
        match rows.rest {
            Some(rest) => keys.scan = Some(Scan { began, rest }),
            None if keys.last_expiry <= began => self.keys = None,
            None => keys.next_scan = keys.next_scan.min(keys.last_expiry),
        }
        writes
    }

    /// Plans the next step.
    pub(crate) fn end_step(&mut self, now: Clocks) {
        let is_busy = self.scan().is_some() || !self.garbage.is_empty();
        let until_scan = self.keys.as_ref().map(|keys| keys.next_scan.since(now.shard));
        let times = [
            is_busy.then_some(now.wall),
            until_scan.map(|wait| now.wall.saturating_add(wait)),
            self.next_mark.map(|(at, _)| at),
        ];
        self.due = times.into_iter().flatten().min();
    }

    fn scan(&self) -> Option<&Scan> {
        self.keys.as_ref()?.scan.as_ref()
    }

    pub(crate) fn be_due_by(&mut self, at: WallTime) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}
