//! A session: in each direction one QUIC stream for each lane, with a length before each frame.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::transport::{Lane, SendError, TransportEvent};
use ordu_core::{Blob, NodeId};
use quinn::Connection;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio::{select, try_join};
use tokio_util::sync::CancellationToken;

/// The maximum size of the queued frames of one lane.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// What a queued frame costs in addition to its length, so that empty frames are limited too.
const FRAME_COST_BYTES: usize = 64;

/// An entry of the event queue.
pub(crate) enum Delivery {
    Connected(Session),
    Disconnected(NodeId),
    Other(TransportEvent),
}

/// A frame, and the room that it occupies in its queue.
type Queued = (Blob, OwnedSemaphorePermit);

/// The sending end of a queue. The semaphore limits the channel in bytes.
struct Queue {
    frames: mpsc::UnboundedSender<Queued>,
    room: Arc<Semaphore>,
}

impl Queue {
    fn new() -> (Self, mpsc::UnboundedReceiver<Queued>) {
        let (frames, receiver) = mpsc::unbounded_channel();
        (Self { frames, room: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)) }, receiver)
    }
}

/// The handle through which the node uses a session.
pub(crate) struct Session {
    pub(crate) peer: NodeId,
    pub(crate) end: CancellationToken,
    control: Queue,
    bulk: Queue,
}

impl Session {
    pub(crate) fn send(&self, lane: Lane, frame: Blob) -> Result<(), SendError> {
        let queue = match lane {
            Lane::Control => &self.control,
            Lane::Bulk => &self.bulk,
        };
        let peer = || self.peer.clone();
        let cost = u32::try_from(frame.len() + FRAME_COST_BYTES).expect("frames are limited");
        let room = Arc::clone(&queue.room).try_acquire_many_owned(cost);
        let room = room.map_err(|_| SendError::QueueFull { peer: peer() })?;
        queue.frames.send((frame, room)).map_err(|_| SendError::NoSession { peer: peer() })
    }
}

/// The task that carries the frames of a session, and reports its events.
pub(crate) struct SessionTask {
    pub(crate) peer: NodeId,
    pub(crate) connection: Connection,
    pub(crate) events: mpsc::Sender<Delivery>,
    /// Ends the session at once.
    pub(crate) end: CancellationToken,
    /// Ends the session when the peer has read all queued frames, or after `drain_timeout`.
    pub(crate) closing: CancellationToken,
    pub(crate) drain_timeout: Duration,
}

impl SessionTask {
    /// Runs the session. Its events follow those of the `previous` session with the peer.
    pub(crate) async fn run(self, previous: Option<JoinHandle<()>>) {
        if let Some(previous) = previous {
            let _ = previous.await;
        }
        let (control, control_frames) = Queue::new();
        let (bulk, bulk_frames) = Queue::new();
        let session = Session { peer: self.peer.clone(), end: self.end.clone(), control, bulk };
        let _ = self.events.send(Delivery::Connected(session)).await;

        let write = async {
            try_join!(self.write_lane(control_frames, 1), self.write_lane(bulk_frames, 0))?;
            // Closing the connection would discard data in flight, so the reader closes it.
            pending::<io::Result<()>>().await
        };
        select! {
            _ = write => (),
            _ = async { try_join!(self.read_lane(), self.read_lane()) } => (),
            _ = self.connection.closed() => (),
            () = self.end.cancelled() => (),
            () = async { self.closing.cancelled().await; sleep(self.drain_timeout).await } => (),
        }
        self.end.cancel();
        self.connection.close(0_u8.into(), b"");
        let _ = self.events.send(Delivery::Disconnected(self.peer)).await;
    }

    /// Sends the frames of one lane. quinn sends the stream with the higher `priority` first.
    async fn write_lane(
        &self,
        mut frames: mpsc::UnboundedReceiver<Queued>,
        priority: i32,
    ) -> io::Result<()> {
        let mut stream = self.connection.open_uni().await?;
        stream.set_priority(priority)?;
        loop {
            let next = select! {
                next = frames.recv() => next,
                () = self.closing.cancelled() => frames.try_recv().ok(),
            };
            let Some((frame, _room)) = next else { return Ok(stream.finish()?) };
            write_frame(&mut stream, &frame).await?;
        }
    }

    /// Reports the frames of one stream, until the peer finishes it.
    async fn read_lane(&self) -> io::Result<()> {
        let mut stream = BufReader::new(self.connection.accept_uni().await?);
        while !stream.fill_buf().await?.is_empty() {
            let frame = Blob::from(read_frame(&mut stream, FRAME_BYTES_MAX).await?);
            let event = TransportEvent::Frame { peer: self.peer.clone(), frame };
            let _ = self.events.send(Delivery::Other(event)).await;
        }
        Ok(())
    }
}

pub(crate) async fn write_frame(
    stream: &mut (impl AsyncWrite + Unpin),
    frame: &[u8],
) -> io::Result<()> {
    stream.write_u32(u32::try_from(frame.len()).expect("frames are limited")).await?;
    stream.write_all(frame).await
}

/// Reads a frame. Checks its length before it allocates memory.
pub(crate) async fn read_frame(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<Vec<u8>> {
    let bytes = stream.read_u32().await? as usize;
    if bytes > bytes_max {
        return Err(io::Error::other(format!("a frame of {bytes} bytes exceeds {bytes_max}")));
    }
    let mut frame = vec![0; bytes];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}
