//! Plans how a turn's [commands](CallCommand) change the entity's stored calls. Planning can fail,
//! for example if a job name is taken, so it modifies nothing until the whole turn is staged (rule
//! 5).

use alloc::format;
use alloc::vec::Vec;

use ordu_core::internal::Map;
use ordu_core::{Blob, WallTime};
use serde::Serialize;

use crate::commits::pinned_rows::PinnedRows;
use crate::interface::CallCommand;
use crate::interface::event::Routine;
use crate::records::entity_record::{EntityRecord, UsedRows};
use crate::rollback::RollbackCause;
use crate::rows::{ENTRY_KEY_BYTES_MAX, EntityGeneration, JOBS, TIMERS};
use crate::store::Key;
use crate::stored_calls::call::CallIdentity;
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::job::NewJob;
use crate::stored_calls::message::Message;
use crate::stored_calls::row::{CallRow, RoleData};
use crate::stored_calls::timer::{Repeat, Timer};

/// The overhead of a stored call, in addition to its arguments and keys.
pub(super) const CALL_BYTES: usize = 128;

/// The changes of one turn to stored calls.
#[derive(Default)]
pub(super) struct Plan {
    /// By the keys of their rows. `None` removes a timer.
    pub(super) rows: Map<Blob, Option<CallRow>>,
    pub(super) messages: Vec<(Message, CallIdentity)>,
    /// The jobs that were cancelled before they had a row.
    pub(super) cancelled: Vec<(NewJob, CallIdentity)>,
    pub(super) used: UsedRows,
    /// Whether the entity expects a reply or another call from this turn. It must then exist in the
    /// store, so that a deletion can end this generation and cancel that call.
    pub(super) needs_entity: bool,
    /// Whether the whole turn [adds data](super::growth).
    pub(super) grows: bool,
}

impl Plan {
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.messages.is_empty()
    }
}

/// Returns the row that the shard must read before it can apply `command`.
pub(super) fn row_to_read(
    command: &CallCommand,
    record: &EntityRecord,
    routine: Routine,
) -> Option<Blob> {
    // Hooks run every time the entity wakes or sleeps, and their timers are usually already set as
    // they want. Reading the row first avoids a redundant write.
    let is_hook = matches!(routine, Routine::Start | Routine::Stop);
    let used = record.used();
    let (tag, name, is_needed) = match command {
        CallCommand::Send(_) => return None,
        CallCommand::SetTimer(Timer { name, repeat, .. }) => {
            (TIMERS, name, used.timers && (is_hook || *repeat != Repeat::Never))
        }
        CallCommand::CancelTimer(name) => (TIMERS, name, used.timers && is_hook),
        CallCommand::StartJob(NewJob { name, .. }) | CallCommand::CancelJob(name) => {
            (JOBS, name, used.jobs)
        }
    };
    (is_needed && name.len() <= ENTRY_KEY_BYTES_MAX).then(|| record.generation().row(tag, name))
}

/// Estimates how many bytes `command` counts against [`TURN_BYTES_MAX`](crate::TURN_BYTES_MAX).
pub(super) fn bytes_of(command: &CallCommand, own: &Key) -> usize {
    CALL_BYTES
        + match command {
            CallCommand::Send(Message { to, call, reply_to }) => {
                let keys = to.key.bytes().len() + 2 * own.bytes().len();
                let ask =
                    reply_to.as_ref().map_or(0, |reply_to| CALL_BYTES + reply_to.message.len());
                keys + call.message.len() + ask
            }
            CallCommand::SetTimer(timer) => {
                own.bytes().len() + timer.name.len() + timer.call.message.len()
            }
            CallCommand::StartJob(job) => {
                own.bytes().len()
                    + job.name.len()
                    + job.call.message.len()
                    + job.reply_to.as_ref().map_or(0, |reply_to| reply_to.message.len())
            }
            CallCommand::CancelTimer(name) | CallCommand::CancelJob(name) => {
                own.bytes().len() + name.len()
            }
        }
}

pub(super) struct Planner<'a> {
    pinned: &'a PinnedRows,
    entity: &'a EntityName,
    generation: EntityGeneration,
    routine: Routine,
    now: WallTime,
    /// The identity of the turn, from which those of its calls are derived.
    identity: CallIdentity,
    /// How many calls with each label the turn has stored.
    labels: Map<CallIdentity, u32>,
    /// Whether the turn handles a message of the entity to itself, or the outcome of its job.
    is_loop: bool,
    plan: Plan,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        pinned: &'a PinnedRows,
        entity: &'a EntityName,
        record: &EntityRecord,
        routine: Routine,
        now: WallTime,
        identity: CallIdentity,
    ) -> Self {
        let plan = Plan { used: record.used(), ..Plan::default() };
        Self {
            pinned,
            entity,
            generation: record.generation(),
            routine,
            now,
            identity,
            labels: Map::new(),
            is_loop: false,
            plan,
        }
    }

    pub(super) fn mark_as_loop(&mut self) {
        self.is_loop = true;
    }

    /// Removes the timer that has fired, or moves it to its `next` due time.
    pub(super) fn advance_timer(&mut self, row: Blob, fired: &CallRow, next: Option<WallTime>) {
        let RoleData::Timer { repeat, .. } = &fired.role else { panic!("a timer has fired") };
        let next = next.map(|due| {
            let role = RoleData::Timer { due, repeat: repeat.clone() };
            CallRow::new(fired.created, fired.identity, fired.call.clone(), role)
        });
        self.plan.rows.insert(row, next);
    }

    pub(super) fn finish(mut self, commands: Vec<CallCommand>) -> Result<Plan, RollbackCause> {
        for command in commands {
            match command {
                CallCommand::Send(message) => self.send(message),
                CallCommand::SetTimer(timer) => self.set_timer(timer)?,
                CallCommand::CancelTimer(name) => self.cancel_timer(&name)?,
                CallCommand::StartJob(job) => self.start_job(job)?,
                CallCommand::CancelJob(name) => self.cancel_job(&name)?,
            }
        }
        Ok(self.plan)
    }

    fn send(&mut self, message: Message) {
        self.plan.used.asks |= message.reply_to.is_some();
        self.plan.needs_entity |= message.reply_to.is_some() || message.to == *self.entity;
        let identity = self.identify(("message", &message.to, &message.call.method));
        self.plan.messages.push((message, identity));
    }

    fn set_timer(&mut self, Timer { name, call, due, repeat }: Timer) -> Result<(), RollbackCause> {
        let row = self.row(TIMERS, &name)?;
        // A new timer replaces a damaged one.
        if let Ok(Some(old)) = self.current(&row)
            && let RoleData::Timer { due: old_due, repeat: old_repeat } = &old.role
        {
            let repeats_alike = repeat == *old_repeat && repeat != Repeat::Never;
            // The start hook must not postpone the timer that has woken the entity.
            let is_waking = self.routine == Routine::Start && *old_due <= self.now;
            if repeats_alike
                || is_waking
                || (due, &repeat) == (*old_due, old_repeat) && call == old.call
            {
                let kept = CallRow {
                    call,
                    role: RoleData::Timer { due: *old_due, repeat },
                    ..old.clone()
                };
                if kept != old {
                    self.plan.rows.insert(row, Some(kept));
                }
                return Ok(());
            }
        }
        // A timer that keeps setting itself polls for new work. After a restore, its later rounds
        // happen at other times, and must not reuse the ids of the lost rounds.
        let round = (self.routine == Routine::Timer).then_some(due);
        let identity = self.identify(("timer", &name, &call.method, round));
        self.plan.used.timers = true;
        self.plan.needs_entity = true;
        self.plan.rows.insert(
            row,
            Some(CallRow::new(self.now, identity, call, RoleData::Timer { due, repeat })),
        );
        Ok(())
    }

    fn cancel_timer(&mut self, name: &str) -> Result<(), RollbackCause> {
        let row = self.row(TIMERS, name)?;
        let is_absent =
            self.pinned.is_known(&self.entity.key, &row) && self.current(&row) == Ok(None);
        if self.plan.used.timers && !is_absent {
            self.plan.rows.insert(row, None);
        }
        Ok(())
    }

    fn start_job(&mut self, new: NewJob) -> Result<(), RollbackCause> {
        let row = self.row(JOBS, &new.name)?;
        // An entity that works through a queue can find different items after a restore from
        // backup. Include the arguments in the identity, so that another item gets another job id.
        let item = self.is_loop.then_some(&new.call.message);
        let identity = self.identify(("job", &new.name, &new.call.method, item));
        let call = match self.current(&row)? {
            None => CallRow::new_job(self.now, identity, new),
            Some(mut old) => {
                let job = old.job_mut();
                if job.end.is_none() || job.successor.is_some() {
                    return Err(RollbackCause::JobExists { name: new.name });
                }
                job.successor = Some((new, identity));
                old
            }
        };
        self.plan.used.jobs = true;
        self.plan.needs_entity = true;
        self.plan.rows.insert(row, Some(call));
        Ok(())
    }

    fn cancel_job(&mut self, name: &str) -> Result<(), RollbackCause> {
        let row = self.row(JOBS, name)?;
        if let Some(mut call) = self.current(&row)? {
            self.plan.cancelled.extend(call.cancel_job());
            self.plan.rows.insert(row, Some(call));
        }
        Ok(())
    }

    /// Returns the identity of a new call. It does not depend on the calls with other labels, so it
    /// stays the same if the turn also does other things when it runs again.
    fn identify(&mut self, label: impl Serialize) -> CallIdentity {
        let first = self.identity.derive(label);
        let count = self.labels.get_or_default(first);
        *count = count.saturating_add(1);
        if *count == 1 { first } else { first.derive(*count) }
    }

    fn row(&self, tag: u8, name: &str) -> Result<Blob, RollbackCause> {
        if ENTRY_KEY_BYTES_MAX < name.len() {
            let reason = format!(
                "the name of a timer or a job has {} bytes, over the limit of \
                 {ENTRY_KEY_BYTES_MAX}",
                name.len()
            );
            return Err(RollbackCause::Failed { reason });
        }
        Ok(self.generation.row(tag, name))
    }

    /// Returns a row with the turn's earlier commands applied. A row that [`row_to_read`] did not
    /// ask for either does not exist or does not matter.
    fn current(&self, row: &Blob) -> Result<Option<CallRow>, RollbackCause> {
        let key = &self.entity.key;
        if let Some(planned) = self.plan.rows.get(row) {
            return Ok(planned.clone());
        }
        if !self.pinned.is_known(key, row) {
            return Ok(None);
        }
        let call = self.pinned.get(key, row).map(|bytes| CallRow::decode(row, bytes)).transpose();
        call.map_err(|reason| RollbackCause::Undecodable {
            reason: format!("the row of a job: {reason}"),
        })
    }
}
