//! A fuzz target that packs frames into records, and unpacks valid, altered and arbitrary records.

use alloc::collections::VecDeque;
use alloc::vec;

use super::*;
use crate::connection::crypto::channel::Proof;
use crate::connection::fuzz_input::Bytes;
use crate::types::hash64;

/// A channel without a checksum, which lets altered records reach the parser.
pub(super) struct Unchecked;

impl Channel for Unchecked {
    fn proof(&self) -> Proof {
        Proof::None
    }
}

/// The result of unpacking a stream of records.
#[derive(Debug, Default, Eq, PartialEq)]
pub struct FrameRun {
    pub(crate) frames: Vec<Blob>,
    /// Whether the last record of the session arrived.
    pub(crate) finished: bool,
    /// Why the receiver rejected the stream, if it did.
    pub(crate) error: Option<RecordError>,
}

/// Unpacks a stream of records. `bytes` determine the frames in the stream, or are the stream
/// itself.
///
/// Frames must arrive unaltered, and in order within each lane. The result must not depend on how
/// the stream is split into reads. The receiver may allocate about twice the received bytes, and
/// never stores more than the maximum size of a frame. Received frames can be packed and unpacked
/// again.
///
/// Only one in `long_of` runs contains long frames, because long frames are slow. A hash of `bytes`
/// chooses these runs.
///
/// # Panics
///
/// Panics if one of these properties does not hold, or if `long_of` is 0.
pub fn frame(bytes: &[u8], long_of: u64) -> FrameRun {
    assert!(long_of > 0, "`long_of` is not 0");
    let is_long = hash64(bytes).is_multiple_of(long_of);
    let mut bytes = Bytes(bytes);
    let (stream, sent) = match bytes.byte() {
        0..=127 => packed_records(&mut bytes, is_long),
        128..=191 => altered_records(&mut bytes, is_long),
        192..=223 => arbitrary_records(&mut bytes),
        224..=255 => (Vec::from(core::mem::take(&mut bytes.0)), None),
    };
    let whole = read(&stream, |left| left);
    let cut = read(&stream, |left| match bytes.next() {
        Some(size) => (1 + usize::from(size) * left / 512).min(left),
        None => left,
    });
    assert_eq!(cut, whole, "the result does not depend on how the stream is split");
    if let Some(sent) = sent {
        sent.check(&whole);
    }
    if whole.error.is_none() || whole.frames.len() < FRAMES_MAX {
        check_round_trip(&whole);
    }
    whole
}

/// If an invalid stream has this many frames or more, its frames are not packed again.
const FRAMES_MAX: usize = 32;

/// The frames that are not packed yet, by lane.
#[derive(Default)]
struct QueuedFrames([VecDeque<Blob>; 2]);

impl QueuedFrames {
    fn push(&mut self, lane: Lane, frame: Blob) {
        self.0[place(lane)].push_back(frame);
    }

    fn pack(&mut self, packer: &mut Packer, out: &mut Vec<u8>) -> bool {
        packer.pack(|lane| self.0[place(lane)].pop_front(), &Unchecked, out)
    }
}

fn place(lane: Lane) -> usize {
    usize::from(lane == Lane::Bulk)
}

/// The frames that were sent, by lane.
#[derive(Default)]
struct SentFrames([Vec<Blob>; 2]);

impl SentFrames {
    /// Checks that exactly the sent frames arrived, unless a frame exceeds the limit.
    fn check(&self, read: &FrameRun) {
        let lengths = self.0.iter().flatten().map(|frame| frame.len());
        if lengths.max().is_some_and(|longest| FRAME_BYTES_MAX < longest) {
            assert_eq!(read.error, Some(RecordError::FrameTooLong), "a frame is too long");
            return;
        }
        assert_eq!(read.error, None, "packed frames are valid");
        assert!(read.finished, "the last record arrives");
        let mut arrived = self.0.each_ref().map(|frames| frames.iter().peekable());
        for frame in &read.frames {
            // Received frames do not contain their lane. Each received frame must be the next frame
            // of one of the lanes.
            let [control, bulk] = &mut arrived;
            let next = control.next_if_eq(&frame).or_else(|| bulk.next_if_eq(&frame));
            assert!(next.is_some(), "frames of a lane arrive unaltered and in order");
        }
        assert_eq!(arrived.map(Iterator::count), [0, 0], "every frame arrives");
    }
}

/// Packs frames while further frames are queued. Returns the stream and its frames.
fn packed_records(bytes: &mut Bytes<'_>, is_long: bool) -> (Vec<u8>, Option<SentFrames>) {
    let mut packer = Packer::new();
    let mut stream = Vec::new();
    let mut waiting = QueuedFrames::default();
    let mut sent = SentFrames::default();
    for number in 0..bytes.byte() % 16 {
        let how = bytes.byte();
        let lane = if how & 1 == 0 { Lane::Control } else { Lane::Bulk };
        // Only bulk frames may be empty, so that no two frames of different lanes are equal.
        let length_min = 1 - place(lane);
        let frame = arbitrary_frame(bytes, number, length_min, is_long);
        sent.0[place(lane)].push(frame.clone());
        waiting.push(lane, frame);
        if how & 6 == 0 {
            waiting.pack(&mut packer, &mut stream);
        }
    }
    while waiting.pack(&mut packer, &mut stream) {}
    packer.pack_notice(Notice::Finished, &Unchecked, &mut stream);
    (stream, Some(sent))
}

/// Returns a frame that is short, about as long as a record, or about as long as the limit.
///
/// The frame starts with `number`, so that all non-empty frames of a run differ.
fn arbitrary_frame(bytes: &mut Bytes<'_>, number: u8, length_min: usize, is_long: bool) -> Blob {
    let length = match bytes.byte() {
        short if !is_long => usize::from(short).max(length_min),
        short @ 0..=239 => usize::from(short).max(length_min),
        about_a_record @ 240..=254 => {
            PLAIN_BYTES_MAX - PIECE_HEADER_BYTES - 7 + usize::from(about_a_record - 240)
        }
        255 => FRAME_BYTES_MAX - 1 + usize::from(bytes.byte() % 3),
    };
    let mut frame = vec![number; length];
    let said = bytes.take(length.saturating_sub(1).min(8));
    if let Some(rest) = frame.get_mut(1..=said.len()) {
        rest.copy_from_slice(said);
    }
    Blob::from(frame)
}

fn altered_records(bytes: &mut Bytes<'_>, is_long: bool) -> (Vec<u8>, Option<SentFrames>) {
    let changes = bytes.byte() % 4;
    let (mut stream, _) = packed_records(bytes, is_long);
    for _ in 0..changes {
        let place = usize::from(u16::from_be_bytes([bytes.byte(), bytes.byte()])) % stream.len();
        stream[place] ^= bytes.byte();
    }
    (stream, None)
}

/// Returns records with correct length prefixes and arbitrary pieces.
fn arbitrary_records(bytes: &mut Bytes<'_>) -> (Vec<u8>, Option<SentFrames>) {
    let mut stream = Vec::new();
    while !bytes.0.is_empty() && stream.len() < 1 << 12 {
        let pieces = bytes.byte() % 4;
        let mut plain = Vec::new();
        for _ in 0..pieces {
            let flags = bytes.byte() % 8;
            let length = bytes.byte();
            let piece = bytes.take(usize::from(length % 16));
            let claim = if length < 240 { piece.len() as u16 } else { u16::from(bytes.byte()) };
            plain.push(flags);
            plain.extend_from_slice(&claim.to_be_bytes());
            plain.extend_from_slice(piece);
        }
        stream.extend_from_slice(&(plain.len() as u16).to_be_bytes());
        stream.extend_from_slice(&plain);
    }
    (stream, None)
}

/// Unpacks `stream` as a session does. `cut` receives the number of remaining bytes, and returns
/// the size of the next read.
fn read(stream: &[u8], mut cut: impl FnMut(usize) -> usize) -> FrameRun {
    let mut unpacker = Unpacker::new();
    let mut read = FrameRun::default();
    let mut done = 0;
    let mut came = 0;
    while came < stream.len() {
        came += cut(stream.len() - came);
        loop {
            let record = match Unpacker::record_bytes(&stream[done..came]) {
                Ok(length) => &stream[done..done + length],
                Err(least) => {
                    assert!(came - done < least, "an incomplete record requires more bytes");
                    assert!(least <= LENGTH_BYTES + usize::from(u16::MAX), "a record is limited");
                    break;
                }
            };
            done += record.len();
            match unpacker.unpack(record, &Unchecked) {
                Ok(unpacked) => {
                    read.frames.extend(unpacked.frames);
                    read.finished |= unpacked.notice == Some(Notice::Finished);
                }
                Err(error) => {
                    read.error = Some(error);
                    return read;
                }
            }
            unpacker.check(done);
        }
    }
    read
}

impl Unpacker {
    /// Checks the memory use after `bytes` bytes of records.
    fn check(&self, bytes: usize) {
        for partial in [&self.control, &self.bulk] {
            assert!(partial.len() <= FRAME_BYTES_MAX, "a frame is within the limit");
        }
        let kept = self.control.capacity() + self.bulk.capacity();
        assert!(kept <= 2 * bytes + 64, "{kept} bytes are allocated for {bytes}");
        assert!(self.plain.capacity() <= 2 * bytes.min(1 << 16), "the buffer exceeds two records");
    }
}

/// Checks that the frames that arrived can be packed and unpacked again.
fn check_round_trip(read: &FrameRun) {
    let mut waiting = QueuedFrames::default();
    for frame in &read.frames {
        assert!(frame.len() <= FRAME_BYTES_MAX, "no frame exceeds the limit");
        waiting.push(Lane::Bulk, frame.clone());
    }
    let mut packer = Packer::new();
    let mut stream = Vec::new();
    while waiting.pack(&mut packer, &mut stream) {}
    let again = self::read(&stream, |left| left);
    assert_eq!(again.frames, read.frames, "received frames can be sent again");
}
