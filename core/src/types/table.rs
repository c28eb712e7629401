//! A hash map for frequent lookups, and the secret seed of its hash function.

use alloc::vec::Vec;
use core::fmt;
use core::hash::{BuildHasher, Hash, Hasher};

use hashbrown::HashMap;
use siphasher::sip::SipHasher13;

use crate::types::hash::hash64_seeded;
use crate::types::random::Random;
use crate::types::sort::Sort as _;

/// The secret with which a node hashes the keys of its tables.
///
/// Many names with the same hash would slow down lookups. The secret prevents untrusted users from
/// finding such names. The behaviour of a node does not depend on the secret.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct TableSecret(u64, u64);

impl TableSecret {
    /// An all-zero secret, for hash tables that contain only keys from trusted sources.
    pub(crate) const NONE: Self = Self(0, 0);

    /// Derives the secret of a node from the node's random `seed`.
    pub(crate) fn of_node(seed: u64) -> Self {
        let mut random = Random::new(hash64_seeded(&seed.to_le_bytes(), 1));
        Self(random.draw(), random.draw())
    }

    /// Returns the hash of `bytes`. Unlike `hash_one`, this method does not hash the length, so it
    /// is faster and gives a different result.
    pub(crate) fn hash_bytes(self, bytes: &[u8]) -> u64 {
        self.build_hasher().hash(bytes)
    }
}

impl BuildHasher for TableSecret {
    type Hasher = SipHasher13;

    fn build_hasher(&self) -> SipHasher13 {
        SipHasher13::new_with_keys(self.0, self.1)
    }
}

/// Hashes keys that consist of cryptographic hashes, such as child ids, at a tenth of the cost.
///
/// Nobody can choose such a key, so a secret factor is enough to prevent collisions.
#[derive(Clone, Copy)]
pub(crate) struct IdHasher {
    factor: u64,
    state: u64,
}

impl From<TableSecret> for IdHasher {
    fn from(secret: TableSecret) -> Self {
        Self { factor: secret.hash_bytes(b"factor") | 1, state: secret.hash_bytes(b"state") }
    }
}

impl BuildHasher for IdHasher {
    type Hasher = Self;

    #[inline]
    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for IdHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.state ^ word).wrapping_mul(u128::from(self.factor));
        self.state = (product >> 64) as u64 ^ product as u64;
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.state
    }
}

/// A hash map that iterates in the order of its keys.
///
/// A lookup needs about one key comparison. In an ordered map with 100,000 keys, a lookup needs
/// about twenty. Iteration is slow, because the table sorts its keys first.
#[derive(Clone)]
pub(crate) struct Table<K, V, S = TableSecret>(HashMap<K, V, S>);

impl<K: Clone + Eq + Hash, V: Default, S: BuildHasher> Table<K, V, S> {
    pub(crate) const fn new(hasher: S) -> Self {
        Self(HashMap::with_hasher(hasher))
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key)
    }

    /// Removes the value of `key`. Frees all memory when the map is empty.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.0.remove(key);
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
        value
    }

    pub(crate) fn get_or_default(&mut self, key: &K) -> &mut V {
        self.0.entry(key.clone()).or_default()
    }
}

impl<K: Ord, V, S> Table<K, V, S> {
    /// Sorts the entries by key, and iterates over them.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let mut entries: Vec<(&K, &V)> = self.0.iter().collect();
        entries.order_by(|a, b| a.0.cmp(b.0));
        entries.into_iter()
    }
}

impl<K: Eq + Hash, V: PartialEq, S: BuildHasher> PartialEq for Table<K, V, S> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug, S> fmt::Debug for Table<K, V, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::{BTreeMap, BTreeSet};

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::types::id::{ChildId, Scope};
    use crate::types::name::Name;
    use crate::wire::message::ClaimKey;

    /// Returns names that would have the same hash for every seed if tables used `foldhash`.
    /// `foldhash` xors the end of its input with a known constant, and multiplies by the result.
    /// These names end in that constant, so the product is 0.
    fn name(number: u32) -> Name {
        let known = 0xc0ac_29b7_c97c_50dd_u64.to_le_bytes();
        Name::new([number.to_le_bytes().as_slice(), &known, &known].concat()).unwrap()
    }

    #[test]
    fn chosen_names_do_not_collide() {
        let secret = TableSecret::of_node(7);
        let keys = (0..1_000).map(|number| ClaimKey::Name(Scope::named("default"), name(number)));
        let hashes: BTreeSet<u64> = keys.map(|key| secret.hash_one(key)).collect();
        assert_eq!(hashes.len(), 1_000);
    }

    #[test]
    fn child_ids_spread_over_the_buckets_of_a_table() {
        let hasher = IdHasher::from(TableSecret::of_node(7));
        let key = |number| (Scope::named("default"), ChildId::of_name(&name(number)));
        let buckets = BTreeSet::from_iter((0..1_000).map(|it| hasher.hash_one(key(it)) % 4_096));
        assert!(850 < buckets.len(), "{} buckets are used", buckets.len());
    }

    #[test]
    fn nodes_have_different_table_secrets() {
        assert_ne!(TableSecret::of_node(1), TableSecret::of_node(2));
        assert_ne!(TableSecret::of_node(1), TableSecret::NONE);
    }

    proptest! {
        #[test]
        fn table_behaves_like_an_ordered_map(
            steps in vec((0..4_u8, 0..100_u16, 0..4_u32), 0..400),
        ) {
            let (mut table, mut map) = (Table::new(TableSecret::NONE), BTreeMap::new());
            for (step, key, number) in steps {
                match step {
                    0 => prop_assert_eq!(table.remove(&key), map.remove(&key)),
                    1 => prop_assert_eq!(table.get(&key), map.get(&key)),
                    _ => {
                        let value = table.get_or_default(&key);
                        prop_assert_eq!(*value, map.insert(key, number).unwrap_or_default());
                        *value = number;
                    }
                }
                prop_assert_eq!(table.0.len(), map.len());
            }
            prop_assert!(table.iter().eq(&map));
        }
    }
}
