//! The two directions of a connection after its handshake, with flow control.
//!
//! The sender stays within a window, and the receiver acknowledges each quarter of it, much as in
//! HTTP/2 (RFC 9113, section 5.2). Further frames wait in the sender's queue, where control frames
//! overtake them. So the buffers between the two ends, such as the channels of a shell or the queue
//! of a relaying member, need no bound and no priorities of their own.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};

use crate::connection::crypto::channel::Channel;
use crate::connection::records::{Notice, PLAIN_BYTES_MAX, Packer, RecordError, Unpacker};
use crate::types::Blob;
use crate::wire::message::Lane;

/// How far control frames may exceed the window, so that a busy node still sends heartbeats before
/// it has read its acknowledgements. The last bulk record can overshoot into half of this reserve.
const CONTROL_RESERVE_BYTES: usize = 2 * PLAIN_BYTES_MAX;

/// The minimum space for one read, and the size of each buffer of an idle connection.
const BUFFER_BYTES: usize = 16 << 10;

/// The connection parameters that a node proposes in the handshake. The stricter proposal wins.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize, Deserialize)]
pub struct Terms {
    window_bytes: u32,
    /// Whether the session may open a second connection for the messages to processes.
    pub allows_second: bool,
}

impl Terms {
    /// For a node that reads and writes its sockets itself. TCP already limits the bytes in flight,
    /// so the window is chosen large enough to have no effect.
    pub const SOCKET: Self = Self { window_bytes: 1 << 30, allows_second: true };

    /// For a connection that passes through unbounded buffers.
    pub(crate) const BUFFERED: Self = Self { window_bytes: 256 << 10, allows_second: false };

    pub(crate) fn agree(self, theirs: Self) -> Self {
        let smaller = self.window_bytes.min(theirs.window_bytes);
        Self {
            window_bytes: smaller.max(Self::BUFFERED.window_bytes),
            allows_second: self.allows_second && theirs.allows_second,
        }
    }

    const fn ack_bytes(self) -> usize {
        self.window_bytes as usize / 4
    }
}

/// The acknowledgements received and owed, which a [`Reader`] passes to its [`Writer`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Acks {
    received: usize,
    due: usize,
}

impl Acks {
    pub fn is_empty(self) -> bool {
        self == Self::default()
    }

    pub fn append(&mut self, later: Self) {
        self.received = self.received.saturating_add(later.received);
        self.due = self.due.saturating_add(later.due);
    }
}

/// The content of a received record.
#[derive(Debug)]
pub struct Record {
    /// The frames that this record completes, in order.
    pub frames: Vec<Blob>,
    pub notice: Option<Notice>,
    /// Pass these to [`Writer::handle_acks`] once the frames are delivered.
    pub acks: Acks,
}

/// `arrived` has the decrypted bytes that came with the last message of the handshake.
pub(crate) fn open(channel: Arc<dyn Channel>, terms: Terms, arrived: Vec<u8>) -> (Reader, Writer) {
    let reader = Reader {
        channel: Arc::clone(&channel),
        terms,
        unpacker: Unpacker::new(),
        consumed: 0,
        decrypted: arrived.len(),
        input: arrived,
        unacknowledged: 0,
    };
    (reader, Writer { channel, terms, packer: Packer::new(), in_flight: 0 })
}

/// Turns received bytes into frames.
pub struct Reader {
    channel: Arc<dyn Channel>,
    terms: Terms,
    unpacker: Unpacker,
    input: Vec<u8>,
    /// The end of the returned records in `input`.
    consumed: usize,
    /// The end of the bytes in `input` that have passed [`Channel::decrypt_stream`].
    decrypted: usize,
    unacknowledged: usize,
}

impl Reader {
    /// Returns the buffer to which the caller appends received bytes. It has spare capacity.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        let was_quiet = self.input.len() < BUFFER_BYTES;
        self.decrypted -= self.consumed;
        self.input.drain(..mem::take(&mut self.consumed));
        let (Ok(needed) | Err(needed)) = Unpacker::record_bytes(&self.input[..self.decrypted]);
        if was_quiet && needed < BUFFER_BYTES {
            self.input.shrink_to(2 * BUFFER_BYTES);
            self.unpacker.shrink(BUFFER_BYTES);
        }
        self.input.reserve(needed.saturating_sub(self.input.len()).max(BUFFER_BYTES));
        &mut self.input
    }

    /// Returns the next record, or `None` until it is complete.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not those that the peer has sent, or if the peer breaks the protocol.
    /// The caller must then close the connection.
    pub fn next_record(&mut self) -> Result<Option<Record>, RecordError> {
        if self.decrypted < self.input.len() {
            self.channel.decrypt_stream(&mut self.input, self.decrypted)?;
            self.decrypted = self.input.len();
        }
        let unread = &self.input[self.consumed..];
        let Ok(bytes) = Unpacker::record_bytes(unread) else { return Ok(None) };
        let unpacked = self.unpacker.unpack(&unread[..bytes], &*self.channel)?;
        self.consumed += bytes;

        if unpacked.notice.is_none() {
            self.unacknowledged += self.unpacker.last_record_bytes();
        }
        let acks = Acks {
            received: usize::from(unpacked.notice == Some(Notice::Ack)),
            due: self.unacknowledged / self.terms.ack_bytes(),
        };
        self.unacknowledged %= self.terms.ack_bytes();
        Ok(Some(Record { frames: unpacked.frames, notice: unpacked.notice, acks }))
    }
}

/// Turns frames into the bytes to send. Each method appends them to `out`.
pub struct Writer {
    channel: Arc<dyn Channel>,
    terms: Terms,
    packer: Packer,
    /// The bytes that the peer has not acknowledged.
    in_flight: usize,
}

impl Writer {
    pub fn handle_acks(&mut self, acks: Acks, out: &mut Vec<u8>) {
        let acknowledged = acks.received.saturating_mul(self.terms.ack_bytes());
        self.in_flight = self.in_flight.saturating_sub(acknowledged);
        for _ in 0..acks.due {
            self.write_notice(Notice::Ack, out);
        }
    }

    /// Writes one record with the frames that `next` returns. Returns `false` if there are none, or
    /// if they must wait for the window.
    pub fn write_frames(
        &mut self,
        next: impl FnMut(Lane) -> Option<Blob>,
        out: &mut Vec<u8>,
    ) -> bool {
        if self.terms.window_bytes as usize + CONTROL_RESERVE_BYTES <= self.in_flight {
            return false;
        }
        self.packer.pause_bulk(self.is_blocked());
        let has_written = self.packer.pack(next, &*self.channel, out);
        self.in_flight += self.packer.last_record_bytes();
        has_written
    }

    pub fn write_notice(&mut self, notice: Notice, out: &mut Vec<u8>) {
        self.packer.pack_notice(notice, &*self.channel, out);
    }

    /// Returns whether bulk frames must wait for an acknowledgement.
    pub fn is_blocked(&self) -> bool {
        self.terms.window_bytes as usize <= self.in_flight
    }

    /// Frees the memory that a burst of frames has needed, here and in `out`.
    pub fn shrink(&mut self, out: &mut Vec<u8>) {
        self.packer.shrink(BUFFER_BYTES);
        out.shrink_to(BUFFER_BYTES);
    }

    /// Returns the size of the frames that have left their queue, but are only partly written.
    pub(crate) fn partial_bytes(&self) -> usize {
        self.packer.partial_bytes()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use core::iter;

    use proptest::collection::vec as list;
    use proptest::prelude::*;

    use super::*;
    use crate::connection::crypto::channel::Plain;
    use crate::connection::queue::SendQueue;
    use crate::types::limits::FRAME_BYTES_MAX;

    /// One end of a connection.
    struct End {
        reader: Reader,
        writer: Writer,
        queue: SendQueue,
        out: Vec<u8>,
    }

    impl End {
        fn new() -> Self {
            let terms = Terms::SOCKET.agree(Terms::BUFFERED);
            let (reader, writer) = open(Arc::new(Plain::default()), terms, Vec::new());
            Self { reader, writer, queue: SendQueue::default(), out: Vec::new() }
        }

        fn write(&mut self) -> Vec<u8> {
            while self.writer.write_frames(|lane| self.queue.pop(lane), &mut self.out) {}
            mem::take(&mut self.out)
        }

        fn read(&mut self, bytes: &[u8]) -> Vec<Blob> {
            self.reader.buffer().extend_from_slice(bytes);
            let mut frames = Vec::new();
            for record in iter::from_fn(|| self.reader.next_record().ok()?) {
                self.writer.handle_acks(record.acks, &mut self.out);
                frames.extend(record.frames);
            }
            frames
        }
    }

    proptest! {
        /// Bytes arrive in pieces of any size, and one bit of them may be wrong.
        #[test]
        fn frames_arrive_unaltered_up_to_the_first_damage(
            frames in list(list(any::<u8>(), 0..40), 1..10),
            piece in 1..100_usize,
            wrong_bit in 0..4_000_usize,
        ) {
            let [mut sender, mut receiver] = [End::new(), End::new()];
            let mut bytes = Vec::new();
            let mut intact = Vec::new();
            for frame in frames.into_iter().map(Blob::from) {
                assert!(sender.queue.push(Lane::Bulk, frame.clone()));
                bytes.extend(sender.write());
                if bytes.len() <= wrong_bit / 8 {
                    intact.push(frame);
                }
            }
            if let Some(byte) = bytes.get_mut(wrong_bit / 8) {
                *byte ^= 1 << (wrong_bit % 8);
            }
            let received = bytes.chunks(piece).flat_map(|piece| receiver.read(piece));
            prop_assert_eq!(Vec::from_iter(received), intact);
        }
    }

    #[test]
    fn bulk_frames_beyond_the_window_wait_and_control_frames_overtake_them() {
        let [mut sender, mut receiver] = [End::new(), End::new()];
        let long = Blob::from(Vec::from_iter((0..251).cycle().take(FRAME_BYTES_MAX)));
        assert!(sender.queue.push(Lane::Bulk, long.clone()));
        assert!(sender.queue.push(Lane::Bulk, "bulk".into()));
        assert!(receiver.read(&sender.write()).is_empty());

        assert!(sender.queue.push(Lane::Control, "control".into()));
        assert_eq!(receiver.read(&sender.write()), ["control".into()]);

        let mut received = Vec::new();
        for _ in 0..12 {
            sender.read(&receiver.write());
            received.extend(receiver.read(&sender.write()));
        }
        assert!(received == [long, "bulk".into()]);
    }

    #[test]
    fn less_than_half_a_megabyte_is_on_its_way() {
        let mut sender = End::new();
        for lane in [Lane::Control, Lane::Bulk] {
            assert!(sender.queue.push(lane, vec![0; FRAME_BYTES_MAX].into()));
        }
        assert!(sender.write().len() < 500_000);
    }

    #[test]
    fn peer_cannot_close_the_window() {
        let closed = Terms { window_bytes: 0, allows_second: false };
        assert_eq!(Terms::SOCKET.agree(closed), Terms::BUFFERED);
    }
}
