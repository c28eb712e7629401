//! Preserves the parts of a state or an entry that the running code has not read in full.
//!
//! The top-level fields of a value behave like the columns of an SQL row. If the code does not know
//! a column, or [misreads](super::loss) anything in it, each write puts the stored bytes back. The
//! code may then append to that column if it is a list, and may not change it otherwise. A value
//! that is not a struct counts as a single column.

use ordu_core::internal::{Map, Set};

use crate::encoding::fingerprint::{UNORDERED, fingerprint};
use crate::encoding::loss::{
    Comparison, Loss, LossyField, Recode, first_difference, is_permutation,
};
use crate::encoding::parts::{Entry, Parts, join_list, join_map, name_of, split, split_version};
use crate::encoding::scope::Form;
use crate::encoding::{EncodingError, census};

/// Encodes the value that the code has in memory.
pub(crate) type Encode<'a> = &'a dyn Fn(Form) -> Result<Vec<u8>, EncodingError>;

/// The key of the single column of a value that is no struct. No encoded key is empty.
const WHOLE: &[u8] = &[];

const PATH_CHARS_MAX: usize = 100;

#[derive(Debug, Default)]
pub(crate) struct Preserved {
    columns: Vec<Column>,
    /// The fields that were not stored, with the fingerprints of their defaults. They stay absent
    /// until they change, because one of the columns may be the same field under a new name.
    absent: Vec<(Vec<u8>, u64)>,
}

#[derive(Debug)]
struct Column {
    stored_key: Vec<u8>,
    stored: Vec<u8>,
    /// The name under which the code writes the column; `None` if it does not know the column.
    known_key: Option<Vec<u8>>,
    /// What the code has made of it, in [`Form::Marked`]; `None` if it does not write that value.
    read: Option<Vec<u8>>,
    loss: Loss,
}

/// The result of [`Preserved::write`].
pub(crate) struct Written {
    pub(crate) bytes: Vec<u8>,
    /// The first column that the code has changed although it had misread it. `bytes` have the new
    /// value, so an entity must not store them.
    pub(crate) overwritten: Option<Loss>,
    /// Whether `bytes` decode as the value that the code has.
    pub(crate) read_back: Result<(), EncodingError>,
}

impl Preserved {
    /// Compares `stored` with the value that the code has decoded from it.
    pub(crate) fn find(
        stored: &[u8],
        encode: Encode<'_>,
        recode: Recode<'_>,
    ) -> Result<Self, EncodingError> {
        let known = encode(Form::Current)?;
        if is_permutation(stored, &known) {
            return Ok(Self::default());
        }
        let lossy = census::paused(|| lossy_columns(stored, &known, recode));
        let Some(first) = lossy.first() else { return Ok(Self::default()) };
        let is_whole = first.stored.0 == WHOLE;
        let marked = encode(Form::Marked)?;
        let mut read = Map::from_iter(columns_of(&marked, is_whole));
        let column =
            |LossyField { stored: (key, value), known_key, loss }: LossyField<'_>| Column {
                stored_key: key.to_vec(),
                stored: value.to_vec(),
                known_key: known_key.map(<[u8]>::to_vec),
                read: known_key.and_then(|key| read.remove(key)).map(<[u8]>::to_vec),
                loss,
            };
        let columns = lossy.into_iter().map(column).collect();
        columns_of(stored, is_whole).into_iter().for_each(|(key, _)| _ = read.remove(key));
        let absent = read.into_iter().map(|(key, value)| (key.to_vec(), fingerprint(value)));
        Ok(Self { columns, absent: absent.collect() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.columns.is_empty()
    }

    /// Returns the first loss in each column.
    pub(crate) fn losses(&self) -> impl Iterator<Item = &Loss> {
        self.columns.iter().map(|column| &column.loss)
    }

    /// Returns a loss in a column that the code knows, and can therefore try to change.
    pub(crate) fn misread(&self) -> Option<&Loss> {
        self.columns.iter().find(|column| column.known_key.is_some()).map(|column| &column.loss)
    }

    /// Returns whether all that `other` preserves is preserved here too.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let own =
            Set::from_iter(self.columns.iter().map(|column| (&column.stored_key, &column.stored)));
        other.columns.iter().all(|column| own.contains(&(&column.stored_key, &column.stored)))
    }

    /// Returns the [paths](field_paths) that are stored in the columns, and that the code lacks.
    pub(crate) fn unknown_paths(&self) -> Vec<String> {
        let mut unknown = Vec::new();
        for Column { stored_key, stored, read, .. } in &self.columns {
            let paths = |value: &[u8]| paths_below(path_to("", stored_key), value);
            let known = read.as_deref().map(paths).unwrap_or_default();
            unknown.extend(paths(stored).into_iter().filter(|path| !known.contains(path)));
        }
        unknown
    }

    /// Encodes the value with the preserved columns, and checks that the result reads back as that
    /// value. Later changes are relative to the result.
    pub(crate) fn write(
        &mut self,
        encode: Encode<'_>,
        recode: Recode<'_>,
    ) -> Result<Written, EncodingError> {
        let current = encode(Form::Current)?;
        let marked = encode(Form::Marked)?;
        let is_whole = self.columns.iter().any(|column| column.stored_key == WHOLE);
        let has_columns = is_whole || matches!(split(split_version(&current).1), Parts::Map(_));
        let values = Map::from_iter(columns_of(&current, is_whole));
        let read = Map::from_iter(columns_of(&marked, is_whole));
        let mut overwritten = None;
        self.columns.retain_mut(|column| {
            let value = values.get(column.key()).copied().zip(read.get(column.key()).copied());
            let is_kept = has_columns && column.follow(value);
            if !is_kept {
                overwritten.get_or_insert_with(|| column.loss.clone());
            }
            is_kept
        });
        let has_default = |values: &Map<&[u8], &[u8]>, (key, default): &(Vec<u8>, u64)| {
            values.get(&key[..]).is_some_and(|value| fingerprint(value) == *default)
        };
        self.absent.retain(|field| has_default(&read, field));

        let check = |bytes: &[u8]| match first_difference(&current, &recode(Form::Current, bytes)?)
        {
            None => Ok(()),
            Some(loss) => {
                Err(EncodingError(format!("a value that would not read back: the decoder {loss}")))
            }
        };
        let mut bytes = self.added_to(&current);
        let read_back = check(&bytes).or_else(|_| {
            // One of these fields came from an alias, or has another default each time.
            let back = recode(Form::Marked, &bytes).unwrap_or_default();
            let back = Map::from_iter(columns_of(&back, false));
            self.absent.retain(|field| has_default(&back, field));
            bytes = self.added_to(&current);
            check(&bytes)
        });
        Ok(Written { bytes, overwritten, read_back })
    }

    fn added_to(&self, current: &[u8]) -> Vec<u8> {
        match &self.columns[..] {
            [] => return current.to_vec(),
            [whole] if whole.stored_key == WHOLE => return whole.stored.clone(),
            _ => (),
        }
        let absent = Set::from_iter(self.absent.iter().map(|(key, _)| &key[..]));
        let mut kept = Map::from_iter(
            self.columns
                .iter()
                .map(|column| (column.key(), (&column.stored_key[..], &column.stored[..]))),
        );
        let mut entries = columns_of(current, false);
        entries.retain(|(key, _)| !absent.contains(key));
        for entry in &mut entries {
            *entry = kept.remove(entry.0).unwrap_or(*entry);
        }
        entries.extend(kept.values());
        let version = &current[..current.len() - split_version(current).1.len()];
        [version, &join_map(&entries)].concat()
    }
}

impl Column {
    fn key(&self) -> &[u8] {
        self.known_key.as_ref().unwrap_or(&self.stored_key)
    }

    /// Takes the present value of the column, in the current and in the marked form. Returns
    /// `false` if the code has changed what it had read.
    fn follow(&mut self, value: Option<(&[u8], &[u8])>) -> bool {
        let (Some(read), Some((current, marked))) = (&self.read, value) else {
            return self.read.is_none() && value.is_none();
        };
        let is_same = |old: &[u8], new: &[u8]| old == new || fingerprint(old) == fingerprint(new);
        if is_same(read, marked) {
            return true;
        }
        let [Parts::List(stored), Parts::List(old), Parts::List(new), Parts::List(elements)] =
            [&self.stored, read, marked, current].map(split)
        else {
            return false;
        };
        let only_appends = old.len() < new.len()
            && new[0] != UNORDERED
            && old.iter().zip(new).all(|(old, new)| is_same(old, new));
        if only_appends {
            self.stored = join_list(&[&stored, &elements[old.len()..]].concat());
            self.read = Some(marked.to_vec());
        }
        only_appends
    }
}

fn lossy_columns<'a>(stored: &'a [u8], known: &'a [u8], recode: Recode<'a>) -> Vec<LossyField<'a>> {
    let mut comparison = Comparison::new(stored, known, recode);
    let (stored_version, plain) = split_version(stored);
    let (known_version, known_plain) = split_version(known);
    let has_plain_keys =
        |all: &[Entry<'_>]| all.iter().all(|(key, _)| matches!(split(key), Parts::Scalar));
    let result = match (split(plain), split(known_plain)) {
        (Parts::Map(old), Parts::Map(new))
            if stored_version == known_version && has_plain_keys(&old) =>
        {
            comparison.fields(plain, &old, &new, usize::MAX).and_then(|mut lossy| {
                // An enum with `tag` or `untagged` looks like a struct, but its fields belong to
                // one variant.
                if !lossy.is_empty() && comparison.is_flat_enum(plain) {
                    Err(lossy.swap_remove(0).loss)
                } else {
                    Ok(lossy)
                }
            })
        }
        _ => comparison.values(stored, known).map(|()| Vec::new()),
    };
    result.unwrap_or_else(|loss| {
        vec![LossyField { stored: (WHOLE, stored), known_key: Some(WHOLE), loss }]
    })
}

fn columns_of(value: &[u8], is_whole: bool) -> Vec<Entry<'_>> {
    match split(split_version(value).1) {
        Parts::Map(entries) if !is_whole => entries,
        Parts::Scalar | Parts::List(_) | Parts::Map(_) => vec![(WHOLE, value)],
    }
}

/// Returns the path to each field of `value`, as names with dots between them. Indexes, versions
/// and other keys than texts do not count.
pub(crate) fn field_paths(value: &[u8]) -> Set<String> {
    paths_below(String::new(), value)
}

fn paths_below(root: String, value: &[u8]) -> Set<String> {
    let mut paths = Set::new();
    let mut open = vec![(root, value)];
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

#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;
