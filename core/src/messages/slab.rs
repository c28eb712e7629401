//! A table that stores values in slots. The key of a value contains the index of the value's slot.

use alloc::vec::Vec;

/// A table of values. Insertions, lookups and removals take constant time.
///
/// Each insertion returns a 64-bit key. The lower 32 bits are the index of a slot, and the upper 32
/// bits are an insertion counter. A reused slot gets a new key. A key can repeat only after 2³²
/// insertions.
///
/// Invariant: `free` contains the indices of exactly the empty slots.
#[derive(Clone, Debug)]
pub(super) struct Slab<T> {
    slots: Vec<Option<(u64, T)>>,
    free: Vec<u32>,
    insertions: u32,
}

impl<T> Slab<T> {
    /// The maximum number of slots that an empty table keeps. A larger table frees its memory when
    /// its last value is removed.
    const SPARE_MAX: usize = 64;

    pub(super) const fn new() -> Self {
        Self { slots: Vec::new(), free: Vec::new(), insertions: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.len() == self.free.len()
    }

    /// Adds `value`, and returns its key.
    pub(super) fn insert(&mut self, value: T) -> u64 {
        self.insertions = self.insertions.wrapping_add(1);
        let index = self.free.pop().unwrap_or_else(|| {
            let index = u32::try_from(self.slots.len());
            self.slots.push(None);
            index.expect("the memory does not hold 2³² values")
        });
        let key = u64::from(self.insertions) << 32 | u64::from(index);
        let slot = self.slots.get_mut(index_of(key)).expect("the index of a free slot is valid");
        assert!(slot.is_none(), "a free slot is empty");
        *slot = Some((key, value));
        key
    }

    pub(super) fn get(&self, key: u64) -> Option<&T> {
        let (own, value) = self.slots.get(index_of(key))?.as_ref()?;
        (*own == key).then_some(value)
    }

    pub(super) fn get_mut(&mut self, key: u64) -> Option<&mut T> {
        let (own, value) = self.slots.get_mut(index_of(key))?.as_mut()?;
        (*own == key).then_some(value)
    }

    pub(super) fn remove(&mut self, key: u64) -> Option<T> {
        let slot = self.slots.get_mut(index_of(key))?;
        let (_, value) = slot.take_if(|(own, _)| *own == key)?;
        self.free.push(key as u32);
        if self.is_empty() && Self::SPARE_MAX < self.slots.len() {
            self.slots = Vec::new();
            self.free = Vec::new();
        }
        Some(value)
    }

    /// Removes all values that match the predicate, and returns them in insertion order. Takes
    /// O(n log n) time for n values.
    pub(super) fn extract(&mut self, selects: impl Fn(&T) -> bool) -> Vec<T> {
        let selected = self.iter().filter(|(_, value)| selects(value));
        let mut keys: Vec<u64> = selected.map(|(key, _)| key).collect();
        keys.sort_unstable();
        keys.into_iter().filter_map(|key| self.remove(key)).collect()
    }

    /// Iterates over all keys and values, in the order of the slots.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.slots.iter().flatten().map(|(key, value)| (*key, value))
    }
}

fn index_of(key: u64) -> usize {
    key as u32 as usize
}

/// The test of `Deadlines` compares a slab with a map, also for removed keys.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_slab_frees_its_memory() {
        let mut slab = Slab::new();
        let keys: Vec<u64> = (0..1_000).map(|value| slab.insert(value)).collect();
        assert_eq!(slab.extract(|value| value % 2 == 1).len(), 500);
        assert_eq!(slab.slots.len(), 1_000);
        for key in &keys {
            slab.remove(*key);
        }
        assert!(slab.is_empty());
        assert_eq!(slab.slots.capacity() + slab.free.capacity(), 0);

        let key = slab.insert(7);
        assert_eq!((slab.get(keys[0]), slab.get(key)), (None, Some(&7)));
    }
}
