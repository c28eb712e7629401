//! Tells a process to stop or to move, and limits the messages that it accepts from then on.

use std::sync::MutexGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ordu_core::internal::HandoverPayload;
use ordu_core::{StopReason, Time};
use tokio::select;

use crate::instance::delivery::Delivery;
use crate::instance::lease_guard::Expiry;
use crate::instance::{Departure, Instance, InstanceState, ProcessPhase, UserCode};
use crate::util::locks::lock;

impl Instance {
    /// Tells the process to stop, and drops it at `stop_by`. In a planned move, that is `None`.
    ///
    /// A process that has not started yet has no state to save, so it is dropped at once. If this
    /// method is called repeatedly, the first reason applies, and later calls can only set or
    /// shorten the grace period.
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
        state.senders.clear();
        state.rejects_messages |= reason.rejects_messages();
        state.record_stop(&reason, self.runtime());
        let is_final = reason == StopReason::Leaving;
        let is_urgent = state.departure.is_some_and(|earlier| earlier.is_final == is_final);
        let departure = Departure { is_final, is_urgent, ..state.departure.unwrap_or_default() };
        state.departure = reason.is_planned_move().then_some(departure);
        if !state.must_stop {
            state.must_stop = true;
            state.stop = Some(reason);
        }
        state.stop_by = state.stop_by.into_iter().chain(stop_by).min();
        self.notify_of_stop(state);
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
            state.rejects_messages = false;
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
        state.senders.clear();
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
            let grace = self.start.as_ref().map_or(Duration::ZERO, |start| start.grace);
            self.runtime().sleep_until(self.runtime().now() + grace).await;
        };
        select! {
            biased;
            () = self.wait_for(|state| is_urgent(state).then_some(())) => (),
            () = leave => (),
        }
    }

    /// Takes the next message of a moving process if the unread messages do not fit into its
    /// handover payload, beside the saved state. From now on, the inbox accepts only messages that
    /// fit.
    pub(crate) fn take_excess_message(&self) -> Option<Delivery> {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        let is_closed = state.is_closed(self.runtime());
        let departure = state.departure.as_mut()?;
        departure.handles_excess = false;
        let saved = state.saved_state.as_ref().map_or(0, |saved| saved.len());
        let unread = state.messages.iter().filter(|unread| unread.outlives_process());
        let bytes = unread.map(|unread| HandoverPayload::bytes_of(unread.message.bytes())).sum();
        departure.room = HandoverPayload::room_beside(saved).checked_sub(bytes);
        if departure.room.is_some() || is_closed {
            return None;
        }
        let next = state.messages.pop_front()?;
        departure.handles_excess = next.outlives_process();
        state.code = UserCode::Method(next.method.0);
        state.rejects_messages = true;

        Some(next)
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
