//! The stored entries of a state's collections, without their types.

use ordu_shards::store::RowRange;

use crate::encoding::EncodingError;
use crate::encoding::codec::Codec;
use crate::entity::collections::key::KeyCodec;

/// The rows of one collection.
pub(crate) struct Listing {
    pub(crate) rows: RowRange,
    pub(crate) codec: EntryCodec,
}

/// Handles the values of one type.
#[derive(Clone)]
pub(crate) struct EntryCodec {
    /// Decodes a value once.
    pub(crate) read: fn(&[u8]) -> Result<(), EncodingError>,
    pub(crate) values: Codec,
    /// `None` for a log.
    pub(crate) keys: Option<KeyCodec>,
}
