//! Orders the timers of an entity with its messages.
//!
//! **A timer runs after the messages that came before its due time, and before the later ones.** So
//! an order that was paid in time does not expire, however long both calls had to wait. A message
//! comes when its row is created, by its sender's clock, but counts only once it is committed. A
//! call that fails or is paused holds back nothing but the later messages of its sender, and a
//! timer that is retried takes its place by the time of the retry. While a call waits for a
//! probation (`stored_calls/suspects.rs`), all timers and messages of its entity wait.
//!
//! Timers and messages are in different queues of the store, so each must look for the other:
//!
//! * **A due timer** waits for a scan of its inbox. That scan runs the earlier messages, and leaves
//!   the others in the store. One scan clears all timers that were due when it began. The shard's
//!   regular poll counts as a scan of all the inboxes that it has found empty, so a backlog of
//!   timers costs no further reads.
//! * **A message** looks among the due timers in memory, which costs no read. Only if the scanner
//!   has fallen behind does it read the timers of its entity. It could wait for the scanner
//!   instead, but then a burst of timers would delay the messages of all other entities.
//!
//! The two cannot wait for each other in a cycle: the first timer waits only for messages that do
//! not wait for it, and a waiting message holds neither memory nor the place of an active inbox.

use ordu_core::WallTime;

use crate::commits::store_client::ReadPurpose;
use crate::epoch::ShardEpoch;
use crate::epoch::commands::Plan;
use crate::interface::Shell;
use crate::rows::{Rows, TIMERS};
use crate::store::{DueRow, Key, RowRange, Selection};
use crate::stored_calls::due_timers::InboxRequest;
use crate::stored_calls::inbox_scheduler::TimerLookup;
use crate::stored_calls::queue::Queue;
use crate::stored_calls::row::{CallRow, RoleData, Stage};
use crate::turns::context::Context;

impl<S: Shell> ShardEpoch<S> {
    /// Begins the reads of inboxes, and passes the news between them and the due timers.
    pub(super) fn read_inboxes(&mut self, cx: &mut Context<'_, S>) {
        loop {
            while let Some((key, cleared)) = self.inboxes.poll_scan() {
                self.due_timers.handle_scan(cx.wall, key, cleared);
            }
            while let Some((key, request)) = self.due_timers.poll_inbox_request() {
                match request {
                    InboxRequest::Scan(due) => self.inboxes.scan_for_timer(&key, due),
                    InboxRequest::Resume => self.inboxes.hint(&key),
                }
            }
            while let Some((key, rows)) = self
                .inboxes
                .poll_read(cx.wall, |key| self.own.is_paused(key) || self.suspects.is_on_hold(key))
            {
                self.read(cx, &key, rows, ReadPurpose::Inbox);
            }
            // The scan of a paused entity ends without a read.
            if !self.inboxes.has_ended_scans() {
                return;
            }
        }
    }

    /// Returns whether the first message of an entity, which `came` at that time, cannot run yet.
    /// It has then been deferred, or waits for a read of the entity's timers.
    pub(super) fn yield_to_timers(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        came: WallTime,
    ) -> bool {
        // The sender's clock can be ahead, and no message waits for a timer that is not due.
        let came = came.min(cx.wall);
        if !self.due_timers.has_timer_by(key, came) {
            let record = self.activations[key].record();
            let may_have_timer = record.used().timers
                && (!self.timers.has_handed_out(key, came)
                    || self.due_timers.has_skipped_by(key, came));
            if !may_have_timer {
                return false;
            }
            let Some(lookup) = self.inboxes.timer_lookup(key) else {
                let timers = record.generation().rows_with(TIMERS);
                let lookup = cx.sequencer.next();
                *self.inboxes.timer_lookup_mut(key) =
                    Some(TimerLookup { reading: Some(lookup), first: None });
                self.read_timers(cx, key, lookup, timers);
                return true;
            };
            let Some(first) = lookup.first.clone().filter(|first| first.due.at <= came) else {
                return false;
            };
            self.due_timers.add_ahead(first);
        }
        self.due_timers.hold_messages(key);
        self.inboxes.defer(key, cx.inbox_bytes);
        true
    }

    /// Makes the messages that are being read wait for the timers of `plan` that are already due.
    /// The scanner learns of these only after the commit.
    pub(super) fn add_overdue_timers(&mut self, cx: &Context<'_, S>, key: &Key, plan: &Plan) {
        if plan.rows.is_empty() || !self.inboxes.is_open(key) {
            return;
        }
        for (row, call) in plan.rows.iter() {
            if let Some(timer @ CallRow { role: RoleData::Timer { .. }, .. }) = call
                && timer.is_ready(cx.wall)
            {
                let due = Queue::Timers.at(timer.ready_at);
                self.due_timers.add_ahead(DueRow { due, key: key.clone(), row: row.clone() });
                *self.inboxes.timer_lookup_mut(key) = None;
            }
        }
    }

    /// Returns the sequence number of the lookup that the messages of an entity wait for.
    pub(super) fn timer_read(&self, key: &Key) -> Option<u64> {
        self.inboxes.timer_lookup(key)?.reading
    }

    fn read_timers(&mut self, cx: &mut Context<'_, S>, key: &Key, lookup: u64, range: RowRange) {
        let limit = cx.config.bounds.inbox_page;
        let rows = Selection::Range { range, is_reversed: false, limit };
        self.read(cx, key, rows, ReadPurpose::Timers(lookup));
    }

    pub(super) fn handle_timer_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        sequence_number: u64,
        rows: Rows,
    ) {
        let found = rows.found.into_iter().filter_map(|(row, bytes)| {
            let timer = CallRow::decode(&row, &bytes).ok()?;
            let due = Queue::Timers.at(timer.ready_at);
            (timer.stage != Stage::Paused).then(|| DueRow { due, key: key.clone(), row })
        });
        let lookup = self.inboxes.timer_lookup_mut(key).as_mut().expect("the inbox waits");
        lookup.first = found.chain(lookup.first.take()).min();
        if let Some(rest) = rows.rest {
            return self.read_timers(cx, key, sequence_number, rest);
        }
        lookup.reading = None;
        self.advance(cx, key);
    }
}
