//! A set with removals.

use std::borrow::Borrow;
use std::collections::{BTreeSet, btree_set};
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::merge::keys::Keys;
use crate::merge::placement::Placement;
use crate::merge::plain::Frame;
use crate::merge::probe::HasHistory;
use crate::merge::source::{Source, Versioned};
use crate::merge::traits::{MapValue, Merge};
use crate::merge::versions::{Dot, Sides, Stamp};

/// An ordered set that keeps the insertions and removals of all copies. It dereferences to a
/// [`BTreeSet`] for reading.
///
/// A removal undoes only the insertions that its copy has seen. So if one copy removes an item
/// while the other inserts it, the item stays. This is an observed-remove set.
///
/// # Example
///
/// ```
/// use ordu::Merge;
/// use ordu::merge::Set;
///
/// let mut ours = Set::from(["ann", "bob"]);
/// let mut theirs = ours.clone();
/// ours.remove("ann");
/// theirs.insert("eve");
/// ours.merge(theirs);
/// assert!(ours.iter().eq(&["bob", "eve"]));
/// ```
#[derive(Clone)]
pub struct Set<T> {
    source: Source,
    items: BTreeSet<T>,
    /// Has the same items.
    keys: Keys<T>,
}

impl<T> Set<T> {
    /// Returns an empty set.
    pub fn new() -> Self {
        Self { source: Source::Initial, items: BTreeSet::new(), keys: Keys::default() }
    }
}

impl<T: Clone + Ord + Serialize> Set<T> {
    /// Adds `item`, and returns whether it is new.
    pub fn insert(&mut self, item: T) -> bool {
        let dot = self.next_dot();
        self.keys.insert(item.clone(), dot);
        self.items.insert(item)
    }

    /// Removes `item`, and returns whether the set had it.
    pub fn remove<Q: Ord + ?Sized>(&mut self, item: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        if !self.items.contains(item) {
            return false;
        }
        self.next_dot();
        self.keys.remove(item);
        self.items.remove(item)
    }

    /// Removes the least item, and returns it.
    pub fn pop_first(&mut self) -> Option<T> {
        let first = self.items.first()?.clone();
        self.remove(&first);
        Some(first)
    }

    /// Removes the items for which `keeps` returns `false`.
    pub fn retain(&mut self, keeps: impl FnMut(&T) -> bool) {
        self.next_dot();
        self.items.retain(keeps);
        self.keys.retain(|item| self.items.contains(item));
    }

    /// Removes all items.
    pub fn clear(&mut self) {
        self.retain(|_| false);
    }
}

impl<T> Default for Set<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Deref for Set<T> {
    type Target = BTreeSet<T>;

    fn deref(&self) -> &BTreeSet<T> {
        &self.items
    }
}

impl<T: Clone + Ord + Serialize> Extend<T> for Set<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        for item in items {
            self.insert(item);
        }
    }
}

/// The items are the initial content.
impl<T: Clone + Ord> FromIterator<T> for Set<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut set = Self { items: items.into_iter().collect(), ..Self::new() };
        for item in &set.items {
            set.keys.insert(item.clone(), Dot::default());
        }
        set
    }
}

impl<T: Clone + Ord, const N: usize> From<[T; N]> for Set<T> {
    fn from(items: [T; N]) -> Self {
        Self::from_iter(items)
    }
}

impl<T> IntoIterator for Set<T> {
    type Item = T;
    type IntoIter = btree_set::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.items.into_iter()
    }
}

impl<'a, T> IntoIterator for &'a Set<T> {
    type Item = &'a T;
    type IntoIter = btree_set::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.items.iter()
    }
}

impl<T> HasHistory for Set<T> {}

impl<T: Clone + Ord + Serialize> Merge for Set<T> {
    fn merge(&mut self, other: Self) {
        self.merge_whole(other);
    }
}

impl<T: Clone + Ord + Serialize> MapValue for Set<T> {
    fn place(&mut self, placement: Placement) {
        self.take_place(placement);
    }

    fn join(&mut self, other: Option<Self>, sides: Sides<'_>) {
        let mut other = other.unwrap_or_default();
        self.keys.join(other.keys, sides);
        self.items.append(&mut other.items);
        self.items.retain(|item| self.keys.contains(item));
    }

    fn is_blank(&self) -> bool {
        self.items.is_empty()
    }
}

impl<T: Clone + Ord + Serialize> Versioned for Set<T> {
    fn source(&mut self) -> &mut Source {
        &mut self.source
    }

    fn rewrite(&mut self, Stamp(dot, _): Stamp) {
        self.keys.rewrite(dot);
    }
}

impl<T: Serialize> Serialize for Set<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let bookkeeping = (&self.source, self.keys.insertions());
        Frame { value: &self.items, bookkeeping }.serialize(to)
    }
}

impl<'de, T: Clone + Ord + Deserialize<'de>> Deserialize<'de> for Set<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let Frame::<Vec<T>, _> { value, bookkeeping: (source, insertions) } =
            Frame::deserialize(from)?;
        let keys = Keys::decode(value.iter().cloned(), insertions)?;
        Ok(Self { source, items: value.into_iter().collect(), keys })
    }
}

impl<T: PartialEq> PartialEq for Set<T> {
    fn eq(&self, other: &Self) -> bool {
        self.items == other.items
    }
}

impl<T: Eq> Eq for Set<T> {}

impl<T: fmt::Debug> fmt::Debug for Set<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.items.fmt(f)
    }
}
