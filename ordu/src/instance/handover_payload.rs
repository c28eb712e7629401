//! What a moving child takes to its next process: its state, and its unread one-way messages.
//!
//! The state machine treats both as one opaque state. Calls are not included, because their callers
//! retry them.

use ordu_core::internal::{decode_state, encode_onto};
use ordu_core::limits::STATE_BYTES_MAX;
use ordu_core::{Blob, CallFailure};

use crate::encoding::message::Message;
use crate::instance::delivery::Delivery;
use crate::instance::kind::Kind;

/// The first byte of a handover payload with messages. No packed state begins with it.
const WITH_MESSAGES: u8 = 255;

/// Covers the length of one message, and its share of the other lengths.
const OVERHEAD_BYTES: usize = 32;

#[derive(Default)]
pub(crate) struct HandoverPayload {
    state: Option<Blob>,
    messages: Vec<Blob>,
}

impl HandoverPayload {
    pub(crate) fn new<'a>(state: Option<Blob>, unread: impl Iterator<Item = &'a Delivery>) -> Self {
        Self { state, messages: unread.map(|unread| Blob::from(unread.message.bytes())).collect() }
    }

    /// Returns an upper bound for the bytes that a one-way message adds to the handover payload.
    pub(super) fn bytes_of(unread: &Delivery) -> usize {
        unread.message.bytes().len() + OVERHEAD_BYTES
    }

    /// Drops the newest messages until the payload fits the size limit for states, so that the
    /// state is not lost because of them. Returns how many were dropped.
    pub(super) fn drop_excess(&mut self) -> usize {
        let mut bytes = self.state.as_ref().map_or(0, |state| state.len());
        let fitting = self.messages.iter().take_while(|message| {
            bytes += message.len() + OVERHEAD_BYTES;
            bytes <= STATE_BYTES_MAX
        });
        self.messages.drain(fitting.count()..).count()
    }

    /// Returns `None` if there is neither a state nor a message.
    pub(crate) fn encode(self) -> Option<Blob> {
        if self.messages.is_empty() {
            return self.state;
        }
        let mut bytes = vec![WITH_MESSAGES];
        bytes.extend((self.messages.len() as u64).to_le_bytes());
        encode_onto(&(self.state, self.messages), &mut bytes);
        Some(Blob::from(bytes))
    }

    /// Bytes that are not a valid handover payload are treated as a state, which the process
    /// rejects.
    pub(crate) fn decode(bytes: Blob) -> Self {
        let parts = split(&bytes).and_then(|(_, rest)| decode_state(rest).ok());
        let (state, messages) = parts.unwrap_or((Some(bytes), Vec::new()));
        Self { state, messages }
    }

    /// Returns the number of messages in an encoded handover payload. Takes O(1) time.
    pub(crate) fn count_messages(bytes: &[u8]) -> u64 {
        // The count can come from a faulty peer. Each message has at least one byte.
        split(bytes).map_or(0, |(count, rest)| count.min(rest.len() as u64))
    }

    pub(super) fn take_state(&mut self) -> Option<Blob> {
        self.state.take()
    }

    /// Takes the messages in order. Each becomes a delivery to a process of `kind`, or the reason
    /// why that kind rejects it.
    pub(super) fn take_messages(&mut self, kind: &Kind) -> Vec<Result<Delivery, CallFailure>> {
        let accept = |bytes: Blob| {
            let message = Message::Encoded(bytes.into());
            Ok(Delivery { method: kind.accept(&message)?, ..Delivery::new(message, None) })
        };
        std::mem::take(&mut self.messages).into_iter().map(accept).collect()
    }
}

/// Returns the number of messages and the remaining bytes, if `bytes` are a handover payload with
/// messages.
fn split(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (count, rest) = bytes.strip_prefix(&[WITH_MESSAGES])?.split_first_chunk()?;
    Some((u64::from_le_bytes(*count), rest))
}
