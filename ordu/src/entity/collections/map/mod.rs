//! A sorted map.

mod range;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeBounds;

use futures_util::future::try_join_all;
use ordu_core::Blob;
use ordu_shards::store::RowRange;
use ordu_shards::{RollbackCause, Rows, TURN_BYTES_MAX};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::encoding::Data;
use crate::encoding::codec::Codec;
use crate::entity::collections::id::CollectionId;
use crate::entity::collections::key::ordered::OrderedKey;
use crate::entity::collections::key::{self, EncodedKey, KeyCodec, Shape};
use crate::entity::collections::listing::EntryCodec;
pub use crate::entity::collections::map::range::Range;
use crate::entity::collections::place::Place;
use crate::entity::collections::table::{EntryTable, end_of_keys};
use crate::entity::collections::turn_rows::{fail, or_discard};
use crate::entity::collections::value;

/// How many reads [`Map::extend`] makes at once. More would delay those of other entities.
const READS_MAX: usize = 128;

/// A sorted map of any size in an entity's state.
///
/// Each entry is stored separately and loaded on demand. See [the module](super) for rules and
/// limits.
///
/// An access to one key takes one round trip to the store, unless the turn has used that key
/// before. The entity runs no other turn meanwhile.
///
/// A key can be a number, a string, a UUID, a timestamp, or a tuple, struct or enum of these; see
/// [`OrderedKey`]. Encoding makes a string about an eighth longer.
///
/// A release can widen a number in the key, add a variant at the end of an enum, or rename a part
/// with an alias. After other changes, a turn that would misread a key is rolled back until
/// [`move_from`](Self::move_from) has migrated the map.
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
///
/// # Cancel safety
///
/// Reads are cancel safe, and a dropped `insert`, `remove`, `discard` or `move_from` has changed no
/// entry. A dropped [`extend`](Self::extend) may have inserted some of its entries, which then
/// commit with the turn.
pub struct Map<K: OrderedKey, V> {
    table: EntryTable,
    len: u64,
    keys: Shape,
    entry: PhantomData<fn() -> (K, V)>,
}

/// A map as the state has it.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Map")]
struct MapHeader {
    #[serde(rename = "$rows")]
    id: CollectionId,
    len: u64,
    #[serde(default, skip_serializing_if = "Shape::is_unused")]
    keys: Shape,
}

impl<K: OrderedKey, V> Map<K, V> {
    /// Creates an empty map. It takes no space in the store before its first entry.
    pub fn new() -> Self {
        Self { table: EntryTable::default(), len: 0, keys: Shape::Unused, entry: PhantomData }
    }

    /// Returns the number of entries, without reading from the store.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns whether the map is empty, without reading from the store.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Removes all entries, without reading from the store. Their rows are deleted in the
    /// background.
    pub fn clear(&mut self) {
        *self = Self::new();
    }

    /// Returns this map for the previous version of the state, in
    /// [`Upgrade::downgrade`](crate::Upgrade::downgrade). The result refers to the same rows
    /// instead of copying them, so a turn that keeps both in its state is rolled back.
    #[must_use]
    pub fn for_downgrade(&self) -> Self {
        Self { table: self.table.alias(), keys: self.keys.clone(), ..*self }
    }
}

impl<K: OrderedKey + Data, V: Data> Map<K, V> {
    /// Returns a copy of the value of `key`. To change the value, [insert](Self::insert) it again.
    pub fn get<Q>(&self, key: &Q) -> impl Future<Output = Option<V>> + Send + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let key = self.lookup_key(key);
        or_discard(async move {
            let key = key?;
            self.table.get(&key).await?.map(|bytes| self.decode_value(&key, &bytes)).transpose()
        })
    }

    /// Returns whether `key` has a value.
    pub fn contains_key<Q>(&self, key: &Q) -> impl Future<Output = bool> + Send + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let key = self.lookup_key(key);
        or_discard(async move { Ok(self.table.get(&key?).await?.is_some()) })
    }

    /// Sets the value of `key`, and returns the previous value. As in an SQL `UPDATE`, the entry
    /// keeps the top-level fields that only another release knows. To replace the entry completely,
    /// [`discard`](Self::discard) it first.
    pub async fn insert(&mut self, key: K, value: V) -> Option<V> {
        or_discard(async move {
            let key = self.new_key(&key)?;
            let new = value::encode(&value)?;
            let old = self.table.get(&key).await?;
            self.replace(key, old.as_ref(), Some(new))
        })
        .await
    }

    /// Removes the value of `key`, and returns it. The turn is rolled back if this release misreads
    /// one of its fields; [`discard`](Self::discard) removes such an entry too.
    pub fn remove<Q>(
        &mut self,
        key: &Q,
    ) -> impl Future<Output = Option<V>> + Send + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let key = self.lookup_key(key);
        or_discard(async move {
            let key = key?;
            let old = self.table.get(&key).await?;
            self.replace(key, old.as_ref(), None)
        })
    }

    /// Removes the value of `key` without decoding it, and returns whether there was one. Use this
    /// to get rid of an entry that this release cannot read.
    pub fn discard<Q>(&mut self, key: &Q) -> impl Future<Output = bool> + Send + use<'_, K, V, Q>
    where
        K: Borrow<Q>,
        Q: ToOwned<Owned = K> + ?Sized,
    {
        let key = self.lookup_key(key);
        or_discard(async move {
            let key = key?;
            let old = self.table.get(&key).await?;
            self.set(key, old.as_ref(), None);
            Ok(old.is_some())
        })
    }

    /// Migrates entries to a new key type: moves a batch from `old` into this map, under the keys
    /// that `convert` returns. Returns `true` once `old` is empty.
    ///
    /// A batch has up to 128 entries or about 256 KiB, and takes two round trips to the store. The
    /// values are not decoded, so they keep all their fields. The turn is rolled back if a
    /// converted key is already in use, or if `Old` cannot read a stored key by its field and
    /// variant names.
    ///
    /// If an older release may run again, also raise the version of the state. That release would
    /// otherwise find its map empty, and fill it anew.
    ///
    /// ```
    /// use ordu::{Map, Turn};
    ///
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Stock {
    ///     #[serde(rename = "items")]
    ///     by_number: Map<u64, u64>,
    ///     #[serde(default)]
    ///     by_sku: Map<String, u64>,
    /// }
    ///
    /// #[ordu::entity(kind = "stock")]
    /// impl Stock {
    ///     async fn migrate(&mut self, cx: &mut Turn<Self>) {
    ///         let sku = |number| format!("SKU-{number}");
    ///         if !self.by_sku.move_from(&mut self.by_number, sku).await {
    ///             cx.send(cx.handle().migrate());
    ///         }
    ///     }
    /// }
    /// ```
    #[must_use = "`old` can have more entries than one batch"]
    pub async fn move_from<Old: OrderedKey + Data>(
        &mut self,
        old: &mut Map<Old, V>,
        mut convert: impl FnMut(Old) -> K,
    ) -> bool {
        or_discard(async move {
            let mut page = Rows { found: Vec::new(), rest: Some(all_keys()) };
            // A page is empty if this turn has already moved its entries.
            while page.found.is_empty()
                && let Some(keys) = page.rest
            {
                page = old.table.page(keys, false, READS_MAX).await?;
            }
            let mut moved = BTreeMap::new();
            for (raw, bytes) in page.found {
                let key =
                    key::decode_by_names(&old.keys, &raw).map_err(|reason| old.misfit(&reason))?;
                let key = self.new_key(&convert(key))?;
                if moved.insert(key.clone(), (raw, bytes)).is_some() {
                    return Err(self.collision(&key));
                }
            }
            let present = try_join_all(moved.keys().map(|key| self.table.get(key))).await?;
            // Both maps change after the last wait, so that a dropped future loses no entry.
            for ((key, (raw, bytes)), present) in moved.into_iter().zip(present) {
                if present.is_some() {
                    return Err(self.collision(&key));
                }
                old.set(raw, Some(&bytes), None);
                self.set(key, None, Some(bytes));
            }
            Ok(old.is_empty())
        })
        .await
    }

    /// Inserts all `entries`. This takes one round trip per 128 entries, so it is far faster than
    /// calling `insert` in a loop.
    pub async fn extend(&mut self, entries: impl IntoIterator<Item = (K, V)>) {
        let entries = self.encode_all(entries);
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

    /// Returns the entries whose keys are in `keys`, in ascending order. Nothing is read until you
    /// ask for an entry. A range that ends before it starts is empty.
    ///
    /// The turn is rolled back if this release has moved a variant or a field of the stored keys.
    pub fn range(&self, keys: impl RangeBounds<K>) -> Range<'_, K, V> {
        key::check_layout::<K>(&self.keys).unwrap_or_else(|reason| fail(self.misfit(&reason)));
        Range::new(self, &keys)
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
        new: Option<Blob>,
    ) -> Result<Option<V>, RollbackCause> {
        let Some(old) = old else {
            self.set(key, None, new);
            return Ok(None);
        };
        let value = self.decode_value(&key, old)?;
        let new = value::replace(Codec::of::<V>(), old, new, &|| self.describe(&key))?;
        self.set(key, Some(old), new);
        Ok(Some(value))
    }

    fn set(&mut self, key: Blob, old: Option<&Blob>, new: Option<Blob>) {
        if old != new.as_ref() {
            self.len = self.len + u64::from(new.is_some()) - u64::from(old.is_some());
            self.table.set(key, new);
        }
        // An empty map can take keys of any type.
        if self.is_empty() {
            self.keys = Shape::Unused;
        }
    }

    fn lookup_key<Q: ToOwned<Owned = K> + ?Sized>(&self, key: &Q) -> Result<Blob, RollbackCause> {
        EncodedKey::new(&key.to_owned())?
            .fit::<K>(&mut self.keys.clone())
            .map_err(|reason| self.misfit(&reason))
    }

    fn new_key(&mut self, key: &K) -> Result<Blob, RollbackCause> {
        EncodedKey::for_insert(key)?.fit::<K>(&mut self.keys).map_err(|reason| self.misfit(&reason))
    }

    /// Of two entries with one key, the later one stays.
    fn encode_all(
        &mut self,
        entries: impl IntoIterator<Item = (K, V)>,
    ) -> Result<BTreeMap<Blob, Blob>, RollbackCause> {
        let mut encoded = BTreeMap::new();
        for (key, value) in entries {
            encoded.insert(self.new_key(&key)?, value::encode(&value)?);
        }
        Ok(encoded)
    }

    fn decode_key(&self, raw: &[u8]) -> Result<K, RollbackCause> {
        key::decode(&self.keys, raw).map_err(|reason| self.misfit(&reason))
    }

    fn decode_value(&self, key: &[u8], bytes: &[u8]) -> Result<V, RollbackCause> {
        value::decode(bytes, &|| self.describe(key))
    }

    fn describe(&self, key: &[u8]) -> Place {
        Place::new(format_args!("the entry {}", key::describe(&self.keys, key)), self.table.id())
    }

    fn misfit(&self, reason: &str) -> RollbackCause {
        Place::new("the keys", self.table.id()).undecodable(&reason)
    }

    fn collision(&self, key: &[u8]) -> RollbackCause {
        RollbackCause::Failed {
            reason: format!(
                "`move_from` would overwrite {}; merge the two entries first",
                self.describe(key)
            ),
        }
    }
}

fn all_keys() -> RowRange {
    RowRange { start: Blob::default(), end: end_of_keys() }
}

impl<K: OrderedKey, V> Default for Map<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: OrderedKey + Data, V: Data> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        for (key, new) in map.encode_all(entries).map_err(fail).unwrap_or_default() {
            map.set(key, None, Some(new));
        }
        map
    }
}

impl<K: OrderedKey + Data, V: Data> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let codec = || EntryCodec {
            keys: Some(KeyCodec::of::<K>(self.keys.clone())),
            ..value::codec::<V>()
        };
        let id = self.table.id_to_encode(&all_keys, &codec);
        let id = id.map_err(ser::Error::custom)?;
        MapHeader { id, len: self.len, keys: self.keys.clone() }.serialize(serializer)
    }
}

impl<'de, K: OrderedKey, V> Deserialize<'de> for Map<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let MapHeader { id, len, keys } = MapHeader::deserialize(deserializer)?;
        Ok(Self { table: EntryTable::stored(id, 0 < len)?, len, keys, entry: PhantomData })
    }
}

impl<K: OrderedKey, V> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Map").field("len", &self.len).finish()
    }
}
