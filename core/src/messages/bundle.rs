//! Several one-way messages in one frame.

use alloc::vec::Vec;

use crate::codec::WireError;
use crate::types::{MemberKey, ProcessId};

/// The maximum size of a bundle, which also bounds the receiver's work for one frame.
const BYTES_MAX: usize = 16 << 10;

/// Each message is prefixed with its process's local id (8 bytes) and its length (2 bytes).
const PREFIX_BYTES: usize = 10;

/// Small one-way messages to the processes of one incarnation, which share the cost of a frame.
/// [`Peer::send_bundle`](super::peer::Peer::send_bundle) creates that frame.
#[derive(Debug, Default)]
pub struct Bundle {
    to: Option<MemberKey>,
    bytes: Vec<u8>,
}

impl Bundle {
    /// Returns whether the bundle has no message.
    pub const fn is_empty(&self) -> bool {
        self.to.is_none()
    }

    /// Adds a message. Returns `false` if the bundle would exceed 16 KiB, or goes to another
    /// incarnation.
    #[must_use]
    pub fn push(&mut self, to: &ProcessId, payload: &[u8]) -> bool {
        let key = to.member_id.key();
        let bytes = PREFIX_BYTES + payload.len();
        if BYTES_MAX < self.bytes.len() + bytes || *self.to.get_or_insert(key) != key {
            return false;
        }
        self.bytes.reserve(bytes);
        self.bytes.extend(to.number.to_le_bytes());
        self.bytes.extend((payload.len() as u16).to_le_bytes());
        self.bytes.extend(payload);
        true
    }

    pub(super) fn content(&self) -> Option<(MemberKey, &[u8])> {
        Some((self.to?, &self.bytes))
    }
}

/// Splits a bundle into its messages. Maps each one with `each`, and pairs it with the local id of
/// its recipient.
pub(super) fn split<T>(
    mut bytes: &[u8],
    each: impl Fn(&[u8]) -> T,
) -> Result<Vec<(u64, T)>, WireError> {
    if BYTES_MAX < bytes.len() {
        return Err(WireError::TooLong { bytes: bytes.len(), max: BYTES_MAX });
    }
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        let (&[number @ .., low, high], rest) =
            bytes.split_first_chunk::<PREFIX_BYTES>().ok_or(WireError::Malformed)?;
        let length = u16::from_le_bytes([low, high]).into();
        let (message, rest) = rest.split_at_checked(length).ok_or(WireError::Malformed)?;
        messages.push((u64::from_le_bytes(number), each(message)));
        bytes = rest;
    }
    Ok(messages)
}
