//! The frames of the data plane. They carry messages for processes, replies from processes, and the
//! traffic of process monitors.
//!
//! A frame consists of a type byte, a flags byte, a sequence number, the fields of its [`Header`],
//! and a payload. The payload has no length prefix: it fills the rest of the frame. The receiver
//! reads the payload in place, without a copy.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::api::{ProcessEvent, shorten_failure};
use crate::codec::{INITIAL_CAPACITY, WireError, decode_with_limit, encode_onto};
use crate::types::limits::{FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX};
use crate::types::{Blob, MemberKey, Name, Scope};
use crate::wire::message::CallFailure;
use crate::wire::{decode_frame_with, frame_header};

const HEADER_BYTES_MAX: usize = FRAME_BYTES_MAX - PAYLOAD_BYTES_MAX;
/// Maximum bytes of a string in a frame, such as the reason for a failure. The sender truncates
/// longer strings.
const TEXT_BYTES_MAX: usize = 1_024;
/// Maximum length of the chain of callers that is kept to detect deadlocks
/// ([`CallInfo::path`](crate::messages::CallInfo::path)).
pub(super) const PATH_MAX: usize = 16;

/// The id of a call or monitor. The caller's node assigns the id.
///
/// A running node reuses an id only after 2³² other calls to the same peer. A late reply therefore
/// cannot complete the wrong call.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize, Deserialize)]
pub struct CallKey(pub u64);

/// The point at which the receiving node answers a call.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub enum AnswerWhen {
    /// The node answers when the process replies.
    Handled,
    /// The node answers once the message is in the mailbox of the process. The reply of the process
    /// is dropped.
    Delivered,
}

/// Why a monitored process has ended.
#[derive(Clone, Debug, Eq, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum EndReason {
    /// The process ended by itself, without a failure.
    Finished,
    /// The process returned an error or panicked. Contains the error text. The text is truncated to
    /// 1,024 bytes if it comes from another node or through a `Router`.
    Failed(String),
    /// The process was told to stop.
    Stopped,
    /// The process's node is down, has left, or has a new incarnation. If the cause is a network
    /// partition, the process may still be running.
    NodeDown,
    /// The process had ended before the monitor reached its node. A peer also reports this reason
    /// if this node already has 65,536 calls and monitors open on that peer.
    Unknown,
}

impl ProcessEvent {
    /// Returns why the process has ended, or `None` if the event reports a start.
    pub fn end_reason(&self) -> Option<EndReason> {
        Some(match self {
            Self::Started => return None,
            Self::Ignored | Self::Exited { failure: None } => EndReason::Finished,
            Self::StartFailed { reason } | Self::Exited { failure: Some(reason) } => {
                EndReason::Failed(shorten_failure(reason))
            }
            Self::Stopped { .. } => EndReason::Stopped,
        })
    }
}

/// The position of a call in a distributed trace: the fields of the W3C header `traceparent`.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq, Serialize, Deserialize)]
pub struct TraceContext {
    /// The id of the trace.
    pub trace_id: [u8; 16],
    /// The id of the caller's span, which is the parent of the spans that the process creates.
    pub span_id: [u8; 8],
    /// The trace flags. Bit 0 is set if the caller records the trace.
    pub flags: u8,
}

/// The bytes of a message to a process, or of a reply. The bytes are either the tail of a received
/// frame or a separate buffer.
///
/// A payload dereferences to `[u8]`. Clones of a payload share its memory. A payload from a frame
/// keeps the whole frame in memory.
#[derive(Clone, Default)]
pub struct Payload {
    bytes: Blob,
    /// The position of the payload in `bytes`.
    start: usize,
}

impl Payload {
    /// Returns the payload without its first `bytes`, or `None` if it is shorter.
    pub(crate) fn skip(self, bytes: usize) -> Option<Self> {
        (bytes <= self.len()).then(|| Self { start: self.start + bytes, ..self })
    }
}

impl Deref for Payload {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.bytes.get(self.start..).unwrap_or_default()
    }
}

impl From<Blob> for Payload {
    fn from(bytes: Blob) -> Self {
        Self { bytes, start: 0 }
    }
}

impl Eq for Payload {}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&Blob::from(&**self), f)
    }
}

/// Defines each header by its type byte and its fields. The fields are encoded in the listed order.
macro_rules! headers {
    ($($(#[$about:meta])* $kind:literal $name:ident { $($field:ident: $type:ty,)* })*) => {
        /// The fields of a frame between the sequence number and the payload.
        #[derive(Clone, Debug, Eq, PartialEq)]
        pub(super) enum Header {
            $($(#[$about])* $name { $($field: $type,)* },)*
        }

        pub(super) fn encode(sequence: u64, header: &Header, payload: &[u8]) -> Blob {
            let mut frame = Vec::with_capacity(INITIAL_CAPACITY + payload.len());
            match header {
                $(Header::$name { $($field,)* } => {
                    frame.extend_from_slice(&frame_header($kind));
                    encode_onto(&(sequence, $($field,)*), &mut frame);
                })*
            }
            frame.extend_from_slice(payload);
            Blob::from_vec(frame)
        }

        /// Decodes the part of a frame after the flags. Returns `None` if the type is unknown.
        fn decode_body(frame: &Blob, kind: u8, body: &[u8]) -> Option<Result<Frame, WireError>> {
            Some(match kind {
                $($kind => decode_with_limit::<(u64, $($type,)*), HEADER_BYTES_MAX>(body).map(
                    |((sequence, $($field,)*), used)| {
                        let start = frame.len() - body.len() + used;
                        let payload = Payload { bytes: frame.clone(), start };
                        Frame { sequence, header: Header::$name { $($field,)* }, payload }
                    },
                ),)*
                _ => return None,
            })
        }
    };
}

headers! {
    /// A call to a process. The fields `to` and `number` identify the process. The payload is the
    /// message.
    64 Call {
        to: MemberKey,
        key: CallKey,
        number: u64,
        remaining_ms: u64,
        when: AnswerWhen,
        path: Vec<(MemberKey, u64)>,
        trace: Option<TraceContext>,
    }
    /// The answer to a call. The payload is the reply of the process.
    65 Reply { key: CallKey, result: Result<(), CallFailure>, }
    /// A message that needs no answer. The payload is the message.
    66 Send { to: MemberKey, number: u64, }
    /// A message to a group's processes on the receiving node, up to the one with the number
    /// `newest`. The payload is the message.
    67 Publish { to: MemberKey, scope: Scope, group: Name, newest: u64, }
    /// A request to report when a process ends. The fields `to` and `number` identify the process.
    68 Monitor { to: MemberKey, key: CallKey, number: u64, }
    /// The answer to a `Monitor` frame. Reports that the monitored process has ended.
    69 Ended { key: CallKey, reason: EndReason, }
    /// The caller has canceled a call or monitor.
    70 Forget { key: CallKey, }
    /// Several messages that need no answer. The payload is a [`Bundle`](super::bundle::Bundle).
    71 Bundle { to: MemberKey, }
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Frame {
    pub(super) sequence: u64,
    pub(super) header: Header,
    pub(super) payload: Payload,
}

/// Decodes `frame`. Returns `None` if the type is unknown and the flags mark the frame as optional.
pub(super) fn decode(frame: &Blob) -> Result<Option<Frame>, WireError> {
    let decoded = decode_frame_with(frame, |kind, _flags, body| decode_body(frame, kind, body))?;
    let Some(frame) = decoded else { return Ok(None) };
    let has_payload = match &frame.header {
        Header::Call { path, .. } if PATH_MAX < path.len() => return Err(WireError::Malformed),
        Header::Call { .. }
        | Header::Send { .. }
        | Header::Publish { .. }
        | Header::Bundle { .. } => true,
        Header::Reply { result, .. } => result.is_ok(),
        Header::Monitor { .. } | Header::Ended { .. } | Header::Forget { .. } => false,
    };
    if !has_payload && !frame.payload.is_empty() {
        return Err(WireError::TrailingBytes { bytes: frame.payload.len() });
    }
    Ok(Some(frame))
}

/// Cuts `text` to at most [`TEXT_BYTES_MAX`] bytes.
pub(crate) fn shorten(text: &mut String) {
    let ends = 0..=text.len().min(TEXT_BYTES_MAX);
    let end = ends.rev().find(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn call(path: Vec<(MemberKey, u64)>) -> Header {
        let to = MemberKey(u64::MAX);
        let key = CallKey(u64::MAX);
        let when = AnswerWhen::Delivered;
        let trace = Some(TraceContext { trace_id: [255; 16], span_id: [255; 8], flags: 1 });
        Header::Call { to, key, number: u64::MAX, remaining_ms: u64::MAX, when, path, trace }
    }

    /// The longest headers fit into a frame, even if payloads, names and texts have maximum size.
    #[test]
    fn longest_headers_fit_into_a_frame() {
        let mut text = "ä".repeat(PAYLOAD_BYTES_MAX);
        shorten(&mut text);
        assert_eq!(text.len(), TEXT_BYTES_MAX);
        let key = CallKey(u64::MAX);
        let other_kind = CallFailure::OtherKind { kind: text.clone(), expected: text.clone() };
        let group = Name::new([b'x'; 512]).unwrap();
        let message = vec![7_u8; PAYLOAD_BYTES_MAX];
        let message: &[u8] = &message;
        let none: &[u8] = &[];
        let frames = [
            (call(vec![(MemberKey(u64::MAX), u64::MAX); PATH_MAX]), message),
            (
                Header::Publish {
                    to: MemberKey(1),
                    scope: Scope::named("s"),
                    group,
                    newest: u64::MAX,
                },
                message,
            ),
            (Header::Reply { key, result: Ok(()) }, message),
            (Header::Reply { key, result: Err(other_kind) }, none),
            (Header::Ended { key, reason: EndReason::Failed(text) }, none),
        ];
        for (header, payload) in frames {
            let frame = encode(u64::MAX, &header, payload);
            let decoded = decode(&frame).unwrap().unwrap();
            assert_eq!((decoded.sequence, &decoded.header), (u64::MAX, &header));
            assert!(*decoded.payload == *payload, "the payload of {header:?} changed");
        }
    }

    #[test]
    fn malformed_frames_are_rejected() {
        let longer = encode(1, &call(vec![(MemberKey(1), 1); PATH_MAX + 1]), &[]);
        assert_eq!(decode(&longer), Err(WireError::Malformed));
        let ended = encode(1, &Header::Ended { key: CallKey(1), reason: EndReason::Stopped }, &[9]);
        assert_eq!(decode(&ended), Err(WireError::TrailingBytes { bytes: 1 }));
        let text = "x".repeat(HEADER_BYTES_MAX);
        let reason = EndReason::Failed(text);
        let ended = encode(1, &Header::Ended { key: CallKey(1), reason }, &[]);
        assert_eq!(decode(&ended), Err(WireError::Malformed));
        assert_eq!(decode(&Blob::from([99_u8, 0, 1])), Err(WireError::UnknownType { kind: 99 }));
        assert_eq!(decode(&Blob::from([99_u8, 1, 1])), Ok(None));
    }

    #[test]
    fn texts_are_cut_between_characters() {
        let long = [1_024, 1_025].map(|length| ("x".repeat(length), 1_024));
        let odd = alloc::format!("x{}", "ä".repeat(600));
        for (text, length) in long.into_iter().chain([("ä".repeat(9), 18), (odd, 1_023)]) {
            let mut short = text.clone();
            shorten(&mut short);
            assert_eq!((short.len(), text.starts_with(&short)), (length, true));
        }
    }
}
