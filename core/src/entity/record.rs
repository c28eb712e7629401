//! What the store keeps of one entity.

use alloc::string::{String, ToString};

use serde::{Deserialize, Serialize};

use crate::api::DiscardCause;
use crate::codec::{decode_state, encode};
use crate::entity::dedup::DedupTable;
use crate::entity::interface::Change;
use crate::entity::store::Record;
use crate::entity::timers::Timers;
use crate::types::{Blob, WallTime};

/// The first byte of each record.
const FORMAT: u8 = 1;

/// The limit for the state and the timers of an entity together.
pub const ENTITY_BYTES_MAX: usize = 2 << 20;

/// The content of a [`Record`]: the state of an entity, its timers, and its recent calls.
///
/// A record without a state only remembers calls. Once these have expired, it is removed. The
/// record of the [shard itself](super::store::Shard::own_key) then has their low watermark.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct EntityRecord {
    state: Option<Blob>,
    timers: Timers,
    calls: DedupTable,
}

impl EntityRecord {
    /// Returns a record without a state, which refuses all calls below `low_watermark`.
    pub fn empty(low_watermark: u64) -> Self {
        Self { state: None, timers: Timers::default(), calls: DedupTable::new(low_watermark) }
    }

    /// Reads [`Record::bytes`].
    ///
    /// # Errors
    ///
    /// Returns the reason if the bytes are damaged, or have the format of a later version.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let rest = bytes.strip_prefix(&[FORMAT]).ok_or("it has an unknown format; upgrade Ordu")?;
        decode_state(rest).map_err(|error| error.to_string())
    }

    /// Returns the record as the store keeps it.
    pub fn encode(&self) -> Record {
        Record { bytes: encode(&(FORMAT, self)).into(), due: self.due(), is_listed: self.exists() }
    }

    /// Returns the encoded state; `None` if the entity is deleted, or has never existed.
    pub fn state(&self) -> Option<&Blob> {
        self.state.as_ref()
    }

    /// Returns the low watermark that an [empty](Self::empty) record needs to replace this one.
    pub fn high_watermark(&self) -> u64 {
        self.calls.high_watermark()
    }

    pub(super) fn exists(&self) -> bool {
        self.state.is_some()
    }

    pub(super) fn timers(&self) -> &Timers {
        &self.timers
    }

    pub(super) fn timers_mut(&mut self) -> &mut Timers {
        &mut self.timers
    }

    pub(super) fn calls(&self) -> &DedupTable {
        &self.calls
    }

    pub(super) fn calls_mut(&mut self) -> &mut DedupTable {
        &mut self.calls
    }

    /// Returns when a timer fires, or else when the record can be removed.
    pub(super) fn due(&self) -> Option<WallTime> {
        if self.exists() { self.timers.next_attempt() } else { self.calls.expiry() }
    }

    /// Returns whether the entity existed.
    pub(super) fn delete(&mut self) -> bool {
        self.timers = Timers::default();
        self.state.take().is_some()
    }

    /// Takes what a turn has left, and returns whether that differs. A failure changes nothing.
    pub(super) fn apply(
        &mut self,
        change: Change,
        timers: Timers,
        initial_state: &Blob,
    ) -> Result<bool, DiscardCause> {
        let old_state = self.state.as_ref().unwrap_or(initial_state);
        let new_state = match change {
            Change::Delete => return Ok(self.delete()),
            Change::State(state) if state != *old_state => state,
            Change::State(_) | Change::None if timers == self.timers => return Ok(false),
            Change::State(_) | Change::None => old_state.clone(),
        };
        let bytes = new_state.len() + timers.bytes();
        if ENTITY_BYTES_MAX < bytes {
            return Err(DiscardCause::StateTooLarge { bytes, limit: ENTITY_BYTES_MAX });
        }
        self.state = Some(new_state);
        self.timers = timers;
        Ok(true)
    }
}
