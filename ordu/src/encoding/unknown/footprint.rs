//! Decides whether a change leaves each value with its own unknown fields.
//!
//! A struct has no identity in its bytes. A moved struct looks like a removed one and a new one,
//! and two swapped structs look like two edits. So a [`Footprint`] has the names of the fields of
//! all structs that a change has touched. Two structs with a common name can have the same type,
//! and either can have taken the place of the other.

use std::fmt;
use std::sync::Arc;

use ordu_core::internal::{Map, Set};

use crate::encoding::parts::{NIL, Parts, hash, split, version_of};

/// The name of an unknown field.
pub(crate) type Field = Arc<str>;

/// Why a change may have left a value without its own unknown field.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Doubt {
    /// A value with the field is gone, and may live on elsewhere without it.
    Dropped(Field),
    /// The field may now belong to another value.
    Misplaced(Field),
}

impl Doubt {
    pub(crate) fn field(&self) -> &str {
        match self {
            Self::Dropped(field) | Self::Misplaced(field) => field,
        }
    }
}

impl fmt::Display for Doubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dropped(field) => write!(f, "may have dropped the unknown field `{field}`"),
            Self::Misplaced(field) => write!(f, "may have misplaced the unknown field `{field}`"),
        }
    }
}

/// What a change has done within one value. The numbers are hashes of names or of whole structs.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    doubt: Option<Doubt>,
    /// An unknown field of a removed value.
    removed_field: Option<Field>,
    has_added: bool,
    /// The names in edited structs.
    edited_names: Set<u64>,
    /// The names in added and removed structs.
    moved_names: Set<u64>,
    /// The names in edited structs that have unknown fields.
    edited_carriers: Map<u64, Field>,
    /// The names in removed structs that had unknown fields.
    removed_carriers: Map<u64, Field>,
    /// All structs that had unknown fields before the change.
    originals: Map<u64, Field>,
    /// The added structs, apart from the fields of other added structs.
    copies: Set<u64>,
    /// The new bytes of all added and edited structs.
    written: Set<u64>,
    /// The old bytes of all removed and edited structs.
    erased: Set<u64>,
}

impl Footprint {
    /// Returns `None` if each remaining value is certain to have its own unknown fields.
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        let moved = self.removed_field.as_ref().filter(|_| self.has_added);
        let copied = || common(&self.originals, &self.copies);
        moved.or_else(copied).cloned().map(Doubt::Dropped).or_else(|| self.doubt.clone())
    }

    /// Returns whether the change has met a value with unknown fields.
    pub(crate) fn has_unknown_fields(&self) -> bool {
        self.removed_field.is_some() || !self.originals.is_empty()
    }

    /// Adds the change of a value that neither contains this one nor lies within it.
    pub(crate) fn join(&mut self, other: Self) {
        let doubt = self.doubt_beside(&other).or_else(|| other.doubt_beside(self));
        self.doubt = self.doubt.take().or(other.doubt).or(doubt);
        self.removed_field = self.removed_field.take().or(other.removed_field);
        self.has_added |= other.has_added;
        self.edited_names.extend(other.edited_names);
        self.moved_names.extend(other.moved_names);
        self.edited_carriers.extend(other.edited_carriers);
        self.removed_carriers.extend(other.removed_carriers);
        self.originals.extend(other.originals);
        self.copies.extend(other.copies);
        self.written.extend(other.written);
        self.erased.extend(other.erased);
    }

    fn doubt_beside(&self, other: &Self) -> Option<Doubt> {
        let overwritten = common(&self.removed_carriers, &other.edited_names);
        let exchanged = common(&self.edited_carriers, &other.edited_names)
            .or_else(|| common(&self.edited_carriers, &other.moved_names));
        overwritten.cloned().map(Doubt::Dropped).or(exchanged.cloned().map(Doubt::Misplaced))
    }

    pub(super) fn of_doubt(doubt: Doubt) -> Self {
        Self { doubt: Some(doubt), ..Self::default() }
    }

    pub(crate) fn of_added(value: &[u8]) -> Self {
        let mut footprint = Self { has_added: true, ..Self::default() };
        for_each_struct(value, false, &mut |found| {
            footprint.moved_names.extend(found.names());
            footprint.written.insert(hash(found.bytes));
            if !found.is_field {
                footprint.copies.insert(hash(found.bytes));
            }
        });
        footprint
    }

    /// Describes the structs within the `arguments` of a message, which leave the entity. Those of
    /// a method that gets a reply are the first half of a pair.
    pub(crate) fn of_sent(arguments: &[u8]) -> Self {
        let mut footprint = Self::default();
        match split(arguments) {
            Parts::Map(arguments) => {
                for (_, value) in arguments {
                    footprint.join(Self::of_sent_value(value));
                }
            }
            Parts::List(pair) => {
                if let Some(arguments) = pair.first() {
                    footprint = Self::of_sent(arguments);
                }
            }
            Parts::Scalar => (),
        }
        footprint
    }

    /// Describes the structs in one argument or reply.
    pub(crate) fn of_sent_value(value: &[u8]) -> Self {
        let added = Self::of_added(value);
        if added.written.is_empty() { Self::default() } else { added }
    }

    /// `field` is one of the unknown fields within `value`.
    pub(crate) fn of_removed(value: &[u8], field: Option<Field>) -> Self {
        let mut footprint = Self::default();
        for_each_struct(value, false, &mut |found| {
            footprint.moved_names.extend(found.names());
            footprint.erased.insert(hash(found.bytes));
            if let Some(field) = &field {
                let carriers = found.names().map(|name| (name, Arc::clone(field)));
                footprint.removed_carriers.extend(carriers);
            }
        });
        footprint.removed_field = field;
        footprint
    }

    /// Describes a value that has become another sort of value, such as `None`.
    pub(crate) fn of_replaced(before: &[u8], after: &[u8], field: Option<Field>) -> Self {
        let mut footprint = Self::of_removed(before, field);
        let is_scalar = |value| matches!(split(value), Parts::Scalar);
        if after != NIL && !(is_scalar(before) && is_scalar(after)) {
            footprint.join(Self::of_added(after));
        }
        footprint
    }

    /// Adds the edited struct around the present changes. `field` is one of its unknown fields.
    pub(super) fn enclose(&mut self, before: &[u8], after: &[u8], field: Option<Field>) {
        let names = [before, after].into_iter().flat_map(|value| match split(value) {
            Parts::Map(entries) => names(&entries).collect(),
            Parts::Scalar | Parts::List(_) => Vec::new(),
        });
        let names = Vec::from_iter(names);
        self.check_levels(before, after, field.clone());
        if let Some(field) = field {
            self.edited_carriers.extend(names.iter().map(|name| (*name, Arc::clone(&field))));
        }
        self.edited_names.extend(names);
        self.erased.insert(hash(before));
        self.written.insert(hash(after));
    }

    /// Doubts the struct around the present changes if it has moved a level up or down, as a
    /// recursive type can.
    pub(super) fn check_levels(&mut self, before: &[u8], after: &[u8], field: Option<Field>) {
        if let Some(field) = field
            && (self.written.contains(&hash(before)) || self.erased.contains(&hash(after)))
        {
            self.doubt.get_or_insert(Doubt::Misplaced(field));
        }
    }

    /// Frees what only a struct around the changes would need.
    pub(crate) fn into_outermost(self) -> Self {
        Self { written: Set::new(), erased: Set::new(), ..self }
    }

    /// Notes a struct with an unknown `field`, which a copy would lack.
    pub(super) fn add_original(&mut self, value: &[u8], field: Field) {
        self.originals.insert(hash(value), field);
    }
}

/// Returns the field of a number that both have. Reads only the smaller of the two.
fn common<'a>(carriers: &'a Map<u64, Field>, numbers: &Set<u64>) -> Option<&'a Field> {
    if numbers.len() < carriers.len() {
        return numbers.iter().find_map(|number| carriers.get(number));
    }
    carriers.iter().find(|(number, _)| numbers.contains(number)).map(|(_, field)| field)
}

fn names(entries: &[(&[u8], &[u8])]) -> impl Iterator<Item = u64> {
    entries.iter().filter(|(key, _)| version_of(key).is_none()).map(|(key, _)| hash(key))
}

struct FoundStruct<'a> {
    bytes: &'a [u8],
    entries: &'a [(&'a [u8], &'a [u8])],
    /// Whether it lies directly in another struct, and not in a list or a variant.
    is_field: bool,
}

impl FoundStruct<'_> {
    fn names(&self) -> impl Iterator<Item = u64> {
        names(self.entries)
    }
}

fn for_each_struct(bytes: &[u8], is_field: bool, visit: &mut dyn FnMut(FoundStruct<'_>)) {
    match split(bytes) {
        Parts::Scalar => (),
        Parts::List(elements) => {
            for element in elements {
                for_each_struct(element, false, visit);
            }
        }
        Parts::Map(entries) => {
            visit(FoundStruct { bytes, entries: &entries, is_field });
            for (_, value) in &entries {
                for_each_struct(value, is_field || 1 < entries.len(), visit);
            }
        }
    }
}
