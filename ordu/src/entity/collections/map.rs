//! A sorted map.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use futures_util::future::try_join_all;
use ordu_core::Blob;
use ordu_shards::store::RowRange;
use ordu_shards::{RollbackCause, TURN_BYTES_MAX};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::encoding::Data;
use crate::entity::collections::id::CollectionId;
use crate::entity::collections::table::{Table, end_of_keys};
use crate::entity::collections::turn_rows::{fail, or_discard};
use crate::entity::collections::value::{self, Encoded};

/// The entries in the first read of a range. Each further read doubles that, up to the limit.
const PAGE_MIN: usize = 32;
const PAGE_MAX: usize = 1_000;

/// How many reads [`Map::extend`] makes at once. More would delay those of other entities.
const READS_MAX: usize = 128;

/// A sorted map of any size in the state of an entity. [The module](super) has the rules and the
/// limits.
///
/// An access to one key takes one round trip to the store, unless the turn has used that key
/// before. The entity runs no other turn meanwhile.
///
/// A key can be a number, a text, bytes, or a tuple, struct, enum, `Option` or `Vec` of these. Keys
/// have the order that `#[derive(Ord)]` would give them; an own `Ord` does not count. Their
/// encoding has no names, so **the type of the keys must never change**, except by a further
/// variant at the end of an enum. A text takes an eighth more than its bytes.
///
/// ```
/// use ordu::Map;
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Stock {
///     items: Map<String, u64>,
/// }
///
/// #[ordu::entity(kind = "stock")]
/// impl Stock {
///     async fn add(&mut self, item: String, more: u64) {
///         let count = self.items.get(&item).await.unwrap_or(0);
///         self.items.insert(item, count + more).await;
///     }
///
///     async fn page(&self, from: String) -> Vec<(String, u64)> {
///         self.items.range(from..).take(100).await
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let stock = ordu::test::entity::<Stock>(()).await;
/// stock.add("milk".into(), 1).await?;
/// stock.add("tea".into(), 2).await?;
/// assert_eq!(stock.page("n".into()).await?, [("tea".into(), 2)]);
/// # Ok(())
/// # }
/// ```
pub struct Map<K, V> {
    table: Table,
    len: u64,
    entry: PhantomData<fn() -> (K, V)>,
}

/// A map as the state has it.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Map")]
struct MapHeader {
    #[serde(rename = "$rows")]
    id: CollectionId,
    len: u64,
}

impl<K, V> Map<K, V> {
    /// Creates an empty map. It takes no room in the store before its first entry.
    pub fn new() -> Self {
        Self { table: Table::default(), len: 0, entry: PhantomData }
    }

    /// Returns the number of entries. Reads nothing.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns whether the map has no entry. Reads nothing.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all entries. Reads nothing, and the rows go in the background.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Returns this map for the previous version of the state, in
    /// [`Upgrade::downgrade`](crate::Upgrade::downgrade). It is not a copy. A turn that leaves
    /// both in its state is rolled back.
    #[must_use]
    pub fn for_downgrade(&self) -> Self {
        Self { table: self.table.alias(), ..*self }
    }
}

impl<K: Data, V: Data> Map<K, V> {
    /// Returns a copy of the value of `key`. To change the value, [insert](Self::insert) it again.
    pub fn get<Q>(&self, key: &Q) -> impl Future<Output = Option<V>> + Send + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
        Q: Serialize + ToOwned<Owned = K> + ?Sized,
    {
        let key = value::encode_key(key);
        or_discard(async move { decode(self.table.get(&key?).await?) })
    }

    /// Returns whether `key` has a value.
    pub fn contains_key<Q>(&self, key: &Q) -> impl Future<Output = bool> + Send + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
        Q: Serialize + ToOwned<Owned = K> + ?Sized,
    {
        let key = value::encode_key(key);
        or_discard(async move { Ok(self.table.get(&key?).await?.is_some()) })
    }

    /// Sets the value of `key`, and returns the one before. The new value keeps the fields of the
    /// old one that only another release knows.
    pub async fn insert(&mut self, key: K, value: V) -> Option<V> {
        or_discard(async move {
            let key = value::encode_new_key(&key)?;
            let new = value::encode(&value)?;
            let old = self.table.get(&key).await?;
            self.replace(key, old.as_ref(), Some(new))
        })
        .await
    }

    /// Removes the value of `key`, and returns it.
    pub fn remove<Q>(
        &mut self,
        key: &Q,
    ) -> impl Future<Output = Option<V>> + Send + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
        Q: Serialize + ToOwned<Owned = K> + ?Sized,
    {
        let key = value::encode_key(key);
        or_discard(async move {
            let key = key?;
            let old = self.table.get(&key).await?;
            self.replace(key, old.as_ref(), None)
        })
    }

    /// Inserts all `entries`. Each 128 share a round trip, so this is far faster than a loop.
    pub async fn extend(&mut self, entries: impl IntoIterator<Item = (K, V)>) {
        let entries = encode_all(entries);
        or_discard(async move {
            let entries = entries?;
            let bytes = entries.iter().map(|(key, value)| key.len() + value.len()).sum();
            if TURN_BYTES_MAX < bytes {
                return Err(RollbackCause::WritesTooLarge { bytes, limit: TURN_BYTES_MAX });
            }
            let mut entries = entries.into_iter().peekable();
            while entries.peek().is_some() {
                let chunk = Vec::from_iter(entries.by_ref().take(READS_MAX));
                let olds = try_join_all(chunk.iter().map(|(key, _)| self.table.get(key))).await?;
                for ((key, new), old) in chunk.into_iter().zip(olds) {
                    self.replace(key, old.as_ref(), Some(new))?;
                }
            }
            Ok(())
        })
        .await;
    }

    /// Returns the entries with a key in `keys`, from the lowest one. Reads nothing yet. A range
    /// that ends before it starts is empty.
    pub fn range(&self, keys: impl RangeBounds<K>) -> Range<'_, K, V> {
        let rest = encode_bounds(&keys).map_err(fail).ok();
        Range { map: self, rest, is_reversed: false, page: VecDeque::new(), page_length: PAGE_MIN }
    }

    /// Returns all entries, like `range(..)`.
    pub fn iter(&self) -> Range<'_, K, V> {
        self.range(..)
    }

    /// Returns the value that `old` encodes.
    fn replace(
        &mut self,
        key: Blob,
        old: Option<&Blob>,
        new: Option<Encoded>,
    ) -> Result<Option<V>, RollbackCause> {
        let Some(old) = old else {
            self.set(key, None, new.map(Encoded::add));
            return Ok(None);
        };
        let (value, new) = value::replace(old, new)?;
        self.set(key, Some(old), new);
        Ok(Some(value))
    }

    fn set(&mut self, key: Blob, old: Option<&Blob>, new: Option<Blob>) {
        if old != new.as_ref() {
            self.len = self.len + u64::from(new.is_some()) - u64::from(old.is_some());
            self.table.set(key, new);
        }
    }
}

fn decode<V: Data>(bytes: Option<Blob>) -> Result<Option<V>, RollbackCause> {
    bytes.map(|bytes| value::decode(&bytes)).transpose()
}

/// Of two entries with one key, the later one stays.
fn encode_all<K: Data, V: Data>(
    entries: impl IntoIterator<Item = (K, V)>,
) -> Result<BTreeMap<Blob, Encoded>, RollbackCause> {
    let mut encoded = BTreeMap::new();
    for (key, value) in entries {
        encoded.insert(value::encode_new_key(&key)?, value::encode(&value)?);
    }
    Ok(encoded)
}

fn encode_bounds<K: Data>(keys: &impl RangeBounds<K>) -> Result<RowRange, RollbackCause> {
    let above = |key| Ok(Blob::from([&value::encode_key(key)?, &[0][..]].concat()));
    let start = match keys.start_bound() {
        Bound::Included(key) => value::encode_key(key)?,
        Bound::Excluded(key) => above(key)?,
        Bound::Unbounded => Blob::default(),
    };
    let end = match keys.end_bound() {
        Bound::Included(key) => above(key)?,
        Bound::Excluded(key) => value::encode_key(key)?,
        Bound::Unbounded => end_of_keys(),
    };
    Ok(RowRange { start, end })
}

/// Entries of a [`Map`] in the order of their keys, from [`Map::range`]. It reads them in pages of
/// up to 1,000 entries or 256 KiB, and holds one page.
#[must_use = "a range reads nothing before `next` or `take`"]
pub struct Range<'a, K, V> {
    map: &'a Map<K, V>,
    /// The keys that no page has covered.
    rest: Option<RowRange>,
    is_reversed: bool,
    page: VecDeque<(Blob, Blob)>,
    page_length: usize,
}

impl<K: Data, V: Data> Range<'_, K, V> {
    /// Begins at the other end.
    ///
    /// # Panics
    ///
    /// Panics if the range has returned an entry.
    pub fn rev(self) -> Self {
        assert_eq!(self.page_length, PAGE_MIN, "call `rev` before the first entry of a range");
        Self { is_reversed: !self.is_reversed, ..self }
    }

    /// Returns the next entry; `None` at the end.
    pub async fn next(&mut self) -> Option<(K, V)> {
        let length = self.page_length;
        if self.page.is_empty() {
            self.page_length = PAGE_MAX.min(2 * length);
        }
        or_discard(self.next_of(length)).await
    }

    /// Returns the next `limit` entries, or all that remain.
    pub async fn take(mut self, limit: usize) -> Vec<(K, V)> {
        let mut entries = Vec::new();
        while entries.len() < limit
            && let Some(entry) = or_discard(self.next_of(PAGE_MAX.min(limit - entries.len()))).await
        {
            entries.push(entry);
        }
        entries
    }

    async fn next_of(&mut self, page_length: usize) -> Result<Option<(K, V)>, RollbackCause> {
        while self.page.is_empty()
            && let Some(keys) = self.rest.clone()
        {
            let page = self.map.table.page(keys, self.is_reversed, page_length).await?;
            self.page = page.found.into();
            self.rest = page.rest;
        }
        let Some((key, bytes)) = self.page.pop_front() else { return Ok(None) };
        Ok(Some((value::decode_key(&key)?, value::decode(&bytes)?)))
    }
}

impl<K, V> fmt::Debug for Range<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Range").field("is_reversed", &self.is_reversed).finish_non_exhaustive()
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Data, V: Data> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (key, new) in encode_all(entries).map_err(fail).unwrap_or_default() {
            map.set(key, None, Some(new.add()));
        }
        map
    }
}

impl<K: Data, V: Data> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries = || RowRange { start: Blob::default(), end: end_of_keys() };
        let id = self.table.id_to_encode(&entries, value::map_codec::<K, V>());
        let id = id.map_err(ser::Error::custom)?;
        MapHeader { id, len: self.len }.serialize(serializer)
    }
}

impl<'de, K, V> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let MapHeader { id, len } = MapHeader::deserialize(deserializer)?;
        Ok(Self { table: Table::stored(id, 0 < len)?, len, entry: PhantomData })
    }
}

impl<K, V> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Map").field("len", &self.len).finish()
    }
}
