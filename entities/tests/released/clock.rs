//! A runtime whose wall clock does not depend on the date.

use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{Time, WallTime};
use ordu_transport_tcp::TokioNet;

/// Runs in real time, from a wall time of the test's choice.
pub(crate) struct Clock {
    inner: TokioNet,
    offset_ms: i64,
}

impl Clock {
    pub(crate) fn new(start: WallTime) -> Self {
        let inner = TokioNet::current();
        let offset_ms = start.as_millis().checked_signed_diff(inner.wall().as_millis()).unwrap();
        Self { inner, offset_ms }
    }
}

impl Runtime for Clock {
    fn spawn(&self, task: BoxFuture<()>) {
        self.inner.spawn(task);
    }

    fn now(&self) -> Time {
        self.inner.now()
    }

    fn wall(&self) -> WallTime {
        WallTime::from_millis(self.inner.wall().as_millis().saturating_add_signed(self.offset_ms))
    }

    fn sleep_until(&self, at: Time) -> BoxFuture<()> {
        self.inner.sleep_until(at)
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        self.inner.fill_random(bytes);
    }
}
