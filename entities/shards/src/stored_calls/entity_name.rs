//! How a stored call names an entity.

use alloc::sync::Arc;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::store::Key;

/// Identifies an entity independently of the number of shards.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct EntityName {
    /// Its kind.
    pub kind: Arc<str>,
    /// Its key.
    pub key: Key,
}

impl fmt::Display for EntityName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.key.bytes())
    }
}
