//! Compares values whose bytes can differ.
//!
//! Two equal hash sets are encoded in different orders, while the order of a `Vec` matters. Plain
//! bytes cannot tell the two apart. So `Form::Marked` puts a **mark** at the start of each hash
//! set and each map, and a fingerprint follows those marks. That form is never stored or sent.

use ordu_core::internal::{Sort as _, hash64_seeded};

use crate::encoding::parts::{Parts, split};
use crate::encoding::scalar::Scalar;

/// Marks a set or a map whose order is an accident.
pub(super) const UNORDERED: &[u8] = &[0xd4, b'M', 0];

/// Marks any other map, to tell it from a struct.
pub(super) const ORDERED: &[u8] = &[0xd4, b'M', 1];

/// Returns whether the collection with this [`type_name`](std::any::type_name) iterates in an
/// arbitrary order.
///
/// Serde does not say so, which leaves this heuristic. Missing a type is safe: two of its equal
/// values can then count as different, and that leads to a refusal.
pub(crate) fn is_unordered(type_name: &str) -> bool {
    let path = type_name.split('<').next().unwrap_or_default();
    let collections = ["::HashSet", "::HashMap", "::BinaryHeap"];
    // Helpers such as those of `serde_with` pass an iterator instead.
    let iterators = ["hash::set::Iter<", "hash::map::Iter<"];
    collections.iter().any(|name| path.ends_with(name))
        || path.contains("::iter::") && iterators.iter().any(|name| type_name.contains(name))
}

/// Returns a hash that is equal for equal values. It ignores the widths of numbers, and the order
/// of struct fields. Idempotency keys store it, so it must not change between releases.
pub(crate) fn fingerprint(marked: &[u8]) -> u64 {
    let (mut hashes, is_ordered, seed) = match split(marked) {
        Parts::Scalar => {
            return match Scalar::of(marked).normalized() {
                Scalar::Integer(number) => hash64_seeded(&number.to_be_bytes(), 1),
                Scalar::Float(bits) => hash64_seeded(&bits.to_be_bytes(), 2),
                Scalar::Nil
                | Scalar::Bool(_)
                | Scalar::Text(_)
                | Scalar::Bytes(_)
                | Scalar::Other(_) => hash64_seeded(marked, 0),
            };
        }
        Parts::List(all) => {
            let is_ordered = all.first() != Some(&UNORDERED);
            (Vec::from_iter(all.into_iter().map(fingerprint)), is_ordered, 3)
        }
        Parts::Map(all) => {
            let is_ordered = all.first().is_some_and(|(key, _)| *key == ORDERED);
            let entry =
                |(key, value)| hash64_seeded(&fingerprint(value).to_be_bytes(), fingerprint(key));
            (Vec::from_iter(all.into_iter().map(entry)), is_ordered, 4)
        }
    };
    if !is_ordered {
        hashes.order();
    }
    hash64_seeded(&Vec::from_iter(hashes.into_iter().flat_map(u64::to_be_bytes)), seed)
}

/// Returns about how many hash sets and hash maps a value has.
pub(super) fn count_unordered(marked: &[u8]) -> usize {
    marked.windows(UNORDERED.len()).filter(|bytes| *bytes == UNORDERED).count()
}
