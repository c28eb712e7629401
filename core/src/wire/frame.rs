//! Encodes messages as frames. A frame starts with its type and flags, so that a receiver can skip
//! unknown types.

use alloc::vec::Vec;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{INITIAL_CAPACITY, WireError, decode, encode_onto};
use crate::types::limits::FRAME_BYTES_MAX;
use crate::types::{Incarnation, MemberKey};
use crate::wire::message::{Envelope, Lane, Message};

/// The length of the frame header: a type byte and a flags byte.
const HEADER_BYTES: usize = 2;

/// The flag that allows a receiver to skip the frame if it does not know the message type.
const SKIPPABLE: u8 = 1;

/// Defines the type byte and the queue ([`Lane`]) of each message. [`Message::Join`] is handled
/// separately, because it is the only message without a body.
macro_rules! message_types {
    ($($lane:ident: $($kind:literal $message:ident),*;)*) => {
        /// Encodes `envelope` as a frame.
        pub fn encode_frame(envelope: &Envelope) -> Vec<u8> {
            let header = (envelope.incarnation, envelope.heartbeat, envelope.to);
            match &envelope.message {
                Message::Join => encode_body(1, header, &()),
                $($(Message::$message(body) => encode_body($kind, header, body),)*)*
            }
        }

        /// Decodes the body of a message of type `kind`. Returns `None` if the type is unknown.
        fn decode_message(kind: u8, body: &[u8]) -> Option<Result<Envelope, WireError>> {
            Some(match kind {
                1 => decode_body(body, |()| Message::Join),
                $($($kind => decode_body(body, Message::$message),)*)*
                _ => return None,
            })
        }

        impl Message {
            /// Returns the send queue for the message.
            pub fn lane(&self) -> Lane {
                match self {
                    Self::Join => Lane::Control,
                    $($(Self::$message(_) => Lane::$lane,)*)*
                }
            }
        }
    };
}

message_types! {
    Control: 0 Hello, 2 Welcome, 3 Heartbeat, 7 Ack, 18 Excluded, 19 LeaseRequest, 20 LeaseReply,
        21 VoterSet, 22 Proposal, 23 Vote;
    Bulk: 4 Digest, 5 Need, 6 Delta, 8 ConflictNotice, 9 LoserState, 10 Forward, 11 Forwarded,
        15 Probe, 16 Condition, 24 ChunkRequest, 25 StateChunk, 26 CopyOffer, 27 CopyHeld,
        28 CopyRelease, 29 CopyQuery, 30 CopyList;
}

/// Decodes `frame`. Returns `None` if the message type is unknown and the frame may be skipped.
///
/// # Errors
///
/// Fails if the frame is invalid. The caller must then end the session.
pub fn decode_frame(frame: &[u8]) -> Result<Option<Envelope>, WireError> {
    decode_frame_with(frame, decode_message)
}

/// Checks the length and the flags of `frame`, and decodes it with `decode_body`.
///
/// `decode_body` receives the type byte and the bytes after the header. `decode_body` must return
/// `None` if the type is unknown.
pub(crate) fn decode_frame_with<T>(
    frame: &[u8],
    decode_body: impl FnOnce(u8, &[u8]) -> Option<Result<T, WireError>>,
) -> Result<Option<T>, WireError> {
    if frame.len() > FRAME_BYTES_MAX {
        return Err(WireError::TooLong { bytes: frame.len(), max: FRAME_BYTES_MAX });
    }
    let Some((&[kind, flags], body)) = frame.split_first_chunk::<HEADER_BYTES>() else {
        return Err(WireError::Truncated { bytes: frame.len() });
    };
    match decode_body(kind, body) {
        Some(message) => message.map(Some),
        None if flags & SKIPPABLE != 0 => Ok(None),
        None => Err(WireError::UnknownType { kind }),
    }
}

/// The part of a node that handles a frame.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Plane {
    /// The state machine of the node ([`Node`](crate::Node)) handles the frame after
    /// [`decode_frame`].
    Control,
    /// The frame carries a message to a process, or its reply.
    /// [`Peer::handle_frame`](crate::messages::Peer::handle_frame) handles the frame.
    Data,
}

/// Frames with this type byte or a higher one belong to the data plane.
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
    frame.extend_from_slice(&[kind, 0]);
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
