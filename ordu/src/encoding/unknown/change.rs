//! Takes the unknown fields from one encoding of a value to the next.

use std::iter::zip;

use ordu_core::internal::{Map, Set};

use crate::encoding::parts::{Parts, name_of, split};
use crate::encoding::unknown::Extras;
use crate::encoding::unknown::footprint::{Doubt, Field, Footprint};

static NONE: Extras = Extras { fields: Map::new(), entries: Map::new(), elements: Map::new() };

/// A value after a change.
#[derive(Default)]
pub(super) struct Followed {
    pub(super) extras: Extras,
    pub(super) footprint: Footprint,
}

/// Like [`follow_value`], but the outermost struct cannot have changed places with another.
pub(super) fn follow_state(old: &Extras, before: &[u8], after: &[u8]) -> Followed {
    let (Parts::Map(earlier), Parts::Map(entries)) = (split(before), split(after)) else {
        return follow_value(old, before, after);
    };
    let mut followed = follow_map(old, earlier, entries);
    followed.footprint.check_levels(before, after, followed.extras.field());
    followed
}

/// Notes each struct in `value` that has unknown fields.
pub(super) fn add_originals(extras: &Extras, value: &[u8], footprint: &mut Footprint) {
    let Some(field) = extras.field() else { return };
    match split(value) {
        Parts::Scalar => (),
        Parts::List(elements) => {
            for (index, inner) in &extras.elements {
                add_originals(inner, elements[*index], footprint);
            }
        }
        Parts::Map(entries) => {
            footprint.add_original(value, field);
            for (key, value) in entries {
                add_originals(extras.entry(key), value, footprint);
            }
        }
    }
}

impl Extras {
    pub(super) fn field(&self) -> Option<Field> {
        self.name().map(Field::from)
    }

    fn entry(&self, key: &[u8]) -> &Self {
        self.entries.get(key).unwrap_or(&NONE)
    }

    fn element(&self, index: usize) -> &Self {
        self.elements.get(&index).unwrap_or(&NONE)
    }
}

/// Returns the unknown fields for `after`. The places in `old` refer to `before`.
pub(super) fn follow_value(old: &Extras, before: &[u8], after: &[u8]) -> Followed {
    if before == after {
        return Followed { extras: old.clone(), footprint: Footprint::default() };
    }
    match (split(before), split(after)) {
        (Parts::List(earlier), Parts::List(elements)) => follow_list(old, &earlier, &elements),
        (Parts::Map(earlier), Parts::Map(entries)) => {
            let mut followed = follow_map(old, earlier, entries);
            followed.footprint.enclose(before, after, followed.extras.field());
            followed
        }
        (_, _) => {
            let footprint = Footprint::of_replaced(before, after, old.field());
            Followed { extras: Extras::default(), footprint }
        }
    }
}

fn follow_map(old: &Extras, before: Vec<(&[u8], &[u8])>, after: Vec<(&[u8], &[u8])>) -> Followed {
    let mut earlier = Map::from_iter(before);
    let mut extras = Extras { fields: old.fields.clone(), ..Extras::default() };
    let mut footprint = Footprint::default();
    for (key, value) in after {
        if let Some(before) = earlier.remove(key) {
            let inner = follow_value(old.entry(key), before, value);
            // A name such as `best_bid` is no identity.
            if !inner.extras.fields.is_empty()
                && looks_replaced(before, value)
                && let Some(field) = inner.extras.field()
            {
                footprint.join(Footprint::of_doubt(Doubt::Misplaced(field)));
            }
            extras.entries.extend(inner.extras.at(key));
            footprint.join(inner.footprint);
            continue;
        }
        footprint.join(Footprint::of_added(value));
        // Another variant of a tagged enum can know the name.
        if let Some(name) = extras.fields.remove(key).and(name_of(key)) {
            footprint.join(Footprint::of_doubt(Doubt::Dropped(name.into())));
        }
    }
    for (key, value) in earlier {
        footprint.join(Footprint::of_removed(value, old.entry(key).field()));
    }
    Followed { extras, footprint }
}

fn follow_list(old: &Extras, before: &[&[u8]], after: &[&[u8]]) -> Followed {
    let (by_value, mut footprint) = match_equal_elements(old, before, after);
    let origins = one_edit(before, after).unwrap_or(by_value);
    let kept = Set::from_iter(origins.iter().flatten());
    for index in (0..before.len()).filter(|index| !kept.contains(&index)) {
        footprint.join(Footprint::of_removed(before[index], old.element(index).field()));
    }
    let mut extras = Extras::default();
    for (index, origin) in origins.into_iter().enumerate() {
        let Some(origin) = origin else {
            footprint.join(Footprint::of_added(after[index]));
            continue;
        };
        let inner = follow_value(old.element(origin), before[origin], after[index]);
        // An index is no identity: a new element can have taken the place of a removed one.
        if let Some(field) = inner.extras.field()
            && 1 < differences(before[origin], after[index])
        {
            footprint.join(Footprint::of_doubt(Doubt::Misplaced(field)));
        }
        extras.elements.extend(inner.extras.at(index));
        footprint.join(inner.footprint);
    }
    Followed { extras, footprint }
}

/// The indexes of equal elements.
#[derive(Default)]
struct Twins {
    before: Vec<usize>,
    after: Vec<usize>,
}

/// Returns the index in `before` of each unchanged element of `after`. The footprint has a doubt if
/// equal elements cannot be told apart.
fn match_equal_elements(
    old: &Extras,
    before: &[&[u8]],
    after: &[&[u8]],
) -> (Vec<Option<usize>>, Footprint) {
    let mut groups = Map::<&[u8], Twins>::new();
    for (index, element) in before.iter().enumerate() {
        groups.get_or_default(element).before.push(index);
    }
    for (index, element) in after.iter().enumerate() {
        groups.get_or_default(element).after.push(index);
    }
    let mut origins = vec![None; after.len()];
    let mut footprint = Footprint::default();
    for Twins { before, after } in groups.values() {
        let are_alike = before.iter().all(|index| old.element(*index) == old.element(before[0]));
        let field = before.iter().find_map(|index| old.element(*index).field());
        match field {
            Some(field) if before.len() < after.len() || !are_alike && !after.is_empty() => {
                footprint.join(Footprint::of_doubt(Doubt::Misplaced(field)));
            }
            Some(_) | None => {
                for (origin, index) in zip(before, after) {
                    origins[*index] = Some(*origin);
                }
            }
        }
    }
    (origins, footprint)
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

/// Returns whether several fields of a struct have changed, and more than half of them.
fn looks_replaced(before: &[u8], after: &[u8]) -> bool {
    let (Parts::Map(before), Parts::Map(after)) = (split(before), split(after)) else {
        return false;
    };
    let earlier = Map::from_iter(before);
    let changed = after.iter().filter(|(key, value)| earlier.get(key) != Some(value)).count();
    1 < changed && after.len() < 2 * changed
}

/// Returns the number of places in which two values differ.
fn differences(before: &[u8], after: &[u8]) -> usize {
    if before == after {
        return 0;
    }
    match (split(before), split(after)) {
        (Parts::List(before), Parts::List(after)) if before.len() == after.len() => {
            zip(before, after).map(|(before, after)| differences(before, after)).sum()
        }
        (Parts::Map(before), Parts::Map(after)) => {
            let mut earlier = Map::from_iter(before);
            let in_entry =
                |(key, value)| earlier.remove(key).map_or(1, |before| differences(before, value));
            after.into_iter().map(in_entry).sum::<usize>() + earlier.len()
        }
        (_, _) => 1,
    }
}

fn is_scalar(value: &[u8]) -> bool {
    matches!(split(value), Parts::Scalar)
}
