//! The greatest value that any copy has recorded.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::merge::placement::Placement;
use crate::merge::plain::Frame;
use crate::merge::probe::HasHistory;
use crate::merge::source::{Source, Versioned};
use crate::merge::traits::{MapValue, Merge};
use crate::merge::versions::{Dot, Sides, Stamp, Writes};

/// The greatest value that any copy has recorded, such as a high score. It reads as the default of
/// `T` until one is recorded.
///
/// For the least value, use `Max<Reverse<T>>`. A `Max<bool>` is a flag that stays set.
///
/// # Example
///
/// ```
/// use ordu::Merge;
/// use ordu::merge::Max;
///
/// let mut ours = Max::<u32>::default();
/// let mut theirs = ours.clone();
/// theirs.record(90);
/// ours.record(70);
/// ours.merge(theirs);
/// assert_eq!(*ours, 90);
/// ```
#[derive(Clone, Default)]
pub struct Max<T> {
    source: Source,
    /// At most one value of each process. A lesser one stays, because another copy may have removed
    /// the greater ones meanwhile.
    records: Writes<T>,
    /// The value while there is no record.
    unset: T,
}

impl<T: Default> Max<T> {
    /// Returns a maximum with an initial value.
    pub fn new(value: T) -> Self {
        Self { records: Writes::one(Dot::default(), value), ..Self::default() }
    }
}

impl<T: Ord> Max<T> {
    /// Returns the greatest value. `*max` does the same.
    pub fn get(&self) -> &T {
        self.records.values().max().unwrap_or(&self.unset)
    }
}

impl<T: Ord + Serialize> Max<T> {
    /// Raises the maximum to `value`, unless it is higher already.
    pub fn record(&mut self, value: T) {
        let dot = self.next_dot();
        let own = self.records.take_of(dot.writer()).filter(|own| value < *own).unwrap_or(value);
        self.records.0.retain(|(_, other)| own < *other);
        self.records.insert(dot, own);
    }

    /// Forgets the values that this copy has seen. What another copy records meanwhile stays.
    pub fn clear(&mut self) {
        self.next_dot();
        self.records = Writes::default();
    }
}

impl<T: Ord> Deref for Max<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.get()
    }
}

impl<T: Default> From<T> for Max<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T> HasHistory for Max<T> {}

impl<T: Ord + Serialize> Merge for Max<T> {
    fn merge(&mut self, other: Self) {
        self.merge_whole(other);
    }
}

impl<T: Ord + Serialize> MapValue for Max<T> {
    fn place(&mut self, placement: Placement) {
        self.take_place(placement);
    }

    fn join(&mut self, other: Option<Self>, sides: Sides<'_>) {
        self.records.join(other.map(|other| other.records), sides);
    }

    fn is_blank(&self) -> bool {
        self.records.0.is_empty()
    }
}

impl<T: Ord + Serialize> Versioned for Max<T> {
    fn source(&mut self) -> &mut Source {
        &mut self.source
    }

    fn rewrite(&mut self, Stamp(dot, _): Stamp) {
        if let Some(greatest) = self.records.0.drain(..).map(|(_, value)| value).max() {
            self.records.insert(dot, greatest);
        }
    }
}

impl<T: Ord + Serialize> Serialize for Max<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Frame { value: self.get(), bookkeeping: (&self.source, &self.records) }.serialize(to)
    }
}

impl<'de, T: Default + Deserialize<'de>> Deserialize<'de> for Max<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (source, records) = Frame::<T, _>::deserialize(from)?.bookkeeping;
        Ok(Self { source, records, unset: T::default() })
    }
}

impl<T: Ord> PartialEq for Max<T> {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl<T: Ord> Eq for Max<T> {}

impl<T: Ord + fmt::Debug> fmt::Debug for Max<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl<T: Ord + fmt::Display> fmt::Display for Max<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
