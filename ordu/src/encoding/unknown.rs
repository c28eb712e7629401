//! Keeps the fields of a state that the running code does not know.
//!
//! Serde drops such fields. So the node encodes a decoded state again, and compares the result with
//! the stored bytes. What is missing goes back into each later encoding, at the same place.
//! Protocol Buffers keep unknown fields for the same purpose.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use crate::encoding::parts::{Parts, digest, split};

/// A value that no ordinary type accepts: an extension of MessagePack.
const PROBE: &[u8] = &[0xd4, 0x7f, 0];

/// Limits how often a state is decoded to tell unknown fields from known ones.
const PROBES_MAX: usize = 256;

/// The longest shift of a list that an alignment tries.
const SHIFT_MAX: isize = 16;

/// The depth and the encoded name of a field.
type Field = (usize, Vec<u8>);

/// The unknown fields within one value.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct Unknown {
    /// The encoded names and values of a struct's own unknown fields.
    fields: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The entries of a struct or map that contain unknown fields.
    entries: BTreeMap<Vec<u8>, Self>,
    /// All elements of a list, each with the [`digest`] of its known part. Empty if none of them
    /// contains unknown fields.
    elements: Vec<(u64, Self)>,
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
        known: &[u8],
        decodes: impl Fn(&[u8]) -> bool,
    ) -> Result<Self, String> {
        let (mut missing, mut all) = (Self::missing(stored, known)?, BTreeSet::new());
        missing.retain(0, &mut |field, _| {
            all.insert(field);
            true
        });
        // A known field is missing too if it has an alias, or is not written. The code ignores a
        // field only if the field can have any value.
        let are_ignored = |is_probed: &dyn Fn(&Field) -> bool| {
            let mut probed = missing.clone();
            probed.retain(0, &mut |field, value| {
                *value = PROBE.to_vec();
                is_probed(&field)
            });
            decodes(&probed.restore(known.to_vec()))
        };
        if all.is_empty() || are_ignored(&|_| true) {
            return Ok(missing);
        }
        if PROBES_MAX < all.len() {
            return Err(format!("it drops {} different fields or keys of the state", all.len()));
        }
        all.retain(|field| are_ignored(&|other| other == field));
        missing.retain(0, &mut |field, _| all.contains(&field));
        Ok(missing)
    }

    fn missing(stored: &[u8], known: &[u8]) -> Result<Self, String> {
        let mut missing = Self::default();
        if stored == known {
            return Ok(missing);
        }
        match (split(stored), split(known)) {
            (Parts::Map(stored), Parts::Map(known)) => {
                let known = BTreeMap::from_iter(known);
                for (key, value) in stored {
                    if let Some(known) = known.get(key) {
                        missing.entries.insert(key.to_vec(), Self::missing(value, known)?);
                    } else if name_of(key).is_some() {
                        missing.fields.insert(key.to_vec(), value.to_vec());
                    } else {
                        check_names(key, known.keys().copied())?;
                    }
                }
            }
            (Parts::List(old), Parts::List(new))
                if old.len() == new.len() && old.iter().zip(&new).all(|(a, b)| agree(a, b)) =>
            {
                for (stored, known) in old.into_iter().zip(new) {
                    missing.elements.push((digest(known), Self::missing(stored, known)?));
                }
            }
            (_, _) => check_names(stored, [known])?,
        }
        missing.prune();
        Ok(missing)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fields.is_empty() && !self.is_nested()
    }

    /// Returns whether a field lies in a part of the state that a method can move or remove.
    pub(crate) fn is_nested(&self) -> bool {
        !self.entries.is_empty() || !self.elements.is_empty()
    }

    fn prune(&mut self) {
        self.entries.retain(|_, inner| !inner.is_empty());
        if self.elements.iter().all(|(_, inner)| inner.is_empty()) {
            self.elements = Vec::new();
        }
    }

    fn retain(&mut self, depth: usize, keeps: &mut dyn FnMut(Field, &mut Vec<u8>) -> bool) {
        self.fields.retain(|key, value| keeps((depth, key.clone()), value));
        let elements = self.elements.iter_mut().map(|(_, inner)| inner);
        self.entries.values_mut().chain(elements).for_each(|inner| inner.retain(depth + 1, keeps));
        self.prune();
    }

    /// Adds the fields to the current state, which is encoded in `known`. Forgets the fields of the
    /// parts that are gone.
    pub(crate) fn restore(&mut self, known: Vec<u8>) -> Vec<u8> {
        if self.is_empty() {
            return known;
        }
        let mut whole = Vec::with_capacity(known.len());
        self.write(&known, &mut whole);
        whole
    }

    fn write(&mut self, known: &[u8], whole: &mut Vec<u8>) {
        let parts = if self.is_empty() { Parts::Scalar } else { split(known) };
        let mut before = mem::take(self);
        match parts {
            Parts::Scalar => whole.extend(known),
            Parts::Map(entries) => {
                self.fields = before.fields;
                entries.iter().for_each(|(key, _)| drop(self.fields.remove(*key)));
                let count = (entries.len() + self.fields.len()) as u32;
                rmp::encode::write_map_len(whole, count).expect("a vector has room");
                for (key, value) in entries {
                    whole.extend(key);
                    if let Some((key, inner)) = before.entries.remove_entry(key) {
                        self.entries.entry(key).or_insert(inner).write(value, whole);
                    } else {
                        whole.extend(value);
                    }
                }
                whole.extend(self.fields.iter().flat_map(|(key, value)| key.iter().chain(value)));
            }
            Parts::List(elements) => {
                let count = elements.len() as u32;
                rmp::encode::write_array_len(whole, count).expect("a vector has room");
                let old: Vec<u64> = before.elements.iter().map(|(digest, _)| *digest).collect();
                let new: Vec<u64> = elements.iter().copied().map(digest).collect();
                for (index, origin) in origins(&old, &new).into_iter().enumerate() {
                    let inner = origin.map(|origin| mem::take(&mut before.elements[origin].1));
                    let mut inner = inner.unwrap_or_default();
                    inner.write(elements[index], whole);
                    self.elements.push((new[index], inner));
                }
            }
        }
        self.prune();
    }
}

/// Returns the index in `old` of each element of `new`. An element comes from an equal one, or else
/// from the one that was in its place.
fn origins(old: &[u64], new: &[u64]) -> Vec<Option<usize>> {
    let mut origins = unchanged(old, new);
    let taken = BTreeSet::from_iter(origins.iter().flatten().copied());
    let mut free = BTreeMap::<u64, VecDeque<usize>>::new();
    for index in (0..old.len()).filter(|index| !taken.contains(index)) {
        free.entry(old[index]).or_default().push_back(index);
    }
    for (origin, digest) in origins.iter_mut().zip(new) {
        *origin = origin.or_else(|| free.get_mut(digest)?.pop_front());
    }
    let (mut free, mut place) = (BTreeSet::from_iter(free.into_values().flatten()), 0);
    for origin in &mut origins {
        *origin = origin.or_else(|| free.take(&place));
        place = origin.map_or(place, |origin| origin + 1);
    }
    origins
}

/// Aligns the lists by the one edit that leaves most elements unchanged: an insertion or a removal
/// in one place, or a shift as in a ring buffer. This tells equal elements apart by their
/// neighbours.
fn unchanged(old: &[u64], new: &[u64]) -> Vec<Option<usize>> {
    // The elements from the index `from` on were `by` places further back.
    let shifted = |(from, by): (usize, isize)| {
        (0..new.len()).map(move |index| {
            let moved = index.checked_add_signed(by).filter(|origin| from <= *origin);
            let origin = if index < from { index } else { moved? };
            (old.get(origin) == Some(&new[index])).then_some(origin)
        })
    };
    let prefix = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let shifts = (0..=SHIFT_MAX).flat_map(|by| [(0, by), (0, -by)]);
    let edits = [(prefix, old.len() as isize - new.len() as isize)].into_iter().chain(shifts);
    let best = edits.min_by_key(|edit| shifted(*edit).filter(Option::is_none).count());
    shifted(best.unwrap_or_default()).collect()
}

/// Returns whether two values can be the same element: their common fields are equal.
fn agree(stored: &[u8], known: &[u8]) -> bool {
    if stored == known {
        return true;
    }
    match (split(stored), split(known)) {
        (Parts::Map(stored), Parts::Map(known)) => {
            let known = BTreeMap::from_iter(known);
            stored.iter().all(|(key, value)| known.get(key).is_none_or(|of| agree(value, of)))
        }
        (Parts::List(old), Parts::List(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| agree(old, new))
                || digest(stored) == digest(known)
        }
        (_, _) => false,
    }
}

/// Checks that each name in `stored` occurs in `known`. These are parts without a fixed place, such
/// as the elements of a hash set.
fn check_names<'a>(stored: &[u8], known: impl IntoIterator<Item = &'a [u8]>) -> Result<(), String> {
    let (mut names, mut known) = (BTreeSet::new(), known.into_iter());
    for_each_name(stored, &mut |name| _ = names.insert(name));
    while let Some(&name) = names.first() {
        let error = || format!("it has no place for the unknown field `{name}`");
        for_each_name(known.next().ok_or_else(error)?, &mut |name| _ = names.remove(name));
    }
    Ok(())
}

fn for_each_name<'a>(value: &'a [u8], visit: &mut dyn FnMut(&'a str)) {
    match split(value) {
        Parts::Scalar => (),
        Parts::List(elements) => elements.into_iter().for_each(|one| for_each_name(one, visit)),
        Parts::Map(entries) => {
            for (key, value) in entries {
                name_of(key).into_iter().for_each(&mut *visit);
                for_each_name(value, visit);
            }
        }
    }
}

fn name_of(key: &[u8]) -> Option<&str> {
    rmp::decode::read_str_from_slice(key).ok().map(|(name, _)| name)
}
