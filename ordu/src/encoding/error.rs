//! The error of the encoding, and the ways in which it keeps secrets out of its text.
//!
//! The text goes to the log and the health report, which more people read than the store. A decoder
//! can quote what it refuses in any words, so only the place of an error tells whether its text is
//! safe.

use std::any::type_name;
use std::fmt;

use serde_path_to_error::{Path, Segment};

use crate::encoding::parts::REDACT;

/// Limits the text of an error.
const REASON_CHARS_MAX: usize = 400;

/// Replaces a reason that may quote a secret.
pub(crate) const REDACTED_REASON: &str = "this release cannot read its value, which is redacted";

/// A value could not be encoded, or bytes could not be decoded as the expected type. The message
/// names the type and the field.
#[derive(Clone, Eq, PartialEq, thiserror::Error)]
#[error("type `{}`: {}", .0.type_name, .0.reason)]
pub struct EncodingError(Box<Details>);

#[derive(Clone, Eq, PartialEq)]
struct Details {
    type_name: String,
    reason: String,
    /// The top-level field whose content `reason` may quote. It is empty if that can be any field.
    field: Option<String>,
}

impl EncodingError {
    pub(crate) fn of<T: ?Sized>(reason: impl fmt::Display) -> Self {
        Self::named(type_name::<T>(), reason)
    }

    pub(super) fn named(type_name: &str, reason: impl fmt::Display) -> Self {
        let reason = without_value(reason.to_string()).chars().take(REASON_CHARS_MAX).collect();
        Self(Box::new(Details { type_name: type_name.to_owned(), reason, field: None }))
    }

    /// Returns the error of a decoder that has failed at `path`.
    pub(super) fn at(type_name: &str, path: &Path, reason: &str) -> Self {
        let mut names = path.iter().filter_map(|segment| match segment {
            Segment::Map { key: name } | Segment::Enum { variant: name } => Some(name.as_str()),
            Segment::Seq { .. } | Segment::Unknown => None,
        });
        let field = names.next();
        if field.is_none() && reason.starts_with("missing field `") {
            return Self::named(type_name, reason);
        }
        let place = path.to_string();
        // The names within a secret can be secret too.
        let place = place.split(REDACT).next().unwrap_or_default().trim_end_matches('.');
        let text = if place.is_empty() { reason.to_owned() } else { format!("{place}: {reason}") };
        Self::named(type_name, text).about(field.unwrap_or_default())
    }

    /// Notes that the text may quote the content of the top-level `field`.
    pub(super) fn about(mut self, field: &str) -> Self {
        self.0.field = Some(field.to_owned());
        self
    }

    /// Forgets in which field the error has occurred, because even that name can be a secret key.
    pub(crate) fn in_any_field(mut self) -> Self {
        self.0.field.iter_mut().for_each(String::clear);
        self
    }

    /// Reduces the text to the name of the top-level field, if it may quote a field for which
    /// `is_redacted` holds. An empty name stands for an unknown field.
    pub(crate) fn redacted(mut self, is_redacted: impl FnOnce(&str) -> bool) -> Self {
        if let Some(field) = self.0.field.take_if(|field| is_redacted(field)) {
            self.0.reason = match field.is_empty() {
                true => REDACTED_REASON.to_owned(),
                false => format!("{field:.200}: {REDACTED_REASON}"),
            };
        }
        self
    }
}

impl fmt::Debug for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EncodingError").field(&self.to_string()).finish()
    }
}

/// Serde quotes the value in an error such as `invalid type: string "4111", expected u64`. The
/// error is as useful without it, and the value may be a secret that nobody has marked.
fn without_value(mut reason: String) -> String {
    let start = ["invalid type: ", "invalid value: "].iter().find_map(|words| reason.find(words));
    let quote = start.and_then(|start| Some(start + reason[start..].find(['"', '`'])?));
    if let Some((quote, end)) = quote.zip(reason.rfind(", expected"))
        && quote < end
    {
        reason.replace_range(reason[..quote].trim_end().len()..end, "");
    }
    reason
}
