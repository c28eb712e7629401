//! The stored entries of a state's collections, without their types.

use ordu_core::entity::store::RowRange;
use ordu_core::{Blob, DiscardCause};

/// The rows of one collection.
pub(crate) struct Listing {
    pub(crate) rows: RowRange,
    pub(crate) codec: EntryCodec,
}

/// Handles the values of one type.
#[derive(Clone, Copy)]
pub(crate) struct EntryCodec {
    /// Decodes a value once.
    pub(crate) read: fn(&[u8]) -> Result<(), DiscardCause>,
    /// Returns a value as this release writes it, with its unknown fields.
    pub(crate) rewrite: fn(&Blob) -> Result<Blob, DiscardCause>,
}
