//! Reads the steps of a job for its next attempt or for its reply method, and delivers the replies
//! to its writes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use ordu_core::Blob;
use ordu_core::internal::Map;

use crate::commits::store_client::ReadPurpose;
use crate::epoch::ShardEpoch;
use crate::interface::Shell;
use crate::records::entity_record::EntityRecord;
use crate::rollback::RollbackCause;
use crate::rows::Rows;
use crate::store::{Key, RowRange, Selection};
use crate::stored_calls::job_outcome::JobId;
use crate::stored_calls::message::is_message;
use crate::stored_calls::row::CallRow;
use crate::stored_calls::step::{Step, StepWrite};
use crate::turns::context::Context;

/// The steps of a job, or why one of their rows cannot be decoded.
pub(super) type Steps = Result<Vec<Step>, String>;

/// The reads of steps. An entity has at most two: for its first row work, and for its first
/// message. No attempt of these jobs runs, so no step is added during a read.
#[derive(Default)]
pub(super) struct StepReads {
    /// By the entity, and by whether a message waits.
    reads: Map<(Key, bool), StepRead>,
}

struct StepRead {
    /// The job or the message that waits.
    row: Blob,
    sequence_number: u64,
    steps: Steps,
    is_complete: bool,
}

impl StepReads {
    pub(super) fn waits_for(&self, key: &Key, sequence_number: u64) -> bool {
        self.slot_of(key, sequence_number).is_some()
    }

    /// Returns how many rows of steps are in memory.
    pub(super) fn rows(&self) -> usize {
        self.reads.values().flat_map(|read| &read.steps).map(Vec::len).sum()
    }

    /// Drops the results that were not taken, for example because their message was discarded.
    pub(super) fn keep_house(&mut self) {
        self.reads.retain(|_, read| !read.is_complete);
    }

    fn slot_of(&self, key: &Key, sequence_number: u64) -> Option<(Key, bool)> {
        let slots = [false, true].map(|is_message| (key.clone(), is_message));
        slots.into_iter().find(|slot| {
            self.reads.get(slot).is_some_and(|read| read.sequence_number == sequence_number)
        })
    }
}

impl<S: Shell> ShardEpoch<S> {
    /// Returns the steps for the next attempt of the job in the pinned `row`; `None` while they are
    /// being read.
    pub(super) fn steps_for_attempt(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        row: &Blob,
    ) -> Option<Steps> {
        let call = self.pinned.get(key, row).and_then(|bytes| CallRow::decode(row, bytes).ok());
        let Some(call) = call.filter(|call| call.has_steps() && call.is_ready(cx.wall)) else {
            // The job may have ended during a read, and its successor must not get that result.
            self.step_reads.reads.remove(&(key.clone(), false));
            return Some(Ok(Vec::new()));
        };
        self.load_steps(cx, key, row, call.identity.job_id())
    }

    /// Returns the steps that the `message` in `row` brings; `None` while they are being read.
    pub(super) fn steps_for_message(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        row: &Blob,
        message: &CallRow,
    ) -> Option<Steps> {
        match message.envelope().steps() {
            Some(steps) => self.load_steps(cx, key, row, steps.job),
            None => Some(Ok(Vec::new())),
        }
    }

    fn load_steps(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        row: &Blob,
        job: JobId,
    ) -> Option<Steps> {
        let slot = (key.clone(), is_message(row));
        match self.step_reads.reads.get(&slot).filter(|read| read.row == *row) {
            Some(read) if read.is_complete => Some(self.step_reads.reads.remove(&slot)?.steps),
            Some(_) => None,
            None => {
                let (row, sequence_number) = (row.clone(), cx.sequencer.next());
                let steps = Ok(Vec::new());
                let read = StepRead { row, sequence_number, steps, is_complete: false };
                self.step_reads.reads.insert(slot, read);
                self.read_steps(cx, key, sequence_number, Step::rows(job));
                None
            }
        }
    }

    fn read_steps(&mut self, cx: &mut Context<'_, S>, key: &Key, lookup: u64, range: RowRange) {
        let limit = cx.config.bounds.cleanup_page;
        let rows = Selection::Range { range, is_reversed: false, limit };
        self.read(cx, key, rows, ReadPurpose::Steps(lookup));
    }

    pub(super) fn handle_step_rows(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        sequence_number: u64,
        rows: Rows,
    ) {
        let slot = self.step_reads.slot_of(key, sequence_number).expect("something waits for it");
        let read = self.step_reads.reads.get_mut(&slot).expect("the slot is in use");
        for (_, bytes) in rows.found {
            match (&mut read.steps, Step::decode(&bytes)) {
                (Ok(steps), Ok(step)) => steps.push(step),
                (Ok(_), Err(reason)) => read.steps = Err(reason),
                (Err(_), _) => (),
            }
        }
        read.is_complete = rows.rest.is_none();
        match rows.rest {
            Some(rest) => self.read_steps(cx, key, sequence_number, rest),
            None => self.advance(cx, key),
        }
    }

    /// Handles the first message of an entity, which is the reply to `write`. Returns `false` while
    /// the row of the job is being read.
    pub(super) fn deliver_write_reply(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        write: StepWrite,
    ) -> bool {
        // Unlike a pin, this needs no bookkeeping if the inbox is closed during the read.
        self.pinned.cache(key, &write.job_row);
        if !self.load_row(cx, key, &write.job_row) {
            return false;
        }
        let job = self.transaction(cx, key).get(&write.job_row);
        if !matches!(&job, Ok(Some(job)) if job.run().is_some()) {
            self.pinned.uncache(key, &write.job_row);
        }
        match job {
            Ok(job) => {
                let generation = self.activation(key).sound_record().map(EntityRecord::generation);
                let (row, message) = self.inboxes.pop(key, true, cx.inbox_bytes);
                let mut transaction = self.transaction(cx, key);
                transaction.remove_message(row, message, None);
                transaction.finish_write(write, job, generation);
                transaction.stage();
            }
            Err(reason) => {
                let reason = format!("the row of a job: {reason}");
                self.fail_message(cx, key, &RollbackCause::Undecodable { reason });
            }
        }
        true
    }
}
