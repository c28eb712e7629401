//! Ids, names and variants as text.

use std::fmt::Debug;
use std::time::Duration;

use ordu_core::{ChildError, ChildId, Name, NodeId, RequestError, WriteError};

use crate::hex::{from_hex, to_hex};
use crate::model::{ApiError, ErrorCode};

/// Parses the id of a child.
///
/// # Errors
///
/// Fails unless `text` has 32 hexadecimal digits.
pub(crate) fn child_id(text: &str) -> Result<ChildId, ApiError> {
    let bytes = from_hex(text).and_then(|bytes| bytes.try_into().ok());
    let message = "invalid child id: expected 32 hexadecimal digits";
    bytes.map(ChildId::from_bytes).ok_or_else(|| ApiError::new(ErrorCode::BadRequest, message))
}

/// Parses the id of a node.
///
/// # Errors
///
/// Fails if `text` is empty or too long, or contains a control character.
pub(crate) fn node_id(text: &str) -> Result<NodeId, ApiError> {
    NodeId::new(text).map_err(|error| ApiError::new(ErrorCode::BadRequest, error))
}

/// Precedes the digits of a key that is no printable text.
const HEX_KEY: &str = "$hex:";

/// Returns the text for the key of an entity. No other key has it.
pub(crate) fn key_text(key: &[u8]) -> String {
    let text = printable(key).filter(|text| !text.starts_with(HEX_KEY));
    text.unwrap_or_else(|| format!("{HEX_KEY}{}", to_hex(key)))
}

/// Reverses [`key_text`].
pub(crate) fn parse_key(text: &str) -> Result<Name, ApiError> {
    let invalid = |reason| ApiError::new(ErrorCode::BadRequest, format!("invalid key: {reason}"));
    let bytes = text.strip_prefix(HEX_KEY).map_or_else(|| Some(text.into()), from_hex);
    let bytes = bytes.ok_or_else(|| invalid(format!("pairs of digits must follow {HEX_KEY}")))?;
    Name::new(bytes).map_err(|error| invalid(error.to_string()))
}

/// Returns `bytes` as text, unless they are not UTF-8 or contain a control character. That includes
/// changes of the writing direction, which would let one key pass for another.
pub(crate) fn printable(bytes: &[u8]) -> Option<String> {
    let text = str::from_utf8(bytes).ok()?;
    let sets_direction = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    (!text.contains(|c: char| c.is_control() || sets_direction(c))).then(|| text.to_owned())
}

/// Returns a name as users have written it. `Display` would escape its quotes.
pub(crate) fn name_text(name: &Name) -> String {
    printable(name.as_bytes()).unwrap_or_else(|| name.to_string())
}

/// Returns the name of an enum variant in snake case. This also covers variants that later
/// versions of the core add.
pub(crate) fn variant(value: &impl Debug) -> String {
    let mut word = String::new();
    for letter in format!("{value:?}").chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_ascii_uppercase() && !word.is_empty() {
            word.push('_');
        }
        word.push(letter.to_ascii_lowercase());
    }
    word
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the items with commas between them.
pub(crate) fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let code = match error {
            RequestError::NotReady => ErrorCode::Unavailable,
            // The outcome is unknown, as after a timeout.
            RequestError::Interrupted => ErrorCode::TimedOut,
            RequestError::TooLarge { .. } | _ => ErrorCode::Refused,
        };
        Self::new(code, error)
    }
}

impl From<ChildError> for ApiError {
    fn from(error: ChildError) -> Self {
        let code = match error {
            ChildError::Request(error) => return error.into(),
            ChildError::Unknown { .. } => ErrorCode::NotFound,
            ChildError::Unreachable { .. } => ErrorCode::Unavailable,
            ChildError::TimedOut { .. } => ErrorCode::TimedOut,
            ChildError::Quarantined { .. } | _ => ErrorCode::Refused,
        };
        Self::new(code, error)
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        if let WriteError::Request(error) = error {
            error.into()
        } else if matches!(error, WriteError::UnknownNode { .. }) {
            Self::new(ErrorCode::NotFound, error)
        } else if matches!(error, WriteError::TimedOut { .. }) {
            Self::new(ErrorCode::TimedOut, error)
        } else {
            Self::new(ErrorCode::Refused, error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_that_a_terminal_cannot_show_is_hexadecimal() {
        let text = key_text("ann\u{202e}lee".as_bytes());
        assert!(text.is_ascii());
        assert_eq!(parse_key(&text).unwrap().as_bytes(), "ann\u{202e}lee".as_bytes());
    }
}
