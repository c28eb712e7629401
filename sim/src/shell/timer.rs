//! Waits for a moment of the simulated clock.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use madsim::time::{Sleep, TimeHandle};
use ordu_core::Time;

/// Waits until `at`. The wait begins at the first poll.
pub(super) async fn sleep_until(at: Time) {
    let left = at.since(Time::ZERO + TimeHandle::current().elapsed());
    if !left.is_zero() {
        // Madsim's clock counts nanoseconds, `Time` microseconds. One more avoids waking early.
        let sleep = madsim::time::sleep(left + Duration::from_micros(1));
        SingleTimerSleep { sleep, waker: None }.await;
    }
}

/// A sleep that sets one timer, however often it is polled.
///
/// Madsim's own sleep sets another timer at every poll and removes none. A loop that waits for a
/// message or a distant deadline would accumulate timers without bound.
struct SingleTimerSleep {
    sleep: Sleep,
    waker: Option<Waker>,
}

impl Future for SingleTimerSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.sleep.is_elapsed() {
            return Poll::Ready(());
        }
        if self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            return Poll::Pending;
        }
        self.waker = Some(context.waker().clone());
        Pin::new(&mut self.sleep).poll(context)
    }
}
