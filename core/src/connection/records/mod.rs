//! The format of the records that a session sends after its handshake.
//!
//! ```text
//! record   length (2) │ encrypted pieces
//! piece    flags (1) │ length (2) │ bytes of a frame
//! ```
//!
//! A frame is split into one or more pieces. The flags of a piece contain its lane, and whether it
//! is the last piece of its frame. In every record, control frames come first, even if a bulk frame
//! is only partly sent. The lanes and the lengths of frames are encrypted. The length of a record
//! is not encrypted, but a record with a wrong length cannot be decrypted. The last piece of a
//! record can be a [`Notice`] instead.

use alloc::vec::Vec;

use crate::api::transport::Lane;
use crate::connection::crypto::channel::{Channel, ChannelError, OVERHEAD_MAX};
use crate::types::Blob;
use crate::types::limits::FRAME_BYTES_MAX;

/// The nonce of the first record. The handshake uses lower nonces.
pub const FIRST_RECORD_NONCE: u64 = 1;

/// The size of the length prefix of a record.
const LENGTH_BYTES: usize = 2;
/// The size of the flags and the length prefix of a piece.
const PIECE_HEADER_BYTES: usize = 3;
/// The maximum size of a record before encryption.
pub(crate) const PLAIN_BYTES_MAX: usize = u16::MAX as usize - OVERHEAD_MAX;

const FLAG_BULK: u8 = 1;
const FLAG_LAST: u8 = 2;

/// A signal about the connection itself.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Notice {
    /// This is the last record of the session.
    Finished,
    /// The sender needs the second connection.
    NeedsSecond,
    /// All further messages of the sender use the second connection.
    Switched,
    /// The sender has read another quarter of the window.
    Ack,
    /// The sender has written this many bytes to the second connection so far.
    Written(u64),
}

impl Notice {
    /// Appends its piece to `plain`.
    fn encode(self, plain: &mut Vec<u8>) {
        let (flags, bytes): (u8, &[u8]) = match self {
            Self::Finished => (4, &[]),
            Self::NeedsSecond => (8, &[]),
            Self::Switched => (16, &[]),
            Self::Ack => (32, &[]),
            Self::Written(count) => (64, &count.to_be_bytes()),
        };
        plain.extend_from_slice(&[flags, 0, bytes.len() as u8]);
        plain.extend_from_slice(bytes);
    }

    fn decode(flags: u8, bytes: &[u8]) -> Option<Self> {
        match (flags, bytes) {
            (4, []) => Some(Self::Finished),
            (8, []) => Some(Self::NeedsSecond),
            (16, []) => Some(Self::Switched),
            (32, []) => Some(Self::Ack),
            (64, _) => Some(Self::Written(u64::from_be_bytes(bytes.try_into().ok()?))),
            _ => None,
        }
    }
}

pub(crate) struct Packer {
    nonce: u64,
    control: Option<PartialFrame>,
    bulk: Option<PartialFrame>,
    is_bulk_paused: bool,
    plain: Vec<u8>,
}

/// A frame that is only partly sent.
struct PartialFrame {
    frame: Blob,
    sent: usize,
}

impl Packer {
    pub(crate) fn new() -> Self {
        Self {
            nonce: FIRST_RECORD_NONCE,
            control: None,
            bulk: None,
            is_bulk_paused: false,
            plain: Vec::new(),
        }
    }

    /// Appends one record to `out`. `next` returns the next frame of a lane. Returns `false` if
    /// there is no frame to send.
    pub(crate) fn pack(
        &mut self,
        mut next: impl FnMut(Lane) -> Option<Blob>,
        channel: &dyn Channel,
        out: &mut Vec<u8>,
    ) -> bool {
        self.plain.clear();
        Self::fill(&mut self.plain, &mut self.control, Lane::Control, &mut next);
        if !self.is_bulk_paused {
            Self::fill(&mut self.plain, &mut self.bulk, Lane::Bulk, &mut next);
        }
        if self.plain.is_empty() {
            return false;
        }
        self.seal(channel, out);
        true
    }

    /// Returns the size of the last record without encryption.
    pub(crate) fn last_record_bytes(&self) -> usize {
        self.plain.len()
    }

    pub(crate) fn pause_bulk(&mut self, is_paused: bool) {
        self.is_bulk_paused = is_paused;
    }

    /// Returns the size of the frames that are only partly sent.
    pub(crate) fn partial_bytes(&self) -> usize {
        self.control.iter().chain(&self.bulk).map(|partial| partial.frame.len()).sum()
    }

    /// Appends a record that contains only `notice`.
    pub(crate) fn pack_notice(&mut self, notice: Notice, channel: &dyn Channel, out: &mut Vec<u8>) {
        self.plain.clear();
        notice.encode(&mut self.plain);
        self.seal(channel, out);
    }

    /// Shrinks the buffer to `bytes`, because a burst of frames can have enlarged the buffer.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        self.plain.clear();
        self.plain.shrink_to(bytes);
    }

    fn fill(
        plain: &mut Vec<u8>,
        rest: &mut Option<PartialFrame>,
        lane: Lane,
        next: &mut impl FnMut(Lane) -> Option<Blob>,
    ) {
        // Every piece contains at least one byte, unless its frame is empty.
        while plain.len() + PIECE_HEADER_BYTES < PLAIN_BYTES_MAX {
            let partial = rest.take();
            let partial = partial.or_else(|| Some(PartialFrame { frame: next(lane)?, sent: 0 }));
            let Some(PartialFrame { frame, sent }) = partial else { return };
            let room = PLAIN_BYTES_MAX - plain.len() - PIECE_HEADER_BYTES;
            let length = room.min(frame.len() - sent);
            let last = sent + length == frame.len();
            let bulk = if lane == Lane::Bulk { FLAG_BULK } else { 0 };
            plain.push(bulk | if last { FLAG_LAST } else { 0 });
            plain.extend_from_slice(&(length as u16).to_be_bytes());
            plain.extend_from_slice(&frame[sent..sent + length]);
            if !last {
                *rest = Some(PartialFrame { frame, sent: sent + length });
            }
        }
        assert!(plain.len() <= PLAIN_BYTES_MAX, "the record is within the limit");
    }

    fn seal(&mut self, channel: &dyn Channel, out: &mut Vec<u8>) {
        let length = self.plain.len() + channel.overhead();
        let length = u16::try_from(length).expect("a record's length fits into two bytes");
        let start = out.len();
        out.extend_from_slice(&length.to_be_bytes());
        channel.seal(self.nonce, &self.plain, out);
        channel.encrypt_stream(out, start);
        self.nonce = self.nonce.checked_add(1).expect("no connection has 2^64 records");
    }
}

pub(crate) struct Unpacker {
    nonce: u64,
    control: Vec<u8>,
    bulk: Vec<u8>,
    plain: Vec<u8>,
}

#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct Unpacked {
    /// The frames that this record completes, in order.
    pub(crate) frames: Vec<Blob>,
    pub(crate) notice: Option<Notice>,
}

impl Unpacker {
    pub(crate) fn new() -> Self {
        let control = Vec::new();
        let bulk = Vec::new();
        let plain = Vec::new();
        Self { nonce: FIRST_RECORD_NONCE, control, bulk, plain }
    }

    /// Returns the length of the record at the start of `input`. If the record is incomplete,
    /// returns the required length of `input` as an error.
    pub(crate) fn record_bytes(input: &[u8]) -> Result<usize, usize> {
        let Some((length, _)) = input.split_first_chunk::<LENGTH_BYTES>() else {
            return Err(LENGTH_BYTES);
        };
        let bytes = LENGTH_BYTES + usize::from(u16::from_be_bytes(*length));
        if input.len() < bytes { Err(bytes) } else { Ok(bytes) }
    }

    /// Returns the size of the last record without encryption.
    pub(crate) fn last_record_bytes(&self) -> usize {
        self.plain.len()
    }

    /// Unpacks one complete `record`, including the length before it. The record must have passed
    /// [`Channel::decrypt_stream`].
    ///
    /// # Errors
    ///
    /// Fails if the record was altered, repeated or reordered, if it is malformed, or if a frame
    /// exceeds the limit. The caller must then end the session.
    pub(crate) fn unpack(
        &mut self,
        record: &[u8],
        channel: &dyn Channel,
    ) -> Result<Unpacked, RecordError> {
        debug_assert_eq!(Self::record_bytes(record), Ok(record.len()), "the record is complete");
        channel
            .open(self.nonce, &record[LENGTH_BYTES..], &mut self.plain)
            .map_err(|_| RecordError::DecryptionFailed)?;
        self.nonce = self.nonce.checked_add(1).expect("no connection has 2^64 records");

        let mut unpacked = Unpacked::default();
        let mut rest = self.plain.as_slice();
        if rest.is_empty() {
            return Err(RecordError::Malformed);
        }
        while !rest.is_empty() {
            let (&[flags, high, low], after) =
                rest.split_first_chunk().ok_or(RecordError::Malformed)?;
            let length = usize::from(u16::from_be_bytes([high, low]));
            let (bytes, after) = after.split_at_checked(length).ok_or(RecordError::Malformed)?;
            rest = after;
            if rest.is_empty() {
                unpacked.notice = Notice::decode(flags, bytes);
                if unpacked.notice.is_some() {
                    break;
                }
            }
            let partial = match flags & !FLAG_LAST {
                0 => &mut self.control,
                FLAG_BULK => &mut self.bulk,
                _ => return Err(RecordError::Malformed),
            };
            let last = flags & FLAG_LAST != 0;
            if bytes.is_empty() && !(last && partial.is_empty()) {
                return Err(RecordError::Malformed);
            }
            if partial.len() + bytes.len() > FRAME_BYTES_MAX {
                return Err(RecordError::FrameTooLong);
            }
            match (last, partial.is_empty()) {
                (true, true) => unpacked.frames.push(Blob::from(bytes)),
                (true, false) => {
                    partial.extend_from_slice(bytes);
                    unpacked.frames.push(Blob::from_vec(core::mem::take(partial)));
                }
                (false, _) => partial.extend_from_slice(bytes),
            }
        }
        Ok(unpacked)
    }

    /// Shrinks the buffer to `bytes`, because a burst of frames can have enlarged the buffer.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        self.plain.clear();
        self.plain.shrink_to(bytes);
    }
}

#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RecordError {
    /// The record was altered, repeated or reordered, or an earlier record was lost.
    #[error("cannot decrypt a record")]
    DecryptionFailed,
    #[error("a record is malformed")]
    Malformed,
    #[error("a frame is longer than {FRAME_BYTES_MAX} bytes")]
    FrameTooLong,
    #[error(transparent)]
    Channel(#[from] ChannelError),
}

#[cfg(all(feature = "secret", any(test, fuzzing)))]
pub(crate) mod fuzz;
#[cfg(test)]
mod tests;
