//! Preserves the parts of a state or an entry that the running code has not read in full.
//!
//! The top-level fields of a value behave like the columns of an SQL row: one that a turn leaves
//! alone keeps its stored bytes. If the code doesn't know a column, or [drops](super::loss)
//! anything in it, it may append to that column if it is a list, and may not change it otherwise. A
//! column that the code only spells differently is free to change. A value that is not a struct
//! counts as a single column.

use ordu_core::internal::{Map, Set};

use crate::encoding::codec::Codec;
use crate::encoding::fingerprint::{UNORDERED, fingerprint};
use crate::encoding::loss::{Difference, Loss, Verdict};
use crate::encoding::parts::{
    Entry, Parts, is_permutation, join_list, join_map, name_of, split, split_version,
};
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
    origin: Origin,
}

/// Where the code's value has come from.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum Origin {
    /// From the stored bytes alone.
    #[default]
    Stored,
    /// Also from defaults or conversions.
    Completed,
    /// Also from defaults or conversions that differ each time, such as a random id.
    Invented,
}

#[derive(Debug)]
struct Column {
    key: Vec<u8>,
    stored: Vec<u8>,
    /// Whether the code has a field with this name, and can therefore try to change it.
    is_known: bool,
    /// What the code has made of it, in [`Form::Marked`]; `None` if it does not write that value.
    read: Option<Vec<u8>>,
    /// Whether the code has dropped something. Otherwise, it only spells the column differently.
    is_lossy: bool,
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
        codec: Codec,
    ) -> Result<Self, EncodingError> {
        let differences = codec.reader().compare(stored, &encode(Form::Current)?);
        let has =
            |verdicts: [Verdict; 2]| differences.iter().any(|d| verdicts.contains(&d.verdict));
        let is_completed = has([Verdict::Added, Verdict::Obsolete]);
        let origin = if is_completed { Origin::Completed } else { Origin::Stored };
        if !has([Verdict::Lost, Verdict::Respelt]) {
            return Ok(Self::of(origin));
        }
        let marked = encode(Form::Marked)?;
        let by_columns = group_by_columns(stored, &marked, &differences);
        let is_whole = by_columns.contains_key(&WHOLE);
        let mut read = Map::from_iter(columns_of(&marked, is_whole));
        let mut columns = Vec::new();
        for (key, value) in columns_of(stored, is_whole) {
            let read = read.remove(&key);
            let differences = by_columns.get(&key).map_or(&[][..], Vec::as_slice);
            columns.extend(Column::new((key, value), read, differences));
        }
        let absent = read.into_iter().map(|(key, value)| (key.to_vec(), fingerprint(value)));
        Ok(Self { columns, absent: absent.collect(), origin })
    }

    pub(crate) fn of(origin: Origin) -> Self {
        Self { origin, ..Self::default() }
    }

    pub(crate) fn origin(&self) -> Origin {
        self.origin
    }

    /// Compares the encodings of two runs of the decoder. The next write must store the fields in
    /// which they differ.
    pub(crate) fn find_inventions(&mut self, one: &[u8], other: &[u8]) {
        if is_permutation(one, other) {
            return;
        }
        self.origin = Origin::Invented;
        let is_whole = self.columns.iter().any(|column| column.key == WHOLE);
        let [one, other] = [one, other].map(|value| Map::from_iter(columns_of(value, is_whole)));
        self.columns.retain(|column| {
            let values = one.get(&&column.key[..]).zip(other.get(&&column.key[..]));
            column.is_lossy || values.is_none_or(|(one, other)| is_permutation(one, other))
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.columns.is_empty()
    }

    /// Returns the first loss in each column.
    pub(crate) fn losses(&self) -> impl Iterator<Item = &Loss> {
        self.lossy_columns().map(|column| &column.loss)
    }

    /// Like [`losses`](Self::losses), and also for the columns that the code spells differently.
    pub(crate) fn changes(&self) -> impl Iterator<Item = &Loss> {
        self.columns.iter().map(|column| &column.loss)
    }

    /// Returns a loss in a column that the code knows, and can therefore try to change.
    pub(crate) fn misread(&self) -> Option<&Loss> {
        self.lossy_columns().find(|column| column.is_known).map(|column| &column.loss)
    }

    /// Returns whether all unknown data that `other` preserves is preserved here too.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        let own = Set::from_iter(self.columns.iter().map(|column| (&column.key, &column.stored)));
        other.lossy_columns().all(|column| own.contains(&(&column.key, &column.stored)))
    }

    /// Returns the [paths](field_paths) that are stored in the columns, and that the code lacks.
    pub(crate) fn unknown_paths(&self) -> Vec<String> {
        let mut unknown = Vec::new();
        for Column { key, stored, read, .. } in self.lossy_columns() {
            let paths = |value: &[u8]| paths_below(path_to("", key), value);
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
        codec: Codec,
    ) -> Result<Written, EncodingError> {
        let own = self.own_encoding(encode)?;
        let marked = encode(Form::Marked)?;
        let is_whole = self.columns.iter().any(|column| column.key == WHOLE);
        let has_columns = is_whole || matches!(split(split_version(&own).1), Parts::Map(_));
        let values = Map::from_iter(columns_of(&own, is_whole));
        let read = Map::from_iter(columns_of(&marked, is_whole));
        let mut overwritten = self.drop_columns(|column| {
            let key = &column.key[..];
            let value = values.get(&key).copied().zip(read.get(&key).copied());
            !(has_columns && column.follow(value))
        });

        self.keep_absent(&marked);
        let recode =
            |this: &Self, form| census::paused(|| codec.recode(form, &this.added_to(&own)));
        if !self.absent.is_empty() {
            // One of these fields can have come from an alias, or have another default each time.
            self.keep_absent(&recode(self, Form::Marked).unwrap_or_default());
        }
        let check = |this: &Self| {
            codec.check_read_back(&codec.reader().compare(&own, &recode(this, Form::Current)?))
        };
        let mut read_back = check(self);
        // The code writes a column that it has read by an alias under another name. Once it has
        // changed that field, the column is a duplicate, or brings the old value back.
        for is_lossy in [false, true] {
            if read_back.is_err() {
                let is_alias = |column: &mut Column| {
                    column.is_known && column.read.is_none() && column.is_lossy == is_lossy
                };
                overwritten = overwritten.or(self.drop_columns(is_alias));
                read_back = check(self);
            }
        }
        Ok(Written { bytes: self.added_to(&own), overwritten, read_back })
    }

    fn lossy_columns(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| column.is_lossy)
    }

    /// Encodes the value for the previous release too, unless it has data of a later one. The
    /// columns belong to one version, so the value itself must keep that.
    fn own_encoding(&self, encode: Encode<'_>) -> Result<Vec<u8>, EncodingError> {
        let current = encode(Form::Current)?;
        if self.losses().next().is_some() || split_version(&current).0 > 1 {
            return Ok(current);
        }
        encode(Form::Compatible)
    }

    /// Returns the first loss in the dropped columns.
    fn drop_columns(&mut self, is_dropped: impl FnMut(&mut Column) -> bool) -> Option<Loss> {
        let dropped = Vec::from_iter(self.columns.extract_if(.., is_dropped));
        dropped.into_iter().find(|column| column.is_lossy).map(|column| column.loss)
    }

    /// Lets only those fields stay absent that have their defaults in `marked`.
    fn keep_absent(&mut self, marked: &[u8]) {
        let values = Map::from_iter(columns_of(marked, false));
        self.absent.retain(|(key, default)| {
            values.get(&&key[..]).is_some_and(|value| fingerprint(value) == *default)
        });
    }

    fn added_to(&self, own: &[u8]) -> Vec<u8> {
        match &self.columns[..] {
            [] => return own.to_vec(),
            [whole] if whole.key == WHOLE => return whole.stored.clone(),
            _ => (),
        }
        let absent = Set::from_iter(self.absent.iter().map(|(key, _)| &key[..]));
        let mut kept =
            Map::from_iter(self.columns.iter().map(|column| (&column.key[..], &column.stored[..])));
        let mut entries = columns_of(own, false);
        entries.retain(|(key, _)| !absent.contains(key));
        for (key, value) in &mut entries {
            *value = kept.remove(key).unwrap_or(value);
        }
        entries.extend(kept);
        let version = &own[..own.len() - split_version(own).1.len()];
        [version, &join_map(&entries)].concat()
    }
}

impl Column {
    /// Returns `None` if the code's own encoding of the column can replace the stored one.
    fn new(
        (key, stored): Entry<'_>,
        read: Option<&[u8]>,
        differences: &[&Difference],
    ) -> Option<Self> {
        let find = |verdict| differences.iter().find(|found| found.verdict == verdict);
        // The next write must drop a removed field, and convert an earlier version.
        let respelt = find(Verdict::Respelt).filter(|_| find(Verdict::Obsolete).is_none());
        let first = find(Verdict::Lost).or(respelt)?;
        let is_lossy = first.verdict == Verdict::Lost;
        let loss = first.loss();
        let is_dropped = is_lossy && first.path.len() == 1 && loss.change.is_none();
        Some(Self {
            key: key.to_vec(),
            stored: stored.to_vec(),
            is_known: read.is_some() || !is_dropped,
            read: read.map(<[u8]>::to_vec),
            is_lossy,
            loss,
        })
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

/// Returns the differences by the keys of their columns. If one that matters belongs to no single
/// field, for example because a map has misread its keys, the whole value is one column.
fn group_by_columns<'a>(
    stored: &'a [u8],
    known: &[u8],
    differences: &'a [Difference],
) -> Map<&'a [u8], Vec<&'a Difference>> {
    let keys = Set::from_iter(columns_of(stored, false).into_iter().map(|(key, _)| key));
    let has_fields = matches!(split(split_version(known).1), Parts::Map(_))
        && keys.iter().all(|key| *key != WHOLE && matches!(split(key), Parts::Scalar));
    let mut columns = Map::from_iter(keys.iter().map(|key| (*key, Vec::new())));
    for found in differences {
        let key = found.path.first().filter(|_| has_fields && found.has_column);
        match key.and_then(|key| columns.get_mut(&&key[..])) {
            Some(column) => column.push(found),
            None if matches!(found.verdict, Verdict::Added | Verdict::Obsolete) => (),
            None => return Map::from_iter([(WHOLE, differences.iter().collect())]),
        }
    }
    columns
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
