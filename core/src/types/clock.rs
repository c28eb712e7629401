//! A hybrid logical clock, which orders events of different nodes and stays close to wall time.

use core::fmt;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::time::WallTime;

/// A timestamp of a hybrid clock: 48 bits of milliseconds since 1970, then a 16-bit counter.
///
/// Each new stamp of a node is higher than all its earlier stamps. It is also higher than every
/// received stamp that was at most a day ahead of the node's wall clock.
#[derive(
    Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize,
)]
pub struct Stamp(u64);

impl Stamp {
    const COUNTER_BITS: u32 = 16;

    /// Returns the lowest stamp that has the wall time `wall`.
    pub const fn first_of(wall: WallTime) -> Self {
        Self(wall.as_millis() << Self::COUNTER_BITS)
    }

    /// Returns the wall time of the stamp.
    pub const fn wall(self) -> WallTime {
        WallTime::from_millis(self.0 >> Self::COUNTER_BITS)
    }

    /// Returns the stamp as a number. A later stamp gives a larger number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// Returns this stamp, or else the lowest one that is higher than all `known` ones.
    ///
    /// A clock ignores a stamp that is [too far ahead](HybridClock::AHEAD_MAX). So an entry that
    /// must supersede others cannot rely on the clock alone.
    pub(crate) fn after(self, known: impl IntoIterator<Item = Self>) -> Self {
        known.into_iter().map(|stamp| Self(stamp.0.saturating_add(1))).fold(self, Self::max)
    }

    /// Converts a result of [`as_u64`](Self::as_u64) back into a stamp.
    pub const fn from_u64(number: u64) -> Self {
        Self(number)
    }
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.wall().as_millis(), self.0 & 0xffff)
    }
}

/// A hybrid logical clock, which respects causality and stays close to wall time.
///
/// The field `last` is the highest timestamp (`Stamp`) that the clock has created or accepted.
/// Invariant: a peer's stamp can advance `last` at most to the local wall time plus
/// [`AHEAD_MAX`](Self::AHEAD_MAX). Creating a stamp always increases `last`, even past this bound.
/// No safety guarantee depends on `AHEAD_MAX`, because stamps only break ties and shorten waits.
///
/// Source: Kulkarni et al., "Logical Physical Clocks and Consistent Snapshots in Globally
/// Distributed Databases", OPODIS 2014. Unlike in the paper, the time and the counter share one
/// integer, and peers can advance the clock only by a bounded amount.
#[derive(Clone, Debug, Default)]
pub struct HybridClock {
    wall: WallTime,
    last: Stamp,
}

impl HybridClock {
    /// The maximum amount by which a peer's timestamp can push this clock ahead of the wall time.
    /// The limit is one day, which covers the clock error of a peer with a wrong time zone.
    pub const AHEAD_MAX: Duration = Duration::from_secs(24 * 60 * 60);

    /// The latest wall time that the clock follows, in the year 6429. It leaves room for the
    /// counter.
    const WALL_MAX: WallTime = WallTime::from_millis(WallTime::MAX.as_millis() / 2);

    /// Records a reading of the wall clock. The timestamps of this `HybridClock` keep increasing
    /// even if the wall clock goes backwards.
    pub fn handle_wall(&mut self, wall: WallTime) {
        self.wall = wall.min(Self::WALL_MAX);
    }

    /// Returns the wall time that has passed since `stamp`, or zero if `stamp` is in the future.
    pub(crate) fn age(&self, stamp: Stamp) -> Duration {
        Duration::from_millis(self.wall.as_millis().saturating_sub(stamp.wall().as_millis()))
    }

    /// Advances the clock to a peer's stamp, but no further than the local wall time plus
    /// [`AHEAD_MAX`](Self::AHEAD_MAX).
    pub fn handle_stamp(&mut self, stamp: Stamp) {
        let ahead_ms = u64::try_from(Self::AHEAD_MAX.as_millis()).unwrap_or(u64::MAX);
        let most = WallTime::from_millis(self.wall.as_millis().saturating_add(ahead_ms));
        self.last = self.last.max(stamp.min(Stamp::first_of(most)));
    }

    /// Returns a new stamp, which is higher than [`last`](Self::last).
    pub fn stamp(&mut self) -> Stamp {
        let before = self.last;
        self.last = Stamp(before.0.saturating_add(1)).max(Stamp::first_of(self.wall));
        assert!(before < self.last, "stamps must increase");
        self.last
    }

    /// Returns the highest stamp that the clock has created or accepted from a peer.
    pub const fn last(&self) -> Stamp {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_increase_and_follow_peers_up_to_a_bound() {
        let mut clock = HybridClock::default();
        let at = WallTime::from_millis;
        clock.handle_wall(at(10_000));
        let before = clock.stamp();
        clock.handle_wall(at(1_000));
        let after = clock.stamp();
        assert_eq!((before < after, after.wall()), (true, at(10_000)), "the wall clock goes back");

        let theirs = Stamp::first_of(at(12_000));
        clock.handle_stamp(theirs);
        assert!(theirs < clock.stamp());
        clock.handle_stamp(Stamp::first_of(WallTime::MAX));
        assert_eq!(clock.stamp().wall(), at(1_000 + 24 * 60 * 60 * 1_000));
    }
}
