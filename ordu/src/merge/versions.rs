//! How a value knows which writes it contains, and which it has replaced.
//!
//! Each write gets a *dot*: the id of its process, and a number that this process uses once. A
//! value keeps the dots of the writes that are still in effect. It also has a version vector, with
//! the highest number that it has seen of each process. If the other copy lacks one of our writes,
//! that vector tells why: either it has seen the write and removed it, or the write is new to it.
//! So removals need no tombstones.
//!
//! The values in a map have no vector of their own. The map lends them its dots, so that removing a
//! key also removes their writes.
//!
//! Source: the dot stores of Almeida, Shoker and Baquero, "Delta State Replicated Data Types", JPDC
//! 2018. The crate `crdts` has a set like this, but its counters cannot be removed from a map
//! without losing or reviving additions, and each write needs an actor from the caller.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::mem;

use ordu_core::internal::hash64;
use serde::{Deserialize, Serialize};

use crate::encoding::encode;
use crate::merge::traits::MapValue;
use crate::merge::writer;

/// The id of a writer, and the number of its write. The number is 0 for initial content.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Dot(u64, u64);

impl Dot {
    pub(super) fn writer(self) -> u64 {
        self.0
    }

    /// Returns the stamp of a write with this dot that happens now.
    pub(super) fn now(self) -> Stamp {
        Stamp(self, if self.1 == 0 { 0 } else { writer::time() })
    }
}

/// The dot of a write, and its time. The time is 0 for initial and default values, so that they
/// lose against each write to a register.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Stamp(pub(super) Dot, pub(super) u64);

/// The highest number of each writer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Vector(BTreeMap<u64, u64>);

impl Vector {
    fn contains(&self, Dot(writer, number): Dot) -> bool {
        self.0.get(&writer).is_some_and(|highest| number <= *highest)
    }
}

/// What the two copies in a merge have seen.
#[derive(Clone, Copy, Debug)]
pub struct Sides<'a> {
    ours: &'a Vector,
    theirs: &'a Vector,
}

impl Sides<'_> {
    pub(super) fn swapped(self) -> Self {
        Self { ours: self.theirs, theirs: self.ours }
    }
}

/// The writes that are in effect, sorted by their dots.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Writes<T>(pub(super) Vec<(Dot, T)>);

impl<T> Writes<T> {
    pub(super) fn one(dot: Dot, value: T) -> Self {
        Self(vec![(dot, value)])
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|(_, value)| value)
    }

    pub(super) fn insert(&mut self, dot: Dot, value: T) {
        let at = self.0.partition_point(|(other, _)| *other < dot);
        self.0.insert(at, (dot, value));
    }

    /// Removes the write of `writer`, and returns its value.
    pub(super) fn take_of(&mut self, writer: u64) -> Option<T> {
        let at = self.0.iter().position(|(dot, _)| dot.writer() == writer)?;
        Some(self.0.remove(at).1)
    }

    /// Keeps the writes that both copies have, and those that only one of them has seen.
    pub(super) fn join(&mut self, other: Option<Self>, sides: Sides<'_>) {
        let mut theirs = other.unwrap_or_default().0;
        self.0.retain(|(dot, _)| {
            let shared = theirs.iter().position(|(other, _)| other == dot);
            shared.map(|at| theirs.swap_remove(at)).is_some() || !sides.theirs.contains(*dot)
        });
        self.0.extend(theirs.into_iter().filter(|(dot, _)| !sides.ours.contains(*dot)));
        self.0.sort_by_key(|(dot, _)| *dot);
    }
}

impl<T> Default for Writes<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// Where the dots of a value come from.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) enum Source {
    /// The value has only its initial content, which has no dots of its own yet.
    #[default]
    #[serde(rename = "new")]
    Initial,
    /// The value is in no map.
    #[serde(rename = "own")]
    Own(Vector, #[serde(skip)] Anonymous),
    /// The value is in a map, which has lent it this dot.
    #[serde(rename = "map")]
    Map(#[serde(skip)] Dot),
}

/// The id under which code outside a process writes to one value. A clone draws another.
#[derive(Debug, Default)]
pub(super) struct Anonymous(Option<u64>);

impl Anonymous {
    fn id(&mut self) -> u64 {
        *self.0.get_or_insert_with(|| RandomState::new().hash_one(0))
    }
}

impl Clone for Anonymous {
    fn clone(&self) -> Self {
        Self(None)
    }
}

/// What a map does with one of its values.
#[derive(Clone, Copy, Debug)]
pub enum Placement {
    /// The map lets the user change the value, with this stamp.
    Lent(Stamp),
    /// The whole content of the value becomes one write, with this stamp.
    Inserted(Stamp),
    /// The value leaves the map.
    Removed,
}

/// A type of this module.
pub(super) trait Versioned: MapValue {
    fn source(&mut self) -> &mut Source;

    /// Makes the whole content one write.
    fn rewrite(&mut self, stamp: Stamp);

    /// Returns the dot for a write.
    fn next_dot(&mut self) -> Dot {
        if matches!(self.source(), Source::Initial) {
            if writer::is_creating() {
                return Dot::default();
            }
            self.seal();
        }
        match self.source() {
            Source::Initial => unreachable!("a sealed value has a vector"),
            Source::Map(dot) => *dot,
            Source::Own(seen, anonymous) => {
                let writer = writer::id().unwrap_or_else(|| anonymous.id());
                let number = seen.0.entry(writer).or_default();
                *number += 1;
                Dot(writer, *number)
            }
        }
    }

    /// Gives the initial content a dot that depends on nothing else. Copies that have begun with
    /// equal content then count it once, and a removal from one of them reaches the others.
    fn seal(&mut self) {
        let mut seen = Vector::default();
        if !self.is_blank() {
            // If the content cannot be encoded, the state never meets another copy.
            let content = hash64(&encode(self).unwrap_or_default());
            self.rewrite(Stamp(Dot(content, 0), 0));
            seen.0.insert(content, 0);
        }
        *self.source() = Source::Own(seen, Anonymous::default());
    }

    /// Implements [`MapValue::place`].
    fn take_place(&mut self, placement: Placement) {
        let stamp = match placement {
            Placement::Removed => return *self.source() = Source::Initial,
            Placement::Lent(stamp) | Placement::Inserted(stamp) => stamp,
        };
        let earlier = mem::replace(self.source(), Source::Map(stamp.0));
        let was_in_map = matches!(earlier, Source::Map(_));
        // A value that has not been in the map was assigned to its place, which is an insertion.
        if !was_in_map || matches!(placement, Placement::Inserted(_)) {
            self.rewrite(stamp);
        }
    }

    /// Implements [`Merge::merge`](crate::Merge::merge).
    fn merge_whole(&mut self, mut other: Self) {
        let (mut ours, anonymous) = self.take_vector();
        let (theirs, _) = other.take_vector();
        self.join(Some(other), Sides { ours: &ours, theirs: &theirs });
        for (writer, number) in theirs.0 {
            let highest = ours.0.entry(writer).or_default();
            *highest = number.max(*highest);
        }
        *self.source() = Source::Own(ours, anonymous);
    }

    fn take_vector(&mut self) -> (Vector, Anonymous) {
        if !matches!(self.source(), Source::Own(..)) {
            self.seal();
        }
        match mem::take(self.source()) {
            Source::Own(seen, anonymous) => (seen, anonymous),
            Source::Initial | Source::Map(_) => unreachable!("a sealed value has a vector"),
        }
    }
}
