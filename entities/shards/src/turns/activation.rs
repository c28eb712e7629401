//! One entity in the memory of its shard.
//!
//! ```text
//!   loading ──▶ asleep ──(start hook)──▶ awake ◀──(turn)──▶ running
//!                │  ▲                      │
//!     removed ◀──┘  └──(stop hook, deletion or rollback)
//! ```

use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ordu_core::Blob;

use crate::records::entity_record::EntityRecord;
use crate::turns::idle::{IdleEntities, IdleEntity};
use crate::turns::kind::ServiceTimes;

/// The memory overhead of an awake entity, in addition to its state.
const AWAKE_BYTES: usize = 768;

/// An entity with the value `V`.
pub(crate) struct Activation<V> {
    /// The record with all finished turns applied, or the error from decoding it. `None` until the
    /// store has answered.
    record: Option<Result<EntityRecord, String>>,
    record_bytes: usize,
    /// The record was read after every event with a lower sequence number.
    read_after: u64,
    /// The sequence of the commit with its last write; 0 while the record is as it was read.
    last_write: u64,
    value: Value<V>,
    wants_to_sleep: bool,
    /// Whether a step of its cleanup waits in its mailbox, or for the store.
    is_cleaning: bool,
    /// Its sequence number among the idle entities.
    idle: Option<u64>,
    /// Turn durations are tracked per entity, so that one slow entity does not cause calls to
    /// others to be rejected as too late.
    service_times: ServiceTimes,
    /// The rows with its large replies, as they were read or staged last.
    reply_rows: Vec<Blob>,
    /// The sequence of the commit that records the next turn for crash detection. That turn cannot
    /// start until the commit is confirmed.
    recorded_in: u64,
    /// How many microseconds messages may run before the next call, while both are waiting.
    message_credit: i32,
}

enum Value<V> {
    Asleep,
    Awake(V),
    /// The running turn owns the value.
    Running,
}

impl<V> Activation<V> {
    pub(crate) fn new(sequence_number: u64) -> Self {
        Self {
            record: None,
            record_bytes: 0,
            read_after: sequence_number,
            last_write: 0,
            value: Value::Asleep,
            wants_to_sleep: false,
            is_cleaning: false,
            idle: None,
            service_times: ServiceTimes::default(),
            reply_rows: Vec::new(),
            recorded_in: 0,
            message_credit: 0,
        }
    }

    pub(crate) fn is_loading(&self) -> bool {
        self.record.is_none()
    }

    /// Returns whether the read with `sequence_number` is of use. One that began before this
    /// activation can lack the writes of an earlier activation (rule 1).
    pub(crate) fn accepts_read(&self, sequence_number: u64) -> bool {
        self.is_loading() && self.read_after < sequence_number
    }

    pub(crate) fn load(
        &mut self,
        sequence_number: u64,
        record: Result<EntityRecord, String>,
        bytes: usize,
    ) {
        assert!(self.accepts_read(sequence_number), "rule 1: a read follows all earlier writes");
        self.reply_rows =
            record.as_ref().map(|record| record.calls().reply_rows()).unwrap_or_default();
        self.record = Some(record);
        self.record_bytes = bytes;
    }

    /// Returns why the record cannot be decoded.
    pub(crate) fn damage(&self) -> Option<&String> {
        self.record.as_ref()?.as_ref().err()
    }

    /// Returns the record, once it is read and decoded.
    pub(crate) fn sound_record(&self) -> Option<&EntityRecord> {
        self.record.as_ref()?.as_ref().ok()
    }

    pub(crate) fn record(&self) -> &EntityRecord {
        let Some(Ok(record)) = &self.record else { panic!("rule 1: a turn needs the record") };
        record
    }

    pub(crate) fn record_mut(&mut self) -> &mut EntityRecord {
        let Some(Ok(record)) = &mut self.record else { panic!("rule 1: a turn needs the record") };
        record
    }

    pub(crate) fn last_write(&self) -> u64 {
        self.last_write
    }

    pub(crate) fn note_write(&mut self, sequence: u64, bytes: usize) {
        assert!(self.last_write <= sequence, "rule 2: writes keep the order of their turns");
        self.last_write = sequence;
        self.record_bytes = bytes;
    }

    /// Returns the rows of the large replies that the record has forgotten since its last write.
    pub(crate) fn take_forgotten_replies(&mut self) -> Vec<Blob> {
        let kept = self.record().calls().reply_rows();
        let mut forgotten = mem::replace(&mut self.reply_rows, kept);
        forgotten.retain(|row| !self.reply_rows.contains(row));
        forgotten
    }

    pub(crate) fn recorded_in(&self) -> u64 {
        self.recorded_in
    }

    pub(crate) fn set_recorded_in(&mut self, sequence: u64) {
        self.recorded_in = sequence;
    }

    /// Returns whether a message should run before the next call.
    ///
    /// While both are waiting, messages and calls each get half of the entity's time, so neither
    /// starves the other. For example, a 10 ms call earns credit for ten messages of 1 ms
    /// (Shreedhar and Varghese, "Deficit Round Robin", 1995).
    pub(crate) fn prefers_message(&self) -> bool {
        0 < self.message_credit
    }

    /// Updates the message credit after a turn that took `time`. `has_delayed` says whether a
    /// message kept a call waiting, or the other way round.
    pub(crate) fn charge(&mut self, is_message: bool, time: Duration, has_delayed: bool) {
        let micros = i32::try_from(time.as_micros()).unwrap_or(i32::MAX).max(1);
        self.message_credit = match (has_delayed, is_message) {
            (false, _) => 0,
            (true, true) => self.message_credit.saturating_sub(micros),
            // Credit left over at the end of an inbox page is dropped rather than accumulated.
            (true, false) => self.message_credit.min(0).saturating_add(micros),
        };
    }

    pub(crate) fn is_awake(&self) -> bool {
        matches!(self.value, Value::Awake(_))
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self.value, Value::Running)
    }

    /// Lends the value to a turn.
    pub(crate) fn begin_turn(&mut self) -> Option<V> {
        match mem::replace(&mut self.value, Value::Running) {
            Value::Asleep => None,
            Value::Awake(value) => Some(value),
            Value::Running => panic!("rule 1: an entity runs one turn at a time"),
        }
    }

    pub(crate) fn end_turn(&mut self, value: Option<V>) {
        assert!(self.is_running(), "rule 1: only the running turn returns a value");
        self.value = value.map_or(Value::Asleep, Value::Awake);
    }

    /// Puts the entity to sleep without a hook.
    pub(crate) fn take_value(&mut self) -> Option<V> {
        self.wants_to_sleep = false;
        match mem::replace(&mut self.value, Value::Asleep) {
            Value::Awake(value) => Some(value),
            Value::Asleep | Value::Running => None,
        }
    }

    pub(crate) fn ask_to_sleep(&mut self) {
        self.wants_to_sleep = true;
    }

    pub(crate) fn wants_to_sleep(&self) -> bool {
        self.wants_to_sleep
    }

    pub(crate) fn is_cleaning(&self) -> bool {
        self.is_cleaning
    }

    pub(crate) fn set_cleaning(&mut self, is_cleaning: bool) {
        assert_ne!(self.is_cleaning, is_cleaning, "an entity runs one step at a time");
        self.is_cleaning = is_cleaning;
    }

    pub(crate) fn service_times(&self) -> &ServiceTimes {
        &self.service_times
    }

    pub(crate) fn service_times_mut(&mut self) -> &mut ServiceTimes {
        &mut self.service_times
    }

    /// Returns its estimated memory. The state is there twice: in the record, and as the value.
    pub(crate) fn bytes(&self) -> usize {
        AWAKE_BYTES + 2 * self.record_bytes
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.idle.is_some()
    }

    pub(crate) fn begin_idle(
        &mut self,
        idle: &mut IdleEntities,
        sequence_number: u64,
        entry: IdleEntity,
    ) {
        self.idle = Some(sequence_number);
        idle.insert(sequence_number, entry);
    }

    pub(crate) fn end_idle(&mut self, idle: &mut IdleEntities) {
        if let Some(sequence_number) = self.idle.take() {
            idle.remove(sequence_number);
        }
    }
}
