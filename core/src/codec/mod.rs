//! The binary encoding of messages, journal entries and voter records.
//!
//! The format is bincode 2 with serde, in the standard configuration. Other modules do not depend
//! on bincode.

pub(crate) mod ordered;

use alloc::vec::Vec;

use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::types::Blob;
use crate::types::limits::{FRAME_BYTES_MAX, STATE_BYTES_MAX};

/// The initial capacity of the buffer for an encoded value, in bytes. Few encoded values are
/// longer.
pub(crate) const INITIAL_CAPACITY: usize = 128;

/// Encodes `value`. Does not enforce any size limit.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    encode_onto(value, &mut bytes);
    bytes
}

/// Decodes a value from `bytes`.
///
/// Memory use is a small multiple of the length of `bytes`, plus what an invalid length claims.
/// bincode allocates a string or a byte string at its claimed length before it reads it, so a few
/// bytes can allocate up to `FRAME_BYTES_MAX`, which is 3 MiB. serde reserves at most 1 MiB for
/// each list that has begun. The decoder frees all of that when it fails.
///
/// The size limit of a frame, `FRAME_BYTES_MAX`, applies both to `bytes` and to the decoded value.
/// A small integer takes more bytes in memory than in a frame. A frame with very many small
/// integers can therefore exceed the limit during decoding. No correct node sends such a frame.
///
/// # Errors
///
/// Fails if `bytes` exceed the frame limit, do not encode a `T`, or have trailing data.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    decode_whole::<T, FRAME_BYTES_MAX>(bytes, FRAME_BYTES_MAX)
}

/// Like [`decode`], but ignores trailing data.
pub fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    decode_with_limit::<T, FRAME_BYTES_MAX>(bytes).map(|(value, _)| value)
}

/// Like [`decode_prefix`], for a value that borrows its strings, and so needs no limit.
pub(crate) fn borrow_prefix<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, WireError> {
    let decoded = bincode::serde::borrow_decode_from_slice(bytes, bincode::config::standard());
    decoded.map(|(value, _)| value).map_err(|_| WireError::Malformed)
}

/// Like [`decode`], but for the state of a process. An invalid length prefix in `bytes` makes the
/// decoder allocate at most 256 MiB, or 2 GiB if `bytes` exceed [`STATE_BYTES_MAX`].
///
/// # Errors
///
/// Fails if `bytes` do not encode a `T`, or have trailing data.
pub fn decode_state<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    if STATE_BYTES_MAX < bytes.len() {
        return decode_whole::<T, 0x7fff_ffff>(bytes, usize::MAX);
    }
    // The memory limit is 16 times the input limit, because one byte can decode to a 16-byte
    // `u128`.
    decode_whole::<T, { 16 * STATE_BYTES_MAX }>(bytes, STATE_BYTES_MAX)
}

/// Decodes all of `bytes` as one value. Fails if the input is longer than `max` bytes.
fn decode_whole<T: DeserializeOwned, const MEMORY_MAX: usize>(
    bytes: &[u8],
    max: usize,
) -> Result<T, WireError> {
    if bytes.len() > max {
        return Err(WireError::TooLong { bytes: bytes.len(), max });
    }
    let (value, used) = decode_with_limit::<T, MEMORY_MAX>(bytes)?;
    if used < bytes.len() {
        return Err(WireError::TrailingBytes { bytes: bytes.len() - used });
    }
    Ok(value)
}

/// Appends the encoding of `value` to `bytes`.
pub fn encode_onto<T: Serialize>(value: &T, bytes: &mut Vec<u8>) {
    bincode::serde::encode_into_writer(value, Appender(bytes), bincode::config::standard())
        .expect("encoding into memory does not fail");
}

/// Like [`encode`], but a short value needs no temporary buffer on the heap.
pub fn encode_blob<T: Serialize>(value: &T) -> Blob {
    let mut buffer = [0; 2 << 10];
    match bincode::serde::encode_into_slice(value, &mut buffer, bincode::config::standard()) {
        Ok(len) => Blob::from(&buffer[..len]),
        Err(_) => {
            // An empty vector would grow many times before it reaches even the size of `buffer`.
            let mut bytes = Vec::with_capacity(2 * buffer.len());
            encode_onto(value, &mut bytes);
            bytes.into()
        }
    }
}

/// Decodes the string at the start of `bytes` without an allocation. Returns the string and its
/// encoded length.
///
/// # Errors
///
/// Fails if `bytes` do not start with an encoded string.
pub fn decode_first_text(bytes: &[u8]) -> Result<(&str, usize), WireError> {
    bincode::serde::borrow_decode_from_slice(bytes, bincode::config::standard())
        .map_err(|_| WireError::Malformed)
}

/// Decodes the value at the start of `bytes`. Returns the value and its encoded length.
///
/// Memory use is limited to a small multiple of `CLAIMED_BYTES_MAX`, plus at most 1 MiB for each
/// list.
///
/// # Errors
///
/// Fails if `bytes` do not start with a `T`, or if the value exceeds `CLAIMED_BYTES_MAX` bytes.
/// Each integer counts with its size in memory, not its encoded size.
pub(crate) fn decode_with_limit<T: DeserializeOwned, const CLAIMED_BYTES_MAX: usize>(
    bytes: &[u8],
) -> Result<(T, usize), WireError> {
    let config = bincode::config::standard().with_limit::<CLAIMED_BYTES_MAX>();
    bincode::serde::decode_from_slice(bytes, config).map_err(|_| WireError::Malformed)
}

/// A writer that appends to a buffer.
struct Appender<'a>(&'a mut Vec<u8>);

impl Writer for Appender<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// The reason why bytes could not be decoded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The frame is shorter than its header.
    #[error("frame of {bytes} bytes is shorter than its header")]
    Truncated {
        /// The length of the input.
        bytes: usize,
    },
    /// The input is longer than the limit.
    #[error("{bytes} bytes exceed the limit of {max}")]
    TooLong {
        /// The length of the input.
        bytes: usize,
        /// The greatest valid length, in bytes.
        max: usize,
    },
    /// The message type is unknown, and the flags of the frame do not allow the receiver to skip
    /// the message. The peer runs a newer version of Ordu.
    #[error("unknown message type {kind} from a newer peer; upgrade this node")]
    UnknownType {
        /// The type byte of the frame.
        kind: u8,
    },
    /// The bytes do not encode a value of the expected type.
    #[error("malformed message")]
    Malformed,
    /// The message is followed by unexpected bytes.
    #[error("{bytes} unexpected bytes after the message")]
    TrailingBytes {
        /// The length of the excess.
        bytes: usize,
    },
}
