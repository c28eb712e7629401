//! Encoded messages to processes: the name of the process kind that the sender expects, followed by
//! the message. Replies contain no kind.

use std::ops::Deref;

use ordu_core::CallFailure;
use ordu_core::messages::Payload;
use ordu_core::wire::{decode_first_text, encode};
use serde::Serialize;

use crate::kind::Kind;

/// An encoded message or reply.
#[derive(Debug)]
pub(crate) enum Message {
    /// Bytes with a single owner. The reply to a message reuses their memory.
    Own(Vec<u8>),
    /// A part of a received frame, or a message to several processes.
    Shared(Payload),
}

impl Message {
    /// Returns an empty buffer for the reply, which reuses the memory of the message if possible.
    pub(crate) fn into_buffer(self) -> Vec<u8> {
        match self {
            Self::Own(mut bytes) => {
                bytes.clear();
                bytes
            }
            Self::Shared(_) => Vec::new(),
        }
    }
}

impl Deref for Message {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Own(bytes) => bytes,
            Self::Shared(payload) => payload,
        }
    }
}

/// The reply of a process, or why there is none.
pub(crate) type Answer = Result<Message, CallFailure>;

pub(crate) fn encode_message(kind: &str, message: &impl Serialize) -> Vec<u8> {
    encode(&(kind, message))
}

/// Returns the offset of the message in `typed_message`.
///
/// # Errors
///
/// Rejects malformed bytes, and messages for a kind that is neither `kind` nor replaced by `kind`.
/// A process of any kind accepts messages that name no kind, see [`Messages`](crate::Messages).
pub(crate) fn message_offset(kind: &Kind, typed_message: &[u8]) -> Result<usize, CallFailure> {
    // Almost all messages name the right kind, so do not decode it.
    if let Some(prefix) = kind.prefix.as_ref().filter(|prefix| typed_message.starts_with(prefix)) {
        return Ok(prefix.len());
    }
    let (expected, offset) =
        decode_first_text(typed_message).map_err(|_| CallFailure::Malformed)?;
    if kind.name.is_empty() || expected.is_empty() || kind.old(expected).is_some() {
        return Ok(offset);
    }
    Err(CallFailure::OtherKind { kind: kind.name.clone(), expected: expected.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_rejects_messages_for_another_kind() {
        let (coin, typed_message) = (Kind::new("coin", Vec::new()), encode(&("coin", 7_u8)));
        assert_eq!(message_offset(&coin, &typed_message), Ok(5));
        assert_eq!(message_offset(&Kind::default(), &typed_message), Ok(5));
        assert_eq!(message_offset(&coin, &encode(&("", 7_u8))), Ok(1));
        for kind in ["coins", "coi"] {
            let other =
                CallFailure::OtherKind { kind: kind.to_owned(), expected: "coin".to_owned() };
            assert_eq!(message_offset(&Kind::new(kind, Vec::new()), &typed_message), Err(other));
        }
        assert_eq!(message_offset(&coin, &typed_message[..3]), Err(CallFailure::Malformed));
    }
}
