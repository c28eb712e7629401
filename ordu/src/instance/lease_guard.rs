//! The lease guard: polls a process only while its lease is valid and its deadline has not passed.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, RwLockReadGuard};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_util::future::OptionFuture;
use ordu_core::transport::{BoxFuture, Runtime};
use ordu_core::{StopReason, Time};
use tokio::select;

use crate::instance::{Instance, InstanceState, ProcessPhase, UserCode};
use crate::util::locks::{lock, read};
use crate::util::panics::{Contained, catch};

/// How long a process may take to stop after its reading method was cut off.
const OVERTIME: Duration = Duration::from_secs(1);

/// When a lease expires; `None` if there is no lease.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct Expiry(pub(super) Option<Time>);

impl Expiry {
    /// The value of an expired lease, which cannot be renewed.
    pub(super) const PASSED: Self = Self(Some(Time::ZERO));

    fn extend(&mut self, ends_at: Time, runtime: &dyn Runtime) -> bool {
        if self.has_passed(runtime) {
            return false;
        }
        if let Some(until) = &mut self.0 {
            *until = ends_at.max(*until);
        }
        true
    }

    /// Returns whether the lease has expired. An expired lease can no longer be renewed. Reads the
    /// clock only if there is a lease.
    fn has_passed(&mut self, runtime: &dyn Runtime) -> bool {
        let has_passed = self.0.is_some_and(|until| until <= runtime.now());
        if has_passed {
            *self = Self::PASSED;
        }
        has_passed
    }
}

impl InstanceState {
    /// Returns whether the process must not be polled any more. Reads the clock only if there is a
    /// deadline or a lease.
    #[inline]
    pub(super) fn is_closed(&mut self, runtime: &dyn Runtime) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= runtime.now())
            || self.lease.has_passed(runtime)
    }

    /// Records a request to stop. For the loser of a conflict, the grace period starts only at its
    /// next poll. Otherwise an idle process could lose its state just because other processes
    /// occupy all threads.
    pub(super) fn record_stop(&mut self, reason: &StopReason, runtime: &dyn Runtime) {
        let is_loser = matches!(reason, StopReason::Conflict(_));
        self.told_at = (is_loser && self.stop_by.is_none()).then(|| runtime.now());
    }

    /// Returns when the process must have started or stopped. Ignores the lease under which the
    /// process runs.
    fn deadline(&self) -> Option<Time> {
        match self.phase {
            ProcessPhase::Starting if !self.must_stop => self.start_by,
            // A process that is told to stop during its start is dropped at once, because it has no
            // state to save.
            ProcessPhase::Starting | ProcessPhase::Ended => Some(Time::ZERO),
            ProcessPhase::Running if self.has_overtime && self.passes_state_on() => {
                self.stop_by.map(|at| at + OVERTIME)
            }
            ProcessPhase::Running => self.stop_by,
        }
    }

    /// Returns whether the process was told to stop, and another one is to get its state.
    fn passes_state_on(&self) -> bool {
        self.departure.is_some() || self.rejects_messages
    }
}

/// A process and its tasks are polled until its lease expires, or until the deadline of its start
/// or the end of its grace period.
impl Instance {
    /// Extends the lease to `ends_at`, unless it already lasts longer. Returns `false` if the lease
    /// has expired.
    pub(crate) fn renew(&self, ends_at: Time) -> bool {
        // Do not wake any task: `closed` checks the lease again at the old expiry time.
        lock(&self.state).lease.extend(ends_at, self.runtime())
    }

    /// Returns when the lease expires, or `None` if it has already expired. No poll begins after
    /// the expiry.
    pub(crate) fn lease_expiry(&self) -> Option<Time> {
        let mut state = lock(&self.state);
        if state.lease.has_passed(self.runtime()) { None } else { state.lease.0 }
    }

    /// Starts the grace period, unless it has begun. A planned move or the process's own end has no
    /// deadline while the process works, so the process calls this when only its cleanup is left.
    pub(crate) fn begin_cleanup(&self) {
        let mut state = lock(&self.state);
        state.stop_by.get_or_insert_with(|| self.runtime().now() + self.grace());
        self.notify_of_stop(state);
    }

    /// Awaits `method`. If it `keeps_state`, and outlasts the time that the process has for passing
    /// on its state, drops only the method, and returns `None`.
    pub(crate) fn unless_overdue<F: Future + Unpin>(
        self: &Arc<Self>,
        keeps_state: bool,
        mut method: F,
    ) -> impl Future<Output = Option<F::Output>> {
        let mut overdue: Option<BoxFuture<()>> = None;
        poll_fn(move |context| {
            if let Poll::Ready(output) = Pin::new(&mut method).poll(context) {
                return Poll::Ready(Some(output));
            }
            // The guard polls the process again when it is told to stop.
            if keeps_state && overdue.is_none() && self.is_stopping() {
                lock(&self.state).has_overtime = true;
                let instance = Arc::clone(self);
                overdue = Some(Box::pin(async move { instance.overtime_begins().await }));
            }
            overdue.as_mut().map_or(Poll::Pending, |it| it.as_mut().poll(context).map(|()| None))
        })
    }

    /// Returns whether the lease has expired between two methods, or during one that `keeps_state`.
    /// The state is then whole.
    pub(crate) fn has_lapsed_at_rest(&self, keeps_state: impl FnOnce(usize) -> bool) -> bool {
        let state = lock(&self.state);
        let is_at_rest = match state.code {
            UserCode::Idle => true,
            UserCode::Method(index) => keeps_state(index),
            UserCode::Absent
            | UserCode::Function
            | UserCode::Start
            | UserCode::Merge
            | UserCode::Stop => false,
        };
        state.lease == Expiry::PASSED && state.end.is_none() && is_at_rest
    }

    pub(crate) fn is_polled(&self) -> bool {
        self.polls.try_write().is_err()
    }

    /// Begins a poll, which lasts until the returned value is dropped. Returns `None` if the
    /// process must not be polled any more.
    pub(crate) fn begin_poll(&self) -> Option<RwLockReadGuard<'_, ()>> {
        let mut state = lock(&self.state);
        if let Some(told_at) = state.told_at.take() {
            state.stop_by = state.stop_by.map(|at| at + self.runtime().now().since(told_at));
        }
        if state.is_closed(self.runtime()) {
            return None;
        }
        Some(read(&self.polls))
    }

    fn closed(&self) -> impl Future<Output = ()> {
        self.reaches(|state| match state.is_closed(self.runtime()) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(state.deadline().into_iter().chain(state.lease.0).min()),
        })
    }

    fn overtime_begins(&self) -> impl Future<Output = ()> {
        self.reaches(|state| match state.stop_by.filter(|_| state.passes_state_on()) {
            Some(at) if at <= self.runtime().now() => ControlFlow::Break(()),
            later => ControlFlow::Continue(later),
        })
    }

    /// Waits until `check` breaks. Repeats it at the time that it returns, and whenever a deadline
    /// changes.
    async fn reaches(&self, check: impl Fn(&mut InstanceState) -> ControlFlow<(), Option<Time>>) {
        loop {
            // Subscribe before the check, so that no change between the check and the wait is
            // missed.
            let changed = self.deadline_changed.notified();
            let ControlFlow::Continue(closes_at) = check(&mut lock(&self.state)) else { return };
            let expiry = OptionFuture::from(closes_at.map(|at| self.runtime().sleep_until(at)));
            select! {
                biased;
                () = changed => (),
                Some(()) = expiry => (),
            }
        }
    }

    /// Polls `future` while the process may be polled, and drops it at the end. Returns the output
    /// or the message of a panic, or `None` if the future did not complete in time.
    ///
    /// The clock is read *before* each poll. If the whole program was paused until after the
    /// deadline, the future is not polled again.
    pub(crate) async fn guarded<T>(&self, future: BoxFuture<T>) -> Option<Result<T, String>> {
        let mut future = Contained::new(future);
        let mut closed = pin!(self.closed());
        // The task that `closed` wakes when the process gets its first deadline or lease.
        let mut woken: Option<Waker> = None;
        poll_fn(|context| {
            self.counters.note_progress();
            // The watchdog watches only processes with a lease, which always have a limit.
            let active_poll = if self.is_limited.load(Ordering::Acquire) {
                let Some(active_poll) = self.begin_poll() else { return Poll::Ready(None) };
                Some(active_poll)
            } else {
                None
            };
            let polled = self.as_polled(|| catch(|| future.as_mut().poll(context)));
            drop(active_poll);
            match polled {
                Ok(Poll::Pending) => {
                    // Read this before `closed` is polled, so that no later change is missed.
                    let is_limited = self.is_limited.load(Ordering::Acquire);
                    let waker = context.waker();
                    if !is_limited && woken.as_ref().is_some_and(|woken| woken.will_wake(waker)) {
                        return Poll::Pending;
                    }
                    woken = (!is_limited).then(|| waker.clone());
                    closed.as_mut().poll(context).map(|()| None)
                }
                Ok(Poll::Ready(output)) => Poll::Ready(Some(Ok(output))),
                Err(text) => Poll::Ready(Some(Err(text))),
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::atomic::AtomicU64;

    use futures_util::FutureExt as _;
    use ordu_core::Start;
    use tokio::time::{advance, sleep, timeout};

    use super::*;
    use crate::node::testing::{
        SECOND, assert_at, at, instance, lease, leased, manual_clock, start, test_runtime,
    };

    fn is_closed(instance: &Instance) -> bool {
        lock(&instance.state).is_closed(instance.runtime())
    }

    fn has_lease_expired(instance: &Instance) -> bool {
        lock(&instance.state).lease == Expiry::PASSED
    }

    /// Checks that the guard drops `body` at `second`.
    async fn assert_ends_at(instance: &Instance, body: BoxFuture<()>, second: u32) {
        assert_eq!(timeout(600 * SECOND, instance.guarded(body)).await, Ok(None));
        assert_at(instance.runtime(), second);
    }

    /// The whole program is paused until the deadline of the start, or the expiry of the lease.
    #[tokio::test(start_paused = true)]
    async fn future_is_not_polled_after_a_pause() {
        for (has_lease, polls_before) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
            let (lease, timeout) = if has_lease { (lease(at(5)), 60) } else { (None, 5) };
            let start = Start { lease, timeout: timeout * SECOND, ..start() };
            let instance = instance(&test_runtime(), 1, start);
            let polls = Arc::<AtomicU64>::default();
            let seen = Arc::clone(&polls);
            let mut guarded = pin!(instance.guarded(Box::pin(poll_fn(move |_| {
                seen.fetch_add(1, Ordering::SeqCst);
                Poll::<()>::Pending
            }))));
            (0..polls_before).for_each(|_| assert_eq!(guarded.as_mut().now_or_never(), None));

            advance(5 * SECOND).await;
            assert_eq!(instance.renew(at(10)), !has_lease, "a lease has expired at its expiry");
            assert_eq!((guarded.await, has_lease_expired(&instance)), (None, has_lease));
            let polls = Arc::into_inner(polls).expect("the future is dropped");
            assert_eq!(polls.into_inner(), polls_before);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_renewed_only_before_it_expires() {
        let instance = leased(&test_runtime(), at(5));
        // A renewal with an earlier expiry time does not shorten the lease.
        let renew = sleep(3 * SECOND).map(|()| instance.renew(at(9)) && instance.renew(at(8)));
        assert!(tokio::join!(assert_ends_at(&instance, Box::pin(pending()), 9), renew).1);

        assert!(has_lease_expired(&instance) && !instance.renew(at(60)));
        assert_eq!(instance.guarded(Box::pin(async { "late" })).await, None);
    }

    /// Another thread has found the lease expired, after this one has read the clock.
    #[test]
    fn old_clock_reading_cannot_revive_expired_lease() {
        let (clock, set_time) = manual_clock();
        let instance = leased(&clock, at(5));
        set_time(at(7));
        assert_eq!(instance.lease_expiry(), None);
        set_time(at(3));
        assert!(!instance.renew(at(100)) && instance.begin_poll().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn deadline_and_lease_are_independent() {
        let runtime = test_runtime();
        let stopped = leased(&runtime, at(5));
        stopped.set_running(None);
        stopped.stop(StopReason::Terminated, Some(at(2)));
        assert!(stopped.renew(at(60)));
        assert_ends_at(&stopped, Box::pin(pending()), 2).await;
        assert!(!has_lease_expired(&stopped));

        // The start cancels the deadline, but does not restore an expired lease.
        let expired = leased(&runtime, at(60));
        expired.stop(StopReason::LeaseExpired, Some(at(60)));
        expired.set_running(None);
        assert!(is_closed(&expired) && !expired.renew(at(90)));
    }

    /// Without a deadline and a lease, the guard checks nothing, but notices the first deadline.
    #[tokio::test(start_paused = true)]
    async fn process_without_limit_ignores_renewals_and_can_still_be_stopped() {
        let instance = instance(&test_runtime(), 1, start());
        let own = Arc::clone(&instance);
        let body = Box::pin(async move {
            sleep(SECOND).await;
            own.set_running(None);
            assert!(own.renew(at(2)) && own.lease_expiry().is_none());
            pending().await
        });
        let own = Arc::clone(&instance);
        tokio::spawn(async move {
            sleep(20 * SECOND).await;
            assert!(!own.is_limited.load(Ordering::SeqCst) && !is_closed(&own));
            own.stop(StopReason::Terminated, Some(at(21)));
        });
        assert_ends_at(&instance, body, 21).await;
    }

    /// A task of the process can still block within a poll, which the watchdog must detect.
    #[test]
    fn ended_process_keeps_its_lease() {
        let instance = leased(&manual_clock().0, at(5));
        instance.close();
        assert!(instance.lease_expiry() == Some(at(5)) && instance.begin_poll().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn panic_in_destructor_is_contained() {
        struct Bomb;

        impl Drop for Bomb {
            fn drop(&mut self) {
                panic!("planned");
            }
        }

        let body = Box::pin(async {
            let _bomb = Bomb;
            pending().await
        });
        assert_ends_at(&instance(&test_runtime(), 1, start()), body, 10).await;
    }
}
