//! Remembers the generations that have ended, and finds the children that still mention one.

use alloc::vec::Vec;
use core::mem;

use crate::replication::ended_ranges::EndedRanges;
use crate::types::{ChildId, ChildKey, Generation, Scope, Set, Stamp};
use crate::wire::ranges::{Ending, RangeList};

/// Invariant: `mentions` has an item for the generation of each specification, and for that of its
/// parent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EndedGenerations {
    pub(crate) ranges: EndedRanges,
    pub(super) mentions: Set<(Generation, ChildKey)>,
    /// The children that mention a generation whose end a journal has just told.
    affected: Set<ChildKey>,
    /// The highest stamp of any generation that this node has heard of.
    newest: Stamp,
}

impl EndedGenerations {
    pub(crate) fn ending_of(&self, generation: Generation) -> Option<Ending> {
        self.ranges.get(generation.creator(), generation.stamp())
    }

    /// Adds the ended generations that a journal lists.
    pub(crate) fn merge(&mut self, list: &RangeList) {
        let key = |byte| (Scope::from_bytes([byte; _]), ChildId::from_bytes([byte; _]));
        for (creator, stamps) in self.ranges.merge(list) {
            let first = (Generation::new(creator, *stamps.start()), key(0));
            let last = (Generation::new(creator, *stamps.end()), key(u8::MAX));
            self.affected.extend(self.mentions.range(first..=last).map(|(_, key)| *key));
        }
    }

    /// Takes the next child whose ends must be recalled. A parent comes before its nested children,
    /// or one of them would outlive its end, only to end with the parent at once.
    pub(super) fn pop_affected(
        &mut self,
        parent_of: impl Fn(ChildKey) -> Option<ChildKey>,
    ) -> Option<ChildKey> {
        let mut next = self.affected.pop_first()?;
        let mut nested = Vec::new();
        while let Some(parent) = parent_of(next).filter(|parent| self.affected.remove(parent)) {
            nested.push(mem::replace(&mut next, parent));
        }
        self.affected.extend(nested);
        Some(next)
    }

    pub(crate) fn newest(&self) -> Stamp {
        self.newest
    }

    pub(super) fn handle_generation(&mut self, generation: Generation) {
        self.newest = self.newest.max(generation.stamp());
    }

    /// Replaces the generations that the child `key` mentions.
    pub(super) fn set_mentions(
        &mut self,
        key: ChildKey,
        before: Vec<Generation>,
        after: impl Iterator<Item = Generation> + Clone,
    ) {
        if !after.clone().eq(before.iter().copied()) {
            before.into_iter().for_each(|generation| self.mentions.set((generation, key), false));
            self.mentions.extend(after.map(|generation| (generation, key)));
        }
    }
}
