//! The marks of the parameters of a method or a job.

use crate::encoding::EncodingError;
use crate::encoding::arguments::IGNORABLE;
use crate::encoding::field_names::Names;
use crate::encoding::parts::{Parts, join_list, join_map, name_of, split};
use crate::entity::redaction::marker::{PLACEHOLDER, without_secrets};

/// Stands for the last parameter of a reply method among the marked ones.
const REPLY: &str = "#reply";

/// Stands for all parameters, if a flattened one is marked.
const ALL: &str = "..";

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ArgumentMarks {
    pub(crate) marked: Names,
    /// The names of all parameters, if other arguments can occur. A caller of another release can
    /// send some, and that release may mark them.
    pub(crate) known: Option<Names>,
}

impl ArgumentMarks {
    /// For a method that this release does not have.
    pub(crate) const UNKNOWN: Self = Self { marked: &[ALL, REPLY], known: None };

    /// `name` is `None` for the arguments of a method that is written by hand, which can have any
    /// shape.
    pub(crate) fn hides(&self, name: Option<&str>) -> bool {
        let Some(name) = name else { return !self.marked.is_empty() };
        let is_unknown = self.known.is_some_and(|known| !known.contains(&name));
        name != IGNORABLE
            && (self.marked.contains(&name) || self.marked.contains(&ALL) || is_unknown)
    }

    /// Takes the marked arguments out of the text of `error`.
    pub(crate) fn redact(&self, error: EncodingError) -> EncodingError {
        // The keys of a flattened map look like parameters.
        let is_flattened = self.marked.contains(&ALL) && self.known.is_none();
        let error = if is_flattened { error.in_any_field() } else { error };
        // An error doesn't tell a field of the reply from a parameter.
        error.redacted(|name| {
            !self.marked.is_empty()
                && (name.is_empty() || self.hides(Some(name)) || self.hides_reply())
        })
    }

    pub(crate) fn hides_reply(&self) -> bool {
        self.marked.contains(&REPLY)
    }

    /// Returns the `encoded` arguments with placeholders for their secrets.
    pub(crate) fn apply(&self, encoded: &[u8]) -> Vec<u8> {
        let shown = |is_hidden, value| match is_hidden {
            true => PLACEHOLDER.into(),
            false => without_secrets(value),
        };
        let (given, reply) = split_reply(encoded);
        let given = match split(given) {
            Parts::Map(entries) => {
                let entry = |(key, value)| (key, shown(self.hides(name_of(key)), value));
                join_map(&Vec::from_iter(entries.into_iter().map(entry))).into()
            }
            Parts::List(_) | Parts::Scalar => shown(self.hides(None), given),
        };
        match reply {
            Some(reply) => join_list(&[given, shown(self.hides_reply(), reply)]),
            None => given.into_owned(),
        }
    }
}

/// A reply method has a pair of its given arguments and its reply.
pub(crate) fn split_reply(encoded: &[u8]) -> (&[u8], Option<&[u8]>) {
    match split(encoded) {
        Parts::List(pair) if pair.len() == 2 && matches!(split(pair[0]), Parts::Map(_)) => {
            (pair[0], Some(pair[1]))
        }
        Parts::List(_) | Parts::Map(_) | Parts::Scalar => (encoded, None),
    }
}
