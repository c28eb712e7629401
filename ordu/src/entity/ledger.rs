//! Decides what a shard commits next, and which outputs may leave. It has no I/O.
//!
//! A shard has one commit in progress. Later turns collect in the next batches. Each output waits
//! in the batch of its turn, and a batch without writes checks the epoch.

use std::collections::VecDeque;
use std::mem;

use ordu_core::Map;

use crate::store::{Key, Record};

/// A batch with this size takes no further turn.
pub(super) const BATCH_BYTES: usize = 2 << 20;

/// What an output counts towards the size of its batch.
const OUTPUT_BYTES: usize = 512;

/// No turn begins while so many batches wait.
const BATCHES_MAX: usize = 3;

pub(super) type Writes = Vec<(Key, Option<Record>)>;

pub(super) struct Ledger<T> {
    batches: VecDeque<Batch<T>>,
    /// Whether the first batch is on its way, so that it cannot cover a later turn.
    is_sent: bool,
    committed: u64,
}

struct Batch<T> {
    writes: Map<Key, Option<Record>>,
    outputs: Vec<T>,
    bytes: usize,
}

impl<T> Ledger<T> {
    pub(super) fn new() -> Self {
        Self { batches: VecDeque::new(), is_sent: false, committed: 0 }
    }

    /// Adds a turn, and returns the sequence of its commit.
    pub(super) fn stage(&mut self, writes: Writes, outputs: Vec<T>) -> u64 {
        let is_open = usize::from(self.is_sent) < self.batches.len();
        if !is_open || self.batches.back().is_some_and(|last| BATCH_BYTES <= last.bytes) {
            let (writes, outputs) = Default::default();
            self.batches.push_back(Batch { writes, outputs, bytes: 0 });
        }
        let batch = self.batches.back_mut().expect("a batch is open");
        for (key, record) in writes {
            batch.bytes += bytes_of(&record);
            batch.bytes -= batch.writes.insert(key, record).as_ref().map_or(0, bytes_of);
        }
        batch.bytes += OUTPUT_BYTES * outputs.len();
        batch.outputs.extend(outputs);
        self.committed + self.batches.len() as u64
    }

    /// Adds an output to the commit `sequence`. Returns it if that commit is already durable.
    pub(super) fn attach(&mut self, sequence: u64, output: T) -> Option<T> {
        let Some(index) = sequence.checked_sub(self.committed + 1) else { return Some(output) };
        let batch = &mut self.batches[index as usize];
        batch.bytes += OUTPUT_BYTES;
        batch.outputs.push(output);
        None
    }

    /// Closes the first batch. Returns its sequence, its writes and its size.
    pub(super) fn send(&mut self) -> Option<(u64, Writes, usize)> {
        let batch = self.batches.front_mut()?;
        self.is_sent = true;
        Some((self.committed + 1, mem::take(&mut batch.writes).into_iter().collect(), batch.bytes))
    }

    /// Records that the store has accepted the first batch, and returns its outputs.
    pub(super) fn confirm(&mut self) -> Vec<T> {
        (self.is_sent, self.committed) = (false, self.committed + 1);
        self.batches.pop_front().map(|batch| batch.outputs).unwrap_or_default()
    }

    /// Removes outputs, and keeps the writes of their turns.
    pub(super) fn withdraw(&mut self, select: fn(&mut T) -> bool) -> Vec<T> {
        self.batches.iter_mut().flat_map(|batch| batch.outputs.extract_if(.., select)).collect()
    }

    /// Removes the batches that cannot have reached the store, and returns their outputs.
    pub(super) fn abandon(&mut self) -> Vec<T> {
        self.batches.drain(usize::from(self.is_sent)..).flat_map(|batch| batch.outputs).collect()
    }

    pub(super) fn committed(&self) -> u64 {
        self.committed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        BATCHES_MAX <= self.batches.len()
    }
}

fn bytes_of(record: &Option<Record>) -> usize {
    record.as_ref().map_or(0, |record| record.bytes.len())
}
