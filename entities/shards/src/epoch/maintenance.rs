//! The background work of a shard, which needs no permit and runs no user code: it removes rows
//! that are obsolete, and inspects the calls that are paused, running, or past their deadline.

use alloc::vec::Vec;
use core::slice;

use ordu_core::{Blob, WallTime};

use crate::commits::store_client::ReadPurpose;
use crate::epoch::ShardEpoch;
use crate::epoch::transaction::Draft;
use crate::interface::Shell;
use crate::rows::{DEADLINES, JOBS, Rows, SEND_IDS, with_tag};
use crate::store::{Due, DueQuery, DueRow, Key, RowRange, Shard};
use crate::stored_calls::queue::Queue;
use crate::stored_calls::scanner::Scanner;
use crate::stored_calls::view::CallRole;
use crate::turns::context::Context;
use crate::turns::waiting_requests::Content;

/// Finds the rows that need maintenance, and limits how many are handled at once.
pub(super) struct Maintenance {
    /// The rows that have a time for it.
    timed: Scanner,
    /// The calls that are paused or running, which are read again after certain events.
    watched: Scanner,
    in_progress: usize,
}

impl Maintenance {
    pub(super) fn new(page_rows: usize) -> Self {
        Self {
            timed: Scanner::new(Queue::Maintenance, page_rows),
            watched: Scanner::new(Queue::Watched, page_rows),
            in_progress: 0,
        }
    }

    /// Returns the pages that the shard must read now.
    pub(super) fn poll_queries(
        &mut self,
        now: WallTime,
        shard: &Shard,
    ) -> [(Queue, Option<DueQuery>); 2] {
        [
            (Queue::Maintenance, self.timed.poll_query(now, shard)),
            (Queue::Watched, self.watched.poll_query(now, shard)),
        ]
    }

    pub(super) fn handle_page(&mut self, queue: Queue, page: Vec<DueRow>, shard: &Shard) {
        let scanner = if queue == Queue::Watched { &mut self.watched } else { &mut self.timed };
        scanner.handle_page(page, shard);
    }

    /// Notes when a row needs maintenance next.
    pub(super) fn set(&mut self, key: &Key, row: &Blob, due: Option<Due>) {
        self.timed.set(key, row, due);
    }

    pub(super) fn next_due(&self) -> Option<WallTime> {
        self.timed.next_due()
    }

    pub(super) fn rescan(&mut self, at: WallTime) {
        self.timed.rescan(at);
        self.watched.rescan(at);
    }

    pub(super) fn rescan_watched(&mut self) {
        self.watched.rescan(WallTime::default());
    }

    fn pop_due(&mut self, now: WallTime, limit: usize) -> Option<DueRow> {
        if limit <= self.in_progress {
            return None;
        }
        self.watched.pop_due(now).or_else(|| self.timed.pop_due(now))
    }
}

impl<S: Shell> ShardEpoch<S> {
    /// Takes the due rows that need no permit, as far as the shard has capacity for them.
    pub(super) fn begin_maintenance(&mut self, cx: &mut Context<'_, S>) {
        while let Some(DueRow { key, mut row, .. }) =
            self.maintenance.pop_due(cx.wall, cx.config.bounds.read_ahead)
        {
            if row.first() == Some(&DEADLINES) {
                row = with_tag(JOBS, &row);
            }
            if *row == [SEND_IDS] || CallRole::of(&row).is_some() {
                self.maintenance.in_progress += 1;
                self.pin(cx, &key, slice::from_ref(&row));
                self.enqueue_row_work(cx, &key, Content::Inspection(row));
            } else if !self.activations.get(&key).is_some_and(|entity| entity.is_cleaning()) {
                self.maintenance.in_progress += 1;
                self.enqueue(cx, &key, cx.now, Content::Cleanup);
            }
        }
    }

    pub(super) fn inspect(&mut self, cx: &mut Context<'_, S>, key: &Key, row: &Blob) {
        self.maintenance.in_progress -= 1;
        let mut transaction = self.transaction(cx, key);
        let (listed_row, later) = if **row == [SEND_IDS] {
            (row.clone(), transaction.expire_send_ids())
        } else {
            (with_tag(DEADLINES, row), transaction.inspect(row))
        };
        transaction.stage();
        match later {
            Ok(None) => (),
            Ok(later) => self.maintenance.set(key, &listed_row, later),
            Err(_) => self.rescan_later(cx),
        }
    }

    /// Begins a step of the cleanup. The entity runs turns while the step reads its page.
    pub(super) fn begin_cleanup(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        let Some(record) = self.activations[key].sound_record() else {
            self.rescan_later(cx);
            return self.end_maintenance(key);
        };
        if record.due().is_none_or(|due| cx.wall < due.at) {
            self.maintenance.set(key, &Blob::default(), record.due());
            return self.end_maintenance(key);
        }
        if record.cleanup().due().is_none() {
            self.remove_record(cx, key, Draft::default());
            return self.end_maintenance(key);
        }
        let now = self.clocks(cx);
        let record = self.activation(key).record_mut();
        let current = record.generation();
        let retention = cx.kind.config().idempotency_retention;
        let rows =
            record.cleanup_mut().begin_step(now, current, retention, cx.config.bounds.cleanup_page);
        let first_kept = record.cleanup().first_kept();
        record.calls_mut().forget_replies(first_kept);
        match rows {
            Some(rows) => self.read(cx, key, rows, ReadPurpose::Cleanup),
            None => self.end_cleanup(cx, key, Draft::default()),
        }
    }

    pub(super) fn handle_cleanup_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        range: &RowRange,
        rows: Rows,
    ) {
        let now = self.clocks(cx);
        let writes = self.activation(key).record_mut().cleanup_mut().handle_rows(now, range, rows);
        let mut transaction = self.transaction(cx, key);
        for (row, content) in writes {
            transaction.write(row, content);
        }
        let draft = transaction.draft;
        self.end_cleanup(cx, key, draft);
    }

    /// Ends a cleanup step. The next step is only scheduled once this one has committed, so the
    /// cleanup cannot outpace the store.
    fn end_cleanup(&mut self, cx: &mut Context<'_, S>, key: &Key, draft: Draft<S>) {
        let now = self.clocks(cx);
        self.activation(key).record_mut().cleanup_mut().end_step(now);
        self.write_record(cx, key, draft);
        self.end_maintenance(key);
    }

    fn end_maintenance(&mut self, key: &Key) {
        self.activation(key).set_cleaning(false);
        self.maintenance.in_progress -= 1;
    }
}
