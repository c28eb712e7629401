//! A stored message that has not taken effect, as operators see it.

use ordu_core::{Blob, WallTime};

use crate::telemetry::entity_reports::FailedMessage;

pub(crate) fn describe(message: ordu_shards::FailedMessage, now: WallTime) -> FailedMessage {
    FailedMessage {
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

pub(crate) fn format_id(row: &[u8]) -> String {
    row.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reverses [`format_id`]. No message has the result for any other text.
pub(crate) fn parse_id(id: &str) -> Blob {
    let byte = |at| u8::from_str_radix(id.get(at..at + 2)?, 16).ok();
    (0..id.len()).step_by(2).map(byte).collect::<Option<Vec<u8>>>().unwrap_or_default().into()
}
