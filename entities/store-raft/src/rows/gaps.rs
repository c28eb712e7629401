//! Caches the key ranges that contain no live rows, but are slow to scan.
//!
//! An LSM tree deletes a row by writing a tombstone, and range reads step over every tombstone
//! until a compaction drops it. After a backlog of 300,000 messages, each scan of the empty inbox
//! would take 100 ms, and an idle store may not compact for days.
//!
//! So a read that takes long to reach its next row records the range as a **gap**, and later reads
//! skip it. A checkpoint splits the gaps around the keys that it writes. Gaps are not persisted, so
//! reads rediscover them after a restart.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::rows::Memtable;
use crate::rows::keys::successor;

/// A gap that takes less time to scan is not cached. This is about a thousand tombstones.
pub(super) const COST_MIN: Duration = Duration::from_micros(500);

const GAPS_MAX: usize = 1_024;

/// A checkpoint splits a gap at up to this many written keys. If it writes more keys into the gap,
/// the range from the last split to the last of those keys is dropped from the cache.
const CUTS_MAX: usize = 16;

/// A range in which each key of the tree is removed, or hidden by a change in memory.
#[derive(Clone)]
pub(super) struct KeyGap {
    pub(super) keys: Range<Vec<u8>>,
    /// How long the range took to scan. Within [`KeyGaps`], this includes `floor` as of insertion.
    pub(super) cost: Duration,
}

impl KeyGap {
    /// Returns the parts that are still gaps once the tree has `changes`.
    pub(super) fn without(&self, changes: &Memtable) -> Vec<Self> {
        let mut written = changes.written(self.keys.clone());
        let mut parts = Vec::new();
        let mut start = self.keys.start.clone();
        for key in written.by_ref().take(CUTS_MAX) {
            parts.push(start..key.clone());
            start = successor(key);
        }
        if let Some(last) = written.next_back() {
            start = successor(last);
        }
        parts.push(start..self.keys.end.clone());
        parts.retain(|keys| !keys.is_empty());
        parts.into_iter().map(|keys| Self { keys, cost: self.cost }).collect()
    }
}

/// The cache of gaps. Cloning is cheap.
#[derive(Clone, Default)]
pub(super) struct KeyGaps {
    /// No two of them touch.
    sorted: Arc<Vec<Arc<KeyGap>>>,
    /// The cost of the last gap that was evicted. New gaps add it to their own, so that old ones
    /// cannot stay forever (GreedyDual; Young, Algorithmica 1994).
    floor: Duration,
}

impl KeyGaps {
    pub(super) fn insert(&mut self, KeyGap { mut keys, mut cost }: KeyGap) {
        cost += self.floor;
        let touched = self.touching(&keys);
        let sorted = Arc::make_mut(&mut self.sorted);
        for old in sorted.drain(touched.clone()) {
            keys.start = keys.start.min(old.keys.start.clone());
            keys.end = keys.end.max(old.keys.end.clone());
            cost = cost.max(old.cost);
        }
        sorted.insert(touched.start, Arc::new(KeyGap { keys, cost }));
        self.evict();
    }

    /// Splits the gaps around the keys that a checkpoint has written.
    pub(super) fn cut(&mut self, changes: &Memtable) {
        let parts = self.sorted.iter().flat_map(|gap| gap.without(changes));
        self.sorted = Arc::new(parts.map(Arc::new).collect());
        self.evict();
    }

    /// Returns the parts of `keys` that a read must look at, in rising order. None is empty.
    pub(super) fn outside(&self, keys: Range<Vec<u8>>) -> Vec<Range<Vec<u8>>> {
        let touched = self.touching(&keys);
        let mut parts = Vec::new();
        let mut start = keys.start;
        for gap in &self.sorted[touched] {
            parts.push(start..gap.keys.start.clone());
            start = gap.keys.end.clone();
        }
        parts.push(start..keys.end);
        parts.retain(|part| !part.is_empty());
        parts
    }

    /// Returns the positions of the gaps that overlap `keys`, or border on them.
    fn touching(&self, keys: &Range<Vec<u8>>) -> Range<usize> {
        let first = self.sorted.partition_point(|gap| gap.keys.end < keys.start);
        first..self.sorted.partition_point(|gap| gap.keys.start <= keys.end)
    }

    fn evict(&mut self) {
        if let Some(last_evicted) = self.sorted.len().checked_sub(GAPS_MAX + 1) {
            let mut costs = Vec::from_iter(self.sorted.iter().map(|gap| gap.cost));
            self.floor = *costs.select_nth_unstable(last_evicted).1;
            Arc::make_mut(&mut self.sorted).retain(|gap| self.floor < gap.cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_keeps_a_costly_gap_until_newer_ones_outweigh_it() {
        let keys = |number: usize| {
            let start = number.to_be_bytes().to_vec();
            start.clone()..successor(start)
        };
        let mut gaps = KeyGaps::default();
        gaps.insert(KeyGap { keys: keys(0), cost: 3 * COST_MIN });
        for number in 1..4 * GAPS_MAX {
            gaps.insert(KeyGap { keys: keys(number), cost: COST_MIN });
            assert!(gaps.sorted.len() <= GAPS_MAX);
            assert_eq!(gaps.outside(keys(0)).is_empty(), number < 3 * GAPS_MAX);
        }
    }
}
