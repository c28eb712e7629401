//! Deletes an entity for a caller.
//!
//! The messages that other senders have already stored must run first, or they would create the
//! entity again. So a deletion scans the inbox backwards, and waits for the last message of each
//! sender. Only then does it join the mailbox.

use alloc::format;
use alloc::vec::Vec;

use ordu_core::Blob;

use crate::calls::error::NotRunCause;
use crate::calls::protocol::{EntityCallId, Response};
use crate::commits::store_client::ReadPurpose;
use crate::epoch::ShardEpoch;
use crate::epoch::transaction::Draft;
use crate::interface::Shell;
use crate::interface::event::EventKind;
use crate::rows::Rows;
use crate::store::{Key, RowRange, Selection};
use crate::stored_calls::message::{SenderQueue, inbox_rows};
use crate::stored_calls::row::CallRow;
use crate::stored_calls::view::CallView;
use crate::turns::context::Context;
use crate::turns::gate::Waiter;
use crate::turns::waiting_requests::{Content, Drain, Mail, Queued};

/// The reply that the dedup table keeps for the deletion of an entity that existed.
pub(super) const EXISTED: &[u8] = &[1];

impl<S: Shell> ShardEpoch<S> {
    /// Lets the deletions of an entity join its mailbox, once the earlier messages have run.
    pub(super) fn advance_deletions(&mut self, cx: &mut Context<'_, S>, key: &Key) {
        while let Some(&Mail { sequence_number, since, .. }) = self.deletions.first(key)
            && self.own.is_read()
            && self.refusal().is_none()
        {
            match self.deletion(key).drain.clone() {
                Drain::Reading => return,
                Drain::Before(end) => {
                    self.deletion(key).drain = Drain::Reading;
                    let range = RowRange { end, ..inbox_rows() };
                    let rows = Selection::Range {
                        range,
                        is_reversed: true,
                        limit: cx.config.bounds.inbox_page,
                    };
                    self.read(cx, key, rows, ReadPurpose::Deletion(sequence_number));
                }
                Drain::Awaiting(message) if !self.load_row(cx, key, &message) => return,
                Drain::Awaiting(message) if self.pinned.get(key, &message).is_none() => {
                    let deletion = self.deletion(key);
                    deletion.rows.pop();
                    deletion.drain = Drain::Before(SenderQueue::of(&message).start());
                    self.pinned.unpin(key, &message);
                }
                Drain::Awaiting(message) => {
                    if !self.own.is_paused(key) && self.stuck.blocker_of(key, &message).is_none() {
                        return;
                    }
                    let response = self.blocked_deletion(key, &message);
                    if let Some(Content::Request(queued)) =
                        self.deletions.remove(cx.budget, key, sequence_number)
                    {
                        self.unpin(key, &queued.rows);
                        cx.outputs.respond(queued.arrival.caller, response);
                    }
                }
                Drain::Done => {
                    let deletion =
                        self.deletions.remove(cx.budget, key, sequence_number).expect("it waits");
                    self.enqueue(cx, key, since, deletion);
                }
            }
        }
    }

    /// Handles a page of the backward inbox scan, in which an entity's first pending deletion looks
    /// for the next message that it must wait for.
    pub(super) fn handle_last_messages(&mut self, cx: &mut Context<'_, S>, key: &Key, rows: Rows) {
        let own = Some(self.name_of(key));
        let mut drain = rows.rest.map_or(Drain::Done, |rest| Drain::Before(rest.end));
        for (row, bytes) in rows.found {
            // The deletion drops the entity's messages to itself, and replies to it.
            match CallRow::decode(&row, &bytes).as_ref().map(CallRow::envelope) {
                Ok(envelope) if envelope.sender == own => {
                    if let Drain::Before(end) = &mut drain {
                        *end = SenderQueue::of(&row).start().min(end.clone());
                    }
                    continue;
                }
                Ok(envelope) if envelope.generation.is_some() => continue,
                Ok(_) | Err(_) => {
                    self.pinned.pin(key, &row);
                    self.deletion(key).rows.push(row.clone());
                    self.inboxes.hint(key);
                    drain = Drain::Awaiting(row);
                }
            }
            break;
        }
        self.deletion(key).drain = drain;
        self.advance_deletions(cx, key);
    }

    fn deletion(&mut self, key: &Key) -> &mut Queued<S> {
        self.deletions.first_request(key).expect("a deletion waits")
    }

    /// Tells the caller of a deletion which message keeps `awaited` from running.
    pub(super) fn blocked_deletion(&self, key: &Key, awaited: &Blob) -> Response {
        let itself = || {
            let bytes =
                self.pinned.is_known(key, awaited).then(|| self.pinned.get(key, awaited))??;
            Some(CallView::decode(self.name_of(key), awaited.clone(), bytes))
        };
        let Some(blocker) = self.stuck.blocker_of(key, awaited).cloned().or_else(itself) else {
            return Response::TooLate;
        };
        let reason =
            if self.own.is_paused(key) { "an operator has paused it" } else { blocker.reason() };
        Response::NotRun(NotRunCause::DeletionBlocked {
            id: blocker.id_text(),
            reason: format!("{blocker}: {reason}"),
        })
    }

    pub(super) fn delete(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        call: EntityCallId,
        waiter: Waiter<S>,
    ) {
        let entity = self.activation(key);
        cx.outputs.drop_value(entity.take_value());
        let record = entity.record_mut();
        let generation = record.generation();
        let existed = record.delete(cx.wall);
        let reply = if existed { Blob::from(EXISTED) } else { Blob::default() };
        record.calls_mut().insert(cx.wall, call, generation, Some(reply), &cx.config.bounds);
        record.plan_reply_removal(cx.wall);
        let life = record.life();
        let sequence = self.write_record(cx, key, Draft::default());
        if let Some(closing) = self.feeds.stage(key, life, Vec::new()) {
            self.commits.hold(closing);
        }
        let epoch = self.epoch();
        self.report_step(cx, Some(key), EventKind::DeletionStaged { call, epoch, sequence });
        self.answer(cx, key, waiter, Response::Exists(existed));
    }
}
