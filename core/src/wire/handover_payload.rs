//! What a moving child takes to its next process: its state, and its unread one-way messages.
//!
//! The state machine treats both as one opaque state. Calls are not included, because their callers
//! retry them.

use alloc::vec;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::codec::{decode_state, encode_onto};
use crate::spec::Restart;
use crate::types::Blob;
use crate::types::limits::STATE_BYTES_MAX;

/// The first byte of a payload in an envelope. Any other payload is a bare state.
const ENVELOPE: u8 = 255;

/// Covers the length of one message, and its share of the other lengths.
const OVERHEAD_BYTES: usize = 32;

/// A one-way message that a process had not read when it stopped.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct UnreadMessage {
    /// The message as it has arrived. A publication still has its stamp.
    pub bytes: Blob,
    /// Whether it was published to a group of the process.
    pub is_published: bool,
}

/// The final state of a process, and the messages that the next process must read first.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct HandoverPayload {
    /// `None` if the process has no state.
    pub state: Option<Blob>,
    /// The oldest message comes first.
    pub messages: Vec<UnreadMessage>,
}

impl HandoverPayload {
    /// Returns whether the unread messages of a child can move. A temporary child continues only
    /// from a state, so its messages cannot move without one.
    pub fn can_take_messages(restart: Restart, has_state: bool) -> bool {
        has_state || restart != Restart::Temporary
    }

    /// Returns an upper bound for the bytes that a message adds to the payload.
    pub const fn bytes_of(message: &[u8]) -> usize {
        message.len() + OVERHEAD_BYTES
    }

    /// Returns how many bytes of messages may travel with a state of `state_bytes`. They never make
    /// a state too large for rebalancing that is not so by itself.
    pub fn room_beside(state_bytes: usize) -> usize {
        STATE_BYTES_MAX.checked_sub(state_bytes).unwrap_or(STATE_BYTES_MAX)
    }

    /// Drops the newest messages until the rest fit beside the state. Returns their number.
    pub fn drop_excess(&mut self) -> usize {
        let room = Self::room_beside(self.state.as_ref().map_or(0, |state| state.len()));
        let mut bytes = 0;
        let fitting = self.messages.iter().take_while(|message| {
            bytes += Self::bytes_of(&message.bytes);
            bytes <= room
        });
        self.messages.drain(fitting.count()..).count()
    }

    /// Returns `None` if there is neither a state nor a message.
    pub fn encode(self) -> Option<Blob> {
        // The state of an embedded process can begin with any byte.
        let resembles_envelope = self.state.as_deref().and_then(split).is_some();
        if self.messages.is_empty() && !resembles_envelope {
            return self.state;
        }
        let mut bytes = vec![ENVELOPE];
        bytes.extend((self.messages.len() as u64).to_le_bytes());
        encode_onto(&(self.state, self.messages), &mut bytes);
        Some(Blob::from(bytes))
    }

    /// Bytes that are no valid envelope count as a state, which the process can then reject.
    pub fn decode(bytes: Blob) -> Self {
        let parts = split(&bytes).and_then(|(_, rest)| decode_state(rest).ok());
        let (state, messages) = parts.unwrap_or((Some(bytes), Vec::new()));
        Self { state, messages }
    }

    /// Returns the number of messages in an encoded payload. Takes O(1) time.
    pub fn count_messages(bytes: &[u8]) -> u64 {
        // The count can come from a faulty peer. Each message has at least one byte.
        split(bytes).map_or(0, |(count, rest)| count.min(rest.len() as u64))
    }
}

/// Returns the number of messages and the remaining bytes, if `bytes` begin like an envelope.
fn split(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (count, rest) = bytes.strip_prefix(&[ENVELOPE])?.split_first_chunk()?;
    Some((u64::from_le_bytes(*count), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_that_resembles_an_envelope_arrives_unchanged() {
        let message = UnreadMessage { bytes: "add".into(), is_published: false };
        let inner = HandoverPayload { state: Some("tea".into()), messages: vec![message] };
        let outer = HandoverPayload { state: inner.clone().encode(), messages: Vec::new() };
        for payload in [inner, outer] {
            assert_eq!(HandoverPayload::decode(payload.clone().encode().unwrap()), payload);
        }
    }
}
