//! The steps of a job: named results that outlast its attempts.
//!
//! Each step is a row. The attempt numbers its steps, and only the current attempt can add one, so
//! the first row with a number is final. The next attempt begins with all of them, and finds them
//! by name. Since the numbers are dense, a job's rows can be removed without reading them.
//!
//! A **write** is a step that calls an entity. One commit stores its row and its message, and a
//! second message brings the reply back into the row. So it takes effect once (rule 6), whichever
//! attempt asks for its result. A **sleep** is a step whose result is the time at which it ends.
//!
//! The code of a job can depend on which of two steps finishes first, so each result has a
//! **position**. A write or a sleep is stored before it finishes. It gets its position with a
//! second request, and only if another step has run beside it.

use alloc::string::String;
use alloc::vec::Vec;

use ordu_core::Blob;
use serde::{Deserialize, Serialize};

use crate::rows::{STEPS, decode_row, encode_row};
use crate::store::{Row, RowRange};
use crate::stored_calls::call::EncodedCall;
use crate::stored_calls::entity_name::EntityName;
use crate::stored_calls::job_outcome::JobId;

/// The most steps that a job can have. One commit removes them all.
pub const STEPS_MAX: u16 = 4_096;

/// A step as the store keeps it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Step {
    /// Its number within the job, below [`STEPS_MAX`].
    pub number: u16,
    /// Its name within the job.
    pub name: String,
    /// The entity that a write calls.
    pub receiver: Option<EntityName>,
    /// How far it has got.
    pub state: StepState,
    /// Whether it only waits until the time in its result.
    pub is_sleep: bool,
    /// See [`NewStep::position`].
    pub position: Option<u32>,
    /// See [`NewStep::within`].
    pub within: Option<String>,
}

/// The reply to [`Action::Step`](crate::Action::Step).
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum StepState {
    /// The write is stored, and its reply has not arrived yet.
    Waiting,
    /// The step has this encoded result.
    Finished(Blob),
    /// The write will never run, because an operator has discarded it, or because it was for the
    /// job's own entity, which was deleted. That cancels the job.
    Dropped,
}

/// A step as an attempt adds it. If the job already has a step with this number, that one stays,
/// and only takes the position if it has none.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct NewStep {
    /// The job.
    pub job: JobId,
    /// A number that no other step of the job has.
    pub number: u16,
    /// Its name within the job.
    pub name: String,
    /// What it consists of.
    pub work: StepWork,
    /// The code of the job receives results in the order of their positions, in each attempt.
    pub position: Option<u32>,
    /// The name of the outermost step whose work has begun this one.
    pub within: Option<String>,
}

/// What a [`NewStep`] consists of.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum StepWork {
    /// The attempt has done the work itself, with this encoded result.
    Done(Blob),
    /// This entity must run this call.
    Write(EntityName, EncodedCall),
    /// The attempt waits until this encoded time.
    Sleep(Blob),
}

impl Step {
    /// Returns the rows of all steps of a job, which sort by number.
    pub fn rows(job: JobId) -> RowRange {
        RowRange { start: step_row(job, 0), end: step_row(job, STEPS_MAX) }
    }

    /// Reads one of these [rows](Self::rows).
    ///
    /// # Errors
    ///
    /// Returns the reason if the bytes are damaged, or have the format of a later version.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_row(bytes)
    }

    pub(crate) fn encode(&self) -> Row {
        Row::plain(encode_row(self))
    }
}

/// The key has the id of the job instead of its name, because the steps of a job that has ended can
/// wait for its reply method while the next job with that name runs.
pub(crate) fn step_row(job: JobId, number: u16) -> Blob {
    [&[STEPS][..], &job.to_bytes(), &number.to_be_bytes()].concat().into()
}

/// What the row of a job says about its steps.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct StepSummary {
    /// All steps have lower numbers. It doubles, so that few steps have to rewrite the row of the
    /// job, whose arguments can be large.
    pub(crate) bound: u16,
    /// The writes whose replies have not arrived.
    pub(crate) waiting: Vec<u16>,
    /// Whether the latest attempt has added a step.
    pub(crate) has_grown: bool,
    /// Whether a step may have changed something outside the job's own entity.
    pub(crate) has_effects: bool,
    /// How many attempts had ended when the last step finished. They no longer count towards
    /// [`JobPolicy::max_attempts`](crate::JobPolicy::max_attempts).
    pub(crate) forgiven_attempts: u32,
}

impl StepSummary {
    pub(crate) fn add(&mut self, step: &Step, own: &EntityName) {
        self.bound = self.bound.max(step.number.saturating_add(1).next_power_of_two());
        self.has_grown |= !step.is_sleep;
        self.has_effects |= !step.is_sleep && step.receiver.as_ref() != Some(own);
        if step.state == StepState::Waiting {
            self.waiting.push(step.number);
        }
    }

    /// Ends the wait for a write. Returns whether the job has waited for it.
    pub(crate) fn end_wait(&mut self, number: u16) -> bool {
        let index = self.waiting.iter().position(|waiting| *waiting == number);
        index.map(|index| self.waiting.swap_remove(index)).is_some()
    }
}

/// Names a write in its message and in its reply, which carries the new state of the step.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct StepWrite {
    pub(crate) job_row: Blob,
    pub(crate) job: JobId,
    pub(crate) step: Step,
}
