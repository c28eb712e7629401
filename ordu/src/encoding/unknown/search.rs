//! Finds the unknown fields of a stored state.

use ordu_core::internal::{Map, Set};

use crate::encoding::parts::{MILD_PROBE, PROBE, Parts, digest, hash, name_of, split, version_of};
use crate::encoding::unknown::Extras;

/// Limits the fields that are probed. Each costs up to two decodings of the state.
const PROBES_MAX: usize = 256;

/// The depth and the name of a field.
type Field<'a> = (usize, &'a str);

struct Search<'a> {
    stored: &'a [u8],
    decodes: &'a dyn Fn(&[u8]) -> bool,
    unknown: Set<Field<'a>>,
    /// Each with the [`shape`] of its struct, because another type may not know the same name.
    others: Map<(Field<'a>, u64), Standing>,
}

/// What the code makes of a stored field that it does not write back.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Standing {
    /// The field has an alias, or is not written.
    Known,
    Removed,
    Unknown,
}

pub(super) fn find(
    stored: &[u8],
    known: &[u8],
    decodes: &dyn Fn(&[u8]) -> bool,
) -> Result<Extras, String> {
    let mut search = Search { stored, decodes, unknown: Set::new(), others: Map::new() };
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
            (old, new) if is_converted(&old, &new) => (),
            (Parts::Map(old), Parts::Map(new)) => {
                let shape = shape(&old);
                let mut new = Map::from_iter(new);
                let mut rest = vec![];
                for (key, value) in old {
                    if let Some(known) = new.remove(key) {
                        let inner = self.missing(depth + 1, value, known, agrees)?;
                        extras.entries.extend(inner.at(key));
                        continue;
                    }
                    let standing = match name_of(key) {
                        Some(name) => self.standing((depth, name), shape, value)?,
                        None => Standing::Known,
                    };
                    match standing {
                        Standing::Known => rest.extend([key, value]),
                        Standing::Removed => (),
                        Standing::Unknown => _ = extras.fields.insert(key.to_vec(), value.to_vec()),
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

    /// The code ignores a field only if the field can have any value. `value` is a part of the
    /// stored state.
    fn standing(&mut self, field: Field<'a>, shape: u64, value: &[u8]) -> Result<Standing, String> {
        if let Some(standing) = self.others.get(&(field, shape)) {
            return Ok(*standing);
        }
        if self.unknown.contains(&field) {
            return Ok(Standing::Unknown);
        }
        if PROBES_MAX <= self.unknown.len() + self.others.len() {
            return Err(format!("it drops more than {PROBES_MAX} different fields or keys"));
        }
        let offset = value.as_ptr().addr() - self.stored.as_ptr().addr();
        let (head, rest) = self.stored.split_at(offset);
        let accepts = |probe| (self.decodes)(&[head, probe, &rest[value.len()..]].concat());
        if accepts(PROBE) {
            self.unknown.insert(field);
            return Ok(Standing::Unknown);
        }
        let standing = if accepts(MILD_PROBE) { Standing::Removed } else { Standing::Known };
        self.others.insert((field, shape), standing);
        Ok(standing)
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
            if 0 < lacking[&field] && self.standing(field, shape, value)? == Standing::Unknown {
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
        (stored, known) if is_converted(&stored, &known) => true,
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

/// Returns whether `stored` is an earlier version of `known`. Its conversion has refused unknown
/// fields.
fn is_converted(stored: &Parts<'_>, known: &Parts<'_>) -> bool {
    let version = |value: &Parts<'_>| match value {
        Parts::Map(entries) => entries.iter().find_map(|(key, _)| version_of(key)),
        Parts::Scalar | Parts::List(_) => None,
    };
    version(stored) < version(known)
}

fn is_reordered(stored: &[u8], known: &[u8]) -> bool {
    stored.len() == known.len() && digest(stored) == digest(known)
}
