//! The frames that wait to be sent to one peer.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use ordu_core::Blob;
use ordu_core::limits::FRAME_BYTES_MAX;
use ordu_core::transport::Lane;
use tokio::sync::Notify;

use crate::records::Notice;

/// Maximum size of the queued control frames for each peer, in bytes.
const CONTROL_BYTES_MAX: usize = FRAME_BYTES_MAX;
/// Maximum size of the queued bulk frames for each connection, in bytes.
const BULK_BYTES_MAX: usize = 8 << 20;

/// The cost of a queued frame in addition to its length. Even an empty frame has this cost, so the
/// number of queued frames is limited.
pub(crate) const FRAME_COST_BYTES: usize = 64;

/// The two bounded queues of a connection: one for control frames, and one for bulk frames.
#[derive(Default)]
pub(crate) struct Outbox {
    lanes: Mutex<Lanes>,
    wake: Notify,
}

#[derive(Default)]
struct Lanes {
    control: Queue,
    bulk: Queue,
    /// After [`Notice::Finished`], new frames are rejected. Queued frames are still sent.
    notice: Option<Notice>,
}

/// Invariant: `bytes` is the total cost of the frames. It exceeds the limit only if there is a
/// single frame.
#[derive(Default)]
struct Queue {
    frames: VecDeque<Blob>,
    bytes: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PushError {
    Full,
    /// The session has ended or is about to end.
    Closed,
}

impl Outbox {
    pub(crate) fn push(&self, lane: Lane, frame: Blob) -> Result<(), PushError> {
        let mut lanes = self.lock();
        if lanes.notice == Some(Notice::Finished) {
            return Err(PushError::Closed);
        }
        let (queue, bytes_max) = lanes.queue(lane);
        let was_empty = queue.bytes == 0;
        let bytes = queue.bytes + frame.len() + FRAME_COST_BYTES;
        if bytes_max < bytes && !was_empty {
            return Err(PushError::Full);
        }
        queue.bytes = bytes;
        queue.frames.push_back(frame);
        drop(lanes);
        if was_empty {
            self.wake.notify_one();
        }
        Ok(())
    }

    pub(crate) fn pop(&self, lane: Lane) -> Option<Blob> {
        let mut lanes = self.lock();
        let (queue, _) = lanes.queue(lane);
        let frame = queue.frames.pop_front()?;
        queue.bytes -= frame.len() + FRAME_COST_BYTES;
        if queue.frames.is_empty() {
            assert!(queue.bytes == 0, "an empty queue has no cost");
            queue.frames.shrink_to(64);
        }
        Some(frame)
    }

    /// Queues `notice`, unless the outbox is finished.
    pub(crate) fn post(&self, notice: Notice) {
        let mut lanes = self.lock();
        lanes.notice = lanes.notice.filter(|posted| *posted == Notice::Finished).or(Some(notice));
        self.wake.notify_one();
    }

    /// Takes the queued notice. [`Notice::Finished`] stays.
    pub(crate) fn take_notice(&self) -> Option<Notice> {
        let mut lanes = self.lock();
        lanes.notice.take_if(|notice| *notice != Notice::Finished).or(lanes.notice)
    }

    /// Rejects new frames and drops queued frames.
    pub(crate) fn close(&self) {
        *self.lock() = Lanes { notice: Some(Notice::Finished), ..Lanes::default() };
    }

    /// Ends the current or the next [`Outbox::wait_for_change`].
    pub(crate) fn wake(&self) {
        self.wake.notify_one();
    }

    /// Waits for a frame in an empty queue, or for a notice. Returns at once if that has happened
    /// since the last wait.
    pub(crate) async fn wait_for_change(&self) {
        self.wake.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, Lanes> {
        self.lanes.lock().expect("the lock is not poisoned")
    }
}

impl Lanes {
    /// Returns the queue of `lane`, and its limit.
    fn queue(&mut self, lane: Lane) -> (&mut Queue, usize) {
        match lane {
            Lane::Control => (&mut self.control, CONTROL_BYTES_MAX),
            Lane::Bulk => (&mut self.bulk, BULK_BYTES_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_lane_does_not_block_the_other() {
        let outbox = Outbox::default();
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
        let outbox = Outbox::default();
        let taken = (0..).take_while(|_| outbox.push(Lane::Control, Blob::default()).is_ok());
        assert_eq!(taken.count(), FRAME_BYTES_MAX / FRAME_COST_BYTES);
    }

    #[test]
    fn finish_keeps_frames_and_close_drops_them() {
        let outbox = Outbox::default();
        outbox.push(Lane::Control, Blob::from("a")).unwrap();
        outbox.push(Lane::Control, Blob::from("b")).unwrap();
        outbox.post(Notice::Finished);
        outbox.post(Notice::NeedsSecond);
        assert_eq!(outbox.push(Lane::Control, Blob::from("c")), Err(PushError::Closed));
        assert_eq!(outbox.pop(Lane::Control), Some(Blob::from("a")));
        outbox.close();
        assert_eq!(outbox.pop(Lane::Control), None);
        assert_eq!(outbox.take_notice(), Some(Notice::Finished));
    }
}
