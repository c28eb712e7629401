//! An ordered map that is cheap to compile.
//!
//! Ordu's crates use over 100 combinations of key and value types. The compiler generates the code
//! of a `BTreeMap` once for each combination, and a release build would take far longer. This map
//! instead stores its sorted entries in a list of short vectors (chunks), which needs far less
//! code. The Python library Sorted Containers uses the same structure.

use alloc::vec::{self, Vec};
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::iter::Flatten;
use core::ops::{Bound, Index, RangeBounds};
use core::{fmt, mem, slice};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The maximum number of entries in a chunk, one of the map's short vectors.
const CHUNK_MAX: usize = 64;

/// The maximum number of entries that a lookup searches linearly.
const SCAN_MAX: usize = 4;

/// A map that iterates in the order of its keys. The methods work like those of a `BTreeMap`.
///
/// The map stores its entries in a list of sorted chunks. A lookup takes O(log n) time for n
/// entries. An insertion or a removal also moves up to `CHUNK_MAX` entries. Splitting or merging
/// a chunk shifts up to n / 16 other chunks.
#[derive(Clone)]
pub struct Map<K, V> {
    /// The entries in ascending order. A chunk can be empty only if it is the only chunk.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The index of a chunk, and an index within that chunk.
type Position = (usize, usize);

impl<K, V> Map<K, V> {
    pub const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn clear(&mut self) {
        *self = Self::new();
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter { entries: [].iter(), chunks: self.chunks.iter(), len: self.len }
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.chunks.iter_mut().flatten().map(|(key, value)| (&*key, value))
    }

    pub fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.chunks.iter_mut().flatten().map(|(_, value)| value)
    }

    pub(crate) fn into_keys(self) -> impl Iterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub(crate) fn last_value(&self) -> Option<&V> {
        self.chunks.last()?.last().map(|(_, value)| value)
    }

    pub fn last_key(&self) -> Option<&K> {
        Some(&self.chunks.last()?.last()?.0)
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        (!self.is_empty()).then(|| self.remove_at((0, 0)))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        for chunk in &mut self.chunks {
            self.len -= chunk.len();
            chunk.retain_mut(|(key, value)| keep(key, value));
            self.len += chunk.len();
        }
        self.chunks.dedup_by(|next, chunk| merge(chunk, next));
    }

    /// Inserts `entry` at `position`, and returns its value.
    #[inline(never)]
    fn insert_at(&mut self, (mut chunk, mut index): Position, entry: (K, V)) -> &mut V {
        if self.chunks.is_empty() {
            // Allocate room for exactly one chunk, because most maps never need a second.
            self.chunks = alloc::vec![Vec::new()];
        }
        if self.chunks[chunk].len() == CHUNK_MAX {
            // An insertion at the end of the map starts a new chunk instead of halving the last
            // chunk. Keys that are inserted in ascending order therefore produce full chunks.
            let is_last = (chunk + 1, index) == (self.chunks.len(), CHUNK_MAX);
            let middle = if is_last { CHUNK_MAX } else { CHUNK_MAX / 2 };
            let second = self.chunks[chunk].split_off(middle);
            self.chunks.insert(chunk + 1, second);
            if middle <= index {
                chunk += 1;
                index -= middle;
            }
        }
        self.len += 1;
        let entries = &mut self.chunks[chunk];
        entries.insert(index, entry);
        &mut entries[index].1
    }

    #[inline(never)]
    fn remove_at(&mut self, (chunk, index): Position) -> (K, V) {
        let entry = self.chunks[chunk].remove(index);
        self.len -= 1;
        if 1 < self.chunks.len() {
            self.merge_with_next(chunk);
            self.merge_with_next(chunk.saturating_sub(1));
        }
        entry
    }

    fn merge_with_next(&mut self, chunk: usize) {
        if let Some([first, second]) = self.chunks.get_mut(chunk..chunk + 2)
            && merge(first, second)
        {
            self.chunks.remove(chunk + 1);
        }
    }
}

/// Moves the entries of `next` to `chunk`, if either chunk is empty or both are small. Returns
/// whether the chunks were merged.
fn merge<E>(chunk: &mut Vec<E>, next: &mut Vec<E>) -> bool {
    let merges = chunk.is_empty() || next.is_empty() || chunk.len() + next.len() <= CHUNK_MAX / 2;
    if merges {
        chunk.append(next);
    }
    merges
}

impl<K: Ord, V> Map<K, V> {
    /// Returns the position of `key`. If `key` is missing, `Err` contains the position at which to
    /// insert it.
    #[inline]
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        // Many maps hold exceptions, such as conflicts, and are nearly always empty.
        if self.is_empty() { Err((0, 0)) } else { self.search(key) }
    }

    fn search<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Position, Position>
    where
        K: Borrow<Q>,
    {
        let chunk = if self.chunks.len() < 2 { 0 } else { self.chunk_of(key) };
        let mut entries = self.chunks[chunk].as_slice();
        let mut index = 0;
        while SCAN_MAX < entries.len() {
            let (lower, upper) = entries.split_at(entries.len() / 2);
            if key.cmp(upper[0].0.borrow()).is_lt() {
                entries = lower;
            } else {
                index += lower.len();
                entries = upper;
            }
        }
        for (other, _) in entries {
            match key.cmp(other.borrow()) {
                Ordering::Greater => index = index.wrapping_add(1),
                Ordering::Equal => return Ok((chunk, index)),
                Ordering::Less => return Err((chunk, index)),
            }
        }
        Err((chunk, index))
    }

    /// Returns the index of the chunk in which `key` belongs. This method is not inlined, because
    /// most maps have only one chunk and never call it.
    #[inline(never)]
    fn chunk_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        // Of a tuple, `cmp` is quicker than `<=`.
        self.chunks[1..].partition_point(|entries| entries[0].0.borrow().cmp(key).is_le())
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.find(key).is_ok()
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let (chunk, index) = self.find(key).ok()?;
        Some(&self.chunks[chunk][index].1)
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let (chunk, index) = self.find(key).ok()?;
        Some(&mut self.chunks[chunk][index].1)
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok((chunk, index)) => Some(mem::replace(&mut self.chunks[chunk][index].1, value)),
            Err(position) => {
                self.insert_at(position, (key, value));
                None
            }
        }
    }

    pub fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        match self.find(&key) {
            Ok((chunk, index)) => &mut self.chunks[chunk][index].1,
            Err(position) => self.insert_at(position, (key, make())),
        }
    }

    pub fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.get_or_insert_with(key, V::default)
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let position = self.find(key).ok()?;
        Some(self.remove_at(position).1)
    }

    /// Inserts `value`, or removes `key` if there is none. Returns the previous value.
    pub fn set(&mut self, key: K, value: Option<V>) -> Option<V> {
        match value {
            Some(value) => self.insert(key, value),
            None => self.remove(&key),
        }
    }

    pub fn range<R: RangeBounds<K>>(&self, range: R) -> impl Iterator<Item = (&K, &V)> {
        let (chunk, index) = match range.start_bound() {
            Bound::Unbounded => (0, 0),
            Bound::Included(key) => self.find(key).unwrap_or_else(|next| next),
            Bound::Excluded(key) => {
                self.find(key).map_or_else(|next| next, |(chunk, index)| (chunk, index + 1))
            }
        };
        let mut chunks = self.chunks[chunk..].iter();
        let entries = chunks.next().map_or(&[][..], |entries| &entries[index..]).iter();
        // `len` can exceed the size of the range. This is harmless, because the `size_hint` of
        // `take_while` uses `len` only as an upper bound.
        Iter { entries, chunks, len: self.len }.take_while(move |(key, _)| range.contains(key))
    }
}

/// The entries of a [`Map`].
pub struct Iter<'a, K, V> {
    entries: slice::Iter<'a, (K, V)>,
    chunks: slice::Iter<'a, Vec<(K, V)>>,
    len: usize,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.entries.len() == 0 {
            self.entries = self.chunks.next()?.iter();
        }
        let (key, value) = self.entries.next()?;
        self.len -= 1;
        Some((key, value))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl<K, V> ExactSizeIterator for Iter<'_, K, V> {}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self { entries: self.entries.clone(), chunks: self.chunks.clone(), len: self.len }
    }
}

/// The keys of a [`Map`].
pub struct Keys<'a, K, V>(Iter<'a, K, V>);

impl<'a, K, V> Iterator for Keys<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<&'a K> {
        self.0.next().map(|(key, _)| key)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<K, V> ExactSizeIterator for Keys<'_, K, V> {}

impl<K, V> Clone for Keys<'_, K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for Map<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Eq, V: Eq> Eq for Map<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord, V> Index<&K> for Map<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the map contains the key")
    }
}

impl<'a, K, V> IntoIterator for &'a Map<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K, V> IntoIterator for Map<K, V> {
    type Item = (K, V);
    type IntoIter = Flatten<vec::IntoIter<Vec<(K, V)>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.chunks.into_iter().flatten()
    }
}

impl<K: Ord, V> Extend<(K, V)> for Map<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

/// Serializes the map as a list of pairs. In the binary encoding, a list of pairs has the same
/// bytes as a serde map.
impl<K: Serialize, V: Serialize> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self)
    }
}

impl<'de, K: Deserialize<'de> + Ord, V: Deserialize<'de>> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<(K, V)>::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::codec;

    /// Checks the length of each chunk, and the number of chunks.
    fn check_chunks<K, V>(map: &Map<K, V>) {
        let lengths: Vec<usize> = map.chunks.iter().map(Vec::len).collect();
        assert!(lengths.iter().all(|length| *length <= CHUNK_MAX), "{lengths:?}");
        assert!(lengths.len() < 2 || !lengths.contains(&0), "{lengths:?}");
        assert!(lengths.len() <= map.len() / (CHUNK_MAX / 4) + 2, "{lengths:?}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Each step changes many neighbouring keys, so that the map splits and merges its chunks.
        #[test]
        fn map_behaves_like_a_b_tree(
            steps in vec((0..7_u8, 0..1_500_u32, 1..400_u32, 1..5_usize), 0..40),
        ) {
            let (mut map, mut tree) = (Map::new(), BTreeMap::new());
            for (step, first, count, stride) in steps {
                let last = first + count;
                for key in (first..last).step_by(stride) {
                    match step {
                        0 => prop_assert_eq!(map.insert(key, count), tree.insert(key, count)),
                        1 => {
                            let key = last - (key - first);
                            prop_assert_eq!(map.insert(key, count), tree.insert(key, count));
                        }
                        2 => prop_assert_eq!(map.get_or_default(key), tree.entry(key).or_default()),
                        3 => prop_assert_eq!(map.remove(&key), tree.remove(&key)),
                        4 => prop_assert_eq!(map.pop_first(), tree.pop_first()),
                        _ => prop_assert_eq!(map.get_mut(&key), tree.get_mut(&key)),
                    }
                }
                if step == 6 {
                    let keep = |&key: &u32, _: &mut u32| key < first || last < key || key % 9 == 1;
                    map.retain(keep);
                    tree.retain(keep);
                }
                check_chunks(&map);
                prop_assert_eq!((map.len(), map.iter().len()), (tree.len(), tree.len()));
                prop_assert!(map.iter().eq(&tree));
                prop_assert_eq!(map.last_value(), tree.values().next_back());
                for start in [Bound::Unbounded, Bound::Included(first), Bound::Excluded(first)] {
                    for end in [Bound::Unbounded, Bound::Included(last), Bound::Excluded(last)] {
                        prop_assert!(map.range((start, end)).eq(tree.range((start, end))));
                    }
                }
            }
            let bytes = codec::encode(&map);
            prop_assert_eq!(&bytes, &codec::encode(&tree));
            prop_assert_eq!(codec::decode::<Map<u32, u32>>(&bytes).unwrap(), map);
        }
    }

    #[test]
    fn few_survivors_share_chunks() {
        let mut map = Map::new();
        for key in 0..50_000_u32 {
            map.insert(key, ());
            if let Some(old) = key.checked_sub(200).filter(|old| old % 128 != 0) {
                map.remove(&old);
            }
        }
        check_chunks(&map);
    }
}
