//! What a moving child takes to its next process: its state, its unread one-way messages, and its
//! timers.
//!
//! The state machine carries them as one state, and reads only the header of the envelope. Calls
//! are not included, because their callers retry them.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codec::{decode_state, encode_onto};
use crate::spec::Restart;
use crate::types::Blob;

/// The first byte of a payload in an envelope. Any other payload is a bare state.
const ENVELOPE: u8 = 255;

/// Stands in the header for the length of a state that does not exist.
const NO_STATE: u64 = u64::MAX;

/// Covers the lengths and the other small fields of one message or timer, and its share of the
/// header.
const OVERHEAD_BYTES: usize = 64;

/// A one-way message that a process had not read when it stopped.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct UnreadMessage {
    /// The message as it has arrived. A publication still has its stamp.
    pub bytes: Blob,
    /// Whether it was published to a group of the process.
    pub is_published: bool,
}

/// A timer whose message had not been handled or delivered when its process stopped.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct CarriedTimer {
    /// The encoded address of the recipient; `None` for the child itself.
    pub target: Option<Blob>,
    /// The message to send.
    pub message: Blob,
    /// The time that was left until it fires.
    pub delay: Duration,
    /// `None` if it fires only once.
    pub period: Option<Duration>,
    /// Whether a start has set it, so that the next start may set it again.
    pub is_of_start: bool,
}

/// The final state of a process, and the work that the next process continues.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct HandoverPayload {
    /// `None` if the process has no state.
    pub state: Option<Blob>,
    /// The oldest message comes first.
    pub messages: Vec<UnreadMessage>,
    /// In the order in which they fire.
    pub timers: Vec<CarriedTimer>,
}

/// The first bytes of an envelope.
#[derive(Clone, Copy)]
struct Header {
    messages: u64,
    state_bytes: u64,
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

    /// Drops the newest messages, and then the latest timers, until the payload has at most
    /// `bytes_max` bytes, so that they cannot cost the child its state. Returns their number.
    pub fn drop_excess(&mut self, bytes_max: usize) -> usize {
        let mut bytes = self.state.as_ref().map_or(0, |state| state.len());
        let mut fits = |more: usize| {
            bytes = bytes.saturating_add(more);
            bytes <= bytes_max
        };
        let timers = self.timers.iter().take_while(|timer| {
            fits(Self::bytes_of(&timer.message) + timer.target.as_ref().map_or(0, |to| to.len()))
        });
        let timers = timers.count();
        let messages = self.messages.iter().take_while(|it| fits(Self::bytes_of(&it.bytes)));
        let messages = messages.count();
        self.timers.drain(timers..).count() + self.messages.drain(messages..).count()
    }

    /// Returns `None` if the payload is empty.
    pub fn encode(self) -> Option<Blob> {
        // The state of an embedded process can begin with any byte.
        let resembles_envelope = self.state.as_deref().and_then(split).is_some();
        if self.messages.is_empty() && self.timers.is_empty() && !resembles_envelope {
            return self.state;
        }
        let mut bytes = vec![ENVELOPE];
        bytes.extend((self.messages.len() as u64).to_le_bytes());
        let state_bytes = self.state.as_ref().map_or(NO_STATE, |state| state.len() as u64);
        bytes.extend(state_bytes.to_le_bytes());
        encode_onto(&(self.state, self.messages, self.timers), &mut bytes);
        Some(Blob::from(bytes))
    }

    /// Bytes that are no valid envelope count as a state, which the process can then reject.
    pub fn decode(bytes: Blob) -> Self {
        let parts = split(&bytes).and_then(|(_, rest)| decode_state(rest).ok());
        let (state, messages, timers) = parts.unwrap_or((Some(bytes), Vec::new(), Vec::new()));
        Self { state, messages, timers }
    }

    /// Returns the number of messages in an encoded payload. Takes O(1) time.
    pub fn count_messages(bytes: &[u8]) -> u64 {
        // The count can come from a faulty peer. Each message has at least one byte.
        split(bytes).map_or(0, |(header, rest)| header.messages.min(rest.len() as u64))
    }

    /// Returns the length of the state in an encoded payload. Takes O(1) time.
    pub(crate) fn state_bytes(bytes: &[u8]) -> usize {
        match split(bytes) {
            Some((Header { state_bytes: NO_STATE, .. }, _)) => 0,
            Some((header, _)) => header.state_bytes.min(bytes.len() as u64) as usize,
            None => bytes.len(),
        }
    }

    /// Returns whether an encoded payload has neither a state nor a message. Takes O(1) time.
    pub(crate) fn has_only_timers(bytes: &[u8]) -> bool {
        matches!(split(bytes), Some((Header { messages: 0, state_bytes: NO_STATE }, _)))
    }
}

/// Returns the header and the remaining bytes, if `bytes` begin like an envelope.
fn split(bytes: &[u8]) -> Option<(Header, &[u8])> {
    let (messages, rest) = bytes.strip_prefix(&[ENVELOPE])?.split_first_chunk()?;
    let (state_bytes, rest) = rest.split_first_chunk()?;
    let [messages, state_bytes] = [*messages, *state_bytes].map(u64::from_le_bytes);
    Some((Header { messages, state_bytes }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> HandoverPayload {
        let message = UnreadMessage { bytes: "add".into(), is_published: false };
        let timer = CarriedTimer {
            target: None,
            message: "expire".into(),
            delay: Duration::from_secs(1),
            period: None,
            is_of_start: false,
        };
        HandoverPayload { state: Some("tea".into()), messages: vec![message], timers: vec![timer] }
    }

    #[test]
    fn state_that_resembles_an_envelope_arrives_unchanged() {
        let outer = HandoverPayload { state: full().encode(), ..HandoverPayload::default() };
        for payload in [full(), outer] {
            assert_eq!(HandoverPayload::decode(payload.clone().encode().unwrap()), payload);
        }
    }

    #[test]
    fn header_tells_the_state_from_the_rest() {
        let stateless = HandoverPayload { state: None, ..full() };
        let timers = HandoverPayload { messages: Vec::new(), ..stateless.clone() };
        for (payload, expected) in
            [(full(), (3, false)), (stateless, (0, false)), (timers, (0, true))]
        {
            let bytes = payload.encode().unwrap();
            let state_bytes = HandoverPayload::state_bytes(&bytes);
            assert_eq!((state_bytes, HandoverPayload::has_only_timers(&bytes)), expected);
        }
    }

    #[test]
    fn messages_give_way_first_and_the_rest_fits() {
        for (bytes_max, dropped) in [(140, 0), (139, 1), (72, 2)] {
            let mut payload = full();
            assert_eq!(payload.drop_excess(bytes_max), dropped);
            assert_eq!(payload.timers.is_empty(), dropped == 2);
            assert!(payload.encode().unwrap().len() <= bytes_max);
        }
    }
}
