//! Group commit for one shard: the writes to commit next, and the outputs that wait for them (rules
//! 2 and 3).
//!
//! While one commit is in flight, later turns accumulate in the next batch. A batch without writes
//! only checks the epoch, so it does not use up a sequence number.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::ops::Bound::{Excluded, Included};
use core::time::Duration;

use ordu_core::internal::Map;
use ordu_core::messages::shedding::ServiceTime;
use ordu_core::{Blob, Time};
use smallvec::SmallVec;

use crate::bounds::Bounds;
use crate::rows::WRITE_BYTES;
use crate::store::{Key, Row, RowId, Selection, Shard};

/// The queue counts as congested once its oldest batch has waited this long.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The batches of one epoch, each with the outputs `T` that it holds back.
pub(crate) struct CommitQueue<T> {
    batches: VecDeque<Batch<T>>,
    first: Progress,
    /// The sequence of the last commit with writes that the store has accepted.
    confirmed: u64,
    /// The time from a batch reaching the head of the queue until its commit is confirmed.
    latency: ServiceTime,
    /// The emptied map of the last batch, whose memory the next batch reuses.
    spare: Writes,
    bounds: Bounds,
}

struct Batch<T> {
    writes: Writes,
    /// Outgoing messages. Unlike `writes`, they are invisible to reads until they are committed.
    messages: Vec<(RowId, Row)>,
    bytes: usize,
    grows: bool,
    held: HeldOutputs<T>,
}

/// The inline capacity fits a single turn, which holds a marker for itself and its response.
type HeldOutputs<T> = SmallVec<T, 2>;

type Writes = Map<(Key, Blob), Option<Row>>;

/// The entity, the key of a row, and the row or its removal.
pub(crate) type Write = (Key, Blob, Option<Row>);

/// Rows that commit together.
#[derive(Default)]
pub(crate) struct WriteSet {
    /// The rows of this shard.
    pub(crate) writes: SmallVec<Write, 1>,
    /// New messages to entities of any shard.
    pub(crate) messages: Vec<(RowId, Row)>,
    /// See [`Commit::grows`](crate::store::Commit::grows).
    pub(crate) grows: bool,
}

impl<const N: usize> From<[Write; N]> for WriteSet {
    fn from(writes: [Write; N]) -> Self {
        Self { writes: writes.into_iter().collect(), ..Self::default() }
    }
}

/// The state of the batch at the head of the queue, with the time at which it was announced.
#[derive(Clone, Copy)]
enum Progress {
    Unannounced,
    /// The batch is waiting for capacity in the store client, and further turns can still join it.
    Announced(Time),
    /// The batch is in flight. The store may already have applied it, so it must not change, and
    /// its confirmation cannot release outputs that were produced later.
    Sent(Time),
}

impl<T> CommitQueue<T> {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            batches: VecDeque::new(),
            first: Progress::Unannounced,
            confirmed: 0,
            latency: ServiceTime::default(),
            spare: Map::new(),
            bounds,
        }
    }

    /// Stages `changes`, and returns the sequence of their commit.
    pub(crate) fn write(&mut self, changes: impl Into<WriteSet>) -> u64 {
        let WriteSet { writes, messages, grows } = changes.into();
        if self.bounds.batch_bytes <= self.open_batch().bytes {
            self.push_batch();
        }
        let batch = self.open_batch();
        batch.grows |= grows;
        for (key, row, content) in writes {
            let key_bytes = row.len();
            batch.bytes += bytes_of(key_bytes, content.as_ref());
            if let Some(replaced) = batch.writes.insert((key, row), content) {
                batch.bytes -= bytes_of(key_bytes, replaced.as_ref());
            }
        }
        for (id, row) in messages {
            batch.bytes += bytes_of(id.row.len(), Some(&row));
            batch.messages.push((id, row));
        }
        let writing = self.batches.iter().filter(|batch| 0 < batch.bytes);
        self.confirmed.saturating_add(writing.count() as u64)
    }

    /// Returns the selected writes of the entity `key` that the store may lack, oldest first.
    pub(crate) fn unconfirmed(&self, key: &Key, rows: &Selection) -> Vec<(Blob, Option<Blob>)> {
        let id = |row: &Blob| (key.clone(), row.clone());
        let bounds = match rows {
            Selection::One(row) => (Included(id(row)), Included(id(row))),
            Selection::Range { range, .. } => {
                (Included(id(&range.start)), Excluded(id(&range.end)))
            }
        };
        let writes = self.batches.iter().flat_map(|batch| batch.writes.range(bounds.clone()));
        let bytes = |content: &Option<Row>| Some(content.as_ref()?.bytes.clone());
        writes.map(|((_, row), content)| (row.clone(), bytes(content))).collect()
    }

    /// Holds `output` until the store has accepted all writes staged so far, and a commit that is
    /// sent after this call.
    pub(crate) fn hold(&mut self, output: T) {
        self.open_batch().held.push(output);
    }

    /// Ensures that a commit is pending, even an empty one, so the owner finds out if it is fenced.
    pub(crate) fn check_epoch(&mut self) {
        if self.is_empty() {
            self.push_batch();
        }
    }

    /// Returns `true` once for each batch, when it is ready to be sent.
    pub(crate) fn announce(&mut self, now: Time) -> bool {
        let is_new = !self.is_empty() && matches!(self.first, Progress::Unannounced);
        if is_new {
            self.first = Progress::Announced(now);
        }
        is_new
    }

    /// Returns whether the announced batch only checks the epoch so far.
    pub(crate) fn is_check(&self) -> bool {
        self.batches[0].bytes == 0
    }

    /// Returns whether the announced batch adds data.
    pub(crate) fn grows(&self) -> bool {
        self.batches[0].grows
    }

    /// Returns how many writes of the announced batch precede its new messages.
    pub(crate) fn own_writes(&self) -> usize {
        self.batches[0].writes.len()
    }

    /// Seals the announced batch, and returns its sequence and its writes.
    pub(crate) fn send(&mut self, shard: &Shard) -> (u64, Vec<(RowId, Option<Row>)>) {
        let Progress::Announced(since) = self.first else {
            panic!("rule 2: a shard has one commit on its way");
        };
        self.first = Progress::Sent(since);
        let Batch { writes, messages, .. } = &mut self.batches[0];
        let id = |(key, row): &(Key, Blob)| shard.row_id(key.clone(), row.clone());
        let writes = writes.iter().map(|(row, content)| (id(row), content.clone()));
        let writes = writes.chain(messages.drain(..).map(|(id, row)| (id, Some(row)))).collect();
        (self.next_sequence(), writes)
    }

    /// Records that the store has accepted the commit `sequence`, and returns its outputs.
    pub(crate) fn confirm(&mut self, now: Time, sequence: u64) -> HeldOutputs<T> {
        let Progress::Sent(since) = self.first else {
            panic!("rule 3: only a commit that was sent lets outputs pass");
        };
        assert_eq!(sequence, self.next_sequence(), "rule 2: commits keep their order");
        if 0 < self.batches[0].bytes {
            self.confirmed = sequence;
        }
        self.latency.record(now.since(since));
        self.pop_sent()
    }

    /// Removes the batch that is in flight, if there is one, and returns its outputs.
    pub(crate) fn take_sent(&mut self) -> Vec<T> {
        if self.is_sent() { self.pop_sent().into_vec() } else { Vec::new() }
    }

    fn pop_sent(&mut self) -> HeldOutputs<T> {
        self.first = Progress::Unannounced;
        let Batch { mut writes, held, .. } =
            self.batches.pop_front().expect("the sent batch is the first");
        writes.retain(|_, _| false);
        self.spare = writes;
        held
    }

    /// Removes and returns the selected outputs. The writes of their turns stay queued.
    pub(crate) fn withdraw(&mut self, select: impl Fn(&T) -> bool) -> Vec<T> {
        let mut withdrawn = Vec::new();
        for batch in &mut self.batches {
            let (selected, kept) = batch.held.drain(..).partition(&select);
            batch.held = kept;
            withdrawn.extend(selected);
        }
        withdrawn
    }

    /// Returns the sequence that follows the last confirmed one.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.confirmed.saturating_add(1)
    }

    pub(crate) fn is_confirmed(&self, sequence: u64) -> bool {
        sequence <= self.confirmed
    }

    /// Returns whether a write or an output is waiting. An epoch check does not count.
    pub(crate) fn has_work(&self) -> bool {
        self.batches.iter().any(|batch| 0 < batch.bytes || !batch.held.is_empty())
    }

    fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns whether the store falls behind, so that a new turn could not commit soon.
    pub(crate) fn is_congested(&self, now: Time) -> bool {
        self.bounds.batches <= self.batches.len() || WAIT_MAX <= self.waited(now)
    }

    /// Returns how long the oldest batch has been at the head of the queue.
    pub(crate) fn waited(&self, now: Time) -> Duration {
        match self.first {
            Progress::Unannounced => Duration::ZERO,
            Progress::Announced(since) | Progress::Sent(since) => now.since(since),
        }
    }

    pub(crate) fn typical_latency(&self) -> Duration {
        self.latency.typical()
    }

    fn is_sent(&self) -> bool {
        matches!(self.first, Progress::Sent(_))
    }

    /// Returns the last batch, which the store has not seen.
    fn open_batch(&mut self) -> &mut Batch<T> {
        if self.batches.len() == usize::from(self.is_sent()) {
            self.push_batch();
        }
        self.batches.back_mut().expect("a batch is open")
    }

    fn push_batch(&mut self) {
        self.batches.push_back(Batch {
            writes: mem::take(&mut self.spare),
            messages: Vec::new(),
            bytes: 0,
            grows: false,
            held: HeldOutputs::new(),
        });
    }
}

pub(crate) fn bytes_of(key_bytes: usize, row: Option<&Row>) -> usize {
    WRITE_BYTES + key_bytes + row.map_or(0, |row| row.bytes.len())
}
