//! Begins the turns of due timers and of messages. `order` decides which of them goes first.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use ordu_core::Blob;

use crate::epoch::transaction::Screening;
use crate::epoch::{Purpose, ShardEpoch};
use crate::interface::event::Routine;
use crate::interface::{Output, Shell, Work};
use crate::rollback::RollbackCause;
use crate::rows::EntityGeneration;
use crate::store::Key;
use crate::stored_calls::message::Exchange;
use crate::stored_calls::row::{CallRow, RoleData};
use crate::stored_calls::timer::Timer;
use crate::turns::context::Context;
use crate::turns::waiting_requests::Content;

impl<S: Shell> ShardEpoch<S> {
    /// Returns whether a timer is due and can run now. A blocked timer does not count, because it
    /// would hold a permit that other shards could use.
    pub(crate) fn has_due_timer(&self, cx: &mut Context<'_, S>) -> bool {
        self.due_timers.has_ready()
            && (!cx.is_partitioned || cx.kind.timers().is_modest(self.due_timers.firing()))
            && self.admits(cx, Some(Routine::Timer), false)
    }

    pub(crate) fn fire_timer(&mut self, cx: &mut Context<'_, S>) {
        let (key, rows) = self.due_timers.begin(cx.config.bounds.read_ahead);
        cx.kind.timers().take();
        self.pin(cx, &key, &rows);
        self.enqueue(cx, &key, cx.now, Content::Timer);
    }

    pub(super) fn dispatch_timer(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        sequence_number: u64,
    ) {
        let row = self.due_timers.first(key).clone();
        let mut timer = self.due_timer(cx, key, &row);
        let screening = timer.as_mut().map(|timer| self.transaction(cx, key).screen(&row, timer));
        match (timer, screening) {
            (_, Some(Screening::After(sequence))) => self.activation(key).set_recorded_in(sequence),
            (_, Some(Screening::Now)) if !self.activation(key).is_awake() => {
                self.wake(cx, key, Some(sequence_number), None)
            }
            (Some(timer), Some(Screening::Now)) => {
                self.mailboxes.remove(cx.budget, key, sequence_number);
                let RoleData::Timer { due, repeat } = timer.role.clone() else {
                    unreachable!("the row is a timer")
                };
                assert!(due <= cx.wall, "no timer fires early");
                let name = String::from_utf8_lossy(EntityGeneration::split(&row).1).into();
                let work = Work::Timer(
                    Box::new(Timer { name, call: timer.call.clone(), due, repeat }),
                    cx.wall,
                );
                let turn = self.begin_turn(cx, key, Purpose::Timer(Box::new(timer), cx.wall), work);
                cx.outputs.push(Output::Run(turn));
            }
            _ => {
                self.mailboxes.remove(cx.budget, key, sequence_number);
                self.finish_timer(cx, key);
            }
        }
    }

    /// Returns the timer in `row` if it must fire now. The scanner's entry may have been outdated.
    fn due_timer(&mut self, cx: &mut Context<'_, S>, key: &Key, row: &Blob) -> Option<CallRow> {
        let Ok(timer) = self.transaction(cx, key).get(row) else {
            self.rescan_later(cx);
            return None;
        };
        let timer = timer.filter(|timer| {
            matches!(timer.role, RoleData::Timer { .. }) && !self.holds_calls_of(key)
        })?;
        // A turn can have set the timer to a later time, which is due too, but not yet cleared.
        if !timer.is_ready(cx.wall) || !self.due_timers.is_cleared(key, timer.ready_at) {
            self.timers.set(key, row, timer.due());
            return None;
        }
        let entity = &self.activations[key];
        if let Some(reason) = entity.damage().cloned() {
            self.fail_timer(cx, key, &RollbackCause::Undecodable { reason });
            return None;
        }
        // The cleanup removes the timers of a deleted entity.
        (EntityGeneration::split(row).0 == entity.record().generation()).then_some(timer)
    }

    /// Handles the first message of an entity, or wakes the entity for it. Returns `false` if the
    /// message waits for rows of its job.
    pub(super) fn deliver(&mut self, cx: &mut Context<'_, S>, key: &Key) -> bool {
        let entity = &self.activations[key];
        let (row, message) = self.inboxes.first(key).expect("the entity has a message");
        let envelope = message.envelope();
        let runs_no_code = entity.sound_record().is_some_and(|record| {
            envelope.is_stale(record.generation())
                || matches!(envelope.exchange, Exchange::NoReply { .. })
        });
        // This comes first, because a backoff or a hold would only make a message that will never
        // run block the later messages of its sender.
        if runs_no_code {
            self.drop_message(cx, key);
        } else if !message.is_ready(cx.wall) {
            // The message is paused or in its backoff. Its row stays in the store, and holds back
            // only the later messages of its sender.
            self.inboxes.pop(key, false, cx.inbox_bytes);
        } else if let Exchange::WriteReply(write) = &envelope.exchange {
            // This reply and the note below run no user code and cannot crash the node, so they
            // need not wait for a hold, or pass the screening in `run_message`.
            return self.deliver_write_reply(cx, key, (**write).clone());
        } else if let Some(note) = envelope.note().filter(|_| entity.damage().is_none()) {
            return self.deliver_note(cx, key, (row.clone(), message.clone()), &note.clone());
        } else if self.holds_calls_of(key) {
            self.inboxes.defer(key, cx.inbox_bytes);
        } else if let Some(reason) = entity.damage().cloned() {
            // Without its record, the entity cannot run. Retry the message with backoff instead of
            // dropping it, because an upgrade or an operator may fix the record.
            self.fail_message(cx, key, &RollbackCause::Undecodable { reason });
        } else {
            return self.run_message(cx, key, row.clone(), message.clone());
        }
        true
    }

    /// The part of [`Self::deliver`] for a message that needs a turn.
    fn run_message(
        &mut self,
        cx: &mut Context<'_, S>,
        key: &Key,
        row: Blob,
        mut message: CallRow,
    ) -> bool {
        if self.yield_to_timers(cx, key, message.created) {
            return true;
        }
        match self.transaction(cx, key).screen(&row, &mut message) {
            Screening::OnHold => self.inboxes.defer(key, cx.inbox_bytes),
            Screening::Paused => drop(self.inboxes.pop(key, false, cx.inbox_bytes)),
            Screening::After(sequence) => {
                *self.inboxes.first_mut(key) = message;
                self.activation(key).set_recorded_in(sequence);
            }
            Screening::Now if !self.activation(key).is_awake() => self.wake(cx, key, None, None),
            Screening::Now => match self.steps_for_message(cx, key, &row, &message) {
                None => return false,
                Some(Ok(steps)) => {
                    let work = Work::Message(Box::new(message.delivery(row, steps)));
                    let turn = self.begin_turn(cx, key, Purpose::Message, work);
                    cx.outputs.push(Output::Run(turn));
                }
                Some(Err(reason)) => {
                    let reason = format!("the row of a step: {reason}");
                    self.fail_message(cx, key, &RollbackCause::Undecodable { reason });
                }
            },
        }
        true
    }
}
