//! The row that each stored entity has.

use alloc::string::String;
use alloc::vec::Vec;

use ordu_core::internal::counted_bytes;
use ordu_core::{Blob, DiscardCause, WallTime};
use serde::{Deserialize, Serialize};

use crate::calls::dedup::DedupTable;
use crate::interface::Change;
use crate::records::cleanup::Cleanup;
use crate::rows::{Generation, RowChanges, decode_row, encode_row};
use crate::store::Row;
use crate::stored_calls::due_index::Band;
use crate::stored_calls::entity_timers::Timers;
use crate::stored_calls::jobs::{JobView, Jobs};
use crate::stored_calls::message::Stamp;

/// The limit for the state, the timers and the jobs of an entity together. A second encoding of the
/// state for its previous version does not count.
pub const ENTITY_BYTES_MAX: usize = 2 << 20;

/// The content of a record: the state of an entity, its timers, its jobs, and its recent calls.
///
/// A record without a state only has calls, jobs, and rows that are still to go. After that, it is
/// removed. The [`ShardRecord`](crate::ShardRecord) then has the low watermark of its calls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EntityRecord {
    state: Option<Blob>,
    timers: Timers,
    calls: DedupTable,
    generation: Generation,
    /// Whether a turn of this generation has written to a collection.
    has_rows: bool,
    cleanup: Cleanup,
    jobs: Jobs,
    /// Names the entity from its first request for a reply to its deletion. The generation cannot,
    /// because it begins again when the record is removed.
    life: Option<Stamp>,
}

/// Why a record has a due time.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Chore {
    Timer,
    Cleanup,
    /// A job has reached its deadline.
    Deadline,
    /// The record has only calls that it can forget.
    Removal,
}

impl EntityRecord {
    /// Returns a record without a state, which refuses all calls below `low_watermark`.
    pub fn empty(low_watermark: u64) -> Self {
        Self {
            state: None,
            timers: Timers::default(),
            calls: DedupTable::new(low_watermark),
            generation: Generation::default(),
            has_rows: false,
            cleanup: Cleanup::default(),
            jobs: Jobs::default(),
            life: None,
        }
    }

    /// Reads [`Row::bytes`].
    ///
    /// # Errors
    ///
    /// Returns the reason if the bytes are damaged, or have the format of a later version.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        decode_row(bytes)
    }

    /// Returns the record as the store keeps it.
    pub fn encode(&self) -> Row {
        let due = self.due().map(|due| Band::Timers.due(due));
        Row { bytes: encode_row(self), due, is_listed: self.exists() }
    }

    /// Returns the encoded state; `None` if the entity is deleted, or has never existed.
    pub fn state(&self) -> Option<&Blob> {
        self.state.as_ref()
    }

    /// Returns the generation that has the collections of the state.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the jobs that have no outcome yet.
    pub fn open_jobs(&self) -> Vec<JobView> {
        self.jobs.views()
    }

    pub(crate) fn exists(&self) -> bool {
        self.state.is_some()
    }

    /// Returns the jobs that have no outcome yet.
    pub fn job_views(&self) -> Vec<JobView> {
        self.jobs.views()
    }

    /// Returns the timers that have not fired, and those that repeat.
    pub fn timers(&self) -> &Timers {
        &self.timers
    }

    pub(crate) fn timers_mut(&mut self) -> &mut Timers {
        &mut self.timers
    }

    pub(crate) fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    pub(crate) fn jobs_mut(&mut self) -> &mut Jobs {
        &mut self.jobs
    }

    pub(crate) fn life(&self) -> Option<Stamp> {
        self.life
    }

    /// An entity that waits for a reply exists, so that a deletion ends its life.
    pub(crate) fn begin_life(&mut self, life: Stamp, initial_state: &Blob) {
        self.life = Some(life);
        self.state.get_or_insert_with(|| initial_state.clone());
    }

    pub(crate) fn calls(&self) -> &DedupTable {
        &self.calls
    }

    pub(crate) fn calls_mut(&mut self) -> &mut DedupTable {
        &mut self.calls
    }

    pub(crate) fn cleanup(&self) -> &Cleanup {
        &self.cleanup
    }

    pub(crate) fn cleanup_mut(&mut self) -> &mut Cleanup {
        &mut self.cleanup
    }

    /// Returns what counts against [`ENTITY_BYTES_MAX`].
    pub(crate) fn size(&self) -> usize {
        self.state.as_ref().map_or(0, |state| counted_bytes(state))
            + self.timers.bytes()
            + self.jobs.bytes()
    }

    /// Returns when [the next chore](Self::next_chore) is due.
    pub(crate) fn due(&self) -> Option<WallTime> {
        self.next_chore().map(|(due, _)| due)
    }

    /// Returns whether it has no state, no call, no job and no other row.
    pub(crate) fn is_needless(&self) -> bool {
        !self.exists() && self.jobs.is_empty() && self.due().is_none()
    }

    pub(crate) fn next_chore(&self) -> Option<(WallTime, Chore)> {
        let timer = self.timers.next_attempt().map(|due| (due, Chore::Timer));
        let cleanup = self.cleanup.due().map(|due| (due, Chore::Cleanup));
        let deadline = self.jobs.next_deadline().map(|due| (due, Chore::Deadline));
        let is_empty = !self.exists() && self.jobs.is_empty();
        let removal = || Some((self.calls.expiry().filter(|_| is_empty)?, Chore::Removal));
        [timer, cleanup, deadline].into_iter().flatten().min().or_else(removal)
    }

    /// Returns whether the entity existed. Its rows go later, and its jobs run on.
    pub(crate) fn delete(&mut self, wall: WallTime) -> bool {
        self.timers = Timers::default();
        self.jobs.detach();
        self.life = None;
        if core::mem::take(&mut self.has_rows) {
            self.cleanup.add_garbage(wall, self.generation.rows());
        }
        self.generation = self.generation.next();
        self.state.take().is_some()
    }

    /// Lets the replies of a deleted entity go later, also that of the call that has deleted it.
    pub(crate) fn plan_reply_removal(&mut self, wall: WallTime) {
        if self.calls.expiry().is_some() || self.cleanup.has_keys() {
            self.cleanup.add_deletion(wall, self.generation);
        }
    }

    /// Records what a turn has done to its collections, after [`apply`](Self::apply).
    pub(crate) fn apply_rows(&mut self, wall: WallTime, rows: &RowChanges, initial_state: &Blob) {
        if !rows.writes.is_empty() {
            self.has_rows = true;
            self.state.get_or_insert_with(|| initial_state.clone());
        }
        for range in &rows.garbage {
            self.cleanup.add_garbage(wall, range.clone());
        }
    }

    /// Takes what a turn has left, and returns whether that differs. `jobs` is `None` if they stay
    /// as they are. A failure changes nothing.
    pub(crate) fn apply(
        &mut self,
        wall: WallTime,
        change: Change,
        timers: Timers,
        jobs: Option<Jobs>,
        initial_state: &Blob,
    ) -> Result<bool, DiscardCause> {
        let old_state = self.state.as_ref().unwrap_or(initial_state);
        let new_state = match change {
            Change::Delete => None,
            Change::State(state) if state != *old_state => Some(state),
            Change::State(_) | Change::None if timers == self.timers && jobs.is_none() => {
                return Ok(false);
            }
            Change::State(_) | Change::None => Some(old_state.clone()),
        };
        let kept = new_state.as_ref().map_or(0, |state| counted_bytes(state) + timers.bytes());
        let bytes = kept + jobs.as_ref().unwrap_or(&self.jobs).bytes();
        if ENTITY_BYTES_MAX < bytes {
            return Err(DiscardCause::StateTooLarge { bytes, limit: ENTITY_BYTES_MAX });
        }
        let has_other_jobs = jobs.is_some();
        if let Some(jobs) = jobs {
            self.jobs = jobs;
        }
        if new_state.is_none() {
            return Ok(self.delete(wall) || has_other_jobs);
        }
        self.state = new_state;
        self.timers = timers;
        Ok(true)
    }
}
