//! The frames that wait to be sent to one peer.

use std::mem;
use std::sync::{Mutex, MutexGuard};

use ordu_core::Blob;
use ordu_core::internal::connection::{Acks, Notice, SendQueue};
use ordu_core::transport::Lane;
use tokio::sync::Notify;

/// The frames, acknowledgements and notices that other tasks queue for a connection's writer.
#[derive(Default)]
pub(crate) struct WriterQueue {
    lanes: Mutex<Lanes>,
    wake: Notify,
}

#[derive(Default)]
struct Lanes {
    queue: SendQueue,
    acks: Acks,
    /// After [`Notice::Finished`], new frames are rejected. Queued frames are still sent.
    notice: Option<Notice>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PushError {
    Full,
    /// The session has ended or is about to end.
    Closed,
}

impl WriterQueue {
    pub(crate) fn push(&self, lane: Lane, frame: Blob) -> Result<(), PushError> {
        let mut lanes = self.lock();
        if lanes.notice == Some(Notice::Finished) {
            return Err(PushError::Closed);
        }
        let was_empty = lanes.queue.peek(lane).is_none();
        if !lanes.queue.push(lane, frame) {
            return Err(PushError::Full);
        }
        drop(lanes);
        if was_empty {
            self.wake.notify_one();
        }
        Ok(())
    }

    pub(crate) fn pop(&self, lane: Lane) -> Option<Blob> {
        self.lock().queue.pop(lane)
    }

    pub(crate) fn post_acks(&self, acks: Acks) {
        self.lock().acks.append(acks);
        self.wake.notify_one();
    }

    /// Queues `notice`, unless `Notice::Finished` is already queued.
    pub(crate) fn post(&self, notice: Notice) {
        let mut lanes = self.lock();
        lanes.notice = lanes.notice.filter(|posted| *posted == Notice::Finished).or(Some(notice));
        self.wake.notify_one();
    }

    /// Takes the queued notice and the acknowledgements. [`Notice::Finished`] stays.
    pub(crate) fn take_notices(&self) -> (Option<Notice>, Acks) {
        let mut lanes = self.lock();
        let notice = lanes.notice.take_if(|notice| *notice != Notice::Finished).or(lanes.notice);
        (notice, mem::take(&mut lanes.acks))
    }

    /// Rejects new frames and drops queued frames.
    pub(crate) fn close(&self) {
        *self.lock() = Lanes { notice: Some(Notice::Finished), ..Lanes::default() };
    }

    /// Ends the current or the next [`WriterQueue::wait_for_change`].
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

#[cfg(test)]
mod tests {
    use ordu_core::internal::connection::FRAME_COST_BYTES;
    use ordu_core::limits::{CONTROL_BYTES_MAX, FRAME_BYTES_MAX};

    use super::*;

    #[test]
    fn full_lane_does_not_block_the_other() {
        let writer_queue = WriterQueue::default();
        let frame = Blob::from(vec![0; FRAME_BYTES_MAX]);
        let fit = SendQueue::BULK_BYTES / (FRAME_BYTES_MAX + FRAME_COST_BYTES);
        for _ in 0..fit {
            assert_eq!(writer_queue.push(Lane::Bulk, frame.clone()), Ok(()));
        }
        assert_eq!(writer_queue.push(Lane::Bulk, frame.clone()), Err(PushError::Full));
        assert_eq!(
            writer_queue.push(Lane::Control, frame.clone()),
            Ok(()),
            "one frame always fits"
        );
        assert_eq!(writer_queue.push(Lane::Control, Blob::from("heartbeat")), Err(PushError::Full));

        assert_eq!(writer_queue.pop(Lane::Bulk), Some(frame.clone()));
        assert_eq!(writer_queue.push(Lane::Bulk, frame), Ok(()));
    }

    #[test]
    fn number_of_empty_frames_is_limited() {
        let writer_queue = WriterQueue::default();
        let taken = (0..).take_while(|_| writer_queue.push(Lane::Control, Blob::default()).is_ok());
        assert_eq!(taken.count(), CONTROL_BYTES_MAX / FRAME_COST_BYTES);
    }

    #[test]
    fn finish_keeps_frames_and_close_drops_them() {
        let writer_queue = WriterQueue::default();
        writer_queue.push(Lane::Control, Blob::from("a")).unwrap();
        writer_queue.push(Lane::Control, Blob::from("b")).unwrap();
        writer_queue.post(Notice::Finished);
        writer_queue.post(Notice::NeedsSecond);
        assert_eq!(writer_queue.push(Lane::Control, Blob::from("c")), Err(PushError::Closed));
        assert_eq!(writer_queue.pop(Lane::Control), Some(Blob::from("a")));
        writer_queue.close();
        assert_eq!(writer_queue.pop(Lane::Control), None);
        assert_eq!(writer_queue.take_notices().0, Some(Notice::Finished));
    }
}
