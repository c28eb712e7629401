//! Counts the open calls of a node, so that a leave can wait for them.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// The bit of [`OpenCalls::state`] that refuses new calls.
const CLOSED: usize = 1 << (usize::BITS - 1);

/// The calls and sends that began on this node, and have no result yet.
#[derive(Default)]
pub(crate) struct OpenCalls {
    /// The number of [`OpenCall`]s, and the bit [`CLOSED`].
    state: AtomicUsize,
    last_ended: Notify,
}

impl OpenCalls {
    /// Counts a call until the returned value is dropped. Returns `None` after
    /// [`OpenCalls::close`].
    pub(crate) fn open(&self) -> Option<OpenCall<'_>> {
        let before = self.state.fetch_add(1, Ordering::AcqRel);
        let call = OpenCall(self);
        (before < CLOSED).then_some(call)
    }

    /// Refuses new calls. Returns `false` if they were already refused.
    pub(crate) fn close(&self) -> bool {
        self.state.fetch_or(CLOSED, Ordering::AcqRel) < CLOSED
    }

    /// Waits until new calls are refused, and all others have ended. Only one task can wait.
    pub(crate) async fn ended(&self) {
        while self.state.load(Ordering::Acquire) != CLOSED {
            self.last_ended.notified().await;
        }
    }
}

pub(crate) struct OpenCall<'a>(&'a OpenCalls);

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        if self.0.state.fetch_sub(1, Ordering::AcqRel) == CLOSED + 1 {
            self.0.last_ended.notify_one();
        }
    }
}
