//! Hash functions that give the same result on all nodes.
//!
//! * BLAKE2s ([`identity`]) creates ids. BLAKE2s is collision-resistant, so the input may be
//!   untrusted.
//! * XXH3 ([`hash64`], [`hash128`]) places children on the [ring](crate::placement), and detects
//!   accidental damage to journals and files. XXH3 collisions are easy to find, so XXH3 is not used
//!   to create ids or to detect forgery.
//!
//! This module does not use `core::hash::Hash`, which may pass different bytes to the hash function
//! on another machine or compiler. The tests in `core/tests` compare the results of BLAKE2s and
//! XXH3 with fixed values.

use blake2::{Blake2s128, Digest as _};
use xxhash_rust::xxh3;

/// Returns the 128-bit BLAKE2s hash (RFC 7693) of `kind` and `parts`, which serves as an id.
///
/// The hash input has no separators. All parts except the last must therefore have a fixed length,
/// and no `kind` may be a prefix of another `kind`.
pub(crate) fn identity(kind: &str, parts: &[&[u8]]) -> [u8; 16] {
    let hash = Blake2s128::new_with_prefix(kind);
    parts.iter().fold(hash, |hash, part| hash.chain_update(part)).finalize().into()
}

/// Returns the first 64 bits of [`identity`], for ids that occur in many messages.
///
/// An attacker needs 2⁶⁴ attempts to find a second input that hashes to a given id.
pub(crate) fn identity64(kind: &str, parts: &[&[u8]]) -> u64 {
    (u128::from_be_bytes(identity(kind, parts)) >> 64) as u64
}

/// Returns the 64-bit XXH3 hash of `bytes`. Collisions are easy to find.
pub fn hash64(bytes: &[u8]) -> u64 {
    xxh3::xxh3_64(bytes)
}

/// Returns the 64-bit XXH3 hash of `bytes` under `seed`. Different seeds give unrelated hashes.
pub fn hash64_seeded(bytes: &[u8], seed: u64) -> u64 {
    xxh3::xxh3_64_with_seed(bytes, seed)
}

/// Returns the 128-bit XXH3 hash of `bytes`. Collisions are easy to find.
pub fn hash128(bytes: &[u8]) -> u128 {
    xxh3::xxh3_128(bytes)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::types::{ChildId, Name};

    /// Returns two different suffixes that give the same XXH3 hash after the prefix `before`. The
    /// prefix can have up to 16 bytes.
    ///
    /// XXH3 xors each 64-bit word with a known constant, and multiplies the upper half of the
    /// result by the lower half. It adds both this product and the word itself to its accumulators.
    /// The two inputs (prefix plus suffix) differ in two words. These words are chosen so that the
    /// xor clears their upper halves. Both products are then 0, so only the sum of the two words
    /// affects the hash. That sum is the same in both inputs.
    fn colliding(before: &[u8]) -> [Vec<u8>; 2] {
        let inputs = [1, 2].map(|first| {
            let mut bytes = [b'x'; 256];
            bytes[16..24].copy_from_slice(&[first, 0, 0, 0, 0x83, 0x90, 0x97, 0xdb]);
            bytes[80..88].copy_from_slice(&[7 - first, 0, 0, 0, 0xb7, 0xb3, 0x67, 0x1f]);
            bytes[before.len()..].to_vec()
        });
        let [one, other] = [&inputs[0], &inputs[1]].map(|input| [before, input].concat());
        assert_ne!(one, other);
        assert_eq!((hash64(&one), hash128(&one)), (hash64(&other), hash128(&other)));
        inputs
    }

    #[test]
    fn ids_differ_when_xxh3_hashes_collide() {
        let [one, other] = colliding(b"name").map(|input| Name::new(input).unwrap());
        assert_ne!(ChildId::of_name(&one), ChildId::of_name(&other));

        let [one, other] = colliding(b"");
        assert_ne!(identity64("scope", &[&one]), identity64("scope", &[&other]));
    }
}
