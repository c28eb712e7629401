//! Finds out what a type has made of a stored value.
//!
//! Ordu protects the fields and variants that the code doesn't know. How a value is spelt is up to
//! its type.
//!
//! The value is decoded and encoded again. The result, called `known`, usually equals the stored
//! bytes. If not, a second run of the decoder is [traced](super::trace), which shows the fields and
//! variants that it doesn't know. Where serde buffers the content, the trace is blind, so a field
//! counts as unknown if it has vanished from `known`, unless its value is [blank](is_blank) or
//! turns up under a new name.
//!
//! A set can reorder its elements, so the comparison never pairs them. It compares **groups**
//! instead: all stored values at one path with all known values at that path.

use std::cell::RefCell;
use std::fmt;

use memchr::memmem;
use ordu_core::internal::{Map, Set};

use crate::encoding::census;
use crate::encoding::fingerprint::fingerprint;
use crate::encoding::parts::{
    Entry, NIL, Parts, REDACT, digest, is_permutation, join_map, name_of, split, version_of,
};
use crate::encoding::scalar::{Scalar, Shown};
use crate::encoding::scope::{Form, FormGuard};
use crate::encoding::trace::{Read, Request, Trace};

/// Stands in a path for the keys of a map that its type writes in another form.
const ANY_KEY: &[u8] = b"\xa1*";

/// Stands in a message for a secret.
const SECRET: &str = "a redacted value";

/// The comparisons of the values that have versions, by the digests of their stored bytes.
type Reports = Map<u64, Report>;

pub(super) struct Report {
    /// The [`digest`] of the known bytes.
    pub(super) known: u64,
    pub(super) differences: Vec<Difference>,
}

thread_local! {
    /// Set while a decoder is traced. A value with versions takes its bytes as a whole, and decodes
    /// them out of the trace's sight. So it makes its own comparison, and leaves the result here.
    static REPORTS: RefCell<Option<Reports>> = const { RefCell::new(None) };
}

/// What a difference between the stored bytes and the known ones means.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Verdict {
    /// The type has dropped a field, a variant or an element.
    Lost,
    /// The type has read the part, and writes it in another way or not at all.
    Respelt,
    /// The type writes a field that is not stored.
    Added,
    /// The part is in an earlier version, or is declared as `removed`.
    Obsolete,
}

#[derive(Clone, Debug)]
pub(crate) struct Difference {
    pub(crate) verdict: Verdict,
    /// The encoded keys that lead to the part.
    pub(super) path: Vec<Vec<u8>>,
    /// Whether the first key is a field that stands on its own. An enum with `tag` or `untagged`
    /// looks like a struct, but its fields belong to one variant.
    pub(super) has_column: bool,
    /// Whether the type has skipped a field, but only where its value is [blank](is_blank).
    pub(super) is_blank: bool,
    /// Whether the type has skipped a field that it writes itself, as with `skip_deserializing`.
    pub(super) is_written: bool,
    change: Option<(String, String)>,
}

/// A part of a stored value that a type drops or changes. It prints as a phrase with a verb.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Loss {
    /// The names that lead to the part, with dots between them. Empty for the whole value.
    pub(crate) field: String,
    /// What is stored, and what the type makes of it. `None` if it drops the field.
    pub(crate) change: Option<(String, String)>,
}

impl Loss {
    /// Returns the first name of the path.
    pub(crate) fn top_field(&self) -> &str {
        self.field.split('.').next().unwrap_or_default()
    }

    /// Returns a loss that names only the top-level field. Below that, a name can be a secret key.
    pub(crate) fn redacted(self) -> Self {
        if self.change.is_none() && self.field == self.top_field() {
            return self;
        }
        Self::of_secret(self.top_field().to_owned())
    }

    /// Returns a loss that quotes no value, for code that doesn't know which ones are redacted.
    pub(super) fn without_values(self) -> Self {
        Self { change: self.change.map(|_| ("a value".into(), "another".into())), ..self }
    }

    fn of_secret(field: String) -> Self {
        Self { field, change: Some((SECRET.into(), "another value".into())) }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = &self.field;
        match &self.change {
            None => write!(f, "drops the field `{field:.200}`"),
            Some((stored, known)) if field.is_empty() => write!(f, "reads {stored} as {known}"),
            Some((stored, known)) => {
                write!(f, "reads {stored} in the field `{field:.200}` as {known}")
            }
        }
    }
}

impl Difference {
    pub(super) fn earlier_version() -> Self {
        Self {
            verdict: Verdict::Obsolete,
            path: Vec::new(),
            has_column: false,
            is_blank: false,
            is_written: false,
            change: None,
        }
    }

    /// Puts the `name` of a collection before the path.
    pub(crate) fn within(mut self, name: &str) -> Self {
        self.path.insert(0, super::encode(name).expect("a text has an encoding"));
        self
    }

    pub(crate) fn loss(&self) -> Loss {
        let names = Vec::from_iter(self.path.iter().filter_map(|key| name_of(key)));
        match names.iter().position(|name| *name == REDACT) {
            Some(secret) => Loss::of_secret(names[..secret].join(".")),
            None => Loss { field: names.join("."), change: self.change.clone() },
        }
    }

    /// Returns whether the type leaves a field out, instead of reading it as another value.
    pub(super) fn is_drop(&self) -> bool {
        self.change.is_none()
    }

    /// Returns whether the type leaves out the field at the path `removed`.
    pub(super) fn drops(&self, removed: &str) -> bool {
        let keys = Vec::from_iter(self.path.iter().filter(|key| version_of(key).is_none()));
        let names = Vec::from_iter(removed.split('.'));
        let matches = |(name, key): (&str, &Vec<u8>)| name == "*" || name_of(key) == Some(name);
        self.is_drop() && names.len() == keys.len() && names.into_iter().zip(keys).all(matches)
    }
}

/// Returns the first of the `differences` that has one of these `verdicts`.
pub(crate) fn first(differences: &[Difference], verdicts: &[Verdict]) -> Option<Loss> {
    differences.iter().find(|found| verdicts.contains(&found.verdict)).map(Difference::loss)
}

/// The decoder of a type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader {
    pub(crate) read: Read,
    /// The paths of the fields that it may drop.
    pub(crate) removed: &'static [&'static str],
    /// Only the keys of maps use the binary forms of their types.
    pub(crate) is_human_readable: bool,
    /// Whether a buffered field counts as renamed if its value turns up under a new name. Two
    /// unrelated fields can both be `true`, so this is a guess.
    pub(crate) guesses_aliases: bool,
}

impl Reader {
    /// Compares `stored` with the `known` bytes, which the type writes after it has read them.
    /// Takes time in proportion to the size of the value and its depth.
    pub(crate) fn compare(self, stored: &[u8], known: &[u8]) -> Vec<Difference> {
        if is_permutation(stored, known) {
            return Vec::new();
        }
        let (trace, reports) = with_reports(Some(Reports::new()), || {
            let _scope = FormGuard::enter(Form::Compatible);
            census::paused(|| Trace::record(stored, self.read, self.is_human_readable))
        });
        let mut comparison = Comparison {
            has_columns: trace.request(stored) != Request::Anything,
            guesses_aliases: self.guesses_aliases,
            trace,
            reports: reports.unwrap_or_default(),
            path: Vec::new(),
            found: Vec::new(),
        };
        comparison.values(&[stored], Some(&[known]));
        for found in comparison.found.iter_mut() {
            if self.removed.iter().any(|path| found.drops(path)) {
                found.verdict = Verdict::Obsolete;
            }
        }
        comparison.found
    }
}

/// Runs `decode` for the `stored` bytes of a value with versions. If a traced decoder has met that
/// value, `compare` supplies its differences.
pub(super) fn decode_with_report<T, E>(
    stored: &[u8],
    decode: impl FnOnce() -> Result<T, E>,
    compare: impl FnOnce(&T) -> Report,
) -> Result<T, E> {
    if REPORTS.with_borrow(Option::is_none) {
        return decode();
    }
    // If this run were traced too, each level of nested values would double the time.
    let value = with_reports(None, decode).0?;
    let report = with_reports(None, || compare(&value)).0;
    REPORTS.with_borrow_mut(|reports| reports.as_mut()?.insert(digest(stored), report));
    Ok(value)
}

fn with_reports<T>(reports: Option<Reports>, work: impl FnOnce() -> T) -> (T, Option<Reports>) {
    /// Brings the outer reports back, also after a panic.
    struct Restore(Option<Reports>);

    impl Drop for Restore {
        fn drop(&mut self) {
            REPORTS.set(self.0.take());
        }
    }

    let _restore = Restore(REPORTS.replace(reports));
    (work(), REPORTS.take())
}

/// The values at one path, by their sort.
#[derive(Default)]
struct Group<'a> {
    nils: usize,
    scalars: Vec<&'a [u8]>,
    lists: Vec<&'a [u8]>,
    elements: Vec<&'a [u8]>,
    maps: Vec<&'a [u8]>,
    /// Each entry of the maps with its map, by its key.
    entries: Map<&'a [u8], Vec<(&'a [u8], Entry<'a>)>>,
}

impl<'a> Group<'a> {
    fn of(values: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut group = Self::default();
        for value in values {
            match split(value) {
                Parts::Scalar if value == NIL => group.nils += 1,
                Parts::Scalar => group.scalars.push(value),
                Parts::List(all) => {
                    group.lists.push(value);
                    group.elements.extend(all);
                }
                Parts::Map(all) => {
                    group.maps.push(value);
                    for entry in all {
                        group.entries.get_or_default(entry.0).push((value, entry));
                    }
                }
            }
        }
        group
    }

    fn values_at(&self, key: &'a [u8]) -> Vec<&'a [u8]> {
        self.entries.get(&key).into_iter().flatten().map(|(_, (_, value))| *value).collect()
    }

    /// Returns the entries with those keys that occur more often here than in `other`.
    fn surplus_over(&self, other: &Self) -> Vec<Entry<'a>> {
        let count = |key| other.entries.get(key).map_or(0, Vec::len);
        let surplus = self.entries.iter().filter(|(key, entries)| count(*key) < entries.len());
        surplus.flat_map(|(_, entries)| entries).map(|(_, entry)| *entry).collect()
    }

    fn has_version(&self) -> bool {
        self.entries.iter().any(|(key, _)| version_of(key).is_some())
    }
}

/// Values with their multiplicities. It ignores the widths of numbers, and the order within values.
struct Bag(Map<u64, usize>);

impl Bag {
    fn of(values: &[&[u8]]) -> Self {
        let mut counts = Map::new();
        values.iter().for_each(|value| *counts.get_or_default(Self::hash(value)) += 1);
        Self(counts)
    }

    /// Takes each of the `values` out, and returns those that were not there.
    fn remove<'a>(&mut self, values: &[&'a [u8]]) -> Vec<&'a [u8]> {
        let mut take = |value| {
            let count = self.0.get_mut(&Self::hash(value))?;
            count.checked_sub(1).map(|rest| *count = rest)
        };
        values.iter().copied().filter(|value| take(value).is_none()).collect()
    }

    fn hash(value: &[u8]) -> u64 {
        if let Scalar::Other(_) = Scalar::of(value) { digest(value) } else { fingerprint(value) }
    }
}

struct Comparison<'a> {
    trace: Trace,
    reports: Reports,
    has_columns: bool,
    guesses_aliases: bool,
    path: Vec<&'a [u8]>,
    found: Vec<Difference>,
}

impl<'a> Comparison<'a> {
    /// Compares the values at the current path. `known` is `None` if it is unclear where they went,
    /// as for an alias. Only the trace can then show a loss.
    fn values(&mut self, stored: &[&'a [u8]], known: Option<&[&'a [u8]]>) {
        if stored.is_empty() || Some(stored) == known {
            return;
        }
        // Values with versions have compared themselves, so both of their forms are set aside.
        let mut reported = Set::new();
        let old =
            Group::of(stored.iter().copied().filter(|part| {
                self.adopt_report(part).map(|known| reported.insert(known)).is_none()
            }));
        let is_reported = |part: &[u8]| {
            !reported.is_empty() && digests(part).any(|known| reported.contains(&known))
        };
        let new = known.map(|all| Group::of(all.iter().copied().filter(|part| !is_reported(part))));
        self.scalars(&old, new.as_ref());
        let lists = new.as_ref().filter(|new| self.keeps_sort(&old, &old.lists, new, &new.lists));
        self.lists(&old, lists);
        let maps = new.as_ref().filter(|new| self.keeps_sort(&old, &old.maps, new, &new.maps));
        match maps {
            // A flattened value has shared its map with other fields, so no report has matched.
            Some(new) if new.has_version() && !old.maps.is_empty() && !old.has_version() => {
                self.add(Verdict::Obsolete, None);
                self.maps(&old, None);
            }
            new => self.maps(&old, new),
        }
    }

    /// If `part` has versions, takes over its differences, and returns the digest of its known
    /// form.
    fn adopt_report(&mut self, part: &[u8]) -> Option<u64> {
        if self.reports.is_empty() || self.trace.request(part) != Request::Anything {
            return None;
        }
        let report = digests(part).find_map(|stored| self.reports.get(&stored))?;
        self.found.extend(report.differences.iter().map(|inner| Difference {
            path: self.path.iter().map(|key| key.to_vec()).chain(inner.path.clone()).collect(),
            has_column: if self.path.is_empty() { inner.has_column } else { self.has_columns },
            ..inner.clone()
        }));
        Some(report.known)
    }

    fn scalars(&mut self, old: &Group<'a>, new: Option<&Group<'a>>) {
        let known = new.map_or(&[][..], |new| &new.scalars);
        let mut gone = Bag::of(known).remove(&old.scalars);
        gone.retain(|part| self.trace.request(part) != Request::Variant);
        let came = Bag::of(&old.scalars).remove(known).first().copied();
        let other = gone.iter().find(|part| self.trace.request(part) == Request::OtherVariant);
        if let Some(variant) = other {
            let known = came.or(known.first().copied()).map_or("another variant".into(), show);
            self.add(Verdict::Lost, Some((show(variant), known)));
        } else if let (Some(stored), Some(new)) = (gone.first(), new) {
            let known = came.or(new.lists.first().or(new.maps.first()).copied()).unwrap_or(NIL);
            self.add(Verdict::Respelt, Some((show(stored), show(known))));
        }
    }

    /// Returns whether the `stored` lists or maps of `old` have stayed lists or maps in `new`.
    fn keeps_sort(
        &mut self,
        old: &Group<'a>,
        stored: &[&'a [u8]],
        new: &Group<'a>,
        known: &[&'a [u8]],
    ) -> bool {
        let stored = filled(stored);
        if stored.len() <= known.len() {
            return true;
        }
        // A helper such as `DefaultOnError` turns what it cannot read into `None`.
        let (verdict, known) = if old.nils < new.nils {
            (Verdict::Lost, NIL)
        } else {
            let other = [&new.scalars, &new.lists, &new.maps].into_iter().flatten().next();
            (Verdict::Respelt, other.copied().unwrap_or(NIL))
        };
        self.add(verdict, Some((show(stored[0]), show(known))));
        false
    }

    fn lists(&mut self, old: &Group<'a>, new: Option<&Group<'a>>) {
        // A shorter list with other numbers is the same data in another form, such as compressed.
        let has_dropped = |new: &&Group<'a>| {
            let scalars = || Group::of(new.elements.iter().copied()).scalars;
            new.elements.len() < old.elements.len()
                && Bag::of(&old.elements).remove(&scalars()).is_empty()
        };
        match new.filter(has_dropped) {
            Some(new) => {
                let stored = Bag::of(&new.lists).remove(&old.lists);
                let known = Bag::of(&old.lists).remove(&new.lists);
                let first = |all: Vec<&[u8]>| show(all.first().copied().unwrap_or(NIL));
                self.add(Verdict::Lost, Some((first(stored), first(known))));
            }
            None => self.values(&old.elements, new.map(|new| &new.elements[..])),
        }
    }

    fn maps(&mut self, old: &Group<'a>, new: Option<&Group<'a>>) {
        let surplus = new.map(|new| new.surplus_over(old)).unwrap_or_default();
        let (new_keys, new_values): (Vec<_>, Vec<_>) = surplus.iter().copied().unzip();
        let mut renamed = Bag::of(&new_values);
        let mut respelt_entries = Vec::new();
        let mut vanished = Vec::new();
        for (key, entries) in old.entries.iter() {
            let known = new.map(|new| new.values_at(key));
            let (map, (stored_key, value)) = entries[0];
            let is_data =
                !matches!(self.trace.request(stored_key), Request::Name | Request::Anything)
                    && self.trace.request(value) != Request::Nothing;
            if is_data && known.as_ref().is_none_or(|known| known.len() < entries.len()) {
                respelt_entries.extend(entries.iter().map(|(_, entry)| *entry));
                continue;
            }
            let is_buffered = self.trace.request(map) != Request::Struct
                && self.trace.request(value) == Request::Anything;
            self.path.push(key);
            let values =
                self.field(&old.values_at(key), known.as_deref(), is_buffered, &mut renamed);
            vanished.extend(values.map(|values| (*key, values)));
            self.path.pop();
        }
        self.vanished_fields(&vanished, &new_values);
        if !respelt_entries.is_empty() {
            let (keys, values): (Vec<_>, Vec<_>) = respelt_entries.into_iter().unzip();
            self.entries((&keys, &values), new.map(|_| (&new_keys[..], &new_values[..])));
        } else if new.is_some_and(|new| new.maps.len() <= old.maps.len()) {
            let mut seen = Set::new();
            for (key, value) in surplus.into_iter().filter(|(key, _)| seen.insert(*key)) {
                self.path.push(key);
                self.add(Verdict::Added, Some(("a skipped value".into(), show(value))));
                self.path.pop();
            }
        }
    }

    /// Judges the buffered fields whose values have not turned up among the `new` ones. A struct
    /// can still be there under an alias, with more fields than before.
    fn vanished_fields(&mut self, fields: &[(&'a [u8], Vec<&'a [u8]>)], new: &[&'a [u8]]) {
        let is_struct = |value: &&[u8]| matches!(split(value), Parts::Map(_));
        let structs =
            Vec::from_iter(fields.iter().flat_map(|(_, all)| all).copied().filter(is_struct));
        let candidates = Vec::from_iter(new.iter().copied().filter(is_struct));
        let before = self.found.len();
        self.values(&structs, Some(&candidates));
        let trial = self.found.split_off(before);
        let have_moved =
            structs.len() <= candidates.len() && first(&trial, &[Verdict::Lost]).is_none();
        for (key, values) in fields {
            let is_alias = have_moved && values.iter().all(is_struct);
            self.path.push(key);
            self.add(if is_alias { Verdict::Respelt } else { Verdict::Lost }, None);
            self.path.pop();
        }
    }

    /// Compares the values of one field. `renamed` has the values of the fields that are new.
    /// Returns the values that have vanished from buffered content.
    fn field(
        &mut self,
        stored: &[&'a [u8]],
        known: Option<&[&'a [u8]]>,
        is_buffered: bool,
        renamed: &mut Bag,
    ) -> Option<Vec<&'a [u8]>> {
        let (skipped, read): (Vec<_>, Vec<_>) =
            stored.iter().partition(|part| self.trace.request(part) == Request::Nothing);
        // A type can write a value that it never reads, such as the `tag` of a struct.
        let unknown = Bag::of(known.unwrap_or_default()).remove(&skipped);
        if unknown.iter().any(|value| *value != NIL) {
            let skip = self.add(Verdict::Lost, None);
            skip.is_blank = filled(&unknown).is_empty();
            skip.is_written = known.is_some_and(|known| stored.len() <= known.len());
        }
        let Some(known) = known.filter(|known| known.len() < read.len()) else {
            self.values(&read, known);
            return None;
        };
        let filled_values = filled(&read);
        if filled_values.len() <= filled(known).len() {
            // Only blanks have vanished, probably by `skip_serializing_if`.
            if is_buffered && known.is_empty() && read.iter().any(|value| *value != NIL) {
                self.add(Verdict::Respelt, None);
            }
            self.values(&filled_values, Some(known));
            return None;
        }
        let mut vanished = Bag::of(known).remove(&filled_values);
        if self.guesses_aliases || !is_buffered {
            vanished = renamed.remove(&vanished);
        }
        if !vanished.is_empty() && !is_buffered {
            self.add(Verdict::Respelt, None);
        }
        self.values(&filled_values, None);
        Some(vanished).filter(|vanished| is_buffered && !vanished.is_empty())
    }

    /// Compares the keys and the values of real maps, where the type writes other keys.
    fn entries(&mut self, stored: Columns<'_, 'a>, known: Option<Columns<'_, 'a>>) {
        let (keys, values) = stored;
        let complete = known.filter(|(known, _)| filled(values).len() <= known.len());
        self.values(keys, complete.map(|(keys, _)| keys));
        if known.is_some() && complete.is_none() {
            self.add(Verdict::Lost, Some((format!("the key {}", show(keys[0])), "another".into())));
        }
        self.path.push(ANY_KEY);
        self.values(values, complete.map(|(_, values)| values));
        self.path.pop();
    }

    fn add(&mut self, verdict: Verdict, change: Option<(String, String)>) -> &mut Difference {
        let path = self.path.iter().map(|key| key.to_vec()).collect();
        let has_column = self.has_columns;
        self.found.push_mut(Difference {
            verdict,
            path,
            has_column,
            is_blank: false,
            is_written: false,
            change,
        })
    }
}

/// The keys and the values of some entries.
type Columns<'s, 'a> = (&'s [&'a [u8]], &'s [&'a [u8]]);

/// Returns the digest of `value`, and that of the rest if its first entry is the tag of an enum.
fn digests(value: &[u8]) -> impl Iterator<Item = u64> {
    let Parts::Map(entries) = split(value) else {
        return Some(digest(value)).into_iter().chain(None);
    };
    let is_tag = |(_, name): &Entry<'_>| name_of(name).is_some();
    let rest = entries.split_first().filter(|(tag, rest)| is_tag(tag) && !rest.is_empty());
    Some(digest(value)).into_iter().chain(rest.map(|(_, rest)| digest(&join_map(rest))))
}

/// Returns whether `skip_serializing_if` typically leaves this value out.
pub(super) fn is_blank(value: &[u8]) -> bool {
    const EMPTY_LIST: &[u8] = &[0x90];
    const EMPTY_MAP: &[u8] = &[0x80];
    matches!(
        Scalar::of(value).normalized(),
        Scalar::Nil
            | Scalar::Bool(false)
            | Scalar::Integer(0)
            | Scalar::Text("")
            | Scalar::Bytes([])
            | Scalar::Other(EMPTY_LIST | EMPTY_MAP)
    )
}

fn filled<'a>(values: &[&'a [u8]]) -> Vec<&'a [u8]> {
    values.iter().copied().filter(|value| !is_blank(value)).collect()
}

fn show(value: &[u8]) -> String {
    match memmem::find(value, REDACT.as_bytes()) {
        Some(_) => SECRET.into(),
        None => format!("{:?}", Shown(value)),
    }
}
