//! Where a value gets its dots from: its own version vector, or the map that it is in.

use std::hash::{BuildHasher as _, RandomState};
use std::mem;

use ordu_core::internal::hash64;
use serde::{Deserialize, Serialize};

use crate::encoding::encode;
use crate::merge::placement::{Action, Placement};
use crate::merge::traits::MapValue;
use crate::merge::versions::{Dot, Sides, Stamp, Vector};
use crate::merge::writer;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) enum Source {
    /// The value has only its initial content, which has no dots of its own yet.
    #[default]
    #[serde(rename(serialize = "new"), skip_deserializing)]
    Initial,
    /// Like `Initial`, for a value that was decoded, or cloned from one in a map.
    #[serde(rename = "new")]
    Detached,
    /// The value is in no map.
    #[serde(rename = "own")]
    Own(Vector, WriterId),
    /// The value is at this place in a map, which has lent it this dot.
    #[serde(rename = "map")]
    Map(u32, #[serde(skip)] Dot),
}

/// A clone is another value, so it must not use the dots of the original.
impl Clone for Source {
    fn clone(&self) -> Self {
        match self {
            Self::Initial | Self::Detached => Self::Initial,
            Self::Own(seen, _) => Self::Own(seen.clone(), WriterId::default()),
            Self::Map(..) => Self::Detached,
        }
    }
}

/// The id under which the current process writes to one value. It differs from value to value, so
/// that any two can be merged.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct WriterId {
    /// The process that has written last, and its id.
    of_process: Option<(u64, u64)>,
    /// The id of code outside a process.
    #[serde(skip)]
    anonymous: Option<u64>,
}

impl WriterId {
    fn get(&mut self) -> u64 {
        let Some(process) = writer::process() else {
            return *self.anonymous.get_or_insert_with(|| RandomState::new().hash_one(0));
        };
        self.of_process.take_if(|(last, _)| *last != process);
        self.of_process.get_or_insert_with(|| (process, writer::draw_id())).1
    }
}

/// A type of this module.
pub(super) trait Versioned: MapValue {
    fn source(&mut self) -> &mut Source;

    /// Makes the whole content one write.
    fn rewrite(&mut self, stamp: Stamp);

    /// Returns the dot for a write.
    fn next_dot(&mut self) -> Dot {
        loop {
            match self.source() {
                Source::Map(_, dot) => return *dot,
                Source::Own(seen, writer) => return seen.advance(writer.get()),
                Source::Initial | Source::Detached if writer::is_creating() => {
                    return Dot::default();
                }
                Source::Initial | Source::Detached => {
                    let seen = self.seal();
                    *self.source() = Source::Own(seen, WriterId::default());
                }
            }
        }
    }

    /// Gives the initial content a dot that depends on nothing else, and returns a vector with that
    /// dot. Copies that have begun with equal content then count it once, and a removal from one of
    /// them reaches the others.
    fn seal(&mut self) -> Vector {
        let mut seen = Vector::default();
        if !self.is_blank() {
            *self.source() = Source::Initial;
            let dot = initial_dot(self);
            self.rewrite(Stamp(dot, 0));
            seen.add(dot);
            self.seal_keys(&mut seen);
        }
        seen
    }

    /// Gives the initial keys of a map a dot that does not depend on their values.
    fn seal_keys(&mut self, _seen: &mut Vector) {}

    /// Implements [`MapValue::place`].
    fn take_place(&mut self, Placement { action, place }: Placement) {
        let (dot, write) = match (action, &*self.source()) {
            (Action::Removed, _) => return *self.source() = Source::Initial,
            (Action::Lent(stamp), Source::Map(earlier, _)) if *earlier == place => (stamp.0, None),
            // A value that is new at its place was assigned to it, which is an insertion.
            (Action::Lent(stamp) | Action::Inserted(stamp), _) => (stamp.0, Some(stamp)),
            (Action::Cloned, Source::Detached) => (Dot::default(), None),
            // The encoded value lacked this field, so this is its default.
            (Action::Decoded, Source::Initial) => (Dot::default(), Some(Stamp::default())),
            (Action::Cloned | Action::Decoded, _) => return,
        };
        *self.source() = Source::Map(place, dot);
        if let Some(stamp) = write {
            self.rewrite(stamp);
        }
    }

    /// Implements [`Merge::merge`](crate::Merge::merge).
    fn merge_whole(&mut self, mut other: Self) {
        let (mut ours, writer) = self.take_vector();
        let (theirs, _) = other.take_vector();
        self.join(Some(other), Sides { ours: &ours, theirs: &theirs });
        ours.merge(theirs);
        *self.source() = Source::Own(ours, writer);
    }

    fn take_vector(&mut self) -> (Vector, WriterId) {
        match mem::take(self.source()) {
            Source::Own(seen, writer) => (seen, writer),
            Source::Initial | Source::Detached | Source::Map(..) => {
                (self.seal(), WriterId::default())
            }
        }
    }
}

pub(super) fn initial_dot(content: &impl Serialize) -> Dot {
    // If the content cannot be encoded, the state never meets another copy.
    Dot(hash64(&encode(content).unwrap_or_default()), 0)
}
