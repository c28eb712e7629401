//! Positions of entries in logs.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;

use ordu_core::Blob;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::entity::collections::id::CollectionId;

/// Identifies one entry in one [`Log`](super::Log).
///
/// It stays valid through moves, crashes and copies of the store, and no other log accepts it. If
/// the store loses the entry, as in the restore of an older backup, the position becomes
/// [unknown](PositionError::Unknown), even after a new entry has taken its number.
///
/// Its string form, such as `5f3a9c01d2e47b68-00000000000000000017-9c41e2`, can be used as the id
/// of a server-sent event. The positions of one log are ordered like its entries, and so are their
/// strings.
#[derive(Clone, Copy, Default)]
pub struct Position {
    log: CollectionId,
    number: u64,
    /// Identifies the owner that has appended the entry; 0 if the log has forgotten that. So it
    /// takes no part in comparisons.
    writer: u32,
}

impl Position {
    /// Precedes the first entry that any log has ever had.
    pub const START: Self = Self { log: CollectionId::NONE, number: 0, writer: 0 };

    /// Returns the entry's number. Entries are numbered consecutively from 1.
    pub const fn number(self) -> u64 {
        self.number
    }

    pub(crate) const fn new(log: CollectionId, number: u64, writer: u32) -> Self {
        Self { log, number, writer }
    }

    pub(crate) const fn log(self) -> CollectionId {
        self.log
    }

    /// Returns the form in a feed. All logs share the position before their first entry, because
    /// a log gets its id only with that entry.
    pub(crate) fn to_bytes(self) -> Blob {
        let Self { log, number, writer } = if self.number == 0 { Self::START } else { self };
        [&log.get().to_be_bytes()[..], &number.to_be_bytes(), &writer.to_be_bytes()].concat().into()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (log, rest) = bytes.split_first_chunk()?;
        let (number, writer) = rest.split_first_chunk()?;
        let log = CollectionId::new(u64::from_be_bytes(*log));
        Some(Self::new(
            log,
            u64::from_be_bytes(*number),
            u32::from_be_bytes(writer.try_into().ok()?),
        ))
    }

    /// Returns whether both positions can belong to the same entry.
    pub(crate) fn is_same_entry(self, other: Self) -> bool {
        self == other && (self.writer == other.writer || self.writer == 0 || other.writer == 0)
    }
}

impl PartialEq for Position {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Position {}

impl PartialOrd for Position {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Position {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.log, self.number).cmp(&(other.log, other.number))
    }
}

impl Hash for Position {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.log, self.number).hash(state);
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:020}-{:x}", self.log.get(), self.number, self.writer)
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Position({self})")
    }
}

impl FromStr for Position {
    type Err = ParsePositionError;

    fn from_str(text: &str) -> Result<Self, ParsePositionError> {
        let parse = || {
            let (log, rest) = text.split_once('-')?;
            let (number, writer) = rest.split_once('-')?;
            Some(Self::new(
                CollectionId::parse(log)?,
                number.parse().ok()?,
                u32::from_str_radix(writer, 16).ok()?,
            ))
        };
        parse().ok_or(ParsePositionError(()))
    }
}

impl Serialize for Position {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Position {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// The error for a string that is not a valid [`Position`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid position; pass the unchanged text of one that a log has returned")]
pub struct ParsePositionError(());

/// Why a log cannot continue after a [`Position`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum PositionError {
    /// The entry after the position has been truncated.
    #[error(
        "the log has been truncated up to {through}; continue after that position, or start from \
         the oldest entry"
    )]
    Truncated {
        /// The last entry that is gone. The log can continue after it.
        through: Position,
    },
    /// The log has never had the position. It belongs to another log, such as that of an entity
    /// which was deleted since, or to an entry that the store has lost.
    #[error(
        "the position belongs to another log, or to a deleted or lost entry; start from the \
         oldest entry"
    )]
    Unknown,
}
