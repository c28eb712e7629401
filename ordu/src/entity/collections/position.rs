//! Places in logs.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::entity::collections::id::CollectionId;

/// The place of one entry in one [`Log`](super::Log). It stays valid through moves, crashes and
/// copies of the store, and no other log accepts it. After the restore of an older backup, a log
/// gives the numbers of its lost entries to new ones, so followers must start anew.
///
/// Its text, such as `5f3a9c01d2e47b68-17`, serves as the id of a server-sent event. The positions
/// of one log have the order of its entries.
#[derive(Clone, Copy, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Position {
    log: CollectionId,
    number: u64,
}

impl Position {
    /// Precedes the first entry that any log has ever had.
    pub const START: Self = Self { log: CollectionId::NONE, number: 0 };

    /// Returns the number of the entry. The first one of a log has 1, and no number is left out.
    pub const fn number(self) -> u64 {
        self.number
    }

    pub(crate) const fn new(log: CollectionId, number: u64) -> Self {
        Self { log, number }
    }

    pub(crate) const fn log(self) -> CollectionId {
        self.log
    }

    /// Returns the same as plain numbers.
    pub(crate) const fn place(self) -> (u64, u64) {
        (self.log.get(), self.number)
    }

    /// Returns the position of the entry `number` in the same log.
    pub(crate) const fn at(self, number: u64) -> Self {
        Self { number, ..self }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.log.get(), self.number)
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
            let (log, number) = text.split_once('-')?;
            Some(Self::new(CollectionId::parse(log)?, number.parse().ok()?))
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

/// A text is not that of a [`Position`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("invalid position; pass one that a log has returned, such as `5f3a9c01d2e47b68-17`")]
pub struct ParsePositionError(());

/// Why a log cannot continue after a [`Position`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum PositionError {
    /// The entry after the position has been truncated.
    #[error("the log has dropped its entries up to {through}; continue after that, or start anew")]
    Truncated {
        /// The last entry that is gone. The log can continue after it.
        through: Position,
    },
    /// The log has never had the position. It belongs to another log, such as that of an entity
    /// which was deleted since.
    #[error("the position belongs to another log, or its log was deleted; start anew")]
    Unknown,
}
