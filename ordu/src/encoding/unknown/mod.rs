//! Keeps the fields of a state that the running code does not know.
//!
//! Serde drops such fields. So the node encodes a decoded state again, and compares the result with
//! the stored bytes (`search`). What is missing goes back into each later encoding. A value has no
//! identity in its bytes, so each encoding is compared with the one before it (`change`).
//! That comparison also tells whether its result is certain (`footprint`).

mod change;
pub(crate) mod footprint;
mod search;

use std::mem;

use ordu_core::internal::{Map, Set};

use crate::encoding::parts::{Parts, name_of, split};
use crate::encoding::unknown::change::Followed;
use crate::encoding::unknown::footprint::Footprint;

const PATH_CHARS_MAX: usize = 100;

/// The unknown fields of a state, or of an entry of a collection.
#[derive(Debug, Default)]
pub(crate) struct Unknown {
    extras: Extras,
    /// The last encoding of the state, to which the places in `extras` refer.
    known: Vec<u8>,
}

/// The unknown fields within one value. No inner one is empty.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
struct Extras {
    /// The encoded names and values of a struct's own unknown fields.
    fields: Map<Vec<u8>, Vec<u8>>,
    entries: Map<Vec<u8>, Self>,
    elements: Map<usize, Self>,
}

impl Unknown {
    /// Returns the fields of `stored` that the code has dropped. `known` is the state after a
    /// decoding and an encoding in the current form. `decodes` tells whether the code accepts some
    /// bytes.
    ///
    /// # Errors
    ///
    /// Fails if a field cannot be kept.
    pub(crate) fn find(
        stored: &[u8],
        known: Vec<u8>,
        decodes: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Self, String> {
        let extras = search::find(stored, &known, decodes)?;
        let Some(name) = extras.name() else { return Ok(Self::default()) };
        if !decodes(&extras.added_to(&known)) {
            return Err(format!("it cannot write the unknown field `{name}` back"));
        }
        Ok(Self { extras, known })
    }

    /// Returns the name of one of the fields.
    pub(crate) fn name(&self) -> Option<&str> {
        self.extras.name()
    }

    /// Returns the [paths](field_paths) of all fields.
    pub(crate) fn paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        let mut open = vec![(String::new(), &self.extras)];
        while let Some((path, extras)) = open.pop() {
            paths.extend(extras.fields.keys().map(|key| path_to(&path, key)));
            open.extend(extras.entries.iter().map(|(key, inner)| (path_to(&path, key), inner)));
            open.extend(extras.elements.values().map(|inner| (path.clone(), inner)));
        }
        paths
    }

    /// Returns whether a field lies in a part of the state that a method can move or remove.
    pub(crate) fn is_nested(&self) -> bool {
        !self.extras.entries.is_empty() || !self.extras.elements.is_empty()
    }

    /// Returns whether `other` is certain to have no further fields.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        other.extras.is_empty()
            || self.extras == other.extras && (!self.is_nested() || self.known == other.known)
    }

    /// Lets the fields follow a state to its new encoding `known`. The footprint is empty if there
    /// are no fields.
    #[must_use]
    pub(crate) fn follow(&mut self, known: &[u8]) -> Footprint {
        self.follow_by(change::follow_state, known)
    }

    /// Like [`follow`](Self::follow), for an entry of a collection. Unlike a state, an entry can
    /// change places with another value.
    #[must_use]
    pub(crate) fn follow_entry(&mut self, known: &[u8]) -> Footprint {
        self.follow_by(change::follow_value, known)
    }

    fn follow_by(
        &mut self,
        follow: fn(&Extras, &[u8], &[u8]) -> Followed,
        known: &[u8],
    ) -> Footprint {
        let mut footprint = self.copying();
        if self.extras.is_empty() || self.known == known {
            return footprint;
        }
        let before = mem::take(self);
        let followed = follow(&before.extras, &before.known, known);
        if !followed.extras.is_empty() {
            *self = Self { extras: followed.extras, known: known.to_vec() };
        }
        footprint.join(followed.footprint);
        footprint
    }

    /// Returns a footprint that doubts each copy of a struct with unknown fields.
    pub(crate) fn copying(&self) -> Footprint {
        let mut footprint = Footprint::default();
        change::add_originals(&self.extras, &self.known, &mut footprint);
        footprint
    }

    /// Returns the footprint of a removal of the whole value, which must have unknown fields.
    pub(crate) fn removal(&self) -> Footprint {
        assert!(!self.extras.is_empty(), "only a value with unknown fields keeps its encoding");
        Footprint::of_removed(&self.known, self.extras.field())
    }

    /// Returns the last encoding of the state with the fields, if there are any.
    pub(crate) fn restore(&self) -> Option<Vec<u8>> {
        (!self.extras.is_empty()).then(|| self.extras.added_to(&self.known))
    }
}

/// Returns the footprint of a change of a state without unknown fields.
pub(crate) fn plain_change(before: &[u8], after: &[u8]) -> Footprint {
    change::follow_state(&Extras::default(), before, after).footprint
}

/// Returns the way to each field of `value`, as names with dots between them. Indexes, versions and
/// other keys than texts do not count.
pub(crate) fn field_paths(value: &[u8]) -> Set<String> {
    let mut paths = Set::new();
    let mut open = vec![(String::new(), value)];
    while let Some((path, value)) = open.pop() {
        match split(value) {
            Parts::Scalar => (),
            Parts::List(all) => open.extend(all.into_iter().map(|inner| (path.clone(), inner))),
            Parts::Map(all) => {
                open.extend(all.iter().map(|(key, inner)| (path_to(&path, key), *inner)))
            }
        }
        paths.insert(path);
    }
    paths
}

/// Only the end of a long path counts, so that a value cannot cause paths of many times its size.
fn path_to(parent: &str, key: &[u8]) -> String {
    let path = [parent, name_of(key).unwrap_or_default()].join(".");
    let path = path.trim_matches('.');
    path.chars().skip(path.chars().count().saturating_sub(PATH_CHARS_MAX)).collect()
}

impl Extras {
    fn is_empty(&self) -> bool {
        self.fields.is_empty() && self.entries.is_empty() && self.elements.is_empty()
    }

    /// Returns an item for `entries` or `elements`.
    fn at<K>(self, place: impl Into<K>) -> Option<(K, Self)> {
        (!self.is_empty()).then(|| (place.into(), self))
    }

    fn name(&self) -> Option<&str> {
        let inner = || self.entries.values().chain(self.elements.values()).next()?.name();
        self.fields.keys().next().map_or_else(inner, |key| name_of(key))
    }

    fn added_to(&self, known: &[u8]) -> Vec<u8> {
        let mut whole = Vec::with_capacity(known.len());
        write(Some(self), known, &mut whole);
        whole
    }
}

fn write(extras: Option<&Extras>, known: &[u8], whole: &mut Vec<u8>) {
    let Some(extras) = extras else { return whole.extend(known) };
    match split(known) {
        Parts::Scalar => whole.extend(known),
        Parts::Map(entries) => {
            let count = (entries.len() + extras.fields.len()) as u32;
            rmp::encode::write_map_len(whole, count).expect("a vector has room");
            for (key, value) in entries {
                whole.extend(key);
                write(extras.entries.get(key), value, whole);
            }
            whole.extend(extras.fields.iter().flat_map(|(key, value)| key.iter().chain(value)));
        }
        Parts::List(elements) => {
            rmp::encode::write_array_len(whole, elements.len() as u32).expect("a vector has room");
            for (index, element) in elements.into_iter().enumerate() {
                write(extras.elements.get(&index), element, whole);
            }
        }
    }
}

#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;
