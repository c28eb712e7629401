//! The largest entities that a shard has read or written.

use ordu_core::internal::Map;

use crate::store::Key;

const ENTITIES_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Largest {
    sizes: Map<Key, usize>,
    /// The size that an entity must exceed to enter the list.
    threshold: usize,
}

impl Largest {
    /// Records the size of an entity. Pass 0 for a deleted entity, which removes it from the list.
    pub(crate) fn note(&mut self, key: &Key, bytes: usize) {
        if self.sizes.get(key).map_or(bytes <= self.threshold, |known| *known == bytes) {
            return;
        }
        self.sizes.set(key.clone(), (0 < bytes).then_some(bytes));
        if ENTITIES_MAX < self.sizes.len() {
            let (smallest, _) = self.iter().min_by_key(|(_, bytes)| *bytes).expect("it is full");
            self.sizes.remove(&smallest.clone());
        }
        let is_full = self.sizes.len() == ENTITIES_MAX;
        self.threshold = self.sizes.values().copied().min().filter(|_| is_full).unwrap_or(0);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, usize)> {
        self.sizes.iter().map(|(key, bytes)| (key, *bytes))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn larger_entity_replaces_the_smallest_and_a_deletion_makes_room() {
        let mut largest = Largest::default();
        for bytes in (1..=40).chain(1..=5) {
            largest.note(&Key::new([bytes]), bytes.into());
        }
        largest.note(&Key::new([40]), 0);
        largest.note(&Key::new([2]), 2);
        let mut sizes = Vec::from_iter(largest.iter().map(|(_, bytes)| bytes));
        sizes.sort();
        assert_eq!(sizes, Vec::from_iter([2].into_iter().chain(25..40)));
    }
}
