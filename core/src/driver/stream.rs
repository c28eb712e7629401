//! Carries records over the byte stream of one connection, and notices if that stream is damaged.
//!
//! A record has a length of 4 bytes, a checksum of 8 bytes, a type of 1 byte, and a body. The seed
//! of the checksum is the position of the record plus a random number of the receiver. So a record
//! is valid only at its own place in its own connection. The first record carries that number, and
//! has the seed 0. The checksum detects mistakes, and is no defence against an attacker.
//!
//! A frame travels in fragments, one in each record. The receiver acknowledges them, and the sender
//! keeps within a window, as in HTTP/2 (RFC 9113, section 5.2). Further fragments wait here, where
//! control frames overtake them. So a long message on a slow link does not hold up the heartbeats.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use crate::types::limits::FRAME_BYTES_MAX;
use crate::types::{Blob, hash64_seeded};
use crate::wire::message::Lane;

const HEADER_BYTES: usize = 13;
const BODY_BYTES_MAX: usize = 16 << 10;
/// No further fragment leaves while so many bytes are unacknowledged.
const WINDOW_BYTES: usize = 256 << 10;
/// The number of bytes that one acknowledgement stands for.
const ACK_BYTES: usize = WINDOW_BYTES / 4;

// The types of records. The last fragment of a frame has a type of its own.
const HANDSHAKE: u8 = 0;
const ACK: u8 = 1;
const CONTROL: u8 = 2;
const CONTROL_END: u8 = 3;
const BULK: u8 = 4;
const BULK_END: u8 = 5;

/// What a stream has received.
#[derive(Debug, Eq, PartialEq)]
pub(super) enum Record {
    Handshake(Blob),
    Frame(Blob),
}

/// The received bytes are not those that a driver has sent on this connection.
#[derive(Debug, Eq, PartialEq)]
pub(super) struct Damaged;

/// Both directions of one connection.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// The bytes that have arrived. Those before `consumed` are handled.
    incoming: Vec<u8>,
    consumed: usize,
    /// The seed of the next incoming record; `None` before the greetings.
    incoming_seed: Option<u64>,
    /// The bytes of received fragments that this side has not acknowledged.
    unacknowledged: usize,

    /// The bytes that the shell must write next.
    outgoing: Vec<u8>,
    outgoing_seed: u64,
    /// The bytes of sent fragments that the peer has not acknowledged.
    in_flight: usize,

    control: Fragments,
    bulk: Fragments,
}

/// Splits and joins the frames of one lane.
#[derive(Debug, Default)]
struct Fragments {
    queue: VecDeque<Blob>,
    /// The size of the frames in `queue`.
    queued_bytes: usize,
    /// How much of the first frame in `queue` has left.
    sent: usize,
    /// The beginning of the frame that is arriving.
    received: Vec<u8>,
}

impl Fragments {
    fn push(&mut self, frame: Blob) {
        self.queued_bytes += frame.len();
        self.queue.push_back(frame);
    }

    /// Takes the next fragment, and returns its frame and its place in that frame.
    fn pop(&mut self) -> Option<(Blob, Range<usize>)> {
        let frame = self.queue.front()?.clone();
        let fragment = self.sent..frame.len().min(self.sent + BODY_BYTES_MAX);
        self.sent = fragment.end;
        if self.sent == frame.len() {
            self.queue.pop_front();
            self.queued_bytes -= frame.len();
            self.sent = 0;
        }
        Some((frame, fragment))
    }

    /// Returns the frame that `fragment` completes.
    fn join(&mut self, fragment: Blob, is_last: bool) -> Result<Option<Blob>, Damaged> {
        if is_last && self.received.is_empty() {
            return Ok(Some(fragment));
        }
        if FRAME_BYTES_MAX < self.received.len() + fragment.len() {
            return Err(Damaged);
        }
        self.received.extend_from_slice(&fragment);
        Ok(is_last.then(|| mem::take(&mut self.received).into()))
    }
}

impl Stream {
    /// Ties all further records to the random numbers from the two greetings.
    pub(super) fn set_nonces(&mut self, ours: u64, theirs: u64) {
        self.incoming_seed = Some(ours);
        self.outgoing_seed = theirs;
    }

    pub(super) fn send_handshake(&mut self, body: &[u8]) {
        self.write(HANDSHAKE, body);
    }

    pub(super) fn send_frame(&mut self, lane: Lane, frame: Blob) {
        self.fragments(lane).push(frame);
        self.fill_window();
    }

    /// Returns the size of the frames that wait for room in the window.
    pub(super) const fn queued_bytes(&self) -> usize {
        self.control.queued_bytes + self.bulk.queued_bytes
    }

    pub(super) const fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    pub(super) fn take_outgoing(&mut self) -> Vec<u8> {
        mem::take(&mut self.outgoing)
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.incoming.drain(..mem::take(&mut self.consumed));
        self.incoming.extend_from_slice(bytes);
    }

    /// Returns the next record, or `None` until it is complete.
    pub(super) fn next_record(&mut self) -> Result<Option<Record>, Damaged> {
        while let Some((kind, body)) = self.read()? {
            let lane = match kind {
                HANDSHAKE => return Ok(Some(Record::Handshake(body))),
                _ if self.incoming_seed.is_none() => return Err(Damaged),
                ACK => {
                    self.in_flight = self.in_flight.checked_sub(ACK_BYTES).ok_or(Damaged)?;
                    self.fill_window();
                    continue;
                }
                CONTROL | CONTROL_END => &mut self.control,
                BULK | BULK_END => &mut self.bulk,
                _ => return Err(Damaged),
            };
            let bytes = HEADER_BYTES + body.len();
            let frame = lane.join(body, matches!(kind, CONTROL_END | BULK_END))?;
            self.acknowledge(bytes);
            if let Some(frame) = frame {
                return Ok(Some(Record::Frame(frame)));
            }
        }
        Ok(None)
    }

    fn acknowledge(&mut self, bytes: usize) {
        self.unacknowledged += bytes;
        while ACK_BYTES <= self.unacknowledged {
            self.unacknowledged -= ACK_BYTES;
            self.write(ACK, &[]);
        }
    }

    fn fill_window(&mut self) {
        self.send_fragments(Lane::Control, CONTROL, CONTROL_END);
        self.send_fragments(Lane::Bulk, BULK, BULK_END);
    }

    fn send_fragments(&mut self, lane: Lane, kind: u8, last_kind: u8) {
        while self.in_flight < WINDOW_BYTES
            && let Some((frame, fragment)) = self.fragments(lane).pop()
        {
            self.in_flight += HEADER_BYTES + fragment.len();
            let is_last = fragment.end == frame.len();
            self.write(if is_last { last_kind } else { kind }, &frame[fragment]);
        }
    }

    const fn fragments(&mut self, lane: Lane) -> &mut Fragments {
        match lane {
            Lane::Control => &mut self.control,
            Lane::Bulk => &mut self.bulk,
        }
    }

    fn write(&mut self, kind: u8, body: &[u8]) {
        let length = u32::try_from(body.len()).expect("a body is short");
        self.outgoing.extend(length.to_le_bytes());
        self.outgoing.extend(checksum(self.outgoing_seed, kind, body).to_le_bytes());
        self.outgoing.push(kind);
        self.outgoing.extend_from_slice(body);
        self.outgoing_seed = self.outgoing_seed.wrapping_add(1);
    }

    /// Returns the type and the body of the next record.
    fn read(&mut self) -> Result<Option<(u8, Blob)>, Damaged> {
        let unread = &self.incoming[self.consumed..];
        let Some((length, rest)) = unread.split_first_chunk() else { return Ok(None) };
        let length = usize::try_from(u32::from_le_bytes(*length)).or(Err(Damaged))?;
        if BODY_BYTES_MAX < length {
            return Err(Damaged);
        }
        let Some((&[sum @ .., kind], rest)) = rest.split_first_chunk::<9>() else {
            return Ok(None);
        };
        let Some(body) = rest.get(..length) else { return Ok(None) };
        if u64::from_le_bytes(sum) != checksum(self.incoming_seed.unwrap_or(0), kind, body) {
            return Err(Damaged);
        }
        self.incoming_seed = self.incoming_seed.map(|seed| seed.wrapping_add(1));
        self.consumed += HEADER_BYTES + length;
        Ok(Some((kind, Blob::from(body))))
    }
}

fn checksum(seed: u64, kind: u8, body: &[u8]) -> u64 {
    hash64_seeded(body, seed) ^ u64::from(kind)
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use core::iter;

    use ordu_fixtures::golden::Samples;
    use proptest::collection::vec as list;
    use proptest::prelude::*;

    use super::*;

    fn pair() -> [Stream; 2] {
        [(1 << 40, 2 << 40), (2 << 40, 1 << 40)].map(|(ours, theirs)| {
            let mut stream = Stream::default();
            stream.set_nonces(ours, theirs);
            stream
        })
    }

    fn records(stream: &mut Stream, bytes: &[u8]) -> Vec<Record> {
        stream.receive(bytes);
        iter::from_fn(|| stream.next_record().ok()?).collect()
    }

    proptest! {
        /// Bytes arrive in pieces of any size, and one bit of them may be wrong.
        #[test]
        fn frames_arrive_unaltered_up_to_the_first_damage(
            frames in list(list(any::<u8>(), 0..40), 1..10),
            piece in 1..100_usize,
            wrong_bit in 0..4_000_usize,
        ) {
            let [mut sender, mut receiver] = pair();
            let mut bytes = Vec::new();
            let mut intact = Vec::new();
            for frame in frames.into_iter().map(Blob::from) {
                sender.send_frame(Lane::Bulk, frame.clone());
                bytes.extend(sender.take_outgoing());
                if bytes.len() <= wrong_bit / 8 {
                    intact.push(Record::Frame(frame));
                }
            }
            if let Some(byte) = bytes.get_mut(wrong_bit / 8) {
                *byte ^= 1 << (wrong_bit % 8);
            }
            let received = bytes.chunks(piece).flat_map(|piece| records(&mut receiver, piece));
            prop_assert_eq!(Vec::from_iter(received), intact);
        }
    }

    /// Passes bytes in both directions until none remain, and returns what the receiver reads.
    fn exchange([sender, receiver]: &mut [Stream; 2]) -> Result<Vec<Record>, Damaged> {
        let mut received = Vec::new();
        while sender.has_outgoing() {
            let bytes = sender.take_outgoing();
            assert!(bytes.len() < WINDOW_BYTES + HEADER_BYTES + BODY_BYTES_MAX);
            receiver.receive(&bytes);
            while let Some(record) = receiver.next_record()? {
                received.push(record);
            }
            assert_eq!(records(sender, &receiver.take_outgoing()), []);
        }
        Ok(received)
    }

    #[test]
    fn fragments_beyond_the_window_wait_and_control_frames_overtake_them() {
        let mut streams = pair();
        let long = Blob::from(Vec::from_iter((0..251).cycle().take(FRAME_BYTES_MAX)));
        streams[0].send_frame(Lane::Bulk, long.clone());
        streams[0].send_frame(Lane::Bulk, "bulk".into());
        streams[0].send_frame(Lane::Control, "control".into());
        let expected = ["control".into(), long, "bulk".into()].map(Record::Frame);
        assert!(exchange(&mut streams) == Ok(expected.into()));
        assert_eq!(streams[0].queued_bytes(), 0);
    }

    #[test]
    fn records_and_frames_beyond_their_limits_are_refused() {
        let mut stream = Stream::default();
        stream.receive(&(BODY_BYTES_MAX as u32 + 1).to_le_bytes());
        assert_eq!(stream.next_record(), Err(Damaged));

        let mut streams = pair();
        streams[0].send_frame(Lane::Bulk, vec![0; FRAME_BYTES_MAX + 1].into());
        assert!(exchange(&mut streams) == Err(Damaged));
    }

    #[test]
    fn golden_records_keep_their_bytes() {
        let mut samples = Samples::default();
        let mut stream = Stream::default();
        stream.send_handshake(b"xyz");
        samples.add("handshake", &stream.take_outgoing());

        stream.set_nonces(5, 7);
        for (name, lane) in [("control", Lane::Control), ("bulk", Lane::Bulk)] {
            stream.send_frame(lane, vec![9; BODY_BYTES_MAX + 1].into());
            let bytes = stream.take_outgoing();
            let (first, last) = bytes.split_at(HEADER_BYTES + BODY_BYTES_MAX);
            samples.add(&alloc::format!("{name}: header of a fragment"), &first[..HEADER_BYTES]);
            samples.add(&alloc::format!("{name}: last fragment"), last);
        }

        stream.acknowledge(ACK_BYTES);
        samples.add(&alloc::format!("{ACK_BYTES} bytes have arrived"), &stream.take_outgoing());
        samples.assert_golden("protocol-1/driver-records.txt");
    }
}
