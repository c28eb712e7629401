//! Finds out whether a type has read a stored value without loss.
//!
//! The value is decoded and encoded again. The result, called `known`, is compared with the stored
//! bytes. Usually they are equal. Otherwise `known` may have additional fields, wider numbers, or
//! the elements of a set in another order. None of that is a loss.
//!
//! Other differences are ambiguous. A stored field that `known` lacks can be unknown to the type,
//! but it can also be an alias or a skipped default. A changed variant name can be an alias, or the
//! work of `#[serde(other)]`. A **probe** settles that: the decoder gets the stored bytes with one
//! part altered, and its reaction shows what it does with that part. Unlike `serde_ignored`, this
//! also works inside tagged enums and flattened structs, whose content serde buffers.

use std::collections::VecDeque;
use std::fmt;

use ordu_core::internal::{Map, Set};

use crate::encoding::fingerprint::fingerprint;
use crate::encoding::parts::{
    Entry, MILD_PROBE, PROBE, Parts, digest, hash, join_map, name_of, split, split_version,
};
use crate::encoding::scalar::{Scalar, Shown};
use crate::encoding::scope::Form;
use crate::encoding::{EncodingError, encode};

/// Limits the different fields and values that are probed, because each probe decodes the whole
/// value. Beyond this limit, a difference counts as a loss.
const QUESTIONS_MAX: usize = 512;

/// Limits the new fields of a struct among which an alias is searched.
const CANDIDATES_MAX: usize = 64;

/// A text that names no variant. It has no letters, so a change of case leaves it intact.
const NONSENSE: &[u8] = b"\xa60?0?0?";

/// Decodes bytes as some type, and encodes the result again.
pub(crate) type Recode<'a> = &'a dyn Fn(Form, &[u8]) -> Result<Vec<u8>, EncodingError>;

/// A part of a stored value that a type drops or misreads. It prints as a phrase with a verb.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Loss {
    /// The names that lead to the part, with dots between them. Empty for the whole value.
    pub(crate) field: String,
    /// What is stored, and what the type makes of it. `None` if it drops the field.
    pub(crate) change: Option<(String, String)>,
}

impl Loss {
    fn new(path: &[&[u8]], change: Option<(&[u8], &[u8])>) -> Self {
        let show = |value| format!("{:?}", Shown(value));
        Self {
            field: Vec::from_iter(path.iter().filter_map(|key| name_of(key))).join("."),
            change: change.map(|(stored, known)| (show(stored), show(known))),
        }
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

/// A field of a stored struct with a [`Loss`].
pub(super) struct LossyField<'a> {
    pub(super) stored: Entry<'a>,
    /// The name under which the type writes the field; `None` if it does not know the field.
    pub(super) known_key: Option<&'a [u8]>,
    pub(super) loss: Loss,
}

/// What a type does with a key of a stored struct or map.
#[derive(Clone, Copy)]
enum Treatment<'a> {
    Ignores,
    /// The field is declared as `removed`.
    Removes,
    /// It reads the field, but does not write it.
    Skips,
    /// It writes the field under this key, which differs for an alias.
    Writes(&'a [u8]),
    /// The key belongs to a real map, and is data itself.
    ReadsAsData,
}

/// An element of a list, or the key and the value of an entry.
type Item<'a> = Vec<&'a [u8]>;

/// The depth of a scalar, its stored bytes, and either its known bytes or the name of its field.
type ScalarQuestion<'a> = (usize, &'a [u8], &'a [u8]);

/// All slices that its methods take must be parts of `stored` and `known`.
pub(super) struct Comparison<'a> {
    stored: &'a [u8],
    known: &'a [u8],
    recode: Recode<'a>,
    path: Vec<&'a [u8]>,
    /// The results of probes, so that a long list needs no more of them than one element. A hash of
    /// the depth and of all field names stands for the type of a struct.
    treatments: Map<(u64, &'a [u8]), Treatment<'a>>,
    harmless: Map<ScalarQuestion<'a>, bool>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(stored: &'a [u8], known: &'a [u8], recode: Recode<'a>) -> Self {
        Self {
            stored,
            known,
            recode,
            path: Vec::new(),
            treatments: Map::new(),
            harmless: Map::new(),
        }
    }

    /// Fails unless `known` has all that is in `stored`.
    pub(super) fn values(&mut self, stored: &'a [u8], known: &'a [u8]) -> Result<(), Loss> {
        // The conversion from an earlier version has made its own comparison.
        if is_permutation(stored, known) || split_version(stored).0 < split_version(known).0 {
            return Ok(());
        }
        match (split(stored), split(known)) {
            (Parts::Map(old), Parts::Map(new)) => {
                let first = self.fields(stored, &old, &new, 1)?.pop();
                first.map_or(Ok(()), |field| Err(field.loss))
            }
            // A tuple struct can gain fields with defaults.
            (Parts::List(old), Parts::List(new)) if old.len() <= new.len() => {
                let items =
                    |all: Vec<_>| Vec::from_iter(all.into_iter().map(|element| vec![element]));
                self.items(&items(old), &items(new))
            }
            _ if is_same_scalar(stored, known) || self.is_variant_alias(stored, known) => Ok(()),
            _ => Err(Loss::new(&self.path, Some((stored, known)))),
        }
    }

    /// Returns up to `limit` fields with a loss. `old` has the entries of `stored`. Fails if the
    /// loss belongs to no single field, because a map has misread its keys.
    pub(super) fn fields(
        &mut self,
        stored: &'a [u8],
        old: &[Entry<'a>],
        new: &[Entry<'a>],
        limit: usize,
    ) -> Result<Vec<LossyField<'a>>, Loss> {
        let known = Map::from_iter(new.iter().copied());
        let mut added = known.clone();
        old.iter().for_each(|(key, _)| _ = added.remove(key));
        let added = Vec::from_iter(added);
        let shape = hash((self.path.len(), hash_of_keys(old), hash_of_keys(new)));
        let mut lossy = Vec::new();
        let mut data = Vec::new();
        for (index, &(key, value)) in old.iter().enumerate() {
            let treatment = if known.contains_key(&key) {
                Treatment::Writes(key)
            } else if name_of(key).is_none() {
                Treatment::ReadsAsData
            } else if let Some(treatment) = self.treatments.get(&(shape, key)) {
                *treatment
            } else {
                let treatment = self.probe_field(stored, old, index, &added);
                self.treatments.insert((shape, key), treatment);
                treatment
            };
            self.path.push(key);
            let (known_key, result) = match treatment {
                Treatment::Writes(key) => (Some(key), self.values(value, known[&key])),
                Treatment::Skips => (Some(key), self.skipped(value)),
                Treatment::Ignores => (None, Err(Loss::new(&self.path, None))),
                Treatment::Removes => (None, Ok(())),
                Treatment::ReadsAsData => {
                    data.push(vec![key, value]);
                    (None, Ok(()))
                }
            };
            self.path.pop();
            lossy.extend(result.err().map(|loss| LossyField {
                stored: (key, value),
                known_key,
                loss,
            }));
            if lossy.len() == limit {
                return Ok(lossy);
            }
        }
        if added.len() < data.len() {
            return Err(Loss::new(&self.path, Some((stored, &join_map(new)))));
        }
        if !data.is_empty() {
            self.items(
                &data,
                &Vec::from_iter(added.into_iter().map(|(key, value)| vec![key, value])),
            )?;
        }
        Ok(lossy)
    }

    /// Returns whether the type reads `stored` as an internally tagged, adjacently tagged or
    /// untagged enum. Serde says so when it refuses a value.
    pub(super) fn is_flat_enum(&self, stored: &[u8]) -> bool {
        self.probe(stored, MILD_PROBE).is_err_and(|error| error.to_string().contains("tagged enum"))
    }

    /// Finds a partner in `new` for each item of `old`. A type that has reordered them is a set.
    fn items(&mut self, old: &[Item<'a>], new: &[Item<'a>]) -> Result<(), Loss> {
        let Some(groups) = group_alike(old, new) else {
            return old.iter().zip(new).try_for_each(|(old, new)| self.item(old, new));
        };
        for [olds, mut news] in groups {
            for stored in olds.into_iter().map(|index| &old[index]) {
                let partner = match self.item(stored, &new[news[0]]) {
                    Ok(()) => 0,
                    Err(loss) => (1..news.len())
                        .find(|at| self.item(stored, &new[news[*at]]).is_ok())
                        .ok_or(loss)?,
                };
                news.remove(partner);
            }
        }
        Ok(())
    }

    fn item(&mut self, old: &Item<'a>, new: &Item<'a>) -> Result<(), Loss> {
        old.iter().zip(new).try_for_each(|(stored, known)| self.values(stored, known))
    }

    /// Checks a value that the type has read but not written. That is harmless for a default, which
    /// shows in that the type would write any other value.
    fn skipped(&mut self, stored: &'a [u8]) -> Result<(), Loss> {
        match split(stored) {
            Parts::List(all) => all.into_iter().try_for_each(|element| self.skipped(element)),
            Parts::Map(all) => {
                self.fields(stored, &all, &[], 1)?.pop().map_or(Ok(()), |field| Err(field.loss))
            }
            Parts::Scalar => {
                let Some(other) = another_value(stored) else { return Ok(()) };
                let name = self.path.last().copied().unwrap_or_default();
                let matters =
                    self.ask(stored, name, &|this| this.writes_other_values(stored, &other));
                if matters { Ok(()) } else { Err(Loss::new(&self.path, None)) }
            }
        }
    }

    fn writes_other_values(&self, stored: &[u8], other: &[u8]) -> bool {
        let differs = |back: &Vec<u8>| !is_permutation(back, self.known);
        let error = match self.probe(stored, other) {
            Ok(back) => return differs(&back),
            Err(error) => error.to_string(),
        };
        // An enum lists its variants in that error, and a date or an id accepts another digit.
        let mut others = Vec::from_iter(error.split('`').filter_map(|name| encode(name).ok()));
        if let Some(at) = stored.iter().rposition(u8::is_ascii_digit) {
            others.extend(
                [b"1", b"2"].map(|digit| [&stored[..at], digit, &stored[at + 1..]].concat()),
            );
        }
        let others = others.iter().filter(|other| *other != stored);
        let mut accepted = others.filter_map(|other| self.probe(stored, other).ok()).peekable();
        accepted.peek().is_none() || accepted.any(|back| differs(&back))
    }

    /// Returns whether the text `stored` is another name for the variant `known`. In that case, the
    /// type refuses a nonsensical name, or at least does not read it as the same variant.
    fn is_variant_alias(&mut self, stored: &'a [u8], known: &'a [u8]) -> bool {
        let count = |all: &[u8], part: &[u8]| {
            all.windows(part.len()).filter(|bytes| *bytes == part).count()
        };
        name_of(stored).and(name_of(known)).is_some()
            && self.ask(stored, known, &|this| match this.probe(stored, NONSENSE) {
                Ok(back) => {
                    count(&back, &NONSENSE[1..3]) <= count(this.known, &NONSENSE[1..3])
                        && count(&back, known) < count(this.known, known)
                }
                Err(error) => error.to_string().contains("unknown variant"),
            })
    }

    fn ask(
        &mut self,
        stored: &'a [u8],
        context: &'a [u8],
        is_harmless: &dyn Fn(&Self) -> bool,
    ) -> bool {
        let question = (self.path.len(), stored, context);
        if let Some(answer) = self.harmless.get(&question) {
            return *answer;
        }
        let answer = self.may_probe() && is_harmless(self);
        self.harmless.insert(question, answer);
        answer
    }

    /// Finds out why the type has not written `entries[index]`. `added` has the fields that it has
    /// written although they are not stored.
    fn probe_field(
        &self,
        stored: &[u8],
        entries: &[Entry<'a>],
        index: usize,
        added: &[Entry<'a>],
    ) -> Treatment<'a> {
        let (_, value) = entries[index];
        // Only a field that the decoder skips can have a value of no type.
        if !self.may_probe() || self.probe(value, PROBE).is_ok() {
            return Treatment::Ignores;
        }
        if self.probe(value, MILD_PROBE).is_ok() {
            return Treatment::Removes;
        }
        let accepts = |instead: &[Entry<'_>]| {
            let all = [&entries[..index], instead, &entries[index + 1..]].concat();
            self.probe(stored, &join_map(&all)).is_ok()
        };
        // A struct refuses a field that occurs twice, also under two of its names.
        if accepts(&[entries[index]; 2]) {
            return Treatment::ReadsAsData;
        }
        let is_alias = |new: &&Entry<'_>| !accepts(&[entries[index], **new]) && accepts(&[**new]);
        let alias = added.iter().take(CANDIDATES_MAX).find(is_alias);
        alias.map_or(Treatment::Skips, |(key, _)| Treatment::Writes(key))
    }

    fn may_probe(&self) -> bool {
        self.treatments.len() + self.harmless.len() < QUESTIONS_MAX
    }

    /// Returns what the type makes of the stored value with `replacement` in place of `part`.
    fn probe(&self, part: &[u8], replacement: &[u8]) -> Result<Vec<u8>, EncodingError> {
        let (head, rest) = self.stored.split_at(part.as_ptr().addr() - self.stored.as_ptr().addr());
        (self.recode)(Form::Current, &[head, replacement, &rest[part.len()..]].concat())
    }
}

/// Returns where the value `back` differs from the one that was `written`. Unlike a [`Comparison`],
/// this allows only another order, because both come from the same type.
pub(super) fn first_difference<'a>(mut written: &'a [u8], mut back: &'a [u8]) -> Option<Loss> {
    if is_permutation(written, back) {
        return None;
    }
    let mut path = Vec::new();
    loop {
        let inner = match (split(written), split(back)) {
            (Parts::List(old), Parts::List(new)) if old.len() == new.len() => {
                old.into_iter().zip(new).find(|(old, new)| !is_permutation(old, new))
            }
            (Parts::Map(old), Parts::Map(new)) => {
                let mut names = Set::new();
                if let Some((twice, _)) = new.iter().find(|(key, _)| !names.insert(*key)) {
                    path.push(*twice);
                    let change =
                        Some(("one value".into(), "a part of two flattened fields".into()));
                    return Some(Loss { change, ..Loss::new(&path, None) });
                }
                let mut new = Map::from_iter(new);
                let mut pairs = old.into_iter().map(|(key, value)| (key, value, new.remove(key)));
                let differing =
                    pairs.find(|(_, old, new)| new.is_none_or(|new| !is_permutation(old, new)));
                let Some((key, old, new)) = differing else {
                    let (key, value) = new.pop_first()?;
                    path.push(key);
                    let change = Some(("a skipped value".into(), format!("{:?}", Shown(value))));
                    return Some(Loss { change, ..Loss::new(&path, None) });
                };
                path.push(key);
                let Some(new) = new else { return Some(Loss::new(&path, None)) };
                Some((old, new))
            }
            _ => None,
        };
        let Some(inner) = inner else { return Some(Loss::new(&path, Some((written, back)))) };
        (written, back) = inner;
    }
}

/// Returns whether two values are equal apart from the order within their lists and maps.
pub(super) fn is_permutation(one: &[u8], other: &[u8]) -> bool {
    one == other || one.len() == other.len() && digest(one) == digest(other)
}

fn is_same_scalar(stored: &[u8], known: &[u8]) -> bool {
    Scalar::of(stored).normalized() == Scalar::of(known).normalized()
        || bytes_in(stored).is_some_and(|bytes| Some(bytes) == bytes_in(known))
}

/// Bytes can be written as a text, as binary data or as a list, for example with `serde_bytes`.
fn bytes_in(value: &[u8]) -> Option<Vec<u8>> {
    match (Scalar::of(value), split(value)) {
        (Scalar::Text(text), _) => Some(text.into()),
        (Scalar::Bytes(bytes), _) => Some(bytes.into()),
        (_, Parts::List(all)) => {
            all.into_iter().map(|mut byte| rmp::decode::read_int(&mut byte).ok()).collect()
        }
        _ => None,
    }
}

/// Returns a different value of the same type, unless `stored` is nil.
fn another_value(stored: &[u8]) -> Option<Vec<u8>> {
    match Scalar::of(stored) {
        Scalar::Nil => None,
        Scalar::Text(_) => Some(NONSENSE.to_vec()),
        Scalar::Float(bits) => encode(&(2.0 * f64::from_bits(bits).abs() + 1.0)).ok(),
        Scalar::Bytes([]) => Some(vec![0xc4, 1, 0]),
        Scalar::Bool(_) | Scalar::Integer(_) | Scalar::Bytes(_) | Scalar::Other(_) => {
            let (last, head) = stored.split_last()?;
            Some([head, &[last ^ 1]].concat())
        }
    }
}

fn hash_of_keys(entries: &[Entry<'_>]) -> u64 {
    entries.iter().map(|(key, _)| hash(key)).fold(0, u64::wrapping_add)
}

/// Groups the indexes of the items that may be partners, so that a large set does not take
/// quadratic time. Returns `None` unless each group has as many old items as new ones.
///
/// Partners have the same scalars, except for those that a default or an alias adds or removes.
/// Those scalars occur more often on one side, so only the others count.
fn group_alike(old: &[Item<'_>], new: &[Item<'_>]) -> Option<Vec<[VecDeque<usize>; 2]>> {
    let sides = [old, new].map(|items| Vec::from_iter(items.iter().map(|item| scalars_in(item))));
    let mut counts = Map::<u64, [usize; 2]>::new();
    for (side, items) in sides.iter().enumerate() {
        items.iter().flatten().for_each(|scalar| counts.get_or_default(*scalar)[side] += 1);
    }
    let mut groups = Map::<u64, [VecDeque<usize>; 2]>::new();
    for (side, items) in sides.into_iter().enumerate() {
        for (index, scalars) in items.into_iter().enumerate() {
            let common =
                scalars.into_iter().filter(|scalar| counts[scalar][0] == counts[scalar][1]);
            groups.get_or_default(common.fold(0, u64::wrapping_add))[side].push_back(index);
        }
    }
    groups
        .into_iter()
        .map(|(_, group)| (group[0].len() == group[1].len()).then_some(group))
        .collect()
}

fn scalars_in(values: &[&[u8]]) -> Vec<u64> {
    let mut open = values.to_vec();
    let mut scalars = Vec::new();
    while let Some(value) = open.pop() {
        match split(value) {
            Parts::Scalar => scalars.push(fingerprint(value)),
            Parts::List(all) => open.extend(all),
            Parts::Map(all) => open.extend(all.into_iter().map(|(_, inner)| inner)),
        }
    }
    scalars
}
