//! What a map tells its values.

use ordu_core::internal::{hash64, hash64_seeded};
use serde::Serialize;

use crate::encoding::encode;
use crate::merge::versions::Stamp;

/// What a map does with one of its values, and where that is.
///
/// A user can move a value to another key or field through a `&mut`. The other copies have seen its
/// dots, and would take them for removed there. So a value remembers a hash of its place, and
/// becomes a new write if that changes.
#[derive(Clone, Copy, Debug)]
pub struct Placement {
    pub(super) action: Action,
    pub(super) place: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    /// The map lets the user change the value, with this stamp.
    Lent(Stamp),
    /// The whole content of the value becomes one write, with this stamp.
    Inserted(Stamp),
    /// The value leaves the map.
    Removed,
    /// The whole map was cloned.
    Cloned,
    /// The whole map was decoded.
    Decoded,
}

impl Action {
    pub(super) fn at(self, key: &impl Serialize) -> Placement {
        Placement { action: self, place: hash64(&encode(key).unwrap_or_default()) as u32 }
    }
}

impl Placement {
    /// Returns the placement of a field of the value.
    #[must_use]
    pub fn within(self, field: &str) -> Self {
        Self { place: hash64_seeded(field.as_bytes(), self.place.into()) as u32, ..self }
    }
}
