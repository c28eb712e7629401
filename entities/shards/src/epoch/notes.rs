//! Posts [notes](crate::Note), and appends them to the history of their entity.

use alloc::boxed::Box;
use alloc::vec;

use ordu_core::Blob;

use crate::epoch::ShardEpoch;
use crate::epoch::transaction::Transaction;
use crate::interface::Shell;
use crate::rows::{EntityGeneration, RowChanges};
use crate::store::{Key, Row};
use crate::stored_calls::call::EncodedCall;
use crate::stored_calls::message::{Exchange, MessageHeader};
use crate::stored_calls::note::{Note, NotedEvent};
use crate::stored_calls::row::CallRow;
use crate::turns::context::Context;

impl<S: Shell> Transaction<'_, '_, S> {
    /// Tells the history of this `generation` what has happened to `call`. The note of a `job` goes
    /// into the job's queue, ahead of its outcome.
    pub(super) fn post_note(
        &mut self,
        (generation, job): (Option<EntityGeneration>, Option<&[u8]>),
        call: &CallRow,
        event: NotedEvent,
    ) {
        let note = Note { time: self.cx.wall, method: call.call.method.clone(), event };
        let envelope =
            MessageHeader { exchange: Exchange::Note(Box::new(note)), ..self.envelope(generation) };
        self.post_from(
            job,
            self.entity.clone(),
            call.identity.derive("note"),
            EncodedCall { method: "a note for the history".into(), ..EncodedCall::default() },
            envelope,
        );
    }

    /// Writes entries of collections.
    pub(super) fn write_entries(&mut self, changes: RowChanges) {
        for (row, bytes) in changes.writes {
            self.write(row, bytes.map(Row::plain));
        }
    }
}

impl<S: Shell> ShardEpoch<S> {
    /// Handles the first message of an entity, which is `note`. Returns `false` while the steps of
    /// its job are being read.
    pub(super) fn deliver_note(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        (row, message): (Blob, CallRow),
        note: &Note,
    ) -> bool {
        let Some(steps) = self.steps_for_message(cx, key, &row, &message) else { return false };
        // A damaged step must not keep the outcome of its job from the entity.
        let entry = S::encode_note(note, &steps.unwrap_or_default());
        let limit = cx.kind.config().history_entries;
        let rows = self.activation(key).record_mut().append_history(cx.wall, vec![entry], limit);
        let (row, message) = self.inboxes.pop(key, true, cx.inbox_bytes);
        let mut transaction = self.transaction(cx, key);
        transaction.write_entries(rows);
        transaction.remove_message(row, message, None);
        let draft = transaction.draft;
        self.write_record(cx, key, draft);
        true
    }
}
