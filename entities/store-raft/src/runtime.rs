//! Runs openraft on the runtime of a node, so that a simulation controls its time and randomness.
//!
//! openraft asks for tasks, time and random numbers without a context. So a thread-local holds the
//! [`TaskScope`] of the future that the thread polls.

mod channels;

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use openraft::AsyncRuntime;
use ordu::config::{BoxFuture, Runtime};
use tokio::sync::{SetOnce, oneshot};

use crate::runtime::channels::{AsyncMutex, Channels};

thread_local! {
    static CURRENT: RefCell<Option<Arc<TaskScope>>> = const { RefCell::new(None) };
}

/// The tasks of one run of openraft.
pub(crate) struct TaskScope {
    runtime: Arc<dyn Runtime>,
    ended: SetOnce<()>,
}

impl TaskScope {
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self { runtime, ended: SetOnce::new() })
    }

    /// Lets `future` use openraft.
    pub(crate) async fn enter<T>(self: &Arc<Self>, future: impl Future<Output = T>) -> T {
        let mut future = Box::pin(future);
        poll_fn(|context| {
            let outer = CURRENT.replace(Some(Arc::clone(self)));
            let poll = future.as_mut().poll(context);
            CURRENT.set(outer);
            poll
        })
        .await
    }

    /// Drops all tasks. The files are crash-safe, so no graceful shutdown is needed.
    pub(crate) fn end(&self) {
        self.ended.set(()).ok();
    }
}

fn current() -> Option<Arc<TaskScope>> {
    CURRENT.with_borrow(Clone::clone)
}

fn has_scope_ended() -> bool {
    current().is_some_and(|scope| scope.ended.initialized())
}

/// Rounds up to the microseconds of the clock. openraft repeats a sleep that ends early, and would
/// do so forever on virtual time.
pub(crate) fn sleep(runtime: &dyn Runtime, duration: Duration) -> BoxFuture<()> {
    runtime.sleep_until(runtime.now() + duration.saturating_add(Duration::from_nanos(999)))
}

pub(crate) async fn within<T>(
    runtime: &dyn Runtime,
    duration: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(future), sleep(runtime, duration)).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

pub(crate) fn random(runtime: &dyn Runtime) -> u64 {
    let mut bytes = [0; 8];
    runtime.fill_random(&mut bytes);
    u64::from_le_bytes(bytes)
}

#[derive(Debug)]
pub(crate) struct NodeRuntime;

impl AsyncRuntime for NodeRuntime {
    type JoinError = &'static str;
    type JoinHandle<T: Send + 'static> = BoxFuture<Result<T, &'static str>>;
    type Sleep = BoxFuture<()>;
    type Instant = Instant;
    type TimeoutError = &'static str;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = Random;
    type Mpsc = Channels;
    type Watch = Channels;
    type Oneshot = Channels;
    type Mutex<T: Send + 'static> = AsyncMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future<Output: Send + 'static> + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        if let Some(scope) = current() {
            let task = AssertUnwindSafe(Box::pin(future)).catch_unwind();
            Arc::clone(&scope.runtime).spawn(Box::pin(async move {
                let run = async {
                    if let Either::Right((end, _)) = select(pin!(scope.ended.wait()), task).await {
                        drop(done.send(end.map_err(|_| PANICKED)));
                    }
                };
                scope.enter(run).await;
            }));
        }
        Box::pin(result.map(|result| result.unwrap_or(Err("the task was dropped"))))
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        match current() {
            Some(scope) => sleep(&*scope.runtime, duration),
            None => Box::pin(pending()),
        }
    }

    fn sleep_until(deadline: Instant) -> Self::Sleep {
        Self::sleep(deadline - <Instant as openraft::Instant>::now())
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Timeout<F> {
        Timeout { future: Box::pin(future), deadline: Self::sleep(duration) }
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Instant, future: F) -> Timeout<F> {
        Timeout { future: Box::pin(future), deadline: Self::sleep_until(deadline) }
    }

    fn is_panic(error: &&'static str) -> bool {
        *error == PANICKED
    }

    fn thread_rng() -> Random {
        Random
    }

    fn new(_threads: usize) -> Self {
        Self
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _: F) -> T {
        unreachable!("only the tests of openraft block")
    }
}

const PANICKED: &str = "the task has panicked";

pub(crate) struct Timeout<F> {
    future: Pin<Box<F>>,
    deadline: BoxFuture<()>,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, &'static str>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.deadline.as_mut().poll(context).map(|()| Err("timed out")),
        }
    }
}

/// An offset for the node's clock, which starts at zero, because openraft computes earlier
/// instants.
const EPOCH: Duration = Duration::from_secs(1 << 20);

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Instant(Duration);

impl openraft::Instant for Instant {
    fn now() -> Self {
        let micros = CURRENT.with_borrow(|scope| Some(scope.as_ref()?.runtime.now().as_micros()));
        Self(EPOCH + Duration::from_micros(micros.unwrap_or(0)))
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration))
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

pub(crate) struct Random;

impl rand_core::TryRng for Random {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        rand_core::utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        rand_core::utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        current().expect("openraft runs in a scope").runtime.fill_random(bytes);
        Ok(())
    }
}
