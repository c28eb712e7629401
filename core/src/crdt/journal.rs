//! A map with a single writer. The map keeps its entries in write order.

use alloc::vec::Vec;
use core::fmt;

use hashbrown::HashTable;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::crdt::delta::{Change, Delta, DeltaEntry, DeltaLimits, Version, Written};
use crate::types::{Blob, MemberId, Set, TableSecret, hash64_seeded};

/// A replicated map. One incarnation of a node writes the map, and all other members copy it.
///
/// Every write takes the next [`Version`] and replaces the previous entry of its key. A journal
/// therefore has one entry for each key, sorted by version. A deleted key leaves a tombstone until
/// [`Journal::collect_tombstones`] drops it. Keys and values are opaque bytes.
///
/// An entry takes about 65 to 90 bytes. Keys and values of more than 22 bytes take additional
/// memory. A write takes O(log n) amortized time for n entries. A write that compacts the storage
/// takes O(n) time.
//
// Invariants: The versions in `slots` ascend, and lie between 1 and `head`. At most a quarter of
// the slots are empty. `places` maps the hash of each key to the index of its entry in `slots`.
// `tombstones` contains the versions of the entries without a value. The versions in `tombstones`
// are above `floor`. `fingerprint` is the sum of `entry_hash` over all entries that have a value.
#[derive(Clone, Default)]
pub struct Journal {
    head: Version,
    floor: Version,
    fingerprint: u64,
    size: usize,
    slots: Vec<Slot>,
    places: HashTable<u32>,
    tombstones: Set<Version>,
    secret: TableSecret,
}

/// A version, and the entry that was written with it. The entry is `None` if it was later replaced
/// or dropped.
type Slot = (Version, Option<(Blob, Written)>);

impl Journal {
    /// Creates an empty journal that hashes its keys without a secret. Without a secret, an
    /// attacker that chooses the keys can slow the journal down by hash collisions. The journals of
    /// a [`Node`](crate::Node) use a secret.
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn with_secret(secret: TableSecret) -> Self {
        Self { secret, ..Self::default() }
    }

    pub(crate) fn secret(&self) -> TableSecret {
        self.secret
    }

    /// Returns the version of the last write, or 0 if there was none.
    pub const fn head(&self) -> Version {
        self.head
    }

    /// Returns the version up to which tombstones were dropped. It never exceeds `head`.
    pub const fn floor(&self) -> Version {
        self.floor
    }

    /// Returns a checksum of the entries that have a value: the sum of
    /// `hash64_seeded(value, hash64_seeded(key, version))`, modulo 2⁶⁴.
    ///
    /// Correct copies at the same version have the same fingerprint. The hash is not cryptographic,
    /// so an attacker can construct other entries with the same fingerprint. This method takes O(1)
    /// time.
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the number of entries, including tombstones.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Returns the size in bytes: the keys and values, plus
    /// [`ENTRY_OVERHEAD_BYTES`](crate::limits::ENTRY_OVERHEAD_BYTES) for each entry and tombstone.
    /// Takes O(1) time.
    pub const fn size(&self) -> usize {
        self.size
    }

    /// Returns whether the journal has neither live entries nor tombstones.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Returns the number of keys that have a value.
    pub fn live_count(&self) -> usize {
        self.places.len() - self.tombstones.len()
    }

    /// Returns the number of deleted keys that the journal still records.
    pub fn tombstone_count(&self) -> usize {
        self.tombstones.len()
    }

    /// Returns the value of `key`, or `None` if it is absent or deleted. Takes O(1) time.
    pub fn get(&self, key: &[u8]) -> Option<&Blob> {
        self.last_write(key)?.1.value()
    }

    /// Returns the version of the last write to `key`, or `None` if the key has no value.
    pub fn version(&self, key: &[u8]) -> Option<Version> {
        let (version, written) = self.last_write(key)?;
        written.value().map(|_| version)
    }

    /// Returns the value or tombstone of `key`, with its version.
    pub(crate) fn last_write(&self, key: &[u8]) -> Option<(Version, &Written)> {
        let is_key = |&place: &u32| **entry_at(&self.slots, place).1 == *key;
        let place = self.places.find(self.secret.hash_bytes(key), is_key)?;
        let (version, _, written) = entry_at(&self.slots, *place);
        Some((version, written))
    }

    /// Iterates over the entries that are not deleted, in the order of their versions.
    pub fn iter(&self) -> impl Iterator<Item = (&Blob, Version, &Blob)> {
        self.entries().filter_map(|(version, key, written)| Some((key, version, written.value()?)))
    }

    /// Iterates over the live entries and the tombstones, in the order of their versions.
    pub fn entries(&self) -> impl Iterator<Item = (Version, &Blob, &Written)> {
        self.entries_after(0)
    }

    /// Iterates over the values and tombstones written after version `from`, oldest first.
    ///
    /// Takes O(log n) time to find the start position. The iterator also spends time on the gaps
    /// that replaced or dropped entries leave.
    pub fn entries_after(&self, from: Version) -> impl Iterator<Item = (Version, &Blob, &Written)> {
        let first = self.slots.partition_point(|(version, _)| *version <= from);
        self.slots[first..].iter().filter_map(|(version, entry)| {
            let (key, written) = entry.as_ref()?;
            Some((*version, key, written))
        })
    }

    /// Sets the value of `key`, and increments the journal's version.
    ///
    /// Only the owner of the journal may call this method, because a write to a copy would make the
    /// copy diverge from the original.
    pub fn put(&mut self, key: Blob, value: Blob) -> Change {
        self.write_next(key, Written::Value(value))
    }

    /// Deletes `key`, and increments the journal's version. Returns the change. If the key has no
    /// value, does nothing and returns `None`.
    ///
    /// `reason` is an opaque reason byte, which is replicated with the tombstone.
    pub fn delete(&mut self, key: &[u8], reason: u8) -> Option<Change> {
        self.get(key)?;
        Some(self.write_next(Blob::from(key), Written::Deleted(reason)))
    }

    fn write_next(&mut self, key: Blob, after: Written) -> Change {
        let version = self.head.checked_add(1).expect("a journal has under 2^64 writes");
        let replaced = self.write(version, key.clone(), after.clone());
        Change { version, key, before: replaced.and_then(|(_, before)| before), after }
    }

    /// Drops the tombstones up to and including version `up_to`. If `up_to` is above the journal's
    /// latest version, the latest version is used instead.
    ///
    /// Deltas do not contain dropped tombstones. A copy that has not reached version `up_to` could
    /// therefore miss deletions, and must fetch the whole journal again. Takes O(t log n) time for
    /// t dropped tombstones.
    pub fn collect_tombstones(&mut self, up_to: Version) {
        let up_to = up_to.min(self.head);
        while let Some(version) = self.tombstones.first().copied().filter(|&at| at <= up_to) {
            let entry = self.entries_after(version.saturating_sub(1)).next();
            let key = entry.expect("every tombstone has an entry").1.clone();
            let removed = self.remove(&key, self.secret.hash_bytes(&key));
            assert_eq!(removed, Some((version, None)), "only tombstones are dropped");
        }
        self.floor = self.floor.max(up_to);
        self.check();
    }

    /// Returns a delta with the entries after version `from`. The delta has as many entries as
    /// `budget` allows. The first entry is included even if it exceeds `budget`. Returns `None` if
    /// there is no version above `from`.
    ///
    /// The journal has dropped its tombstones up to version [`Journal::floor`], so no delta
    /// contains them. A peer with a copy older than `floor` could miss deletions, so it must fetch
    /// the journal from version 0. This method takes O(log n + e) time for n entries in the journal
    /// and e entries in the delta.
    pub fn delta(&self, member_id: &MemberId, from: Version, budget: DeltaLimits) -> Option<Delta> {
        if self.head <= from {
            return None;
        }
        let mut to = from;
        let mut bytes = 0;
        let mut entries = Vec::new();
        let mut is_complete = true;
        for (version, key, written) in self.entries_after(from) {
            bytes += DeltaEntry::cost(key, written.value());
            let fits = entries.len() < budget.entries && bytes <= budget.bytes;
            if !entries.is_empty() && !fits {
                is_complete = false;
                break;
            }
            let step = version.saturating_sub(to);
            let key = key.clone();
            let written = written.clone();
            entries.push(DeltaEntry { step, key, written });
            to = version;
        }
        let to = if is_complete { self.head } else { to };
        assert!(from < to, "a delta covers at least one version");
        assert!(to <= self.head, "a delta ends at or below the head");
        let member_id = member_id.clone();
        let until = self.head;
        let floor = self.floor;
        Some(Delta { member_id, from, to, until, floor, silence_ms: 0, entries })
    }

    /// Writes an entry with this `version`. Returns the version and the value of the replaced
    /// entry.
    pub(crate) fn write(
        &mut self,
        version: Version,
        key: Blob,
        written: Written,
    ) -> Option<(Version, Option<Blob>)> {
        assert!(self.head < version, "versions only increase");
        let hash = self.secret.hash_bytes(&key);
        let replaced = self.remove(&key, hash);
        if let Some(value) = written.value() {
            let of_entry = entry_hash(&key, version, value);
            self.fingerprint = self.fingerprint.wrapping_add(of_entry);
        } else {
            assert!(self.tombstones.insert(version), "each version belongs to one write");
        }
        self.size += written.size(&key);
        let place = u32::try_from(self.slots.len()).expect("a journal has under 2^32 slots");
        self.slots.push((version, Some((key, written))));
        let hash_at = |&place: &u32| self.secret.hash_bytes(entry_at(&self.slots, place).1);
        self.places.insert_unique(hash, place, hash_at);
        self.head = version;

        debug_assert!(replaced.as_ref().is_none_or(|(before, _)| *before < version));
        self.check();
        replaced
    }

    /// Advances this copy of a journal to the version `head`. The copy must already have all
    /// entries up to that version. `head` can exceed the version of the last entry, because a
    /// deletion leaves no entry once its tombstone is dropped.
    pub(crate) fn advance(&mut self, head: Version) {
        assert!(self.head <= head, "the head never decreases");
        self.head = head;
    }

    /// Removes the entry of `key`, and returns its version and value. `hash` is the hash of `key`.
    fn remove(&mut self, key: &[u8], hash: u64) -> Option<(Version, Option<Blob>)> {
        let is_key = |&place: &u32| **entry_at(&self.slots, place).1 == *key;
        let known = self.places.find_entry(hash, is_key).ok()?;
        let (place, _) = known.remove();
        let (version, entry) = &mut self.slots[place as usize];
        let version = *version;
        let (key, written) = entry.take().expect("the slot is not empty");
        self.size -= written.size(&key);
        let value = written.value().cloned();
        if let Some(value) = &value {
            let of_entry = entry_hash(&key, version, value);
            self.fingerprint = self.fingerprint.wrapping_sub(of_entry);
        } else {
            assert!(self.tombstones.remove(&version), "every tombstone is indexed");
        }
        if self.is_sparse() {
            self.remove_empty_slots();
        }
        Some((version, value))
    }

    fn is_sparse(&self) -> bool {
        self.places.len() < self.slots.len() * 3 / 4
    }

    fn remove_empty_slots(&mut self) {
        let mut next = 0_u32;
        let moved = self.slots.iter().map(|(_, entry)| {
            let place = next;
            next = next.saturating_add(entry.is_some().into());
            place
        });
        let moved: Vec<u32> = moved.collect();
        for place in &mut self.places {
            *place = moved[*place as usize];
        }
        self.slots.retain(|(_, entry)| entry.is_some());
        // Keep spare capacity, so that overwrites cause no reallocation before the next compaction.
        self.slots.shrink_to(2 * (self.slots.len() + 1));
    }

    fn check(&self) {
        assert!(self.floor <= self.head, "the floor is not above the head");
        assert!(self.tombstones.len() <= self.places.len(), "every tombstone has an entry");
        assert!(!self.is_sparse(), "at most a quarter of the slots are empty");
    }

    /// Checks all invariants against their definitions, for tests. Takes O(n log n) time.
    ///
    /// # Panics
    ///
    /// Panics if an invariant is violated.
    pub fn check_deeply(&self) {
        self.check();
        for (version, key, written) in self.entries() {
            let value = written.value();
            assert!((1..=self.head).contains(&version), "no entry is above the head");
            assert_eq!(self.last_write(key), Some((version, written)), "one entry for each key");
            assert_eq!(self.tombstones.contains(&version), value.is_none());
            assert!(value.is_some() || self.floor < version, "no tombstone below the floor");
        }
        let hashes = self.iter().map(|(key, version, value)| entry_hash(key, version, value));
        assert_eq!(self.fingerprint, hashes.fold(0, u64::wrapping_add), "the hash is up to date");
        let sizes = self.entries().map(|(_, key, written)| written.size(key));
        assert_eq!(self.size, sizes.sum::<usize>(), "the size is up to date");
        assert_eq!(self.entries().count(), self.len(), "every entry has a place");
        assert_eq!(self.iter().count(), self.live_count(), "the number of live entries is correct");
    }
}

/// Compares the entries, the latest version ([`Journal::head`]), and the version up to which
/// tombstones were dropped ([`Journal::floor`]).
impl PartialEq for Journal {
    fn eq(&self, other: &Self) -> bool {
        (self.head, self.floor) == (other.head, other.floor) && self.entries().eq(other.entries())
    }
}

impl Eq for Journal {}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Journal(floor {}, head {}) ", self.floor, self.head)?;
        f.debug_list().entries(self.entries()).finish()
    }
}

impl Serialize for Journal {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries: Vec<_> = self.entries().collect();
        (self.head, self.floor, entries).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Journal {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        type Fields = (Version, Version, Vec<(Version, Blob, Written)>);
        let (head, floor, entries) = Fields::deserialize(deserializer)?;
        let mut journal = Self::new();
        for (version, key, written) in entries {
            let is_dropped = written.value().is_none() && version <= floor;
            let is_next = journal.head < version && version <= head && !is_dropped;
            if !is_next || journal.write(version, key, written).is_some() {
                return Err(D::Error::custom("the entries are not those of a journal"));
            }
        }
        if head < floor {
            return Err(D::Error::custom("the floor lies above the head"));
        }
        journal.advance(head);
        journal.floor = floor;
        Ok(journal)
    }
}

/// Returns the entry in the slot at `place`. The slot must not be empty.
fn entry_at(slots: &[Slot], place: u32) -> (Version, &Blob, &Written) {
    let (version, entry) = &slots[place as usize];
    let (key, written) = entry.as_ref().expect("the slot is not empty");
    (*version, key, written)
}

/// Returns the hash that a live entry adds to [`Journal::fingerprint`].
fn entry_hash(key: &[u8], version: Version, value: &[u8]) -> u64 {
    let of_key = hash64_seeded(key, version);
    hash64_seeded(value, of_key)
}
