//! Counts the open calls of a node, so that a leave can wait for them.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

use crate::striped::Striped;

/// The bit of [`OpenCalls::state`] that refuses new calls.
const CLOSED: usize = 1 << (usize::BITS - 1);

/// The calls and sends that began on this node, and have no result yet.
#[derive(Default)]
pub(crate) struct OpenCalls {
    /// The number of [`OpenCall`]s, and the bit [`CLOSED`].
    state: Striped<AtomicUsize>,
    last_ended: Notify,
}

impl OpenCalls {
    /// Counts a call until the returned value is dropped. Returns `None` after
    /// [`OpenCalls::close`].
    #[inline]
    pub(crate) fn open(&self) -> Option<OpenCall<'_>> {
        let call = OpenCall { state: self.state.local(), last_ended: &self.last_ended };
        let before = call.state.fetch_add(1, Ordering::AcqRel);
        (before < CLOSED).then_some(call)
    }

    /// Refuses new calls. Returns `false` if they were already refused.
    pub(crate) fn close(&self) -> bool {
        self.state.all().all(|state| state.fetch_or(CLOSED, Ordering::AcqRel) < CLOSED)
    }

    /// Waits until new calls are refused, and all others have ended. Only one task can wait.
    pub(crate) async fn ended(&self) {
        while self.state.all().any(|state| state.load(Ordering::Acquire) != CLOSED) {
            self.last_ended.notified().await;
        }
    }
}

pub(crate) struct OpenCall<'a> {
    state: &'a AtomicUsize,
    last_ended: &'a Notify,
}

impl Drop for OpenCall<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.state.fetch_sub(1, Ordering::AcqRel) == CLOSED + 1 {
            self.last_ended.notify_one();
        }
    }
}
