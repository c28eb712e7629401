//! A stored message that has not taken effect, as operators see it.

use std::fmt;
use std::time::Duration;

use ordu_core::{Blob, WallTime};
use serde::Serialize;

/// A message that waits for another attempt, from
/// [`Admin::failed_messages`](crate::admin::Admin::failed_messages). The later messages from its
/// sender to its receiver wait behind it.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct FailedMessage {
    /// The kind of the receiver.
    pub kind: String,
    /// The key of the receiver.
    pub key: String,
    /// Identifies the message among those of the receiver, in hexadecimal digits.
    pub id: String,
    /// The kind and the key of the sender; `None` for code outside entities.
    pub sender: Option<String>,
    /// The name of the method.
    pub method: String,
    /// The time since it was sent.
    pub age: Duration,
    /// How often its turn has failed.
    pub failures: u32,
    /// Why it has not taken effect.
    pub cause: String,
}

impl FailedMessage {
    pub(crate) fn new(message: ordu_shards::FailedMessage, now: WallTime) -> Self {
        Self {
            kind: message.to.kind.to_string(),
            key: String::from_utf8_lossy(message.to.key.bytes()).into_owned(),
            id: format_id(&message.id),
            sender: message.from.as_ref().map(ToString::to_string),
            method: message.method,
            age: now.since(message.sent_at),
            failures: message.failures,
            cause: message.cause,
        }
    }
}

impl fmt::Display for FailedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, key, method, age, cause, .. } = self;
        let sender = self.sender.as_deref().unwrap_or("outside");
        let seconds = age.as_secs();
        write!(f, "`{method}` from {sender} to {kind} {key:?} has waited {seconds} s: {cause}")
    }
}

pub(crate) fn format_id(row: &[u8]) -> String {
    row.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reverses [`format_id`]. No message has the result for any other text.
pub(crate) fn parse_id(id: &str) -> Blob {
    let byte = |at| u8::from_str_radix(id.get(at..at + 2)?, 16).ok();
    (0..id.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>().unwrap_or_default().into()
}
