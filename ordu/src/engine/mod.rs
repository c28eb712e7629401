//! Runs a node's state machine on the threads of its callers, so that a request needs no task
//! switch. The submodules send requests to the state machine, and publish its state to all threads.
//!
//! A caller adds an input, called a *mail*, to the queue, and then drains the queue itself unless
//! another thread is already doing so. Only one task, the *driver task*, ever blocks on the state
//! machine's lock. It does the work that no caller should wait for: firing timers, sending changes
//! to peers, and stopping the node.
//!
//! The driver task shares its thread with the transport, so it works in short time slices. Urgent
//! mails, such as heartbeats, overtake the others.
//!
//! By default, the driver task and the transport run on a dedicated thread. A time slice lasts 2
//! ms. `driver/transport_events.rs` decides which frames are urgent.

pub(crate) mod leave_notices;
pub(crate) mod lifecycle;
pub(crate) mod mail;
pub(crate) mod requests;
pub(crate) mod view;

use std::any::Any;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::OptionFuture;
use ordu_core::Time;
use ordu_core::transport::{BoxFuture, Runtime};
use tokio::select;
use tokio::sync::Notify;
use tokio::task::yield_now;

use crate::util::locks::{lock, try_lock, wait_for};

/// A state machine that handles mails of type `M`, one at a time.
pub(crate) trait MailHandler<M>: Send {
    fn handle(&mut self, mail: M);

    /// Does the work of the driver task: handles expired timers, and flushes if necessary.
    fn keep(&mut self);

    fn wants_flush(&self) -> bool;

    fn poll_timeout(&self) -> Option<Time>;

    /// Returns whether the state machine has ended, and handles no more mails.
    fn has_ended(&self) -> bool;

    /// Stops everything that belongs to the state machine. The driver task calls this method at the
    /// end.
    fn finish(self: Box<Self>) -> BoxFuture<()>;
}

/// The queue of a state machine, and the lock that lets one thread at a time handle the queue.
///
/// No mail gets stuck in the queue, because a thread that releases the lock either checks the queue
/// again or notifies the driver task, which does. Suppose that a caller adds a mail and then fails
/// to take the lock. The thread that holds the lock at that moment releases it after the mail was
/// added, so the check that follows cannot miss the mail.
pub(crate) struct Engine<M> {
    runtime: Arc<dyn Runtime>,
    /// `None` once the node has stopped.
    queue: Mutex<Option<Queue<M>>>,
    /// Notified when a full queue has room again, and when the node stops.
    queue_changed: Notify,
    /// `None` before the start, and after the end.
    running: Mutex<Option<Running<M>>>,
    driver_task: Notify,
    /// Whether the driver task waits for the lock of `running`. Callers then leave their mails to
    /// the driver task, so that it need not wait for long.
    driver_task_waits: AtomicBool,
}

/// The mails to handle: first the urgent ones, and then the others, each oldest first.
struct Queue<M> {
    mails: VecDeque<M>,
    urgent: usize,
}

struct Running<M> {
    handler: Box<dyn MailHandler<M>>,
    /// When the timer of the driver task expires; `None` if the timer is not set.
    armed: Option<Time>,
    /// The panic that has ended the state machine.
    panic: Option<Box<dyn Any + Send>>,
}

impl<M> Running<M> {
    fn run(&mut self, act: impl FnOnce(&mut dyn MailHandler<M>)) {
        self.panic = catch_unwind(AssertUnwindSafe(|| act(&mut *self.handler))).err();
    }

    fn has_ended(&self) -> bool {
        self.panic.is_some() || self.handler.has_ended()
    }

    fn needs_driver_task(&self) -> bool {
        self.has_ended() || self.handler.wants_flush() || self.unarmed_timeout().is_some()
    }

    /// Returns when the next timer expires if the driver task would wake too late. Waking too early
    /// does no harm, and costs less than a new timer.
    fn unarmed_timeout(&self) -> Option<Time> {
        let next = self.handler.poll_timeout()?;
        self.armed.is_none_or(|armed| next < armed).then_some(next)
    }
}

impl<M> Engine<M> {
    /// Maximum number of mails in the queue. [`Engine::send`] waits while the queue is full.
    const QUEUE_MAX: usize = 4_096;

    /// Maximum capacity of an empty queue.
    const SPARE_MAX: usize = 64;

    const CALLER_MAILS_MAX: usize = 32;

    /// Maximum number of mails that the driver task handles before it flushes.
    const DRIVER_TASK_MAILS_MAX: usize = 256;

    /// The driver task's time slice, after which it stops taking mails, flushes and yields.
    const DRIVER_TASK_TURN: Duration = Duration::from_millis(2);

    /// Maximum number of urgent mails in the queue. This is lower than `DRIVER_TASK_MAILS_MAX`, so
    /// a flood of urgent mails does not starve the others.
    const URGENT_MAX: usize = 64;

    /// Creates an engine without a state machine. Mails wait until the [start](Self::start).
    pub(crate) fn new(runtime: Arc<dyn Runtime>) -> Self {
        let queue = Mutex::new(Some(Queue { mails: VecDeque::new(), urgent: 0 }));
        Self {
            runtime,
            queue,
            queue_changed: Notify::default(),
            running: Mutex::default(),
            driver_task: Notify::default(),
            driver_task_waits: AtomicBool::default(),
        }
    }

    /// Like [`Engine::submit`], but first waits while the queue is full.
    pub(crate) async fn send(&self, mail: M) -> bool {
        let has_capacity = |queue: &mut Option<Queue<M>>| {
            let is_full = queue.as_ref().is_some_and(|queue| Self::QUEUE_MAX <= queue.mails.len());
            (!is_full).then_some(())
        };
        wait_for(&self.queue, &self.queue_changed, has_capacity).await;
        self.submit(mail)
    }

    /// Adds `mail` to the queue, and handles the queue unless another thread does so. Never waits.
    /// Drops the mail if the node has stopped.
    ///
    /// Returns whether another thread probably handles the mail within a few microseconds.
    pub(crate) fn submit(&self, mail: M) -> bool {
        if !self.push(mail) {
            return false;
        }
        if self.runtime.is_same_machine() {
            return self.serve();
        }
        self.driver_task.notify_one();
        false
    }

    /// Like [`Engine::submit`], but never runs the state machine on this thread.
    pub(crate) fn post(&self, mail: M) {
        if self.push(mail) {
            self.driver_task.notify_one();
        }
    }

    /// Like [`Engine::post`], but queues `mail` ahead of all non-urgent mails, unless `URGENT_MAX`
    /// urgent ones are already waiting. Returns whether it was queued ahead.
    pub(crate) fn post_urgent(&self, mail: M) -> bool {
        let mut queue = lock(&self.queue);
        let Some(Queue { mails, urgent }) = queue.as_mut() else { return false };
        let overtakes = *urgent < Self::URGENT_MAX;
        mails.insert(if overtakes { *urgent } else { mails.len() }, mail);
        *urgent += usize::from(overtakes);
        drop(queue);
        self.driver_task.notify_one();
        overtakes
    }

    /// Handles the queue unless another thread does so. Returns whether mails are left to another
    /// thread.
    fn serve(&self) -> bool {
        let mut left = Self::CALLER_MAILS_MAX;
        loop {
            if left == 0 || self.driver_task_waits.load(Ordering::Relaxed) {
                self.driver_task.notify_one();
                return true;
            }
            let Some(mut guard) = try_lock(&self.running) else { return true };
            let needs_driver_task = guard.as_mut().is_none_or(|running| {
                self.handle_queue(running, &mut left, || true);
                running.needs_driver_task()
            });
            drop(guard);
            if needs_driver_task {
                self.driver_task.notify_one();
                return false;
            }
            // Another caller may have failed to lock the state machine since the last mail.
            if self.is_queue_empty() {
                return false;
            }
        }
    }

    /// Handles up to `left` mails, and subtracts their number from `left`. Stops earlier if the
    /// driver task waits, or if `has_time` returns `false`.
    fn handle_queue(
        &self,
        running: &mut Running<M>,
        left: &mut usize,
        has_time: impl Fn() -> bool,
    ) {
        while 0 < *left
            && !self.driver_task_waits.load(Ordering::Relaxed)
            && !running.has_ended()
            && let Some(mail) = self.pop()
        {
            running.run(|handler| handler.handle(mail));
            *left -= 1;
            if !has_time() {
                break;
            }
        }
    }

    /// Returns `false` if the node has stopped.
    fn push(&self, mail: M) -> bool {
        // A rejected mail is dropped after unlocking, because its destructor can run user code.
        let mut queue = lock(&self.queue);
        let Some(Queue { mails, .. }) = queue.as_mut() else { return false };
        mails.push_back(mail);
        true
    }

    fn pop(&self) -> Option<M> {
        let mut queue = lock(&self.queue);
        let Queue { mails, urgent } = queue.as_mut()?;
        let mail = mails.pop_front()?;
        *urgent = urgent.saturating_sub(1);
        let has_capacity_again = mails.len() + 1 == Self::QUEUE_MAX;
        if mails.is_empty() {
            mails.shrink_to(Self::SPARE_MAX);
        }
        drop(queue);
        if has_capacity_again {
            self.queue_changed.notify_waiters();
        }
        Some(mail)
    }

    /// Returns the time of the oldest mail in the queue that has one.
    pub(crate) fn oldest(&self, time_of: fn(&M) -> Option<Time>) -> Option<Time> {
        let queue = lock(&self.queue);
        let Queue { mails, urgent } = queue.as_ref()?;
        let parts = [mails.range(..*urgent), mails.range(*urgent..)];
        parts.into_iter().filter_map(|mut part| part.find_map(time_of)).min()
    }

    fn is_queue_empty(&self) -> bool {
        lock(&self.queue).as_ref().is_none_or(|queue| queue.mails.is_empty())
    }

    /// Drops all mails in the queue, and rejects later ones.
    pub(crate) fn close(&self) {
        let mails = lock(&self.queue).take();
        self.queue_changed.notify_waiters();
        drop(mails);
    }

    pub(crate) async fn closed(&self) {
        let is_closed = |queue: &mut Option<Queue<M>>| queue.is_none().then_some(());
        wait_for(&self.queue, &self.queue_changed, is_closed).await;
    }

    /// Does the work of the driver task once, and sets `timer` if the driver task must wake earlier
    /// than before. `timer` is `None` if it has expired. Returns whether the driver task must
    /// continue at once, or the state machine if it has ended.
    fn keep(&self, timer: &mut Option<BoxFuture<()>>) -> ControlFlow<Running<M>, bool> {
        self.driver_task_waits.store(true, Ordering::Relaxed);
        let mut guard = lock(&self.running);
        self.driver_task_waits.store(false, Ordering::Relaxed);
        let running = guard.as_mut().expect("only the driver task removes the state machine");
        let mut left = Self::DRIVER_TASK_MAILS_MAX;
        let end = self.runtime.now() + Self::DRIVER_TASK_TURN;
        self.handle_queue(running, &mut left, || self.runtime.now() < end);
        if !running.has_ended() {
            running.run(|handler| handler.keep());
        }
        if running.has_ended() {
            return ControlFlow::Break(guard.take().expect("the state machine is there"));
        }
        if timer.is_none() {
            running.armed = None;
        }
        // If a timer has expired again, let other tasks run first.
        if let Some(at) = running.unarmed_timeout()
            && self.runtime.now() < at
        {
            running.armed = Some(at);
            *timer = Some(self.runtime.sleep_until(at));
        }
        let must_continue = running.needs_driver_task();
        drop(guard);
        // Callers that could not lock the state machine have left their mails to the driver task.
        ControlFlow::Continue(must_continue || !self.is_queue_empty())
    }
}

impl<M: Send + 'static> Engine<M> {
    /// Starts `handler`, and the driver task. Must be called only once.
    pub(crate) fn start(self: &Arc<Self>, handler: Box<dyn MailHandler<M>>) {
        *lock(&self.running) = Some(Running { handler, armed: None, panic: None });
        self.runtime.spawn(Box::pin(DriverTask(Arc::clone(self)).run()));
    }
}

struct DriverTask<M>(Arc<Engine<M>>);

impl<M> DriverTask<M> {
    async fn run(self) {
        let engine = &*self.0;
        let mut timer = None;
        let ended = loop {
            match engine.keep(&mut timer) {
                ControlFlow::Break(ended) => break ended,
                ControlFlow::Continue(true) => yield_now().await,
                ControlFlow::Continue(false) => {
                    let expired = OptionFuture::from(timer.as_mut());
                    select! {
                        biased;
                        () = engine.driver_task.notified() => (),
                        Some(()) = expired => timer = None,
                    }
                }
            }
        };
        engine.close();
        let Running { handler, panic, .. } = ended;
        if let Some(panic) = panic {
            drop(handler);
            // Resume the panic here, rather than in a caller that happened to drain the queue.
            resume_unwind(panic);
        }
        handler.finish().await;
    }
}

impl<M> Drop for DriverTask<M> {
    /// Ends the engine, even if the runtime drops the driver task.
    fn drop(&mut self) {
        self.0.close();
        let running = lock(&self.0.running).take();
        drop(running);
    }
}

#[cfg(test)]
impl<M> Engine<M> {
    /// Waits for the next mail of an engine that was not started.
    pub(crate) async fn next(&self) -> M {
        loop {
            match self.pop() {
                Some(mail) => return mail,
                None => self.driver_task.notified().await,
            }
        }
    }
}

#[cfg(test)]
mod tests;
