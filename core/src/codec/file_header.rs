//! The file header of flight recorder dumps. The header identifies the kind and the format of the
//! file. It also contains a hash to detect corruption.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::FILE_BYTES_MAX;
use crate::types::hash64;

/// The first bytes of a dump.
const MAGIC: [u8; 8] = *b"ordu\0fly";

/// The version of the file layout only. The encoding of the content depends on the crate's version.
const FORMAT: u16 = 1;

/// Why a dump of a flight recorder cannot be decoded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes are not a file of the expected kind.
    #[error("the bytes are not a {expected}")]
    OtherKind {
        /// The kind of file that the caller wanted, in words.
        expected: &'static str,
    },
    /// The file has a different format version. Read the file with the program that wrote it.
    #[error("the file has format {format}; this program reads format {ours}")]
    OtherFormat {
        /// The format version in the file's header.
        format: u16,
        /// The format version that this program reads.
        ours: u16,
    },
    /// A different version of this crate wrote the dump. That version may encode states and inputs
    /// differently. Read the dump with the program that wrote it.
    #[error("the dump was written by version {version}; this is version {ours}")]
    OtherVersion {
        /// The version of the crate that wrote the dump.
        version: String,
        /// The version of this crate.
        ours: &'static str,
    },
    /// The end of the file is missing. Look for a complete copy.
    #[error("the file is truncated after {bytes} bytes")]
    Truncated {
        /// The length of the part that exists.
        bytes: usize,
    },
    /// The length in the header exceeds the maximum length of a file.
    #[error("a file of {bytes} bytes exceeds the limit of {max}")]
    TooLong {
        /// The file length that the header states, in bytes.
        bytes: u64,
        /// The maximum length of a file, in bytes.
        max: u64,
    },
    /// The content does not match its hash, so the file is damaged. Look for another copy.
    #[error("the file is damaged: its hash does not match")]
    Damaged,
    /// The content matches its hash but cannot be decoded, so another program probably wrote the
    /// file.
    #[error("the content of the file is malformed")]
    Malformed,
}

/// Prepends the header to `body`. The header contains the magic bytes, the format version, and
/// the length and hash of `body`.
pub(crate) fn prepend_to(body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u64).to_le_bytes();
    let hash = hash64(body).to_le_bytes();
    [&MAGIC[..], &FORMAT.to_le_bytes(), &length, &hash, body].concat()
}

/// Checks the header of an encoded file, and returns the content after the header.
pub(crate) fn verify(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    let truncated = || DecodeError::Truncated { bytes: bytes.len() };
    let (magic, after) = bytes.split_first_chunk().ok_or_else(truncated)?;
    if *magic != MAGIC {
        return Err(DecodeError::OtherKind { expected: "dump of a flight recorder" });
    }
    let (format, after) = after.split_first_chunk().ok_or_else(truncated)?;
    let format = u16::from_le_bytes(*format);
    if format != FORMAT {
        return Err(DecodeError::OtherFormat { format, ours: FORMAT });
    }
    let (length, after) = after.split_first_chunk().ok_or_else(truncated)?;
    let (hash, body) = after.split_first_chunk().ok_or_else(truncated)?;
    let length = u64::from_le_bytes(*length);
    let max = FILE_BYTES_MAX as u64;
    if max < length {
        return Err(DecodeError::TooLong { bytes: length, max });
    }
    if (body.len() as u64) < length {
        return Err(truncated());
    }
    if body.len() as u64 != length || hash64(body) != u64::from_le_bytes(*hash) {
        return Err(DecodeError::Damaged);
    }
    Ok(body)
}
