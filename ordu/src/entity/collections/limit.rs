//! Bounds a page of a map or a log.

/// The most that a page of a [`Log`](super::Log) or a [`Map`](super::Map) may contain. A plain
/// number converts into a limit on the entries.
///
/// Limit the bytes if the sizes of your entries vary, because a reply has a size limit too. A page
/// always has its first entry, however large, so a reader that pages through makes progress.
///
/// ```
/// use ordu::collections::{Limit, PositionError};
/// use ordu::{Blob, Log, Position};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Album {
///     photos: Log<Blob>,
/// }
///
/// #[ordu::entity(kind = "album")]
/// impl Album {
///     async fn page(&self, after: Position) -> Result<Vec<(Position, Blob)>, PositionError> {
///         self.photos.read(after, Limit::from(100).with_bytes(1 << 20)).await
///     }
/// }
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Limit {
    pub(super) entries: usize,
    bytes: usize,
}

impl Limit {
    /// Returns a limit on the encoded values, together with their keys or positions. A page of up
    /// to 2 MiB fits into a reply.
    pub const fn bytes(bytes: usize) -> Self {
        Self { entries: usize::MAX, bytes }
    }

    /// Adds a limit [on the bytes](Self::bytes) to one on the entries.
    #[must_use]
    pub const fn with_bytes(self, bytes: usize) -> Self {
        Self { bytes, ..self }
    }

    /// Counts an entry of this size. Returns whether it still belongs to the page.
    pub(super) fn admits(&mut self, bytes: usize, is_first: bool) -> bool {
        let fits = is_first || bytes <= self.bytes;
        self.bytes = self.bytes.saturating_sub(bytes);
        fits
    }
}

impl From<usize> for Limit {
    fn from(entries: usize) -> Self {
        Self { entries, bytes: usize::MAX }
    }
}
