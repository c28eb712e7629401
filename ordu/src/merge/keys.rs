//! The insertions that keep the items of a set, and the keys of a map, alive.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use serde::de::Error;

use crate::merge::versions::{Dot, Sides, Writes};

/// Each key has at least one insertion.
#[derive(Clone)]
pub(super) struct Keys<K>(BTreeMap<K, Writes<()>>);

impl<K: Ord> Keys<K> {
    /// Pairs the decoded `keys` with their decoded `insertions`.
    pub(super) fn decode<E: Error>(
        keys: impl ExactSizeIterator<Item = K>,
        insertions: Vec<Writes<()>>,
    ) -> Result<Self, E> {
        if keys.len() != insertions.len() || insertions.iter().any(|writes| writes.0.is_empty()) {
            return Err(E::custom("the bookkeeping of a set or a map does not match its content"));
        }
        Ok(Self(keys.zip(insertions).collect()))
    }

    /// Replaces the insertions of `key`.
    pub(super) fn insert(&mut self, key: K, dot: Dot) {
        self.0.insert(key, Writes::one(dot, ()));
    }

    pub(super) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
    {
        self.0.remove(key);
    }

    pub(super) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(&K) -> bool) {
        self.0.retain(|key, _| keeps(key));
    }

    pub(super) fn rewrite(&mut self, dot: Dot) {
        self.0.values_mut().for_each(|insertions| *insertions = Writes::one(dot, ()));
    }

    pub(super) fn join(&mut self, other: Self, sides: Sides<'_>) {
        join_maps(&mut self.0, other.0, sides, Writes::join);
        self.0.retain(|_, insertions| !insertions.0.is_empty());
    }
}

impl<K> Keys<K> {
    /// Returns the insertions in the order of their keys.
    pub(super) fn insertions(&self) -> Vec<&Writes<()>> {
        self.0.values().collect()
    }
}

impl<K> Default for Keys<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

/// Joins each value with the one that the other copy has under its key, or else with none.
pub(super) fn join_maps<K: Ord, V>(
    ours: &mut BTreeMap<K, V>,
    mut theirs: BTreeMap<K, V>,
    sides: Sides<'_>,
    join: fn(&mut V, Option<V>, Sides<'_>),
) {
    for (key, value) in ours.iter_mut() {
        join(value, theirs.remove(key), sides);
    }
    for value in theirs.values_mut() {
        join(value, None, sides.swapped());
    }
    ours.append(&mut theirs);
}
