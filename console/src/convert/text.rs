//! Ids, names and variants as text.

use std::fmt::Debug;
use std::time::Duration;

use ordu_core::{ChildError, ChildId, Name, NodeId, RequestError, WriteError};

use crate::model::{ApiError, ErrorCode};

/// Parses the id of a child.
///
/// # Errors
///
/// Fails unless `text` has 32 hexadecimal digits.
pub fn child_id(text: &str) -> Result<ChildId, ApiError> {
    let bytes = from_hex(text).and_then(|bytes| bytes.try_into().ok());
    let message = "invalid child id: expected 32 hexadecimal digits";
    bytes.map(ChildId::from_bytes).ok_or_else(|| ApiError::new(ErrorCode::BadRequest, message))
}

/// Parses the id of a node.
///
/// # Errors
///
/// Fails if `text` is empty or too long, or contains a control character.
pub fn node_id(text: &str) -> Result<NodeId, ApiError> {
    NodeId::new(text).map_err(|error| ApiError::new(ErrorCode::BadRequest, error))
}

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let byte = |pair: &[u8]| u8::try_from(digit(pair.first()?)? * 16 + digit(pair.get(1)?)?).ok();
    text.as_bytes().chunks(2).map(byte).collect()
}

/// Returns `bytes` as text, unless they are not UTF-8 or contain a control character.
pub(crate) fn printable(bytes: &[u8]) -> Option<String> {
    let text = str::from_utf8(bytes).ok()?;
    (!text.contains(char::is_control)).then(|| text.to_owned())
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
