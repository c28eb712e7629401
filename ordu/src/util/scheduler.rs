//! The tasks and the deadlines of a node.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::{Either, OptionFuture};
use ordu_core::internal::Deadlines;
use ordu_core::transport::Runtime;
use ordu_core::{RequestError, Time};
use tokio::runtime::Handle;
use tokio::select;
use tokio::sync::{Notify, oneshot};

use crate::util::locks::lock;
use crate::util::striped::Striped;

/// Timeouts are rounded up to a multiple of this time, so that few of them expire at different
/// times. The value is in microseconds.
const STEP: u64 = 8_000;

/// How long a busy child or entity keeps its thread. Commits, consensus and replies share those
/// threads, and wait for one slice of each busy task at each of their steps.
pub(crate) const TIME_SLICE: Duration = Duration::from_micros(200);

/// Returns whether tasks wait in tokio's global queue. It holds the overflow of the threads' own
/// queues, and the tasks that other threads have woken, such as those of a store.
pub(crate) fn has_backlog() -> bool {
    Handle::try_current().is_ok_and(|runtime| 0 < runtime.metrics().global_queue_depth())
}

/// Runs the tasks of a node, and ends their waits at a deadline. One task wakes all callers, so
/// that a call needs no timer.
pub(crate) struct Scheduler {
    /// Runs the processes.
    runtime: Arc<dyn Runtime>,
    /// Runs the node itself.
    own_runtime: Arc<dyn Runtime>,
    parts: Striped<Mutex<Deadlines<Waker>>>,
    /// When the task wakes, in microseconds; [`u64::MAX`] if it does not.
    wakes_at: AtomicU64,
    /// Notified when the task must wake earlier than before.
    is_earlier: Notify,
    /// Whether all timeouts expire at once, because the node has stopped.
    is_closed: AtomicBool,
}

impl Scheduler {
    pub(crate) fn new(runtime: Arc<dyn Runtime>, own_runtime: Arc<dyn Runtime>) -> Arc<Self> {
        let wakes_at = u64::MAX.into();
        Arc::new(Self {
            runtime,
            own_runtime,
            parts: Striped::default(),
            wakes_at,
            is_earlier: Notify::default(),
            is_closed: AtomicBool::default(),
        })
    }

    /// Like [`Scheduler::until`], but needs no timer. The deadline can be a few milliseconds late,
    /// and also expires while a process blocks the runtime.
    #[inline]
    pub(crate) fn limit<F>(&self, at: Time, future: F) -> Limited<'_, F> {
        Limited { scheduler: self, part: self.parts.local(), at, key: None, future }
    }

    /// Waits for `future` until `deadline`. Returns `None` if the future does not complete in time.
    pub(crate) async fn until<T>(
        &self,
        deadline: Time,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        // Create the timer only if the future does not complete at its first poll.
        let expiry = async { self.runtime.sleep_until(deadline).await };
        select! {
            biased;
            output = future => Some(output),
            () = expiry => None,
        }
    }

    /// Runs `operation` on the machine of the node, so that a simulated machine handles no
    /// messages while it is frozen ([`Runtime::is_same_machine`]).
    ///
    /// [`Runtime::is_same_machine`]: ordu_core::transport::Runtime::is_same_machine
    pub(crate) fn on_machine<T, E>(
        &self,
        operation: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> impl Future<Output = Result<T, E>> + Send + 'static
    where
        T: Send + 'static,
        E: From<RequestError> + Send + 'static,
    {
        if self.runtime.is_same_machine() {
            return Either::Left(operation);
        }
        let (answer, answered) = oneshot::channel();
        let task = async move { drop(answer.send(operation.await)) };
        self.runtime.spawn(Box::pin(task));
        Either::Right(async { answered.await.unwrap_or(Err(RequestError::Interrupted.into())) })
    }

    /// Ends all present and future waits of [`Scheduler::limit`].
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        for part in self.parts.all() {
            let all = lock(part).pop_expired(Time::from_micros(u64::MAX));
            all.into_iter().for_each(Waker::wake);
        }
    }

    fn insert(&self, part: &Mutex<Deadlines<Waker>>, at: Time, waker: &Waker) -> u64 {
        let at = at.as_micros().div_ceil(STEP).saturating_mul(STEP);
        let key = lock(part).insert(Time::from_micros(at), waker.clone());
        // If the task looked at this part before the insertion, it had reset `wakes_at` before,
        // which the lock makes visible here.
        if at < self.wakes_at.load(Ordering::Relaxed)
            && at < self.wakes_at.fetch_min(at, Ordering::Relaxed)
        {
            self.is_earlier.notify_one();
        }
        key
    }

    /// Wakes the callers when their timeouts expire. Never completes.
    pub(crate) async fn run(&self) {
        loop {
            self.wakes_at.store(u64::MAX, Ordering::Relaxed);
            let now = self.own_runtime.now();
            let mut next = None;
            for part in self.parts.all() {
                let mut deadlines = lock(part);
                let expired = deadlines.pop_expired(now);
                next = next.into_iter().chain(deadlines.next()).min();
                drop(deadlines);
                expired.into_iter().for_each(Waker::wake);
            }
            if let Some(next) = next {
                self.wakes_at.fetch_min(next.as_micros(), Ordering::Relaxed);
            }
            let timer = OptionFuture::from(next.map(|next| self.own_runtime.sleep_until(next)));
            select! {
                biased;
                () = self.is_earlier.notified() => (),
                Some(()) = timer => (),
            }
        }
    }
}

pub(crate) struct Limited<'a, F> {
    scheduler: &'a Scheduler,
    part: &'a Mutex<Deadlines<Waker>>,
    at: Time,
    /// The key of the timeout, once the future had to wait.
    key: Option<u64>,
    future: F,
}

impl<F: Future + Unpin> Future for Limited<'_, F> {
    type Output = Option<F::Output>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { scheduler, part, at, key, future } = self.get_mut();
        if let Poll::Ready(output) = Pin::new(future).poll(context) {
            return Poll::Ready(Some(output));
        }
        let Some(key) = *key else {
            *key = Some(scheduler.insert(part, *at, context.waker()));
            // The lock of the part orders this check after an earlier `close`.
            let is_closed = scheduler.is_closed.load(Ordering::Relaxed);
            return if is_closed { Poll::Ready(None) } else { Poll::Pending };
        };
        match lock(part).get_mut(key) {
            Some(waker) => {
                waker.clone_from(context.waker());
                Poll::Pending
            }
            None => Poll::Ready(None),
        }
    }
}

impl<F> Drop for Limited<'_, F> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            let waker = lock(self.part).remove(key);
            drop(waker);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt as _;
    use futures_util::future::join_all;

    use super::*;
    use crate::node::testing::{SECOND, assert_at, at, test_runtime};

    fn start() -> Arc<Scheduler> {
        let scheduler = Scheduler::new(test_runtime(), test_runtime());
        let running = Arc::clone(&scheduler);
        tokio::spawn(async move { running.run().await });
        scheduler
    }

    /// A later call can have an earlier timeout.
    #[tokio::test(start_paused = true)]
    async fn callers_wait_until_their_timeout() {
        let scheduler = start();
        assert_eq!(scheduler.limit(Time::ZERO, ready(7)).await, Some(7));
        let wait = async |(delay, second): (u32, u32)| {
            tokio::time::sleep(delay * SECOND).await;
            assert_eq!(scheduler.limit(at(second), pending::<()>()).await, None);
            assert_at(&*scheduler.runtime, second);
        };
        join_all([(0, 60), (1, 5), (2, 3), (0, 0)].map(wait)).await;
    }

    /// Otherwise a call would never end if its process survives the node.
    #[tokio::test(start_paused = true)]
    async fn timeouts_expire_when_the_node_stops() {
        let scheduler = start();
        let never = Time::from_micros(u64::MAX);
        let own = Arc::clone(&scheduler);
        let before = tokio::spawn(async move { own.limit(never, pending::<()>()).await });
        tokio::task::yield_now().await;
        scheduler.close();
        let after = scheduler.limit(never, pending::<()>()).await;
        assert_eq!((before.await.unwrap(), after), (None, None));
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_calls_leave_nothing_behind() {
        let scheduler = start();
        assert_eq!(scheduler.limit(at(5), pending::<()>()).now_or_never(), None);
        tokio::time::sleep(10 * SECOND).await;
        assert!(scheduler.parts.all().all(|part| lock(part).next().is_none()));
        assert_eq!(scheduler.wakes_at.load(Ordering::Relaxed), u64::MAX);
    }
}
