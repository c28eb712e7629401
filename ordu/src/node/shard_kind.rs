//! How a node tells the shards of entities from other children.

use std::fmt;

/// The supervisor of all shards.
pub(crate) const SHARDS: &str = "shards";

/// Marks a kind of child as the shards of a kind of entity.
///
/// Journals carry kinds as text, so the mark has a text form, which `Display` writes and
/// [`decode`](Self::decode) reads. No other code may depend on that form.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ShardKind<'a> {
    entity_kind: &'a str,
}

impl<'a> ShardKind<'a> {
    const SUFFIX: &'static str = "/shard";

    pub(crate) fn of(entity_kind: &'a str) -> Self {
        Self { entity_kind }
    }

    /// Reads the kind of a child, or one that a member announces. Returns `None` for the kind of an
    /// ordinary process.
    pub fn decode(kind: &'a str) -> Option<Self> {
        kind.strip_suffix(Self::SUFFIX).map(Self::of)
    }

    /// Returns the kind of the entities that these shards run.
    pub fn entity_kind(self) -> &'a str {
        self.entity_kind
    }
}

impl fmt::Display for ShardKind<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.entity_kind, Self::SUFFIX)
    }
}
