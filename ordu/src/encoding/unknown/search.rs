//! Finds the unknown fields of a stored state.

use ordu_core::{Map, Set};

use crate::encoding::parts::{Parts, digest, hash, split};
use crate::encoding::unknown::{Extras, name_of};

/// A value that no ordinary type accepts: an extension of MessagePack.
const PROBE: &[u8] = &[0xd4, 0x7f, 0];

/// Limits how often a state is decoded to tell unknown fields from known ones.
const PROBES_MAX: usize = 256;

/// The depth and the name of a field.
type Field<'a> = (usize, &'a str);

struct Search<'a> {
    stored: &'a [u8],
    decodes: &'a dyn Fn(&[u8]) -> bool,
    unknown: Set<Field<'a>>,
    /// Each with the [`shape`] of its struct, because another type may not know the same name.
    known: Set<(Field<'a>, u64)>,
}

pub(super) fn find(
    stored: &[u8],
    known: &[u8],
    decodes: &dyn Fn(&[u8]) -> bool,
) -> Result<Extras, String> {
    let mut search = Search { stored, decodes, unknown: Set::new(), known: Set::new() };
    search.missing(0, stored, known, false)
}

impl<'a> Search<'a> {
    /// `agrees` says that the two values are known to [`agree`].
    fn missing(
        &mut self,
        depth: usize,
        stored: &'a [u8],
        known: &[u8],
        agrees: bool,
    ) -> Result<Extras, String> {
        let mut extras = Extras::default();
        if stored == known {
            return Ok(extras);
        }
        match (split(stored), split(known)) {
            (Parts::Map(old), Parts::Map(new)) => {
                let shape = shape(&old);
                let mut new = Map::from_iter(new);
                let mut rest = vec![];
                for (key, value) in old {
                    if let Some(known) = new.remove(key) {
                        let inner = self.missing(depth + 1, value, known, agrees)?;
                        extras.entries.extend(inner.at(key));
                    } else if let Some(name) = name_of(key)
                        && self.is_unknown((depth, name), shape, value)?
                    {
                        extras.fields.insert(key.to_vec(), value.to_vec());
                    } else {
                        rest.extend([key, value]);
                    }
                }
                let new = Vec::from_iter(new.into_iter().flat_map(<[_; 2]>::from));
                self.check_none_unknown(depth + 1, &rest, &new)?;
            }
            (Parts::List(_), Parts::List(_)) if is_reordered(stored, known) => (),
            (Parts::List(old), Parts::List(new)) if agrees || agree(stored, known) => {
                for (index, (old, new)) in old.into_iter().zip(new).enumerate() {
                    extras.elements.extend(self.missing(depth + 1, old, new, true)?.at(index));
                }
            }
            (_, _) => self.check_none_unknown(depth, &[stored], &[known])?,
        }
        Ok(extras)
    }

    /// A known field is missing too if it has an alias, or is not written. The code ignores a field
    /// only if the field can have any value. `value` is a part of the stored state.
    fn is_unknown(&mut self, field: Field<'a>, shape: u64, value: &[u8]) -> Result<bool, String> {
        if !self.unknown.contains(&field) && !self.known.contains(&(field, shape)) {
            if PROBES_MAX <= self.unknown.len() + self.known.len() {
                return Err(format!("it drops more than {PROBES_MAX} different fields or keys"));
            }
            let (head, rest) =
                self.stored.split_at(value.as_ptr().addr() - self.stored.as_ptr().addr());
            if (self.decodes)(&[head, PROBE, &rest[value.len()..]].concat()) {
                self.unknown.insert(field);
            } else {
                self.known.insert((field, shape));
            }
        }
        Ok(!self.known.contains(&(field, shape)))
    }

    /// Checks parts without a fixed place, such as the elements of a hash set.
    fn check_none_unknown(
        &mut self,
        depth: usize,
        stored: &[&'a [u8]],
        known: &[&[u8]],
    ) -> Result<(), String> {
        let stored = fields(depth, stored);
        let mut lacking = Map::<_, isize>::new();
        stored.iter().for_each(|(field, ..)| *lacking.get_or_default(*field) += 1);
        fields(depth, known).iter().for_each(|(field, ..)| *lacking.get_or_default(*field) -= 1);
        for (field, shape, value) in stored {
            if 0 < lacking[&field] && self.is_unknown(field, shape, value)? {
                return Err(format!("it has no place for the unknown field `{}`", field.1));
            }
        }
        Ok(())
    }
}

/// Returns a hash of the keys, which stands for the type of a struct.
fn shape(entries: &[(&[u8], &[u8])]) -> u64 {
    entries.iter().map(|(key, _)| hash(key)).fold(0, u64::wrapping_add)
}

/// Returns all fields within `values`, each with the shape of its struct and its value.
fn fields<'a>(depth: usize, values: &[&'a [u8]]) -> Vec<(Field<'a>, u64, &'a [u8])> {
    let mut all = Vec::new();
    for value in values {
        match split(value) {
            Parts::Scalar => (),
            Parts::List(elements) => all.extend(fields(depth + 1, &elements)),
            Parts::Map(entries) => {
                let shape = shape(&entries);
                for (key, value) in entries {
                    all.extend(name_of(key).map(|name| ((depth, name), shape, value)));
                    all.extend(fields(depth + 1, &[key, value]));
                }
            }
        }
    }
    all
}

/// Returns whether two values can be the same: their common fields are equal.
fn agree(stored: &[u8], known: &[u8]) -> bool {
    if stored == known {
        return true;
    }
    match (split(stored), split(known)) {
        (Parts::Map(stored), Parts::Map(known)) => {
            let known = Map::from_iter(known);
            stored.iter().all(|(key, value)| {
                known.get(key).is_none_or(|known_value| agree(value, known_value))
            })
        }
        (Parts::List(old), Parts::List(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| agree(old, new))
                || is_reordered(stored, known)
        }
        (_, _) => false,
    }
}

fn is_reordered(stored: &[u8], known: &[u8]) -> bool {
    stored.len() == known.len() && digest(stored) == digest(known)
}
