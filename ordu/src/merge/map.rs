//! A map with removals, whose values merge.

use std::borrow::Borrow;
use std::collections::{BTreeMap, btree_map};
use std::ops::Deref;
use std::{fmt, mem};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::merge::keys::{Keys, join_maps};
use crate::merge::placement::{Action, Placement};
use crate::merge::plain::Frame;
use crate::merge::probe::HasHistory;
use crate::merge::source::{Source, Versioned, initial_dot};
use crate::merge::traits::{MapValue, Merge};
use crate::merge::versions::{Sides, Stamp, Vector};

/// An ordered map that keeps the changes of all copies. It dereferences to a [`BTreeMap`] for
/// reading. Its values are [other types that merge](MapValue), such as counters or maps.
///
/// A removal undoes only the changes that its copy has seen. Suppose that a cart has three teas.
/// One copy removes the tea, while the other adds two by [`entry`](Self::entry). The merged cart
/// has two, as if the removal had come first. [`get_mut`](Self::get_mut) never creates a key, so a
/// change through it does not keep the key from being removed.
///
/// # Example
///
/// ```
/// use ordu::Merge;
/// use ordu::merge::{Counter, Map};
///
/// let mut ours = Map::from([("tea", Counter::from(3))]);
/// let mut theirs = ours.clone();
/// ours.remove("tea");
/// *theirs.entry("tea").or_default() += 2;
/// ours.merge(theirs);
/// assert_eq!(ours["tea"], 2);
/// ```
pub struct Map<K, V> {
    source: Source,
    values: BTreeMap<K, V>,
    /// Has the keys of `values`.
    keys: Keys<K>,
    /// The changes to keys that another copy has removed meanwhile. If a third copy has inserted
    /// such a key, they count, whichever two copies meet first. The next write drops them.
    orphans: BTreeMap<K, V>,
    /// The stamp of the last write since the last merge.
    last: Stamp,
    /// The values that this write may have lent to the user.
    lent: Lent<K>,
}

enum Lent<K> {
    None,
    One(K),
    All,
}

impl<K, V> Map<K, V> {
    /// Returns an empty map.
    pub fn new() -> Self {
        Self {
            source: Source::Initial,
            values: BTreeMap::new(),
            keys: Keys::default(),
            orphans: BTreeMap::new(),
            last: Stamp::default(),
            lent: Lent::None,
        }
    }
}

impl<K: Clone + Ord + Serialize, V: MapValue> Map<K, V> {
    /// Returns the place of `key`, to change its value whether or not the map has it.
    pub fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { map: self, key }
    }

    /// Replaces the value of `key`, and returns the previous one. If both copies insert a key,
    /// their values merge, and a counter keeps the greater value, as after
    /// [`set`](super::Counter::set). To add to a counter, use [`entry`](Self::entry).
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let stamp = self.begin_write();
        self.put(key, value, stamp)
    }

    /// Returns the value of `key` for a change, if the map has it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let owned = self.values.get_key_value(key)?.0.clone();
        let stamp = self.begin_write();
        let value = self.values.get_mut(key)?;
        value.place(Action::Lent(stamp).at(&owned));
        self.lent = Lent::One(owned);
        Some(value)
    }

    /// Returns all entries, to change their values like [`get_mut`](Self::get_mut).
    pub fn iter_mut(&mut self) -> btree_map::IterMut<'_, K, V> {
        self.lend_all();
        self.values.iter_mut()
    }

    /// Returns all values, to change them like [`get_mut`](Self::get_mut).
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// Removes `key`, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.values.get(key)?;
        self.begin_write();
        self.keys.remove(key);
        self.values.remove(key).map(removed)
    }

    /// Removes the entry with the least key, and returns it.
    pub fn pop_first(&mut self) -> Option<(K, V)> {
        let first = self.values.first_key_value()?.0.clone();
        self.remove(&first).map(|value| (first, value))
    }

    /// Removes the entries for which `keeps` returns `false`.
    pub fn retain(&mut self, keeps: impl FnMut(&K, &mut V) -> bool) {
        self.lend_all();
        self.values.retain(keeps);
        self.keys.retain(|key| self.values.contains_key(key));
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.retain(|_, _| false);
    }

    fn begin_write(&mut self) -> Stamp {
        self.settle();
        self.last = self.next_dot().now();
        self.orphans.clear();
        self.last
    }

    fn put(&mut self, key: K, mut value: V, stamp: Stamp) -> Option<V> {
        value.place(Action::Inserted(stamp).at(&key));
        self.keys.insert(key.clone(), stamp.0);
        self.values.insert(key, value).map(removed)
    }

    fn lend_all(&mut self) {
        let stamp = self.begin_write();
        tell_all(&mut self.values, Action::Lent(stamp));
        self.lent = Lent::All;
    }

    /// Records the values that the user has assigned through a `&mut V` as a part of the last
    /// write. Each copy does so before it writes or merges, so that all of them record the same.
    fn settle(&mut self) {
        let action = Action::Lent(self.last);
        match mem::replace(&mut self.lent, Lent::None) {
            Lent::None => {}
            Lent::One(key) => {
                if let Some(value) = self.values.get_mut(&key) {
                    value.place(action.at(&key));
                }
            }
            Lent::All => tell_all(&mut self.values, action),
        }
    }
}

fn tell_all<K: Serialize, V: MapValue>(values: &mut BTreeMap<K, V>, action: Action) {
    values.iter_mut().for_each(|(key, value)| value.place(action.at(key)));
}

fn removed<V: MapValue>(mut value: V) -> V {
    value.place(Action::Removed.at(&()));
    value
}

/// The place of a key in a [`Map`], which [`Map::entry`] returns.
#[must_use = "the map changes only through a method of the entry"]
pub struct Entry<'a, K, V> {
    map: &'a mut Map<K, V>,
    key: K,
}

impl<'a, K: Clone + Ord + Serialize, V: MapValue> Entry<'a, K, V> {
    /// Returns the value, and first inserts the default if there is none.
    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }

    /// Returns the value, and first inserts `value` if there is none.
    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    /// Returns the value, and first inserts the result of `create` if there is none.
    pub fn or_insert_with(self, create: impl FnOnce() -> V) -> &'a mut V {
        let Self { map, key } = self;
        let stamp = map.begin_write();
        let value = map.values.entry(key.clone()).or_insert_with(|| {
            let mut value = create();
            value.place(Action::Inserted(Stamp(stamp.0, 0)).at(&key));
            value
        });
        value.place(Action::Lent(stamp).at(&key));
        map.keys.insert(key.clone(), stamp.0);
        map.lent = Lent::One(key);
        value
    }
}

impl<K: fmt::Debug, V> fmt::Debug for Entry<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Entry").field(&self.key).finish()
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Clone + Serialize, V: Clone + MapValue> Clone for Map<K, V> {
    fn clone(&self) -> Self {
        let [values, orphans] = [&self.values, &self.orphans].map(|values| {
            let mut values = values.clone();
            tell_all(&mut values, Action::Cloned);
            values
        });
        let source = self.source.clone();
        Self { source, values, keys: self.keys.clone(), orphans, last: self.last, lent: Lent::All }
    }
}

impl<K, V> Deref for Map<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &BTreeMap<K, V> {
        &self.values
    }
}

impl<K: Clone + Ord + Serialize, V: MapValue> Extend<(K, V)> for Map<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

/// The entries are the initial content.
impl<K: Clone + Ord + Serialize, V: MapValue> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (key, value) in entries {
            map.put(key, value, Stamp::default());
        }
        map
    }
}

impl<K: Clone + Ord + Serialize, V: MapValue, const N: usize> From<[(K, V); N]> for Map<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<'a, K, V> IntoIterator for &'a Map<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = btree_map::Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.values.iter()
    }
}

impl<'a, K: Clone + Ord + Serialize, V: MapValue> IntoIterator for &'a mut Map<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = btree_map::IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K, V> HasHistory for Map<K, V> {}

impl<K: Clone + Ord + Serialize, V: MapValue> Merge for Map<K, V> {
    fn merge(&mut self, other: Self) {
        self.merge_whole(other);
    }
}

impl<K: Clone + Ord + Serialize, V: MapValue> MapValue for Map<K, V> {
    fn place(&mut self, placement: Placement) {
        self.take_place(placement);
    }

    fn join(&mut self, other: Option<Self>, sides: Sides<'_>) {
        let mut other = other.unwrap_or_default();
        for map in [&mut *self, &mut other] {
            map.settle();
            map.values.append(&mut map.orphans);
        }
        self.keys.join(other.keys, sides);
        join_maps(&mut self.values, other.values, sides, V::join);
        let removed = self.values.extract_if(.., |key, _| !self.keys.contains(key));
        self.orphans = removed.filter(|(_, value)| !value.is_blank()).collect();
        self.last = Stamp::default();
    }

    fn is_blank(&self) -> bool {
        self.values.is_empty() && self.orphans.is_empty()
    }
}

impl<K: Clone + Ord + Serialize, V: MapValue> Versioned for Map<K, V> {
    fn source(&mut self) -> &mut Source {
        &mut self.source
    }

    fn rewrite(&mut self, stamp: Stamp) {
        self.last = stamp;
        self.orphans.clear();
        self.keys.rewrite(stamp.0);
        tell_all(&mut self.values, Action::Inserted(stamp));
    }

    fn seal_keys(&mut self, seen: &mut Vector) {
        let dot = initial_dot(&Vec::from_iter(self.values.keys()));
        self.keys.rewrite(dot);
        seen.add(dot);
    }
}

impl<K: Serialize, V: Serialize> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let bookkeeping = (&self.source, self.keys.insertions(), &self.orphans, self.last);
        Frame { value: &self.values, bookkeeping }.serialize(to)
    }
}

impl<'de, K, V> Deserialize<'de> for Map<K, V>
where
    K: Clone + Ord + Serialize + Deserialize<'de>,
    V: MapValue + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let Frame::<BTreeMap<K, V>, _> { value: mut values, bookkeeping } =
            Frame::deserialize(from)?;
        let (source, insertions, mut orphans, last) = bookkeeping;
        tell_all(&mut values, Action::Decoded);
        tell_all(&mut orphans, Action::Decoded);
        let keys = Keys::decode(values.keys().cloned(), insertions)?;
        Ok(Self { source, values, keys, orphans, last, lent: Lent::All })
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Map<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

impl<K: Eq, V: Eq> Eq for Map<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.values.fmt(f)
    }
}
