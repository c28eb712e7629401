//! How a value knows which writes it contains, and which it has replaced.
//!
//! Each write gets a *dot*: the id of its writer, and a number that this writer uses once. A
//! value keeps the dots of the writes that are still in effect. It also has a version vector, with
//! the highest number that it has seen of each writer. If the other copy lacks one of our writes,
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

use serde::{Deserialize, Serialize};

use crate::merge::writer;

/// The id of a writer, and the number of its write. The number is 0 for initial content.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct Dot(pub(super) u64, pub(super) u64);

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
    /// Returns the next dot of `writer`.
    pub(super) fn advance(&mut self, writer: u64) -> Dot {
        let number = self.0.entry(writer).or_default();
        *number += 1;
        Dot(writer, *number)
    }

    pub(super) fn add(&mut self, Dot(writer, number): Dot) {
        let highest = self.0.entry(writer).or_default();
        *highest = number.max(*highest);
    }

    pub(super) fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(writer, number)| self.add(Dot(writer, number)));
    }

    fn contains(&self, Dot(writer, number): Dot) -> bool {
        self.0.get(&writer).is_some_and(|highest| number <= *highest)
    }
}

/// What the two copies in a merge have seen.
#[derive(Clone, Copy, Debug)]
pub struct Sides<'a> {
    pub(super) ours: &'a Vector,
    pub(super) theirs: &'a Vector,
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
