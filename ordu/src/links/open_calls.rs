//! Counts the open calls of a node, so that a leave can wait for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{Notify, SetOnce};

use crate::util::striped::Striped;

/// The bit of [`OpenCalls::state`] that refuses new calls.
const CLOSED: usize = 1 << (usize::BITS - 1);

/// The calls and sends that began on this node, and have no result yet.
#[derive(Default)]
pub(crate) struct OpenCalls {
    /// The number of [`OpenCall`]s, and the bit [`CLOSED`].
    state: Striped<AtomicUsize>,
    follow_ups: AtomicUsize,
    last_ended: Notify,
    closed: SetOnce<()>,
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

    /// Counts work that follows from an open call, also after [`OpenCalls::close`].
    pub(crate) fn open_anyway(self: &Arc<Self>) -> FollowUp {
        self.follow_ups.fetch_add(1, Ordering::AcqRel);
        FollowUp(Arc::clone(self))
    }

    /// Refuses new calls.
    pub(crate) fn close(&self) {
        self.closed.set(()).ok();
        for state in self.state.all() {
            state.fetch_or(CLOSED, Ordering::AcqRel);
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    /// Waits until new calls are refused.
    pub(crate) async fn closed(&self) {
        self.closed.wait().await;
    }

    /// Waits until new calls are refused, and all others have ended. Only one task can wait.
    pub(crate) async fn ended(&self) {
        while self.state.all().any(|state| state.load(Ordering::Acquire) != CLOSED)
            || 0 < self.follow_ups.load(Ordering::Acquire)
        {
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

/// Delays a leave until it is dropped.
pub(crate) struct FollowUp(Arc<OpenCalls>);

impl Drop for FollowUp {
    fn drop(&mut self) {
        self.0.follow_ups.fetch_sub(1, Ordering::AcqRel);
        self.0.last_ended.notify_one();
    }
}
