//! Reads records and rows from the store, and passes each result to the work that waits for it.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use ordu_core::Blob;

use crate::commits::store_client::{PendingRead, ReadPurpose};
use crate::epoch::{OwnRecord, ShardEpoch};
use crate::interface::event::EventKind;
use crate::interface::{Output, Shell, TurnId};
use crate::records::entity_record::EntityRecord;
use crate::rows::{Rows, idempotency_rows};
use crate::store::{Key, Read, RowRange, Selection};
use crate::stored_calls::row::CallRow;
use crate::stored_calls::view::CallView;
use crate::turns::context::Context;
use crate::turns::waiting_requests::{Content, REQUEST_BYTES};

impl<S: Shell> ShardEpoch<S> {
    /// Returns whether a pinned row is known. Otherwise makes sure that it is being read.
    pub(super) fn load_row(&mut self, cx: &mut Context<'_, S>, key: &Key, row: &Blob) -> bool {
        if self.pinned.is_known(key, row) {
            return true;
        }
        if self.pinned.is_unread(key, row) && self.is_open() && self.own.is_read() {
            let selection = Selection::One(row.clone());
            if let Some((_, bytes)) = self.commits.unconfirmed(key, &selection).pop() {
                self.pinned.set(key, row, bytes.as_ref());
                return true;
            }
            let sequence_number = cx.sequencer.next();
            self.pinned.begin_read(key, row, sequence_number);
            self.read(cx, key, selection, ReadPurpose::Pinned(sequence_number));
        }
        false
    }

    pub(super) fn load_rows(&mut self, cx: &mut Context<'_, S>, key: &Key, rows: &[Blob]) -> bool {
        rows.iter().filter(|row| !self.load_row(cx, key, row)).count() == 0
    }

    /// Pins rows, and begins to read them.
    pub(super) fn pin(&mut self, cx: &mut Context<'_, S>, key: &Key, rows: &[Blob]) {
        for row in rows {
            self.pinned.pin(key, row);
            self.load_row(cx, key, row);
        }
    }

    pub(super) fn unpin(&mut self, key: &Key, rows: &[Blob]) {
        for row in rows {
            self.pinned.unpin(key, row);
        }
    }

    pub(super) fn load(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        self.read(cx, key, Selection::One(Blob::default()), ReadPurpose::Activation);
    }

    /// Reads rows with all staged writes applied. If a single row is requested and has a staged
    /// write, the store is skipped and the result is handled before this method returns.
    pub(super) fn read(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        rows: Selection,
        reader: ReadPurpose,
    ) {
        assert!(self.is_open(), "rule 1: a read follows the open");
        let unconfirmed = match reader {
            ReadPurpose::Shard | ReadPurpose::Activation | ReadPurpose::Pinned(_) => Vec::new(),
            ReadPurpose::Deletion(_)
            | ReadPurpose::Turn { .. }
            | ReadPurpose::Subscriber(_)
            | ReadPurpose::Cleanup
            | ReadPurpose::Inbox
            | ReadPurpose::Timers(_)
            | ReadPurpose::Steps(_) => self.commits.unconfirmed(key, &rows),
        };
        let is_known = matches!(rows, Selection::One(_)) && !unconfirmed.is_empty();
        let read = Read { shard: self.shard.clone(), key: key.clone(), rows };
        let query = PendingRead { read, reader, unconfirmed, after: self.last };
        if is_known {
            let sequence_number = cx.sequencer.next();
            self.handle_rows(cx, query, sequence_number, Vec::new());
        } else {
            cx.store.read(cx.now, self.id, query);
        }
    }

    pub(crate) fn handle_read(
        &mut self,
        cx: &mut Context<'_, S>,
        turn: TurnId,
        number: u64,
        rows: Selection,
    ) {
        if let Some(key) = self.running.get(&turn).map(|running| running.key.clone()) {
            self.read(cx, &key, rows, ReadPurpose::Turn { turn, number });
        }
    }

    pub(crate) fn waits_for(&self, query: &PendingRead) -> bool {
        let key = &query.read.key;
        match query.reader {
            ReadPurpose::Shard | ReadPurpose::Cleanup | ReadPurpose::Inbox => true,
            ReadPurpose::Activation => {
                self.activations.get(key).is_some_and(|entity| entity.is_loading())
            }
            ReadPurpose::Pinned(sequence_number) => {
                let Selection::One(row) = &query.read.rows else { return false };
                self.pinned.awaits(key, row, sequence_number)
            }
            ReadPurpose::Deletion(sequence_number) => self.deletions.contains(key, sequence_number),
            ReadPurpose::Timers(lookup) => self.timer_read(key) == Some(lookup),
            ReadPurpose::Steps(lookup) => self.step_reads.waits_for(key, lookup),
            ReadPurpose::Turn { turn, .. } => self.is_running(turn),
            ReadPurpose::Subscriber(turn) => self.feeds.is_reading(turn),
        }
    }

    /// Takes what the store has `found` for the read with `sequence_number`.
    pub(super) fn handle_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        query: PendingRead,
        sequence_number: u64,
        found: Vec<(Blob, Blob)>,
    ) {
        if !self.waits_for(&query) {
            return;
        }
        let PendingRead { read: Read { key, rows: selection, .. }, reader, unconfirmed, .. } =
            query;
        let rows = Rows::from_page(&selection, found).after(&selection, unconfirmed);
        let only = |mut rows: Rows| rows.found.pop().map(|(_, bytes)| bytes);
        match reader {
            ReadPurpose::Shard => self.handle_own_record(cx, only(rows)),
            ReadPurpose::Activation => self.handle_record(cx, &key, sequence_number, only(rows)),
            ReadPurpose::Pinned(_) => {
                let Selection::One(row) = selection else { panic!("a pinned row is one row") };
                self.handle_pinned_row(cx, &key, &row, only(rows));
            }
            ReadPurpose::Deletion(_) => self.handle_last_messages(cx, &key, rows),
            ReadPurpose::Timers(lookup) => self.handle_timer_rows(cx, &key, lookup, rows),
            ReadPurpose::Steps(lookup) => self.handle_step_rows(cx, &key, lookup, rows),
            ReadPurpose::Turn { turn, number } => {
                cx.outputs.push(Output::Rows { turn, number, rows })
            }
            ReadPurpose::Subscriber(turn) => {
                let reply = self.feeds.handle_rows(turn, rows.found);
                self.commits.hold(reply.expect("the subscriber waits"));
            }
            ReadPurpose::Cleanup => {
                let Selection::Range { range, .. } = selection else {
                    panic!("a cleanup reads a range");
                };
                self.enqueue(cx, &key, cx.now, Content::CleanupPage(Box::new((range, rows))));
            }
            ReadPurpose::Inbox => {
                let Selection::Range { range, .. } = selection else {
                    panic!("an inbox reads a range")
                };
                self.handle_inbox_rows(cx, &key, &range, &rows);
            }
        }
    }

    fn handle_record(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        sequence_number: u64,
        bytes: Option<Blob>,
    ) {
        if !self.activation(key).accepts_read(sequence_number) {
            return;
        }
        let record = match (&self.own, &bytes) {
            (OwnRecord::Known(own), None) => Ok(own.empty_record()),
            (OwnRecord::Known(_), Some(bytes)) => {
                EntityRecord::decode(bytes).map_err(|reason| format!("its record: {reason}"))
            }
            (OwnRecord::Damaged(reason), _) => Err(reason.clone()),
            // The entity's record is read again after the shard's record.
            (OwnRecord::Unread | OwnRecord::Reading, _) => return,
        };
        match &record {
            Ok(record) => self.largest.note(key, record.size()),
            Err(reason) => self.report(cx, Some(key), EventKind::RecordDamaged(reason.clone())),
        }
        self.activation(key).load(sequence_number, record, bytes.map_or(0, |bytes| bytes.len()));
        self.advance(cx, key);
    }

    pub(super) fn handle_inbox_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        range: &RowRange,
        rows: &Rows,
    ) {
        let entity = self.name_of(key);
        let inspect = |row: &Blob, bytes: &Blob, message: Option<&CallRow>| match message {
            Some(message) => self.stuck.update(&entity, row, message),
            None => self.stuck.insert(CallView::decode(entity.clone(), row.clone(), bytes)),
        };
        self.inboxes.handle_rows(key, (cx.now, cx.wall), (range, rows), cx.inbox_bytes, inspect);
        if self.inboxes.first(key).is_some() {
            let sequence_number = cx.sequencer.next();
            self.activate(cx, key, sequence_number);
        }
        self.advance(cx, key);
    }

    pub(super) fn handle_pinned_row(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        row: &Blob,
        bytes: Option<Blob>,
    ) {
        let is_large_reply = bytes.as_ref().is_some_and(|bytes| REQUEST_BYTES < bytes.len())
            && idempotency_rows().contains(row);
        let next = [self.mailboxes.first(key), self.row_work.first(key)];
        // The mailbox memory budget does not cover large replies. Drop this one for now, and read
        // it again when its request reaches the front of the queue.
        if is_large_reply && !next.iter().flatten().any(|mail| mail.content.rows().contains(row)) {
            return self.pinned.forget(key, row);
        }
        self.pinned.set(key, row, bytes.as_ref());
        self.resume_finishing(cx, key);
        self.advance(cx, key);
    }
}
