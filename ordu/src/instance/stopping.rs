//! Tells a process to stop or to move, and limits the messages that it accepts from then on.

use std::sync::MutexGuard;
use std::sync::atomic::Ordering;

use ordu_core::{StopReason, Time};
use tokio::select;

use crate::instance::lease_guard::Expiry;
use crate::instance::{Departure, Instance, InstanceState, ProcessPhase};
use crate::util::locks::lock;

/// The messages that were in the mailbox when a process with nowhere to go was told to stop.
pub(super) struct Backlog {
    messages: usize,
    until: Time,
}

impl Instance {
    /// Tells the process to stop, and drops it at `stop_by`. In a planned move, that is `None`.
    ///
    /// A process that has not started yet has no state to save, so it is dropped at once. If this
    /// method is called repeatedly, the first reason applies, unless the child is terminated. Later
    /// calls can only set or shorten the grace period.
    ///
    /// If another process may have taken over the child or a name, the process receives no further
    /// messages. If the lease under which the process runs has expired, the process is not polled
    /// again, and never receives the reason. If a lease on a name expires while the process stops
    /// for another reason, the process is dropped at once, even within its grace period.
    pub(crate) fn stop(&self, reason: StopReason, stop_by: Option<Time>) {
        let mut state = lock(&self.state);
        if state.phase == ProcessPhase::Ended {
            return;
        }
        if reason == StopReason::LeaseExpired {
            state.lease = Expiry::PASSED;
        }
        if reason.rejects_messages() {
            state.rejects_messages = true;
            state.senders.clear();
        }
        state.is_restarting = matches!(reason, StopReason::Restarting | StopReason::Escalated);
        state.record_stop(&reason, self.runtime());
        let is_final = reason == StopReason::Leaving;
        let is_urgent = state.departure.is_some_and(|earlier| earlier.is_final == is_final);
        let is_hurried = stop_by.is_some() || state.departure.is_some_and(|it| it.is_hurried);
        let departure = Departure { is_final, is_urgent, is_hurried };
        state.departure = reason.is_planned_move().then_some(departure);
        state.backlog = None;
        state.is_terminated |= reason == StopReason::Terminated;
        if !state.must_stop || state.stop.is_some() && reason == StopReason::Terminated {
            state.must_stop = true;
            state.stop = Some(reason);
        }
        state.stop_by = state.stop_by.into_iter().chain(stop_by).min();
        self.notify_of_stop(state);
    }

    /// Puts the request to stop for a leave back, behind the unread messages. The process reads
    /// them for at most a grace period, or until the next request. Returns `false` if it cannot.
    pub(crate) fn stop_after_backlog(&self) -> bool {
        let until = self.runtime().now() + self.grace();
        let mut state = lock(&self.state);
        let has_time = state.departure.is_some_and(|own| !own.is_urgent && !own.is_hurried);
        if has_time {
            state.backlog = Some(Backlog { messages: state.messages.len(), until });
            state.stop = Some(StopReason::Leaving);
        }
        has_time
    }

    /// Returns whether the request to stop has to wait for one more message.
    #[cold]
    pub(super) fn reads_backlog(&self, state: &mut InstanceState) -> bool {
        let Some(backlog) = &mut state.backlog else { return false };
        let has_more = 0 < backlog.messages && !state.messages.is_empty();
        backlog.messages = backlog.messages.saturating_sub(1);
        has_more && self.runtime().now() < backlog.until
    }

    pub(crate) fn is_terminated(&self) -> bool {
        lock(&self.state).is_terminated
    }

    /// Takes back the request to stop, if that is only for a voluntary move. Returns whether it is.
    pub(crate) fn stay(&self) -> bool {
        let mut state = lock(&self.state);
        let may_stay =
            state.departure.is_some_and(|departure| !departure.is_final) && state.stop_by.is_none();
        if may_stay {
            state.departure = None;
            state.stop = None;
            state.must_stop = false;
            state.has_seen_stop = false;
            state.rejects_calls = false;
            self.is_stopping.store(false, Ordering::Release);
        }
        may_stay
    }

    pub(super) fn notify_of_stop(&self, state: MutexGuard<'_, InstanceState>) {
        self.is_limited.store(true, Ordering::Release);
        self.is_stopping.store(true, Ordering::Release);
        self.notify(state);
        self.deadline_changed.notify_waiters();
    }

    pub(crate) fn is_moving(&self) -> bool {
        self.is_limited.load(Ordering::Acquire) && lock(&self.state).departure.is_some()
    }

    pub(crate) fn reject_calls(&self) {
        let mut state = lock(&self.state);
        state.rejects_calls = true;
        self.is_stopping.store(true, Ordering::Release);
    }

    /// Lets senders use the process as usual although it was told to move, until
    /// [`Instance::reject_calls`].
    pub(crate) fn postpone_stop(&self) {
        self.is_stopping.store(false, Ordering::Release);
    }

    /// Waits until the process can postpone its move no longer: its node has been leaving for a
    /// grace period, has repeated the request, or needs it to stop for another reason.
    pub(crate) async fn move_is_urgent(&self) {
        let is_urgent = |state: &InstanceState| state.departure.is_none_or(|own| own.is_urgent);
        let leave = async {
            self.wait_for(|state| state.departure.filter(|departure| departure.is_final)).await;
            self.runtime().sleep_until(self.runtime().now() + self.grace()).await;
        };
        select! {
            biased;
            () = self.wait_for(|state| is_urgent(state).then_some(())) => (),
            () = leave => (),
        }
    }

    /// Ends the tasks and the timers of a moving process whose code has ended, but leaves its
    /// mailbox open. Returns `false` if the process does not move, or has no time to wait.
    pub(crate) fn begin_departure(&self) -> bool {
        let mut state = lock(&self.state);
        let may_wait = state.may_wait_for_messages() && !self.kind.is_of_layer();
        if may_wait {
            state.rejects_calls = true;
            state.stop_by = Some(Time::ZERO);
            state.has_overtime = false;
            self.notify_of_stop(state);
        }
        may_wait
    }

    /// Waits until the node needs the end of a departing process at once.
    pub(crate) async fn departure_is_urgent(&self) {
        self.wait_for(|state| (!state.may_wait_for_messages()).then_some(())).await;
    }

    /// Waits until the node has told the process to stop, even if that has taken the reason.
    pub(crate) async fn told_to_stop(&self) {
        self.wait_for(|state| state.must_stop.then_some(())).await;
    }

    /// Waits until the process is told to stop. Does not take the reason from the inbox.
    pub(crate) async fn stop_requested(&self) -> StopReason {
        self.wait_for(|state| state.stop.clone()).await
    }

    /// Like [`Instance::stop_requested`], for the code of a function.
    pub(crate) async fn observe_stop(&self) -> StopReason {
        let reason = self.stop_requested().await;
        lock(&self.state).has_seen_stop = true;
        reason
    }
}

impl InstanceState {
    fn may_wait_for_messages(&self) -> bool {
        self.phase == ProcessPhase::Running && self.departure.is_some_and(|own| !own.is_hurried)
    }
}
