//! The record that a shard keeps for itself: its low watermark, its clock, its era, its lineage,
//! and what operators have paused.
//!
//! If idempotency keys expired by wall time, a clock that jumped ahead could let a payment run
//! twice. They expire by the **shard clock** instead, which, while any key is stored, advances only
//! by time that an owner has measured on its monotonic clock. It stands still while the shard has
//! no owner, and loses its unsaved part in a move, so keys can expire late but never early.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use ordu_core::internal::Sort as _;
use ordu_core::{Time, WallTime};
use serde::{Deserialize, Serialize};

use crate::ownership::lineage::Lineage;
use crate::records::entity_record::EntityRecord;
use crate::rows::{EntityGeneration, decode_row, encode_row};
use crate::store::{Key, Row};
use crate::stored_calls::message::MessageStamp;

/// The bounds on the interval at which a running shard clock is saved.
const SAVE_PERIOD_MIN: Duration = Duration::from_secs(1);
const SAVE_PERIOD_MAX: Duration = Duration::from_secs(60);

/// How many entities per shard an operator can pause individually.
pub(crate) const PAUSED_ENTITIES_MAX: usize = 256;

/// The content of the record of the [shard itself](crate::store::Shard::own_key).
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub struct ShardRecord {
    /// The low watermark of every entity that has no record. It covers the calls of all removed
    /// records.
    low_watermark: u64,
    clock: WallTime,
    /// An upper bound on the expiry of all the shard's idempotency keys, on the shard clock.
    keys_until: WallTime,
    /// The era of the last [`MessageStamp`]. Unlike an epoch, it survives a copy into another
    /// store.
    era: u64,
    /// The kinds to which the shard's entities have sent messages, sorted by name.
    receivers: Vec<Arc<str>>,
    lineage: Lineage,
    /// The generation of every entity that has no record. No removed record has used it.
    generation: EntityGeneration,
    /// How often an operator has accepted the loss of commits.
    losses: u32,
    /// How many owners in a row may have been killed by a stored call.
    failovers: u32,
    pauses: Pauses,
}

/// The stored calls that operators have paused.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize, Deserialize)]
pub(crate) struct Pauses {
    pub(crate) all: bool,
    /// When an operator last resumed the whole shard.
    pub(crate) resumed_at: Option<WallTime>,
    /// Sorted.
    pub(crate) entities: Vec<Key>,
}

impl Pauses {
    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.all || self.entities.binary_search(key).is_ok()
    }

    fn merge(&self, other: &Self) -> Self {
        let mut entities = [&self.entities[..], &other.entities].concat();
        entities.order();
        entities.dedup();
        Self { all: self.all || other.all, resumed_at: None, entities }
    }
}

impl ShardRecord {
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
        Row::plain(encode_row(self))
    }

    /// Returns the record for a shard that has entities of both shards. It remembers each call at
    /// least as long as its original shard would have.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let clocks = [self, other].into_iter().filter(|record| record.has_keys());
        let slowest = clocks.map(|record| record.clock).min();
        let mut receivers = [&self.receivers[..], &other.receivers].concat();
        receivers.order();
        receivers.dedup();
        Self {
            low_watermark: self.low_watermark.max(other.low_watermark),
            clock: slowest.unwrap_or(self.clock.max(other.clock)),
            keys_until: self.keys_until.max(other.keys_until),
            era: self.era.max(other.era),
            receivers,
            lineage: self.lineage.merge(&other.lineage),
            generation: self.generation.max(other.generation),
            losses: self.losses.max(other.losses),
            failovers: 0,
            pauses: self.pauses.merge(&other.pauses),
        }
    }

    fn has_keys(&self) -> bool {
        self.clock < self.keys_until
    }
}

/// A [`ShardRecord`] while its shard runs.
pub(crate) struct LiveShardRecord {
    /// The record as it was last read or staged.
    saved: ShardRecord,
    /// The monotonic time at which the shard clock read `saved.clock`.
    saved_at: Time,
    /// The counter of the last stamp. It starts at a random value because an era can repeat after
    /// the store has lost writes, and a new message must not reuse the row key of a lost one.
    stamp_number: u64,
    has_own_era: bool,
}

impl LiveShardRecord {
    pub(crate) fn new(now: Time, saved: ShardRecord, random: u64) -> Self {
        Self { saved, saved_at: now, stamp_number: random >> 1, has_own_era: false }
    }

    /// Returns the initial record for an entity that has none in the store.
    pub(crate) fn empty_record(&self) -> EntityRecord {
        EntityRecord::empty(self.saved.low_watermark, self.saved.generation)
    }

    /// Takes over the watermark and generation of an entity record that is being removed. The
    /// result must commit together with that removal.
    pub(crate) fn cover(&mut self, now: Time, record: &EntityRecord) -> Row {
        self.saved.generation = self.saved.generation.max(record.generation());
        self.raise_watermark(now, record.calls().high_watermark())
    }

    pub(crate) fn pauses(&self) -> &Pauses {
        &self.saved.pauses
    }

    pub(crate) fn pauses_mut(&mut self) -> &mut Pauses {
        &mut self.saved.pauses
    }

    pub(crate) fn failovers(&self) -> u32 {
        self.saved.failovers
    }

    pub(crate) fn set_failovers(&mut self, failovers: u32) {
        self.saved.failovers = failovers;
    }

    pub(crate) fn losses(&self) -> u32 {
        self.saved.losses
    }

    pub(crate) fn accept_loss(&mut self) {
        self.saved.lineage = Lineage::default();
        self.saved.losses = self.saved.losses.saturating_add(1);
    }

    pub(crate) fn lineage(&self) -> &Lineage {
        &self.saved.lineage
    }

    pub(crate) fn lineage_mut(&mut self) -> &mut Lineage {
        &mut self.saved.lineage
    }

    pub(crate) fn encode(&self) -> Row {
        self.saved.encode()
    }

    pub(crate) fn low_watermark(&self) -> u64 {
        self.saved.low_watermark
    }

    pub(crate) fn clock(&self, now: Time) -> WallTime {
        self.saved.clock.saturating_add(now.since(self.saved_at))
    }

    pub(crate) fn skip_time(&mut self, time: Duration) {
        self.saved.clock = self.saved.clock.saturating_add(time);
    }

    /// Covers the calls of a dedup table that is being removed. The result must commit with that
    /// removal.
    pub(crate) fn raise_watermark(&mut self, now: Time, high_watermark: u64) -> Row {
        self.saved.low_watermark = self.saved.low_watermark.max(high_watermark);
        self.save(now)
    }

    /// Returns the next stamp, for a message to the kind `receiver`. A returned row must commit no
    /// later than that stamp.
    pub(crate) fn stamp(&mut self, now: Time, receiver: &Arc<str>) -> (MessageStamp, Option<Row>) {
        let mut has_changed = !core::mem::replace(&mut self.has_own_era, true);
        if has_changed {
            self.saved.era = self.saved.era.saturating_add(1);
        }
        if let Err(index) = self.saved.receivers.binary_search(receiver) {
            self.saved.receivers.insert(index, Arc::clone(receiver));
            has_changed = true;
        }
        self.stamp_number = self.stamp_number.saturating_add(1);
        let stamp = MessageStamp { era: self.saved.era, number: self.stamp_number };
        (stamp, has_changed.then(|| self.save(now)))
    }

    pub(crate) fn receivers(&self) -> &[Arc<str>] {
        &self.saved.receivers
    }

    /// Returns when a new key expires. A returned row must commit no later than that key.
    pub(crate) fn add_key(
        &mut self,
        now: Time,
        wall: WallTime,
        retention: Duration,
    ) -> (WallTime, Option<Row>) {
        if self.clock(now).saturating_add(retention) <= self.saved.keys_until {
            return (self.clock(now).saturating_add(retention), None);
        }
        self.advance(now);
        // With no unexpired keys, the shard clock can safely jump ahead to wall time. This keeps
        // the clocks of all shards comparable.
        if !self.saved.has_keys() {
            self.saved.clock = self.saved.clock.max(wall);
        }
        let expiry = self.clock(now).saturating_add(retention);
        self.saved.keys_until = expiry.saturating_add(save_period(retention));
        (expiry, Some(self.saved.encode()))
    }

    /// Returns the row that saves a running clock, once in each period.
    pub(crate) fn poll_save(&mut self, now: Time, retention: Duration) -> Option<Row> {
        let is_due = self.saved.has_keys() && save_period(retention) <= now.since(self.saved_at);
        is_due.then(|| self.save(now))
    }

    fn save(&mut self, now: Time) -> Row {
        self.advance(now);
        self.saved.encode()
    }

    /// Advances the saved clock by whole milliseconds and carries the remainder over, so that
    /// frequent saves lose no time to rounding.
    fn advance(&mut self, now: Time) {
        let clock = self.clock(now);
        self.saved_at = self.saved_at + clock.since(self.saved.clock);
        self.saved.clock = clock;
    }
}

fn save_period(retention: Duration) -> Duration {
    (retention / 16).clamp(SAVE_PERIOD_MIN, SAVE_PERIOD_MAX)
}
