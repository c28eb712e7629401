//! Encodes messages as frames. A frame starts with its type and flags, so that a receiver can skip
//! unknown types.

use alloc::vec::Vec;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{INITIAL_CAPACITY, WireError, decode, encode_onto};
use crate::types::limits::FRAME_BYTES_MAX;
use crate::types::{Incarnation, MemberKey};
use crate::wire::greeting::ProtocolRange;
use crate::wire::message::{Envelope, Hello, Lane, Message};

/// The length of the frame header: a type byte and a flags byte.
const HEADER_BYTES: usize = 2;

/// The flag that allows a receiver to skip the frame if it does not know the message type.
const SKIPPABLE: u8 = 1;

/// Returns the header of a frame of type `kind`.
///
/// The types 48 to 63 (control plane) and 192 to 255 (data plane) are reserved for messages that
/// older nodes may skip.
pub(crate) const fn frame_header(kind: u8) -> [u8; HEADER_BYTES] {
    [kind, if matches!(kind, 48..=63 | 192..) { SKIPPABLE } else { 0 }]
}

/// Defines the type byte and the queue ([`Lane`]) of each message. Two messages are special cases.
/// [`Message::Hello`] stores its protocol versions in the flags byte of the frame header.
/// [`Message::Join`] has no body.
macro_rules! message_types {
    ($($lane:ident: $($kind:literal $message:ident),*;)*) => {
        /// Encodes `envelope` as a frame.
        pub fn encode_frame(envelope: &Envelope) -> Vec<u8> {
            let header = (envelope.incarnation, envelope.heartbeat, envelope.to);
            match &envelope.message {
                Message::Hello(hello) => encode_hello(header, hello),
                Message::Join => encode_body(1, header, &()),
                $($(Message::$message(body) => encode_body($kind, header, body),)*)*
            }
        }

        /// Decodes the body of a message of type `kind`. Returns `None` if the type is unknown.
        fn decode_message(kind: u8, flags: u8, body: &[u8]) -> Option<Result<Envelope, WireError>> {
            Some(match kind {
                0 => decode_hello(flags, body),
                1 => decode_body(body, |()| Message::Join),
                $($($kind => decode_body(body, Message::$message),)*)*
                _ => return None,
            })
        }

        impl Message {
            /// Returns the send queue for the message.
            pub fn lane(&self) -> Lane {
                match self {
                    Self::Hello(_) | Self::Join => Lane::Control,
                    $($(Self::$message(_) => Lane::$lane,)*)*
                }
            }
        }
    };
}

message_types! {
    Control: 2 Welcome, 3 Heartbeat, 7 Ack, 12 RowRequest, 13 Rows, 18 Excluded, 19 LeaseRequest,
        20 LeaseReply, 21 VoterSet, 22 Proposal, 23 Vote, 26 Retired;
    Bulk: 4 Digest, 5 Need, 6 Delta, 8 ConflictNotice, 9 LoserState, 10 Forward, 11 Forwarded,
        15 Probe, 16 Condition, 24 ChunkRequest, 25 StateChunk;
}

/// Decodes `frame`. Returns `None` if the message type is unknown and the sender has flagged the
/// frame as skippable.
///
/// # Errors
///
/// Fails if the frame is invalid. The caller must then end the session.
pub fn decode_frame(frame: &[u8]) -> Result<Option<Envelope>, WireError> {
    decode_frame_with(frame, decode_message)
}

/// Checks the length and the flags of `frame`, and decodes it with `decode_body`.
///
/// `decode_body` receives the type byte, the flags, and the bytes after the header. `decode_body`
/// must return `None` if the type is unknown.
pub(crate) fn decode_frame_with<T>(
    frame: &[u8],
    decode_body: impl FnOnce(u8, u8, &[u8]) -> Option<Result<T, WireError>>,
) -> Result<Option<T>, WireError> {
    if frame.len() > FRAME_BYTES_MAX {
        return Err(WireError::TooLong { bytes: frame.len(), max: FRAME_BYTES_MAX });
    }
    let Some((&[kind, flags], body)) = frame.split_first_chunk::<HEADER_BYTES>() else {
        return Err(WireError::Truncated { bytes: frame.len() });
    };
    match decode_body(kind, flags, body) {
        Some(message) => message.map(Some),
        None if flags & SKIPPABLE != 0 => Ok(None),
        None => Err(WireError::UnknownType { kind }),
    }
}

/// The part of a node that handles a frame.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Plane {
    /// The frame is for the state machine of the node ([`Node`](crate::Node)). Decode it with
    /// [`decode_frame`] first.
    Control,
    /// The frame carries a message for a process, or a reply from a process.
    /// `Peer::handle_frame` handles the frame.
    Data,
}

/// Frames with this type byte or a higher one belong to the data plane, which carries messages to
/// processes and their replies.
const DATA_TYPE_MIN: u8 = 64;

/// Returns the part of the node that handles `frame`. Reads only the first byte. An empty frame
/// belongs to the control plane, which rejects it.
pub fn plane_of(frame: &[u8]) -> Plane {
    if frame.first().is_some_and(|kind| DATA_TYPE_MIN <= *kind) {
        Plane::Data
    } else {
        Plane::Control
    }
}

/// The fields before the body of a message: the incarnation and the heartbeat counter of the
/// sender, and the incarnation of the receiver.
type EnvelopeHeader = (Incarnation, u64, Option<MemberKey>);

fn encode_body(kind: u8, header: EnvelopeHeader, body: &impl Serialize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(INITIAL_CAPACITY);
    frame.extend_from_slice(&frame_header(kind));
    encode_onto(&(header, body), &mut frame);
    frame
}

fn decode_body<T: DeserializeOwned>(
    body: &[u8],
    message: impl FnOnce(T) -> Message,
) -> Result<Envelope, WireError> {
    let ((incarnation, heartbeat, to), body): (EnvelopeHeader, T) = decode(body)?;
    Ok(Envelope { incarnation, heartbeat, to, message: message(body) })
}

/// Encodes a `Hello` message. The format of the body must never change, because nodes read the body
/// before they have agreed on a protocol version.
fn encode_hello(header: EnvelopeHeader, hello: &Hello) -> Vec<u8> {
    let Hello { sent, wall, rule, echo, ring, shared_settings, superseded, protocols } = hello;
    let body = (sent, wall, rule, echo, ring, shared_settings, superseded);
    let mut frame = encode_body(0, header, &body);
    frame[1] |= flags_of_range(*protocols);
    frame
}

fn decode_hello(flags: u8, body: &[u8]) -> Result<Envelope, WireError> {
    let protocols = range_of_flags(flags);
    decode_body(body, |(sent, wall, rule, echo, ring, shared_settings, superseded)| {
        let hello = Hello { sent, wall, rule, echo, ring, shared_settings, superseded, protocols };
        Message::Hello(hello)
    })
}

/// Packs a range of protocol versions into the flags of a `Hello`. Bits 3 to 7 hold `max - 1`, and
/// bits 1 and 2 hold `max - min`.
fn flags_of_range(ProtocolRange { min, max }: ProtocolRange) -> u8 {
    (max.saturating_sub(1).min(31) << 3 | max.saturating_sub(min).min(3) << 1) as u8
}

fn range_of_flags(flags: u8) -> ProtocolRange {
    let max = u16::from(flags >> 3).saturating_add(1);
    ProtocolRange { min: max.saturating_sub(u16::from(flags >> 1 & 3)).max(1), max }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_carry_protocol_ranges() {
        assert_eq!(range_of_flags(0), ProtocolRange { min: 1, max: 1 });
        assert_eq!(range_of_flags(flags_of_range(ProtocolRange::OURS)), ProtocolRange::OURS);
        for max in 1..=32_u16 {
            for min in max.saturating_sub(3).max(1)..=max {
                let flags = flags_of_range(ProtocolRange { min, max });
                assert_eq!(range_of_flags(flags), ProtocolRange { min, max });
                assert_eq!(flags & SKIPPABLE, 0);
            }
        }
    }

    #[test]
    fn type_of_a_new_message_decides_whether_it_is_skipped() {
        let header = (Incarnation::NONE, 0, None);
        for kind in [48, 63, 192, 255] {
            assert_eq!(decode_frame(&encode_body(kind, header, &"new")), Ok(None));
        }
        for kind in [47, 191] {
            let decoded = decode_frame(&encode_body(kind, header, &"new"));
            assert_eq!(decoded, Err(WireError::UnknownType { kind }));
        }
    }
}
