//! The frames that wait to be sent to one peer.

use alloc::collections::VecDeque;

use crate::types::Blob;
use crate::types::limits::CONTROL_BYTES_MAX;
use crate::wire::message::Lane;

/// The cost of a queued frame in addition to its length. Even an empty frame has this cost, so the
/// number of queued frames is limited.
pub const FRAME_COST_BYTES: usize = 64;

/// One bounded queue for each lane. An empty lane accepts a frame of any size.
#[derive(Debug)]
pub struct SendQueue([LaneQueue; 2]);

#[derive(Debug)]
struct LaneQueue {
    frames: VecDeque<Blob>,
    /// The total cost of `frames`.
    bytes: usize,
    bytes_max: usize,
}

impl SendQueue {
    /// The limit of the bulk lane for senders that wait when it is full.
    pub const BULK_BYTES: usize = 8 << 20;

    pub(crate) fn new(bulk_bytes_max: usize) -> Self {
        let lane = |bytes_max| LaneQueue { frames: VecDeque::new(), bytes: 0, bytes_max };
        Self([lane(CONTROL_BYTES_MAX), lane(bulk_bytes_max)])
    }

    /// Returns `false` if the lane is full.
    #[must_use]
    #[inline]
    pub fn push(&mut self, lane: Lane, frame: Blob) -> bool {
        let queue = &mut self.0[lane as usize];
        let bytes = queue.bytes + frame.len() + FRAME_COST_BYTES;
        if queue.bytes_max < bytes && !queue.frames.is_empty() {
            return false;
        }
        queue.bytes = bytes;
        queue.frames.push_back(frame);
        true
    }

    #[inline]
    pub fn peek(&self, lane: Lane) -> Option<&Blob> {
        self.0[lane as usize].frames.front()
    }

    #[inline]
    pub fn pop(&mut self, lane: Lane) -> Option<Blob> {
        let queue = &mut self.0[lane as usize];
        let frame = queue.frames.pop_front()?;
        queue.bytes -= frame.len() + FRAME_COST_BYTES;
        if queue.frames.is_empty() {
            assert!(queue.bytes == 0, "an empty queue has no cost");
            queue.frames.shrink_to(64);
        }
        Some(frame)
    }

    /// Returns the total cost of the frames in both lanes.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|queue| queue.bytes).sum()
    }
}

impl Default for SendQueue {
    fn default() -> Self {
        Self::new(Self::BULK_BYTES)
    }
}
