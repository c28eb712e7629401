//! Terms that never repeat.
//!
//! Raft assumes that two entries are equal if they have the same leader, term and index. But a
//! replica that restarts from an old copy of its files could lead the same term again, and write
//! different entries in it. To prevent that, each term has a random part.

use std::fmt;

use openraft::vote::RaftTerm;
use rand_core::Rng;
use serde::{Deserialize, Serialize};

use crate::runtime::Random;

/// The upper half counts the elections, and the lower half is random.
#[derive(Clone, Copy, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Term(u64);

impl Term {
    fn election(self) -> u64 {
        self.0 >> u32::BITS
    }

    /// Returns whether a candidate can have come to this term directly from `earlier`.
    pub(crate) fn follows(self, earlier: Self) -> bool {
        self.election() == earlier.election() + 1
    }
}

impl RaftTerm for Term {
    fn next(&self) -> Self {
        let first = (self.election() + 1).checked_mul(1 << u32::BITS);
        Self(first.expect("2^32 elections take over 50 years") | u64::from(Random.next_u32()))
    }

    fn as_u64(&self) -> Option<u64> {
        Some(self.0)
    }
}

#[cfg(test)]
impl From<u64> for Term {
    fn from(election: u64) -> Self {
        Self(election << u32::BITS)
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:08x}", self.election(), self.0 as u32)
    }
}
