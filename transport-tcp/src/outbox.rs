//! The frames that wait to be sent to one peer.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use ordu_core::Blob;
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::transport::Lane;
use tokio::sync::Notify;

/// Maximum size of the queued control frames for each peer, in bytes.
const CONTROL_BYTES_MAX: usize = FRAME_BYTES_MAX;
/// Maximum size of the queued bulk frames for each peer, in bytes.
const BULK_BYTES_MAX: usize = 8 << 20;

/// The cost of a queued frame in addition to its length. Even an empty frame has this cost, so the
/// number of queued frames is limited.
pub(crate) const FRAME_COST_BYTES: usize = 64;

/// The two bounded queues of a session: one for control frames, and one for bulk frames.
///
/// Invariant: `bytes` of a queue is the total cost of its frames. This cost exceeds the limit only
/// if the queue contains a single frame.
pub(crate) struct Outbox {
    lanes: Mutex<Lanes>,
    wake: Notify,
}

struct Lanes {
    control: Queue,
    bulk: Queue,
    /// Whether new frames are rejected. Queued frames are still sent.
    is_finishing: bool,
}

struct Queue {
    frames: VecDeque<Blob>,
    bytes: usize,
    bytes_max: usize,
}

/// The reason why a frame was not queued.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PushError {
    Full,
    /// The session has ended or is about to end.
    Closed,
}

impl Outbox {
    pub(crate) fn new() -> Self {
        Self { lanes: Mutex::new(Lanes::new(false)), wake: Notify::new() }
    }

    pub(crate) fn push(&self, lane: Lane, frame: Blob) -> Result<(), PushError> {
        let mut lanes = self.lock();
        if lanes.is_finishing {
            return Err(PushError::Closed);
        }
        let was_empty = lanes.queue(lane).frames.is_empty();
        lanes.queue(lane).push(frame)?;
        drop(lanes);
        if was_empty {
            self.wake.notify_one();
        }
        Ok(())
    }

    pub(crate) fn pop(&self, lane: Lane) -> Option<Blob> {
        self.lock().queue(lane).pop()
    }

    /// Rejects new frames. Queued frames are still sent.
    pub(crate) fn finish(&self) {
        self.lock().is_finishing = true;
        self.wake.notify_one();
    }

    /// Rejects new frames and drops queued frames.
    pub(crate) fn close(&self) {
        *self.lock() = Lanes::new(true);
    }

    /// Returns whether new frames are rejected.
    pub(crate) fn is_finishing(&self) -> bool {
        self.lock().is_finishing
    }

    /// Waits for a frame in an empty queue, or for [`Outbox::finish`]. Returns at once if that has
    /// happened since the last wait.
    pub(crate) async fn wait_for_change(&self) {
        self.wake.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, Lanes> {
        self.lanes.lock().expect("the lock is not poisoned")
    }
}

impl Lanes {
    fn new(is_finishing: bool) -> Self {
        let queue = |bytes_max| Queue { frames: VecDeque::new(), bytes: 0, bytes_max };
        Self { control: queue(CONTROL_BYTES_MAX), bulk: queue(BULK_BYTES_MAX), is_finishing }
    }

    fn queue(&mut self, lane: Lane) -> &mut Queue {
        match lane {
            Lane::Control => &mut self.control,
            Lane::Bulk => &mut self.bulk,
        }
    }
}

impl Queue {
    fn push(&mut self, frame: Blob) -> Result<(), PushError> {
        let cost = frame.len() + FRAME_COST_BYTES;
        if self.bytes + cost > self.bytes_max && !self.frames.is_empty() {
            return Err(PushError::Full);
        }
        self.bytes += cost;
        self.frames.push_back(frame);
        Ok(())
    }

    fn pop(&mut self) -> Option<Blob> {
        let frame = self.frames.pop_front()?;
        let cost = frame.len() + FRAME_COST_BYTES;
        assert!(cost <= self.bytes, "every queued frame was counted");
        self.bytes -= cost;
        if self.frames.is_empty() {
            assert!(self.bytes == 0, "an empty queue has no cost");
            self.frames.shrink_to(64);
        }
        Some(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_lane_does_not_block_the_other() {
        let outbox = Outbox::new();
        let frame = Blob::from(vec![0; FRAME_BYTES_MAX]);
        let fit = BULK_BYTES_MAX / (FRAME_BYTES_MAX + FRAME_COST_BYTES);
        for _ in 0..fit {
            assert_eq!(outbox.push(Lane::Bulk, frame.clone()), Ok(()));
        }
        assert_eq!(outbox.push(Lane::Bulk, frame.clone()), Err(PushError::Full));
        assert_eq!(outbox.push(Lane::Control, frame.clone()), Ok(()), "one frame always fits");
        assert_eq!(outbox.push(Lane::Control, Blob::from("heartbeat")), Err(PushError::Full));

        assert_eq!(outbox.pop(Lane::Bulk), Some(frame.clone()));
        assert_eq!(outbox.push(Lane::Bulk, frame), Ok(()));
    }

    #[test]
    fn number_of_empty_frames_is_limited() {
        let outbox = Outbox::new();
        let taken = (0..).take_while(|_| outbox.push(Lane::Control, Blob::default()).is_ok());
        assert_eq!(taken.count(), FRAME_BYTES_MAX / FRAME_COST_BYTES);
    }

    #[test]
    fn finish_keeps_frames_and_close_drops_them() {
        let outbox = Outbox::new();
        outbox.push(Lane::Control, Blob::from("a")).unwrap();
        outbox.push(Lane::Control, Blob::from("b")).unwrap();
        outbox.finish();
        assert_eq!(outbox.push(Lane::Control, Blob::from("c")), Err(PushError::Closed));
        assert_eq!(outbox.pop(Lane::Control), Some(Blob::from("a")));
        outbox.close();
        assert_eq!(outbox.pop(Lane::Control), None);
        assert!(outbox.is_finishing());
    }
}
