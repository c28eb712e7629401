//! Takes the unknown fields from one encoding of a state to the next.

use std::iter::zip;

use ordu_core::{Map, Set};

use crate::encoding::parts::{NIL, Parts, split};
use crate::encoding::unknown::{Extras, name_of};

static NONE: Extras = Extras { fields: Map::new(), entries: Map::new(), elements: Map::new() };

/// What a message has done to a state. The texts are names of unknown fields.
#[derive(Default)]
struct StateChange<'a> {
    dropped: Option<&'a str>,
    /// Whether the message has written something that can be a removed value in another place.
    has_written: bool,
    /// A field of an element with an uncertain origin.
    ambiguous: Option<&'a str>,
    /// The changed structs that have unknown fields, before and after.
    overwritten: Vec<(&'a [u8], &'a [u8], &'a str)>,
    /// The earlier bytes of all removed and changed structs.
    erased: Set<&'a [u8]>,
    /// The bytes of all new and changed structs.
    written: Set<&'a [u8]>,
}

/// Returns the unknown fields for `after`, and what the node must report.
pub(super) fn follow(extras: &Extras, before: &[u8], after: &[u8]) -> (Extras, Option<String>) {
    let mut change = StateChange::default();
    let extras = change.value(0, extras, before, after);
    let moved = change.overwritten.iter().find(|(before, after, _)| {
        change.written.contains(before) || change.erased.contains(after)
    });
    let report = match change.dropped.filter(|_| change.has_written) {
        Some(name) => Some(format!("dropped the unknown field `{name}`")),
        None => {
            let name = change.ambiguous.or(moved.map(|(.., name)| *name));
            name.map(|name| format!("may have misplaced the unknown field `{name}`"))
        }
    };
    (extras, report)
}

impl<'a> StateChange<'a> {
    fn value(
        &mut self,
        depth: usize,
        old: &'a Extras,
        before: &'a [u8],
        after: &'a [u8],
    ) -> Extras {
        if before == after {
            return old.clone();
        }
        match (split(before), split(after)) {
            (Parts::List(before), Parts::List(after)) => self.list(depth, old, &before, &after),
            (Parts::Map(earlier), Parts::Map(entries)) => {
                self.overwritten.extend(old.name().map(|name| (before, after, name)));
                self.erased.insert(before);
                self.written.insert(after);
                let mut earlier = Map::from_iter(earlier);
                let mut new = Extras { fields: old.fields.clone(), ..Extras::default() };
                for (key, value) in entries {
                    if let Some(before) = earlier.remove(key) {
                        let inner = old.entries.get(key).unwrap_or(&NONE);
                        new.entries.extend(self.value(depth + 1, inner, before, value).at(key));
                    } else {
                        self.add(value);
                        self.dropped = self.dropped.or(new.fields.remove(key).and(name_of(key)));
                    }
                }
                for (key, value) in earlier {
                    self.remove(value, old.entries.get(key).unwrap_or(&NONE));
                }
                new
            }
            (_, _) => {
                self.remove(before, old);
                // No value can have moved into a counter at the top of the state.
                if after != NIL && !(depth == 1 && is_scalar(before) && is_scalar(after)) {
                    self.add(after);
                }
                Extras::default()
            }
        }
    }

    fn list(
        &mut self,
        depth: usize,
        old: &'a Extras,
        before: &[&'a [u8]],
        after: &[&'a [u8]],
    ) -> Extras {
        let of = |index| old.elements.get(&index).unwrap_or(&NONE);
        let mut equal = Map::<&[u8], [Vec<usize>; 2]>::new();
        for (side, list) in [before, after].into_iter().enumerate() {
            for (index, bytes) in list.iter().enumerate().filter(|(_, bytes)| !is_scalar(bytes)) {
                equal.get_or_default(bytes)[side].push(index);
            }
        }
        let mut by_value = vec![None; after.len()];
        for [from, to] in equal.values() {
            if to.len() <= from.len() && from.iter().all(|index| of(*index) == of(from[0])) {
                zip(from, to).for_each(|(from, to)| by_value[*to] = Some(*from));
            } else {
                self.ambiguous = self.ambiguous.or(from.iter().find_map(|index| of(*index).name()));
            }
        }
        let origins = one_edit(before, after).unwrap_or_else(|| {
            let Some(by_key) = by_key(before, after).filter(|by_key| *by_key != by_value) else {
                return by_value;
            };
            // The values of a field can differ by chance.
            self.ambiguous = self.ambiguous.or(old.name());
            by_key
        });
        let kept = Set::from_iter(origins.iter().flatten());
        for index in (0..before.len()).filter(|index| !kept.contains(&index)) {
            self.remove(before[index], of(index));
        }
        let mut new = Extras::default();
        for (index, origin) in origins.into_iter().enumerate() {
            let Some(origin) = origin else {
                self.add(after[index]);
                continue;
            };
            let inner = self.value(depth + 1, of(origin), before[origin], after[index]);
            new.elements.extend(inner.at(index));
        }
        new
    }

    fn remove(&mut self, value: &'a [u8], extras: &'a Extras) {
        self.dropped = self.dropped.or(extras.name());
        collect_structs(value, &mut self.erased);
    }

    fn add(&mut self, value: &'a [u8]) {
        self.has_written = true;
        collect_structs(value, &mut self.written);
    }
}

fn collect_structs<'a>(value: &'a [u8], all: &mut Set<&'a [u8]>) {
    match split(value) {
        Parts::Scalar => (),
        Parts::List(elements) => elements.into_iter().for_each(|one| collect_structs(one, all)),
        Parts::Map(entries) => {
            all.insert(value);
            entries.into_iter().for_each(|(_, value)| collect_structs(value, all));
        }
    }
}

/// Returns the index in `before` of each element of `after`, if one element has changed, or if
/// elements were inserted or removed in one place.
fn one_edit(before: &[&[u8]], after: &[&[u8]]) -> Option<Vec<Option<usize>>> {
    if before.len() == after.len() {
        // A tuple is a list too, in which numbers and texts can change beside a struct.
        let changed = zip(before, after).filter(|(a, b)| a != b && !(is_scalar(a) && is_scalar(b)));
        return (changed.count() <= 1).then(|| (0..after.len()).map(Some).collect());
    }
    let head = zip(before, after).take_while(|(a, b)| a == b).count();
    let tail = before.len().min(after.len()) - head;
    let from = before.len() - tail;
    let to = after.len() - tail;
    // The removal of one of several equal neighbours has more than one place.
    let is_clear = from < to || head == 0 || before[head - 1] != before[from - 1];
    let origin =
        |index: usize| if index < head { Some(index) } else { Some(from + index.checked_sub(to)?) };
    (is_clear && before[from..] == after[to..]).then(|| (0..after.len()).map(origin).collect())
}

/// Returns the index in `before` of each element of `after` by a key: a field with another value in
/// each element. Of several keys, the one that finds most elements applies, and then the first.
fn by_key<'a>(before: &[&'a [u8]], after: &[&'a [u8]]) -> Option<Vec<Option<usize>>> {
    let fields = |value| if let Parts::Map(fields) = split(value) { fields } else { Vec::new() };
    let columns = |list: &[&'a [u8]]| {
        let mut columns = Map::<_, Map<_, _>>::new();
        for (index, element) in list.iter().enumerate() {
            for (name, value) in fields(element) {
                columns.get_or_default(name).insert(value, index);
            }
        }
        columns.retain(|_, values| values.len() == list.len());
        columns
    };
    let old = columns(before);
    let new = columns(after);
    let by_each = fields(before.first()?).into_iter().filter_map(|(name, _)| {
        let old = old.get(name)?;
        let new = new.get(name)?;
        let mut origins = vec![None; after.len()];
        new.iter().for_each(|(value, index)| origins[*index] = old.get(value).copied());
        Some(origins)
    });
    by_each.min_by_key(|origins| origins.iter().filter(|origin| origin.is_none()).count())
}

fn is_scalar(value: &[u8]) -> bool {
    matches!(split(value), Parts::Scalar)
}
