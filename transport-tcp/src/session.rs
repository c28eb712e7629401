//! A session: the tasks that send and receive, and the events that they report.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use std::{io, mem};

use ordu_core::transport::TransportEvent;
use ordu_core::{Blob, NodeId};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::channel::{Channel, Proof};
use crate::handshake::SessionId;
use crate::net::Net;
use crate::outbox::{FRAME_COST_BYTES, Outbox};
use crate::records::{Packer, Unpacker};
use crate::shared::{Delivery, Shared};
use crate::signal::Signal;

/// The minimum space in the buffer for one read.
const READ_BYTES: usize = 16 << 10;
/// The size of each buffer of an idle session.
const IDLE_BUFFER_BYTES: usize = 16 << 10;
/// If the last write was this recent, other tasks run before the next one, because they probably
/// have more frames to send. One caller that waits for each reply writes less often.
const BUSY_PERIOD: Duration = Duration::from_micros(20);
/// How long the reader of a peer waits for a process that is falling behind, in which a fast
/// process handles dozens of messages. The messages to other processes wait too, so this is short.
const CATCH_UP_PERIOD: Duration = Duration::from_micros(20);
/// Maximum size of the frames from each peer that [`next`](ordu_core::transport::Transport::next)
/// has not returned yet, in bytes. At this limit, the transport stops reading from the peer.
const INBOUND_BYTES_MAX: usize = 4 << 20;

/// The state of a session that its tasks and the transport share.
pub(crate) struct Session {
    pub(crate) peer: NodeId,
    pub(crate) id: SessionId,
    pub(crate) proof: Proof,
    pub(crate) outbox: Outbox,
    /// Raising this signal ends the session.
    pub(crate) end: Signal,
}

/// A connection after a successful handshake.
pub(crate) struct EstablishedConnection<S> {
    pub(crate) stream: S,
    pub(crate) channel: Box<dyn Channel>,
    /// Bytes that arrived after the handshake.
    pub(crate) arrived: Vec<u8>,
    /// Bytes of the handshake that are not sent yet.
    pub(crate) unsent: Vec<u8>,
}

impl Session {
    pub(crate) fn new(peer: NodeId, id: SessionId, proof: Proof) -> Self {
        Self { peer, id, proof, outbox: Outbox::new(), end: Signal::new() }
    }

    /// Starts the tasks of the session. The caller must have added the session to the table. The
    /// permit `running` is released when the session has ended.
    pub(crate) fn start<N: Net>(
        self: Arc<Self>,
        shared: Arc<Shared<N>>,
        connection: EstablishedConnection<N::Stream>,
        running: OwnedSemaphorePermit,
    ) {
        let EstablishedConnection { stream, channel, arrived, unsent } = connection;
        let (reader, writer) = N::split(stream);
        let channel: Arc<dyn Channel> = Arc::from(channel);
        let net = Arc::clone(&shared.net);
        net.spawn(Box::pin({
            let (shared, session, channel) =
                (Arc::clone(&shared), Arc::clone(&self), Arc::clone(&channel));
            async move {
                let write = Writer { shared, channel, stream: writer }.run(&session.outbox, unsent);
                tokio::select! {
                    biased;
                    () = session.end.raised() => (),
                    written = write => if let Err(error) = written {
                        tracing::debug!(peer = %session.peer, %error, "cannot write");
                        session.end.raise();
                    },
                }
            }
        }));
        net.spawn(Box::pin(async move {
            self.report(&shared, Reader { channel, stream: reader, input: arrived }).await;
            drop(running);
        }));
    }

    /// Reports the start, the frames and the end of the session. Waits until all earlier sessions
    /// with the peer have reported their end.
    async fn report<N: Net, S: AsyncRead + Unpin>(
        self: &Arc<Self>,
        shared: &Shared<N>,
        reader: Reader<S>,
    ) {
        let report_lock = shared.report_lock(&self.peer);
        let order = tokio::select! {
            biased;
            () = self.end.raised() => None,
            order = report_lock.lock() => Some(order),
        };
        let connected = order.is_some()
            && tokio::select! {
                biased;
                () = self.end.raised() => false,
                is_reported = shared.report(Delivery::Connected(Arc::clone(self))) => is_reported,
            };
        if connected {
            let ended = tokio::select! {
                biased;
                () = self.end.raised() => Ok(()),
                ended = reader.run(shared, self) => ended,
            };
            tracing::debug!(peer = %self.peer, ?ended, "session ended");
        }

        // Remove the session from the table before its end is reported, because the caller can dial
        // again immediately after the report.
        shared.end(self);
        self.outbox.close();
        if connected {
            tokio::select! {
                biased;
                _ = shared.report(Delivery::Disconnected(Arc::clone(self))) => (),
                () = shared.closed.raised() => (),
            }
        }
        drop(order);
        shared.remove_report_lock(&self.peer, report_lock);
    }
}

struct Writer<N: Net, S> {
    shared: Arc<Shared<N>>,
    channel: Arc<dyn Channel>,
    stream: S,
}

impl<N: Net, S: AsyncWrite + Unpin> Writer<N, S> {
    /// Sends `unsent`, and then the frames of `outbox`. Sends one record at a time, so that a
    /// control frame waits for at most one record of bulk frames. Returns when the outbox is
    /// finished and empty.
    async fn run(mut self, outbox: &Outbox, unsent: Vec<u8>) -> io::Result<()> {
        let mut packer = Packer::new();
        let mut out = unsent;
        let mut written_at = None;
        self.write(&out).await?;
        loop {
            out.clear();
            // Read this flag before the queues, so that all frames that were pushed before
            // `Outbox::finish` are sent.
            let finishing = outbox.is_finishing();
            if packer.pack(|lane| outbox.pop(lane), &*self.channel, &mut out) {
                self.write(&out).await?;
                written_at = Some(self.shared.net.now());
            } else if finishing {
                packer.pack_last_record(&*self.channel, &mut out);
                self.write(&out).await?;
                return self.stream.shutdown().await;
            } else {
                packer.shrink(IDLE_BUFFER_BYTES);
                out.shrink_to(IDLE_BUFFER_BYTES);
                outbox.wait_for_change().await;
                let now = self.shared.net.now();
                if written_at.is_some_and(|at| now.since(at) < BUSY_PERIOD) {
                    give_way().await;
                }
            }
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let limit = self.shared.limits.write_stall;
        let mut rest = bytes;
        while !rest.is_empty() {
            let written = self.shared.io_with_timeout(limit, self.stream.write(rest)).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            rest = &rest[written..];
        }
        self.shared.io_with_timeout(limit, self.stream.flush()).await
    }
}

struct Reader<S> {
    channel: Arc<dyn Channel>,
    stream: S,
    input: Vec<u8>,
}

impl<S: AsyncRead + Unpin> Reader<S> {
    /// Delivers received frames until the session ends. Fails if the connection breaks, or if the
    /// peer sends an invalid record.
    async fn run<N: Net>(mut self, shared: &Shared<N>, session: &Session) -> io::Result<()> {
        let mut unpacker = Unpacker::new();
        let budget = Arc::new(Semaphore::new(INBOUND_BYTES_MAX));
        loop {
            let mut used = 0;
            let missing = loop {
                let input = &self.input[used..];
                let record = match Unpacker::record_bytes(input) {
                    Ok(bytes) => &input[..bytes],
                    Err(bytes) => break bytes - input.len(),
                };
                let unpacked = unpacker.unpack(record, &*self.channel).map_err(io::Error::other)?;
                used += record.len();
                for frame in unpacked.frames {
                    if !deliver(shared, session, &budget, frame).await {
                        return Ok(());
                    }
                }
                if unpacked.finished {
                    return Ok(());
                }
            };
            self.input.drain(..used);
            self.input.reserve(missing.max(READ_BYTES));
            let start = self.input.len();
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.channel.decrypt_stream(&mut self.input, start).map_err(io::Error::other)?;
            if missing < READ_BYTES && self.input.len() < READ_BYTES {
                self.input.shrink_to(2 * IDLE_BUFFER_BYTES);
                unpacker.shrink(IDLE_BUFFER_BYTES);
            }
        }
    }
}

/// Delivers `frame`. Returns `false` if the session must end.
///
/// If the frame goes to the event queue, waits until the peer's budget of undelivered bytes has
/// room. During this wait, the transport reads nothing from the peer.
async fn deliver<N: Net>(
    shared: &Shared<N>,
    session: &Session,
    budget: &Arc<Semaphore>,
    frame: Blob,
) -> bool {
    let peer = session.peer.clone();
    if let Some(receive) = shared.receiver.get() {
        // Many small frames can arrive at once. Let the receiving tasks run in between.
        if receive(TransportEvent::Frame { peer, frame }) {
            let began = shared.net.now();
            while shared.net.now().since(began) < CATCH_UP_PERIOD {
                give_way().await;
            }
        } else {
            tokio::task::coop::consume_budget().await;
        }
        return !session.end.is_raised();
    }
    let cost = u32::try_from(frame.len() + FRAME_COST_BYTES)
        .expect("the length of a frame fits into 32 bits");
    let room = Arc::clone(budget).acquire_many_owned(cost).await;
    let room = room.expect("the semaphore is never closed");
    shared.report(Delivery::Frame { peer, frame, room }).await
}

/// Lets the tasks run that are already scheduled. Unlike after `yield_now`, any thread of the
/// runtime can continue the caller, so the caller does not wait for a task that blocks this thread.
async fn give_way() {
    let mut gave_way = false;
    poll_fn(|context| {
        if mem::replace(&mut gave_way, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
