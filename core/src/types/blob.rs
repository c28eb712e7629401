//! Immutable bytes that are cheap to clone.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::hash::{Hash, Hasher};
use core::ops::Deref;
use core::{fmt, ptr};

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Immutable bytes.
///
/// A blob takes 24 bytes of memory. Up to 22 bytes are stored in the blob itself, so most names and
/// journal keys need no allocation. All clones of a longer blob share its bytes.
///
/// A blob is printed as text. Unprintable characters are escaped, so that names from untrusted
/// users cannot forge log lines.
#[derive(Clone)]
pub struct Blob(Bytes);

/// The content of a [`Blob`].
///
/// Invariant: the other variants are used only if the bytes do not fit into `Inline`. The inline
/// array is padded with zeros.
#[derive(Clone)]
enum Bytes {
    /// The length, and a buffer that holds the bytes.
    Inline(u8, [u8; INLINE_MAX]),
    Shared(Arc<[u8]>),
    /// A buffer that was too long to copy.
    Adopted(Arc<Vec<u8>>),
}

/// The length from which a copy costs more than a second allocation and an indirection.
const ADOPTED_MIN: usize = 64 << 10;

/// The maximum number of bytes that a `Blob` stores inline. The length and the enum tag add 2
/// bytes, so a `Blob` takes 24 bytes.
const INLINE_MAX: usize = 22;

impl Blob {
    /// Returns the bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Bytes::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Bytes::Shared(bytes) => bytes,
            Bytes::Adopted(bytes) => bytes,
        }
    }

    /// Like `Blob::from`, but takes over the memory of a long vector instead of copying it.
    pub fn from_vec(mut bytes: Vec<u8>) -> Self {
        if bytes.len() < ADOPTED_MIN {
            return Self::from(bytes);
        }
        // The limits of queues and journals count only the length.
        bytes.shrink_to_fit();
        Self(Bytes::Adopted(Arc::new(bytes)))
    }
}

impl PartialEq for Blob {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        if let (Bytes::Inline(len, bytes), Bytes::Inline(other_len, other_bytes)) =
            (&self.0, &other.0)
        {
            return (len, bytes) == (other_len, other_bytes);
        }
        ptr::eq(self.as_bytes(), other.as_bytes()) || self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Blob {}

impl Default for Blob {
    fn default() -> Self {
        Self(Bytes::Inline(0, [0; INLINE_MAX]))
    }
}

impl Ord for Blob {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (Bytes::Inline(len, bytes), Bytes::Inline(other_len, other_bytes)) =
            (&self.0, &other.0)
        else {
            return self.as_bytes().cmp(other.as_bytes());
        };
        // Inline blobs are arrays padded with zeros. These arrays sort like the unpadded bytes. The
        // length breaks the tie if two blobs differ only in trailing zeros.
        (as_integers(bytes), len).cmp(&(as_integers(other_bytes), other_len))
    }
}

/// Returns the first 16 and the last 8 bytes of the 22-byte array as two big-endian integers.
/// Comparing these pairs gives the same order as comparing the arrays, but needs no call to
/// `memcmp`. Bytes 14 and 15 are part of both integers, which does not affect the order.
#[inline]
fn as_integers(bytes: &[u8; INLINE_MAX]) -> (u128, u64) {
    let head = bytes.first_chunk().expect("the array has more than 16 bytes");
    let tail = bytes.last_chunk().expect("the array has more than 8 bytes");
    (u128::from_be_bytes(*head), u64::from_be_bytes(*tail))
}

impl PartialOrd for Blob {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Deref for Blob {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_bytes()
    }
}

impl core::borrow::Borrow<[u8]> for Blob {
    fn borrow(&self) -> &[u8] {
        self.as_bytes()
    }
}

/// A blob has the same hash as its bytes, so that maps can be searched by `&[u8]`.
impl Hash for Blob {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.as_bytes().hash(hasher);
    }
}

impl<T: AsRef<[u8]>> From<T> for Blob {
    fn from(bytes: T) -> Self {
        let bytes = bytes.as_ref();
        Self(match u8::try_from(bytes.len()) {
            Ok(len) if bytes.len() <= INLINE_MAX => {
                let mut inline = [0; INLINE_MAX];
                inline[..bytes.len()].copy_from_slice(bytes);
                Bytes::Inline(len, inline)
            }
            _ => Bytes::Shared(Arc::from(bytes)),
        })
    }
}

impl fmt::Display for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.utf8_chunks() {
            write!(f, "{}", chunk.valid().escape_debug())?;
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SHOWN_MAX: usize = 64;
        if self.len() <= SHOWN_MAX {
            write!(f, "\"{self}\"")
        } else {
            write!(f, "\"{}\"…{} bytes", Self::from(&self[..SHOWN_MAX]), self.len())
        }
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(BlobVisitor)
    }
}

struct BlobVisitor;

impl<'de> Visitor<'de> for BlobVisitor {
    type Value = Blob;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Blob, E> {
        Ok(Blob::from(bytes))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Blob, A::Error> {
        Vec::<u8>::deserialize(SeqAccessDeserializer::new(seq)).map(Blob::from_vec)
    }
}

#[cfg(test)]
mod tests {
    use core::hash::BuildHasher as _;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::codec;
    use crate::types::TableSecret;

    #[test]
    fn only_long_blobs_share_their_bytes() {
        const BYTES: [u8; 300] = [7; 300];
        for (len, is_shared) in [(0, false), (22, false), (23, true), (300, true)] {
            let blob = Blob::from(&BYTES[..len]);
            let clone = blob.clone();
            assert_eq!(clone.as_bytes(), &BYTES[..len]);
            assert_eq!(clone.as_ptr() == blob.as_ptr(), is_shared, "{len} bytes");
        }
        assert_eq!(size_of::<Option<Blob>>(), 24);
    }

    #[test]
    fn long_vector_is_not_copied() {
        let bytes = alloc::vec![7; ADOPTED_MIN];
        let (copy, address) = (Blob::from(&bytes), bytes.as_ptr());
        let blob = Blob::from_vec(bytes);
        assert_eq!((blob.as_ptr(), &blob), (address, &copy));
        assert_ne!(blob, Blob::from(&copy[1..]));
    }

    proptest! {
        /// The inputs contain only the bytes 0 and 1, so equal prefixes are likely. A blob must
        /// distinguish zeros in its content from the zeros that pad its inline array.
        #[test]
        fn blobs_behave_like_their_bytes(a in vec(0..2_u8, 0..26), b in vec(0..2_u8, 0..26)) {
            let [x, y] = [&a, &b].map(Blob::from);
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
            prop_assert_eq!(x == y, a == b);
            let hash = TableSecret::NONE.hash_one(a.as_slice());
            prop_assert_eq!(TableSecret::NONE.hash_one(&x), hash);
            prop_assert_eq!(codec::decode::<Blob>(&codec::encode(&x)).unwrap(), x);
        }
    }
}
