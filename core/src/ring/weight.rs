//! The share of a member in the ring.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

/// The weight of a member: its number of points (virtual nodes) on the consistent-hash ring. The
/// member's share of the children is proportional to its weight.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Weight(u16);

impl Weight {
    /// The maximum weight: the most points that one member can have on the consistent-hash ring.
    pub const MAX: u16 = 4_096;

    /// The default weight: 256 points on the consistent-hash ring. With 256 points, children are
    /// spread about as evenly as by random assignment.
    pub const DEFAULT: Self = Self(256);

    /// Creates a weight of `points` points on the consistent-hash ring. Returns `None` if `points`
    /// is outside `1..=4096`.
    pub const fn new(points: u16) -> Option<Self> {
        if points == 0 || points > Self::MAX { None } else { Some(Self(points)) }
    }

    /// Returns the weight as a number of points on the hash ring.
    pub const fn points(self) -> u16 {
        self.0
    }
}

impl<'de> Deserialize<'de> for Weight {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let weight = Self::new(u16::deserialize(deserializer)?);
        weight.ok_or_else(|| D::Error::custom("a weight has 1 to 4,096 points"))
    }
}
