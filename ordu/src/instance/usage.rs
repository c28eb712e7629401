//! Tracks how a process is used, so that its node can tell which copy of a child should continue.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ordu_core::{StartReason, Time};

use crate::instance::Instance;
use crate::instance::current::{PathEntry, entry};

thread_local! {
    /// The process whose code, task or timer this thread is polling.
    static POLLED: Cell<Option<PathEntry>> = const { Cell::new(None) };
}

/// Returns the process to which the current task belongs.
pub(crate) fn polled_process() -> Option<PathEntry> {
    POLLED.get()
}

#[derive(Default)]
pub(super) struct Usage {
    /// When the last message arrived that has made the process serve, in microseconds plus one.
    served_at: AtomicU64,
    /// Whether the node knows that the process has served, so that it needs no further note.
    is_noted: AtomicBool,
    has_written_through: AtomicBool,
    has_taken_write: AtomicBool,
}

impl Instance {
    /// Calls `poll`, which polls a task of this process and does not panic.
    #[inline]
    pub(super) fn as_polled<T>(&self, poll: impl FnOnce() -> T) -> T {
        let outer = POLLED.replace(Some(entry(&self.process)));
        let result = poll();
        POLLED.set(outer);
        result
    }

    /// Returns whether the current task belongs to this process.
    #[inline]
    pub(super) fn is_current(&self) -> bool {
        POLLED.get().is_some_and(|polled| polled == entry(&self.process))
    }

    /// Records that the process has completed a writing method for another caller, whose message
    /// has arrived at `time`. Returns whether the node must learn of that.
    #[inline]
    pub(crate) fn record_served(&self, time: Time) -> bool {
        self.usage.served_at.store(time.as_micros().saturating_add(1), Ordering::Relaxed);
        !self.usage.is_noted.load(Ordering::Relaxed)
            && !self.usage.is_noted.swap(true, Ordering::Relaxed)
    }

    /// Handles a split of the cluster that has begun at `since`. Returns whether the process has
    /// served in it. Otherwise [`Self::record_served`] tells when it does.
    pub(crate) fn has_served_since(&self, since: Time) -> bool {
        self.usage.is_noted.store(false, Ordering::SeqCst);
        since.as_micros() < self.usage.served_at.load(Ordering::SeqCst)
            && !self.usage.is_noted.swap(true, Ordering::Relaxed)
    }

    /// Records that the process has completed a writing method for a message of another one.
    #[inline]
    pub(crate) fn record_write(&self) {
        self.usage.has_taken_write.store(true, Ordering::Relaxed);
    }

    /// Returns whether the process has replaced a lost one, and nobody has written to it since.
    /// A function does not tell what its messages change.
    pub(crate) fn is_unused_replacement(&self) -> bool {
        self.start().is_some_and(|start| start.reason == StartReason::FailedOver)
            && !self.is_function()
            && !self.usage.has_taken_write.load(Ordering::Relaxed)
    }

    /// Records that a process without a state begins a writing method.
    #[inline]
    pub(crate) fn record_write_through(&self) {
        self.usage.has_written_through.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_written_through(&self) -> bool {
        self.usage.has_written_through.load(Ordering::Relaxed)
    }
}
