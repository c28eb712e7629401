//! The stored entries of a state's collections, without their types.

use ordu_core::Blob;
use ordu_shards::RollbackCause;
use ordu_shards::store::RowRange;

use crate::encoding::EncodingError;

/// The rows of one collection.
pub(crate) struct Listing {
    pub(crate) rows: RowRange,
    pub(crate) codec: EntryCodec,
}

/// Handles the values of one type.
#[derive(Clone, Copy)]
pub(crate) struct EntryCodec {
    /// Decodes a value once.
    pub(crate) read: fn(&[u8]) -> Result<(), EncodingError>,
    /// Returns a value as this release writes it, with its unknown fields.
    pub(crate) rewrite: fn(&Blob) -> Result<Blob, RollbackCause>,
    /// `None` for a log.
    pub(crate) keys: Option<KeyCodec>,
}

/// Converts the keys of a map between their sorting form and the encoding of values.
#[derive(Clone, Copy)]
pub(crate) struct KeyCodec {
    pub(crate) to_value: fn(&[u8]) -> Result<Blob, String>,
    pub(crate) from_value: fn(&[u8]) -> Result<Blob, String>,
}
