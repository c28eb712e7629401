//! Decodes bytes from a peer as a message and as a greeting.

use ordu_core::internal::message::Envelope;
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::wire::{Greeting, WireError, decode, decode_frame, encode, encode_frame};

/// The outcome for one input.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MessageRun {
    /// A message; contains the number of its kind.
    Read(u8),
    /// A message of an unknown kind that the receiver may skip.
    Skipped,
    /// An invalid message.
    Refused,
}

/// Decodes `bytes` as a frame and as a greeting, as a transport does with bytes from a peer.
///
/// A decoded value is encoded and decoded again. Its encoding is the shortest one and is unique: if
/// it is as long as `bytes`, it equals them, except for the flags, some of which have no meaning.
/// Truncated frames and trailing bytes are refused with the matching error.
///
/// # Panics
///
/// Panics if any of that does not hold.
pub fn message(bytes: &[u8]) -> MessageRun {
    if let Ok(greeting) = decode::<Greeting>(bytes) {
        assert_eq!(decode(&encode(&greeting)).as_ref(), Ok(&greeting), "decoding changed it");
        assert!(greeting.agree(&greeting).is_err(), "a node accepted a session with itself");
    }
    match decode_frame(bytes) {
        Ok(Some(envelope)) => {
            check_read(bytes, envelope);
            MessageRun::Read(bytes[0])
        }
        Ok(None) => {
            assert!(!is_known(bytes[0]) && bytes[1] & 1 == 1, "this kind must not be skipped");
            MessageRun::Skipped
        }
        Err(error) => {
            check_refused(bytes, &error);
            MessageRun::Refused
        }
    }
}

/// Length of the header before the body: the kind and the flags.
const HEADER_BYTES: usize = 2;

const fn is_known(kind: u8) -> bool {
    matches!(kind, 0..=13 | 15 | 16 | 18..=26)
}

fn check_read(bytes: &[u8], envelope: Envelope) {
    assert!(is_known(bytes[0]), "unknown message kind");
    let frame = encode_frame(&envelope);
    assert_eq!(bytes[0], frame[0], "the message and its frame have different kinds");
    assert!(frame.len() <= bytes.len(), "the encoding is longer than the input");
    if frame.len() == bytes.len() {
        let bodies = (&frame[HEADER_BYTES..], &bytes[HEADER_BYTES..]);
        assert_eq!(bodies.0, bodies.1, "one message has two shortest encodings");
    }
    assert_eq!(decode_frame(&frame), Ok(Some(envelope)), "an encoded value changed after decoding");

    for end in [0, HEADER_BYTES, frame.len() / 2, frame.len() - 1] {
        let part = decode_frame(&frame[..end]);
        assert!(part.is_err(), "the first {end} bytes of a frame were accepted");
    }
    if frame.len() < FRAME_BYTES_MAX {
        let longer = [&frame, [0].as_slice()].concat();
        let trailing = Err(WireError::TrailingBytes { bytes: 1 });
        assert_eq!(decode_frame(&longer), trailing, "a trailing byte was not refused");
    }
}

fn check_refused(bytes: &[u8], error: &WireError) {
    let body_bytes = bytes.len().saturating_sub(HEADER_BYTES);
    let fits = match *error {
        WireError::Truncated { bytes: given } => given == bytes.len() && given < HEADER_BYTES,
        WireError::TooLong { bytes: given, max } => {
            given == bytes.len() && max == FRAME_BYTES_MAX && max < given
        }
        WireError::UnknownType { kind } => bytes[0] == kind && !is_known(kind) && bytes[1] & 1 == 0,
        WireError::Malformed => is_known(bytes[0]),
        WireError::TrailingBytes { bytes: extra } => {
            is_known(bytes[0]) && 0 < extra && extra < body_bytes
        }
        ref error => panic!("unexpected error {error:?}"),
    };
    assert!(fits, "{} bytes were refused with the wrong error: {error}", bytes.len());
}
