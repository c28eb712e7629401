//! Monotonic time and wall time. This crate reads no clock: the caller supplies all times.

use core::fmt;
use core::ops::Add;
use core::time::Duration;

use serde::{Deserialize, Serialize};

/// A point on a node's monotonic clock, in microseconds since an origin that the node chooses.
///
/// Times of different nodes are not comparable.
#[derive(
    Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize,
)]
pub struct Time(u64);

impl Time {
    /// The origin of the clock.
    pub const ZERO: Self = Self(0);

    /// Returns the time that is `us` microseconds after the origin of the clock.
    pub const fn from_micros(us: u64) -> Self {
        Self(us)
    }

    /// Returns the point `ms` milliseconds after the origin.
    ///
    /// # Panics
    ///
    /// Panics if the point lies more than 584,000 years after the origin.
    pub const fn from_millis(ms: u64) -> Self {
        Self(ms.checked_mul(1_000).expect("the microseconds fit into 64 bits"))
    }

    /// Returns the microseconds since the origin of the clock.
    pub const fn as_micros(self) -> u64 {
        self.0
    }

    /// Returns the duration `self - earlier`, or zero if the result would be negative.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }

    /// Returns the time that is `duration` earlier. The result saturates at `Time::ZERO`.
    pub fn saturating_sub(self, duration: Duration) -> Self {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_sub(us))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    /// Returns the point that is `duration` later. Saturates on overflow.
    fn add(self, duration: Duration) -> Self {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(us))
    }
}

/// Returns `whole / part`, rounded down, or `u128::MAX` if `part` is below a microsecond.
pub(crate) fn quotient(whole: Duration, part: Duration) -> u128 {
    whole.as_micros().checked_div(part.as_micros()).unwrap_or(u128::MAX)
}

/// Returns `duration` in milliseconds, rounded up.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX)
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// A reading of a wall clock, in milliseconds since 1970-01-01 UTC.
///
/// Nodes use wall clocks to order events. No safety guarantee depends on wall clocks.
#[derive(
    Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize,
)]
pub struct WallTime(u64);

impl WallTime {
    /// The latest time that fits into a timestamp of the hybrid logical clock. This time is in the
    /// year 10889.
    pub const MAX: Self = Self((1 << 48) - 1);

    /// Returns the time that is `ms` milliseconds after the Unix epoch. Saturates at
    /// [`WallTime::MAX`].
    pub const fn from_millis(ms: u64) -> Self {
        if ms > Self::MAX.0 { Self::MAX } else { Self(ms) }
    }

    /// Returns the time that is `duration` later, in whole milliseconds.
    pub fn saturating_add(self, duration: Duration) -> Self {
        Self::from_millis(self.0.saturating_add(millis(duration)))
    }

    /// Returns the time from `earlier` to this time; zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Returns the milliseconds since 1970.
    pub const fn as_millis(self) -> u64 {
        self.0
    }
}

impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03}s after 1970", self.0 / 1_000, self.0 % 1_000)
    }
}
