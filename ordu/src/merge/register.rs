//! A value that the latest write replaces.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::merge::placement::Placement;
use crate::merge::plain::Frame;
use crate::merge::probe::HasHistory;
use crate::merge::source::{Source, Versioned};
use crate::merge::traits::{MapValue, Merge};
use crate::merge::versions::{Dot, Sides, Stamp, Writes};

/// Any value, of which a merge keeps the latest write. This is a last-writer-wins register.
///
/// A write always beats the values that its copy has seen, and the initial value, even if a clock
/// is wrong. The wall clocks only decide between two writes that did not know of each other.
///
/// The value is replaced as a whole. So don't compute it from the previous one, as in
/// `count.set(*count + 1)`: a merge would keep the additions of only one copy.
///
/// # Example
///
/// ```
/// use ordu::Merge;
/// use ordu::merge::Register;
///
/// let mut ours = Register::new("General".to_owned());
/// let mut theirs = ours.clone();
/// theirs.set("Rust".to_owned());
/// ours.merge(theirs);
/// assert_eq!(*ours, "Rust");
/// ```
#[derive(Clone, Default)]
pub struct Register<T> {
    source: Source,
    /// The writes that no other has seen, each with its time.
    writes: Writes<(u64, T)>,
    /// The value while there is no write.
    unset: T,
}

impl<T: Default> Register<T> {
    /// Returns a register with an initial value.
    pub fn new(value: T) -> Self {
        Self { writes: Writes::one(Dot::default(), (0, value)), ..Self::default() }
    }
}

impl<T> Register<T> {
    /// Returns the value. `*register` does the same.
    pub fn get(&self) -> &T {
        self.latest().map_or(&self.unset, |at| &self.writes.0[at].1.1)
    }

    /// Returns the index of the write that wins. The dots break a tie.
    fn latest(&self) -> Option<usize> {
        let times = self.writes.values().map(|(time, _)| *time);
        times.zip(0..).max().map(|(_, at)| at)
    }
}

impl<T: Serialize> Register<T> {
    /// Replaces the value.
    pub fn set(&mut self, value: T) {
        let Stamp(dot, time) = self.next_dot().now();
        self.writes = Writes::one(dot, (time, value));
    }
}

impl<T> Deref for Register<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.get()
    }
}

impl<T: Default> From<T> for Register<T> {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl<T> HasHistory for Register<T> {}

impl<T: Serialize> Merge for Register<T> {
    fn merge(&mut self, other: Self) {
        self.merge_whole(other);
    }
}

impl<T: Serialize> MapValue for Register<T> {
    fn place(&mut self, placement: Placement) {
        self.take_place(placement);
    }

    fn join(&mut self, other: Option<Self>, sides: Sides<'_>) {
        self.writes.join(other.map(|other| other.writes), sides);
    }

    fn is_blank(&self) -> bool {
        self.writes.0.is_empty()
    }
}

impl<T: Serialize> Versioned for Register<T> {
    fn source(&mut self) -> &mut Source {
        &mut self.source
    }

    fn rewrite(&mut self, Stamp(dot, time): Stamp) {
        if let Some(at) = self.latest() {
            let (_, (_, value)) = self.writes.0.swap_remove(at);
            self.writes = Writes::one(dot, (time, value));
        }
    }
}

/// The bookkeeping has the dot and the time of the value, and the writes that it has beaten.
impl<T: Serialize> Serialize for Register<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut others = Vec::from_iter(&self.writes.0);
        let latest = self.latest().map(|at| others.remove(at)).map(|(dot, (time, _))| (dot, time));
        Frame { value: self.get(), bookkeeping: (&self.source, latest, others) }.serialize(to)
    }
}

impl<'de, T: Default + Deserialize<'de>> Deserialize<'de> for Register<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let Frame { value, bookkeeping: (source, latest, others) } = Frame::deserialize(from)?;
        let mut writes = Writes(others);
        if let Some((dot, time)) = latest {
            writes.insert(dot, (time, value));
        }
        Ok(Self { source, writes, unset: T::default() })
    }
}

impl<T: PartialEq> PartialEq for Register<T> {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl<T: Eq> Eq for Register<T> {}

impl<T: fmt::Debug> fmt::Debug for Register<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl<T: fmt::Display> fmt::Display for Register<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
