//! Keeps the fields of a state that the running code does not know.
//!
//! Serde drops such fields. So the node encodes a decoded state again, and compares the result with
//! the stored bytes (`search`). What is missing goes back into each later encoding. A value has no
//! identity in its bytes, so each encoding is compared with the one before it (`change`).

mod change;
mod search;

use std::mem;

use ordu_core::Map;

use crate::encoding::parts::{Parts, split};

/// The unknown fields of a state.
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
    /// decoding and an encoding. `decodes` tells whether the code accepts some bytes.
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

    /// Returns whether a field lies in a part of the state that a method can move or remove.
    pub(crate) fn is_nested(&self) -> bool {
        !self.extras.entries.is_empty() || !self.extras.elements.is_empty()
    }

    /// Returns whether `other` is certain to have no further fields.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        other.extras.is_empty()
            || self.extras == other.extras && (!self.is_nested() || self.known == other.known)
    }

    /// Lets the fields follow the state to its new encoding `known`. Returns what the node must
    /// report, unless all remaining values are certain to have their fields.
    #[must_use]
    pub(crate) fn follow(&mut self, known: &[u8]) -> Option<String> {
        if self.extras.is_empty() || self.known == known {
            return None;
        }
        let before = mem::take(self);
        let (extras, report) = change::follow(&before.extras, &before.known, known);
        if !extras.is_empty() {
            *self = Self { extras, known: known.to_vec() };
        }
        report
    }

    /// Returns the last encoding of the state with the fields, if there are any.
    pub(crate) fn restore(&self) -> Option<Vec<u8>> {
        (!self.extras.is_empty()).then(|| self.extras.added_to(&self.known))
    }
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

fn name_of(key: &[u8]) -> Option<&str> {
    rmp::decode::read_str_from_slice(key).ok().map(|(name, _)| name)
}

#[cfg(test)]
mod tests;
