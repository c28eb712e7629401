//! One side of an in-memory session, with the frames that its peer has sent.

use std::collections::VecDeque;

use ordu_core::limits::CONTROL_BYTES_MAX;
use ordu_core::transport::{Lane, TransportEvent};
use ordu_core::{Blob, NodeId, Time};

/// Limit of queued bulk frames, in bytes.
const BULK_BYTES_MAX: usize = 8 << 20;
/// The cost of a queued frame in addition to its length. Even an empty frame has this cost, so the
/// number of queued frames is limited.
const FRAME_COST_BYTES: usize = 64;

/// A session, as one of its nodes sees it.
pub(crate) struct Session {
    /// The id of the session, which is the same on both sides.
    pub(crate) id: u64,
    pub(crate) peer: NodeId,
    /// The id of the peer's transport.
    pub(crate) peer_transport: u64,
    /// Whether the node has received `Connected`.
    pub(crate) is_reported: bool,
    /// Whether the session has ended. The node still receives the queued frames, and then
    /// `Disconnected`.
    pub(crate) has_ended: bool,
    control: Queue,
    bulk: Queue,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<(Time, Blob)>,
    bytes: usize,
}

impl Session {
    pub(crate) fn new(id: u64, peer: NodeId, peer_transport: u64) -> Self {
        let control = Queue::default();
        let bulk = Queue::default();
        Self { id, peer, peer_transport, is_reported: false, has_ended: false, control, bulk }
    }

    /// Queues a frame of the peer, which arrives at `due`. Returns `false` if the queue is full.
    pub(crate) fn push(&mut self, lane: Lane, frame: Blob, due: Time) -> bool {
        match lane {
            Lane::Control => self.control.push(frame, due, CONTROL_BYTES_MAX),
            Lane::Bulk => self.bulk.push(frame, due, BULK_BYTES_MAX),
        }
    }

    /// Ends the session. Drops the queued frames, unless `keeps_frames` is set.
    pub(crate) fn end(&mut self, keeps_frames: bool) {
        self.has_ended = true;
        if !keeps_frames {
            self.control = Queue::default();
            self.bulk = Queue::default();
        }
    }

    /// Returns when the next event is due; `None` if there is none.
    pub(crate) fn next_due(&self) -> Option<Time> {
        if !self.is_reported {
            return Some(Time::ZERO);
        }
        let frames = [&self.control, &self.bulk].map(|queue| queue.frames.front());
        let due = frames.into_iter().flatten().map(|&(due, _)| due).min();
        due.or(self.has_ended.then_some(Time::ZERO))
    }

    /// Returns the next event, which must be due at `now`. Control frames arrive first.
    pub(crate) fn next_event(&mut self, now: Time) -> TransportEvent {
        let peer = self.peer.clone();
        if !self.is_reported {
            self.is_reported = true;
            return TransportEvent::Connected { peer };
        }
        match self.control.pop(now).or_else(|| self.bulk.pop(now)) {
            Some(frame) => TransportEvent::Frame { peer, frame },
            None => TransportEvent::Disconnected { peer },
        }
    }
}

impl Queue {
    fn push(&mut self, frame: Blob, due: Time, bytes_max: usize) -> bool {
        let cost = frame.len() + FRAME_COST_BYTES;
        if self.bytes + cost > bytes_max && !self.frames.is_empty() {
            return false;
        }
        // Keep the order of frames even if the delay of the link becomes shorter.
        let due = self.frames.back().map_or(due, |&(last, _)| last.max(due));
        self.bytes += cost;
        self.frames.push_back((due, frame));
        true
    }

    fn pop(&mut self, now: Time) -> Option<Blob> {
        self.frames.front().filter(|&&(due, _)| due <= now)?;
        let (_, frame) = self.frames.pop_front()?;
        self.bytes -= frame.len() + FRAME_COST_BYTES;
        Some(frame)
    }
}
