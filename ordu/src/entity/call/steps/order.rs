//! Hands the results of steps to the code of a job in the same order in every attempt.
//!
//! In a retry, all recorded results are there at once. A `select!` would take the one that it
//! happens to poll first, and the job could book the loser of the race as well as the winner. So a
//! result waits until the code can do nothing else, and then only the one with the lowest position
//! goes on. This is how Temporal replays a workflow, too.
//!
//! The order never waits for a step that the code does not await, because a later release may skip
//! that step. It only waits for a record that is on its way to the store. The [`Driver`] owns those
//! requests, so they finish even if the code has stopped polling their steps.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use ordu_core::transport::BoxFuture;

use crate::util::locks::lock;

/// Code that keeps waking itself never comes to rest. It gets its next result after this many
/// polls.
const BUSY_POLLS_MAX: u32 = 64;

/// Stores a step. Returns its position, or says why it cannot.
pub(super) type Record = BoxFuture<Result<u32, String>>;

pub(super) struct Order {
    queue: Mutex<Queue>,
    signal: Arc<Signal>,
}

#[derive(Default)]
struct Queue {
    /// The results that the code awaits, by position. A result leaves when its turn has come.
    results: BTreeMap<u32, Waiting>,
    /// The new steps that wait until the recorded ones have had their turns.
    beginners: Vec<Waker>,
    /// How often the beginners were let in.
    admissions: u64,
    /// The records that the driver has not taken yet.
    records: Vec<Record>,
    is_closed: bool,
}

struct Waiting {
    is_stored: bool,
    waker: Option<Waker>,
}

/// Tells the driver that the code has more to do.
#[derive(Default)]
struct Signal {
    is_woken: AtomicBool,
    driver: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.driver.wake();
    }
}

/// The attempt has ended while a spawned task still waited.
pub(super) struct Closed;

impl Order {
    pub(super) fn new() -> Self {
        Self { queue: Mutex::default(), signal: Arc::default() }
    }

    /// Waits until the code may receive the result at `position`. A `record` must succeed first.
    pub(super) async fn turn(&self, position: u32, record: Option<Record>) -> Result<(), Closed> {
        struct Leave<'a>(&'a Order, u32);

        impl Drop for Leave<'_> {
            fn drop(&mut self) {
                lock(&self.0.queue).results.remove(&self.1);
            }
        }

        {
            let mut queue = lock(&self.queue);
            queue.results.insert(position, Waiting { is_stored: record.is_none(), waker: None });
            queue.records.extend(record);
        }
        let _leave = Leave(self, position);
        self.wait(|queue, waker| {
            let waiting = queue.results.get_mut(&position);
            waiting.map(|waiting| waiting.waker = Some(waker.clone())).is_none()
        })
        .await
    }

    /// Waits until the code has received all recorded results that it awaits. A step that has lost
    /// a race is then dropped before its work begins again.
    pub(super) async fn after_replay(&self) -> Result<(), Closed> {
        let admissions = lock(&self.queue).admissions;
        self.wait(|queue, waker| {
            let is_admitted = admissions < queue.admissions;
            queue.beginners.extend((!is_admitted).then(|| waker.clone()));
            is_admitted
        })
        .await
    }

    /// `is_over` keeps the waker if it returns `false`.
    async fn wait(&self, is_over: impl Fn(&mut Queue, &Waker) -> bool) -> Result<(), Closed> {
        let mut is_new = true;
        poll_fn(|context| {
            let mut queue = lock(&self.queue);
            if queue.is_closed {
                return Poll::Ready(Err(Closed));
            }
            if is_over(&mut queue, context.waker()) {
                return Poll::Ready(Ok(()));
            }
            drop(queue);
            // A write can wait in a spawned task, of which the driver would not hear.
            if mem::take(&mut is_new) {
                self.signal.driver.wake();
            }
            Poll::Pending
        })
        .await
    }

    /// Lets the next result go on, or else the new steps. Returns whether anything was waiting.
    fn advance(&self) -> bool {
        let mut queue = lock(&self.queue);
        if let Some(first) = queue.results.first_entry().filter(|first| first.get().is_stored) {
            let waker = first.remove().waker;
            drop(queue);
            waker.into_iter().for_each(Waker::wake);
            return true;
        }
        let beginners = mem::take(&mut queue.beginners);
        let has_beginners = !beginners.is_empty();
        queue.admissions += u64::from(has_beginners);
        drop(queue);
        beginners.into_iter().for_each(Waker::wake);
        has_beginners
    }

    /// Ends all waits, also future ones.
    pub(super) fn close(&self) {
        let closed = Queue { is_closed: true, ..Queue::default() };
        let Queue { results, beginners, .. } = mem::replace(&mut *lock(&self.queue), closed);
        let wakers = results.into_values().filter_map(|waiting| waiting.waker);
        wakers.chain(beginners).for_each(Waker::wake);
    }
}

/// Polls the code of an attempt, and the records of its steps.
pub(crate) struct Driver<'a> {
    order: &'a Order,
    records: FuturesUnordered<Record>,
    busy_polls: u32,
}

impl<'a> Driver<'a> {
    pub(super) fn new(order: &'a Order) -> Self {
        Self { order, records: FuturesUnordered::new(), busy_polls: 0 }
    }

    /// Runs `code` to its end.
    ///
    /// Fails if a record does. That record may be in the store after all, so the code must not
    /// receive any later result before it.
    pub(crate) async fn run<F: Future + ?Sized>(
        &mut self,
        mut code: Pin<&mut F>,
    ) -> Result<F::Output, String> {
        let signal = &self.order.signal;
        let waker = Waker::from(Arc::clone(signal));
        poll_fn(|context| {
            signal.driver.register(context.waker());
            loop {
                signal.is_woken.store(false, Ordering::SeqCst);
                if let Poll::Ready(output) = code.as_mut().poll(&mut Context::from_waker(&waker)) {
                    return Poll::Ready(Ok(output));
                }
                let is_busy = signal.is_woken.load(Ordering::SeqCst);
                let _ = self.poll_records(context)?;
                self.busy_polls = if is_busy { self.busy_polls + 1 } else { 0 };
                let is_at_rest = self.busy_polls.is_multiple_of(BUSY_POLLS_MAX);
                // A wake since the registration has reached the task, which then polls this again.
                if !(is_at_rest && self.order.advance()) {
                    return Poll::Pending;
                }
            }
        })
        .await
    }

    /// Waits for the records of steps that the code has dropped after their work.
    pub(crate) async fn finish(mut self) {
        // Such a step counts as unseen, whether or not its record succeeds.
        poll_fn(|context| self.poll_records(context)).await.ok();
    }

    fn poll_records(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        self.records.extend(lock(&self.order.queue).records.drain(..));
        while let Some(position) = std::task::ready!(self.records.poll_next_unpin(context)) {
            if let Some(waiting) = lock(&self.order.queue).results.get_mut(&position?) {
                waiting.is_stored = true;
            }
        }
        Poll::Ready(Ok(()))
    }
}
