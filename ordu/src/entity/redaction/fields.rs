//! The marks of the top-level fields of a state.

use crate::encoding::field_names::Names;
use crate::encoding::parts::{Parts, join_map, name_of, split};
use crate::entity::redaction::marker::PLACEHOLDER;

#[derive(Clone)]
pub(crate) struct FieldMarks {
    marked: Names,
    /// The names under which this release stores its fields. An alias is not among them.
    stored: Vec<String>,
}

impl FieldMarks {
    /// Fails unless the state stores each `marked` field under that name. A misspelt or renamed
    /// one would silently be shown.
    ///
    /// `declared` has the fields of a plain struct. Otherwise, as with `flatten`, only the encoded
    /// `default` tells the names, and it lacks the fields that are skipped while they are empty.
    pub(crate) fn new(
        marked: Names,
        declared: Option<Vec<&str>>,
        default: &[u8],
    ) -> Result<Self, String> {
        let stored = declared.unwrap_or_else(|| match split(default) {
            Parts::Map(fields) => fields.iter().filter_map(|(key, _)| name_of(key)).collect(),
            Parts::List(_) | Parts::Scalar => Vec::new(),
        });
        match marked.iter().find(|name| !stored.contains(name)) {
            None => Ok(Self { marked, stored: stored.into_iter().map(String::from).collect() }),
            Some(name) => Err(format!(
                "`redact` names {name:?}, but its top-level fields are stored as {stored:?}"
            )),
        }
    }

    pub(crate) fn marked(&self) -> Names {
        self.marked
    }

    /// Returns whether an error must not quote the content of the field `name`. In a kind with
    /// marks, an unknown name can be an alias of a marked field.
    pub(crate) fn hides(&self, name: &str) -> bool {
        !self.marked.is_empty() && !self.is_open(name)
    }

    fn is_open(&self, name: &str) -> bool {
        !self.marked.contains(&name) && self.stored.iter().any(|own| own == name)
    }

    /// Returns `state` with placeholders for the fields that are marked or unknown.
    pub(crate) fn apply(&self, state: &[u8]) -> Vec<u8> {
        let Parts::Map(fields) = split(state) else { return PLACEHOLDER.into() };
        let field = |(key, value)| {
            (
                key,
                if name_of(key).is_some_and(|name| self.is_open(name)) {
                    value
                } else {
                    PLACEHOLDER
                },
            )
        };
        join_map(&Vec::from_iter(fields.into_iter().map(field)))
    }
}
