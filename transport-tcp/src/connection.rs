//! The tasks that write to one connection of a session, and read from it.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use std::{io, mem};

use ordu_core::internal::connection::{FRAME_COST_BYTES, Handshake, Notice, Reader, Writer};
use ordu_core::transport::{BoxFuture, Lane};
use ordu_core::{Blob, Time};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::task::coop;

use crate::net::{Net, within};
use crate::progress::Progress;
use crate::session::{MessageRole, Session};
use crate::shared::{Delivery, Shared};
use crate::writer_queue::WriterQueue;

/// A heuristic for batching writes: a writer that is woken this soon after its last write yields
/// first, because other tasks probably have more frames to queue.
///
/// A single caller that waits for each reply writes less often than this, and so is not delayed.
const BUSY_PERIOD: Duration = Duration::from_micros(20);
/// How long a reader pauses when a receiving process is falling behind.
///
/// A fast process handles dozens of messages in this time. The pause is short because it also
/// delays the peer's messages to all other processes.
const CATCH_UP_PERIOD: Duration = Duration::from_micros(20);
/// How many frames consume one unit of tokio's cooperative budget.
///
/// Tokio makes a task yield after 128 units. One reader feeds all processes, so on a busy runtime
/// it needs a longer time slice than each of them.
const FRAMES_PER_BUDGET: usize = 16;
/// Maximum size of the frames from each peer that [`next`](ordu_core::transport::Transport::next)
/// has not returned yet, in bytes. At this limit, the transport stops reading from the peer.
const INBOUND_BYTES_MAX: usize = 4 << 20;

/// Spawns the writer for one of a session's two connections, and returns the future that reads from
/// it. The session ends when either connection does.
pub(crate) fn carry<N: Net>(
    session: &Arc<Session>,
    shared: &Arc<Shared<N>>,
    stream: N::Stream,
    mut handshake: Handshake,
    is_second: bool,
) -> BoxFuture<()> {
    let unsent = handshake.take_output();
    let (reader, writer) = handshake.into_stream();
    let shared = Arc::clone(shared);
    let session = Arc::clone(session);
    let connection = Arc::new(Connection { shared, session, is_second });
    let (incoming, outgoing) = N::split(stream);
    let own = Arc::clone(&connection);
    connection.net().spawn(Box::pin(async move {
        if let Some(Err(error)) = own.session.end.cancels(own.write(outgoing, writer, unsent)).await
        {
            tracing::debug!(peer = %own.session.peer, is_second, error = error.to_string(), "cannot write");
            own.session.end.raise();
        }
    }));
    Box::pin(async move {
        let Session { peer, end, .. } = &*connection.session;
        let read = async {
            tokio::select! {
                biased;
                ended = connection.read(incoming, reader) => ended,
                error = connection.stalled(), if is_second => Err(error),
            }
        };
        let ended = end.cancels(read).await;
        tracing::debug!(%peer, is_second, ?ended, "session ended");
        end.raise();
    })
}

/// What the two tasks of a connection share.
struct Connection<N: Net> {
    shared: Arc<Shared<N>>,
    session: Arc<Session>,
    is_second: bool,
}

impl<N: Net> Connection<N> {
    fn net(&self) -> &N {
        if self.is_second { self.shared.second_net() } else { &self.shared.net }
    }

    fn writer_queue(&self) -> &WriterQueue {
        if self.is_second { &self.session.second.writer_queue } else { &self.session.writer_queue }
    }

    /// Returns `None` for the first connection, which the heartbeats watch.
    fn progress(&self) -> Option<&Progress> {
        self.is_second.then_some(&self.session.second.progress)
    }

    /// Completes when the second connection has stalled.
    async fn stalled(&self) -> io::Error {
        let Session { peer, second, writer_queue, .. } = &*self.session;
        second.progress.stalled(self.net(), self.shared.limits.read_stall, writer_queue).await;
        tracing::warn!(%peer, "the message connection has stalled; replacing the session");
        self.shared.suspend_second(peer);
        io::ErrorKind::TimedOut.into()
    }

    /// Sends `out`, and then the frames of the writer queue. Sends one record at a time, so that a
    /// control frame waits for at most one record of bulk frames. Returns when the queue is
    /// finished and empty.
    async fn write(
        &self,
        mut stream: impl AsyncWrite + Unpin,
        mut writer: Writer,
        mut out: Vec<u8>,
    ) -> io::Result<()> {
        let session = &self.session;
        let writer_queue = self.writer_queue();
        let mut written_at = None;
        let messages = &session.second.writer_queue;
        let mut turns = [writer_queue, messages];
        self.send(&mut stream, &out).await?;
        loop {
            out.clear();
            // Take the notice before the frames, so that all frames that were pushed before
            // `Notice::Finished` are sent.
            let (notice, acks) = writer_queue.take_notices();
            writer.handle_acks(acks, &mut out);
            if let Some(notice @ (Notice::NeedsSecond | Notice::Written(_))) = notice {
                writer.write_notice(notice, &mut out);
            }
            let role =
                if self.is_second { MessageRole::Leave } else { session.second.role_of_first() };
            let next = |lane| match role {
                MessageRole::Carry => pop_in_turns(&mut turns, lane),
                MessageRole::Switch if lane == Lane::Bulk => None,
                MessageRole::Switch | MessageRole::Leave => writer_queue.pop(lane),
            };
            if writer.write_frames(next, &mut out) || !out.is_empty() {
                self.send(&mut stream, &out).await?;
                written_at = Some(self.net().now());
            } else if writer.is_blocked() {
                writer_queue.wait_for_change().await;
            } else if role == MessageRole::Switch {
                writer.write_notice(Notice::Switched, &mut out);
                self.send(&mut stream, &out).await?;
                session.second.has_switched.raise();
            } else if notice == Some(Notice::Finished) {
                writer.write_notice(Notice::Finished, &mut out);
                self.send(&mut stream, &out).await?;
                return stream.shutdown().await;
            } else {
                writer.shrink(&mut out);
                tokio::select! {
                    biased;
                    () = writer_queue.wait_for_change() => (),
                    () = messages.wait_for_change(), if role == MessageRole::Carry => (),
                }
                let now = self.net().now();
                if written_at.is_some_and(|at| now.since(at) < BUSY_PERIOD) {
                    give_way().await;
                }
            }
        }
    }

    async fn send(&self, stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
        let net = self.net();
        let limit = self.shared.limits.write_stall;
        let stalled = io::ErrorKind::TimedOut;
        let mut rest = bytes;
        while !rest.is_empty() {
            let written = within(net, limit, stream.write(rest)).await.ok_or(stalled)??;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            self.progress().inspect(|progress| progress.add_written(written));
            rest = &rest[written..];
        }
        within(net, limit, stream.flush()).await.ok_or(stalled)?
    }

    /// Delivers received frames until the session ends. Fails if the connection breaks, or if the
    /// peer sends an invalid record.
    async fn read(&self, mut stream: impl AsyncRead + Unpin, mut reader: Reader) -> io::Result<()> {
        let budget = Arc::new(Semaphore::new(INBOUND_BYTES_MAX));
        let mut is_confirmed = self.is_second;
        let mut catch_up = CatchUp::default();
        loop {
            while let Some(record) = reader.next_record().map_err(io::Error::other)? {
                if !mem::replace(&mut is_confirmed, true) {
                    self.shared.state().endpoint.confirm(&self.session.identity_of_peer());
                }
                for (index, frame) in record.frames.into_iter().enumerate() {
                    if self.is_second && index % FRAMES_PER_BUDGET == 0 {
                        coop::consume_budget().await;
                    }
                    if !self.deliver(&budget, &mut catch_up, frame).await {
                        return Ok(());
                    }
                }
                if !record.acks.is_empty() {
                    self.writer_queue().post_acks(record.acks);
                }
                match record.notice {
                    Some(Notice::Finished) => return Ok(()),
                    Some(Notice::NeedsSecond) => self.session.second.request(),
                    Some(Notice::Switched) => self.handle_switch().await?,
                    Some(Notice::Written(bytes)) => self.session.second.progress.expect(bytes),
                    Some(Notice::Ack) | None => (),
                }
            }
            self.progress().inspect(|progress| progress.begin_read());
            let bytes = stream.read_buf(reader.buffer()).await?;
            self.progress().inspect(|progress| progress.end_read(bytes));
            if bytes == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    async fn handle_switch(&self) -> io::Result<()> {
        if !self.session.second.proof.initialized() {
            return Err(io::Error::other("the peer has switched without a second connection"));
        }
        self.session.switch();
        self.shared.report(Delivery::Switched(Arc::clone(&self.session))).await;
        Ok(())
    }

    /// Delivers `frame`. Returns `false` if the session must end.
    ///
    /// If the frame goes to the event queue, waits until the connection's budget of undelivered
    /// bytes has room. During this wait, the transport reads nothing from the connection.
    async fn deliver(&self, budget: &Arc<Semaphore>, catch_up: &mut CatchUp, frame: Blob) -> bool {
        let Self { shared, session, .. } = self;
        let turn = if self.is_second {
            Some(coop::unconstrained(session.second.turn()).await)
        } else {
            None
        };
        if session.end.is_raised() {
            return false;
        }
        if let Some(messages) = shared.messages.get().filter(|_| self.is_second) {
            if (messages.receive)(&session.peer, &frame) {
                drop(turn);
                catch_up.pause(|| self.net().now()).await;
            }
            return true;
        }
        let cost = u32::try_from(frame.len() + FRAME_COST_BYTES)
            .expect("the length of a frame fits into 32 bits");
        let room = Arc::clone(budget).acquire_many_owned(cost).await;
        let room = room.expect("the semaphore is never closed");
        shared.report(Delivery::Frame { peer: session.peer.clone(), frame, room }).await
    }
}

/// Pauses a reader for [`CATCH_UP_PERIOD`] per frame on average.
///
/// On a busy runtime, even a single yield takes milliseconds. Yielding after every frame would let
/// one flooded process stall the whole connection, including consensus traffic. So any excess is
/// credited against later pauses: a yield that takes 2 ms, for example, covers 100 frames.
#[derive(Default)]
struct CatchUp {
    /// How much longer than intended the earlier pauses have taken.
    excess: Duration,
}

impl CatchUp {
    /// Caps the credit from one yield, so that a long stall does not disable pauses for later
    /// bursts.
    const EXCESS_MAX: Duration = Duration::from_millis(40);

    async fn pause(&mut self, now: impl Fn() -> Time) {
        while self.excess < CATCH_UP_PERIOD {
            let began = now();
            give_way().await;
            self.excess += now().since(began).min(Self::EXCESS_MAX);
        }
        self.excess -= CATCH_UP_PERIOD;
    }
}

/// Takes the next frame of `lane`, alternating between the two queues (round robin).
fn pop_in_turns(turns: &mut [&WriterQueue; 2], lane: Lane) -> Option<Blob> {
    let Some(frame) = turns[0].pop(lane) else { return turns[1].pop(lane) };
    turns.reverse();
    Some(frame)
}

/// Yields to the tasks that are already scheduled. Unlike with `yield_now`, any worker thread can
/// resume the caller, so it is not stuck behind a task that blocks this thread.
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn pauses_keep_their_average_however_busy_the_runtime_is() {
        for round in [Duration::from_micros(1), Duration::from_millis(5)] {
            let now = Cell::new(Time::ZERO);
            let mut catch_up = CatchUp::default();
            for _ in 0..1_000 {
                let mut pause = pin!(catch_up.pause(|| now.get()));
                while pause.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                    now.set(now.get() + round);
                }
            }
            assert_eq!(now.get().since(Time::ZERO), 1_000 * CATCH_UP_PERIOD);
        }
    }
}
