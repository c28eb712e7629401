//! A number to which all copies can add.

use std::cmp::Ordering;
use std::fmt;
use std::ops::{AddAssign, SubAssign};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::merge::placement::Placement;
use crate::merge::plain::Frame;
use crate::merge::probe::HasHistory;
use crate::merge::source::{Source, Versioned};
use crate::merge::traits::{MapValue, Merge};
use crate::merge::versions::{Dot, Sides, Stamp, Writes};

/// An integer that keeps the additions and subtractions of all copies.
///
/// Change it with `+=` and `-=`, which take any type of integer. It saturates at the limits of an
/// `i64`.
///
/// **A counter cannot enforce a limit.** If both copies see one seat left, both sell it, and the
/// merged counter is -1.
///
/// # Example
///
/// ```
/// use ordu::Merge;
/// use ordu::merge::Counter;
///
/// let mut ours = Counter::from(10);
/// let mut theirs = ours.clone();
/// ours += 5;
/// theirs -= 2;
/// ours.merge(theirs);
/// assert_eq!(ours.get(), 13);
/// ```
#[derive(Clone, Default)]
pub struct Counter {
    source: Source,
    /// What the counter was last set to, and whether that was more than an initial value. It has
    /// several if copies did so concurrently.
    bases: Writes<(bool, i64)>,
    /// The sum that each process has added since.
    sums: Writes<i64>,
}

impl Counter {
    /// Returns a counter at zero.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the value.
    pub fn get(&self) -> i64 {
        let base = self.bases.values().max().map(|(_, base)| base);
        clamp(base.into_iter().chain(self.sums.values()).copied().map(i128::from).sum())
    }

    /// Replaces the value. What another copy adds meanwhile is added to the new value. If both
    /// copies set the counter, the greater value wins.
    pub fn set(&mut self, value: i64) {
        let stamp = self.next_dot().now();
        self.write(stamp, value);
    }

    fn write(&mut self, Stamp(dot, time): Stamp, value: i64) {
        self.bases = Writes::one(dot, (time != 0, value));
        self.sums = Writes::default();
    }

    fn change(&mut self, amount: i128) {
        let dot = self.next_dot();
        let earlier = self.sums.take_of(dot.writer()).unwrap_or_default();
        self.sums.insert(dot, clamp(i128::from(earlier) + amount));
    }
}

fn clamp(value: i128) -> i64 {
    value.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

macro_rules! operators {
    ($($integer:ty),*) => {$(
        impl AddAssign<$integer> for Counter {
            fn add_assign(&mut self, amount: $integer) {
                self.change(amount as i128);
            }
        }

        impl SubAssign<$integer> for Counter {
            fn sub_assign(&mut self, amount: $integer) {
                self.change(-(amount as i128));
            }
        }
    )*};
}

operators!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);

impl From<i64> for Counter {
    fn from(value: i64) -> Self {
        Self { bases: Writes::one(Dot::default(), (false, value)), ..Self::default() }
    }
}

impl HasHistory for Counter {}

impl Merge for Counter {
    fn merge(&mut self, other: Self) {
        self.merge_whole(other);
    }
}

impl MapValue for Counter {
    fn place(&mut self, placement: Placement) {
        self.take_place(placement);
    }

    fn join(&mut self, other: Option<Self>, sides: Sides<'_>) {
        let (bases, sums) = other.map(|other| (other.bases, other.sums)).unzip();
        self.bases.join(bases, sides);
        self.sums.join(sums, sides);
    }

    fn is_blank(&self) -> bool {
        self.bases.0.is_empty() && self.sums.0.is_empty()
    }
}

impl Versioned for Counter {
    fn source(&mut self) -> &mut Source {
        &mut self.source
    }

    fn rewrite(&mut self, stamp: Stamp) {
        if !self.is_blank() {
            self.write(stamp, self.get());
        }
    }
}

impl Serialize for Counter {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let bookkeeping = (&self.source, &self.bases, &self.sums);
        Frame { value: self.get(), bookkeeping }.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Counter {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (source, bases, sums) = Frame::<i64, _>::deserialize(from)?.bookkeeping;
        Ok(Self { source, bases, sums })
    }
}

impl PartialEq for Counter {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl Eq for Counter {}

impl PartialEq<i64> for Counter {
    fn eq(&self, other: &i64) -> bool {
        self.get() == *other
    }
}

impl PartialOrd<i64> for Counter {
    fn partial_cmp(&self, other: &i64) -> Option<Ordering> {
        self.get().partial_cmp(other)
    }
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl fmt::Display for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
