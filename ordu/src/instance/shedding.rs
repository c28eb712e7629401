//! Load shedding: rejects calls that have waited too long to be answered before their deadline.
//! [`CallWindow`] defines the cutoff.
//!
//! The inbox checks each call when it reaches the front of the queue. That can be too late for the
//! caller, because a method can hang, or the call can be queued behind others with longer timeouts.
//! So while calls are waiting, a task also **scans** the inbox shortly before the next deadline.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use ordu_core::messages::shedding::{Backlog, CallWindow, ServiceTime};
use ordu_core::{CallFailure, Time};
use tokio::select;

use crate::instance::delivery::{Delivery, ReplyCell};
use crate::instance::queue::Queue;
use crate::instance::{Instance, InstanceState, UserCode};
use crate::util::locks::lock;
use crate::util::panics::catch;

/// How long a method's measured service time stays valid after its last run. Only a run updates the
/// measurement, so without an expiry, a method that was slow once could be rejected forever.
const SERVICE_TIME_LIFETIME: Duration = Duration::from_secs(30);

/// A scan is delayed past a call's latest start by 1/64 of its timeout, so that one scan catches
/// many calls.
const SCANS_PER_TIMEOUT: u32 = 64;

/// The maximum interval between scans, so that the task ends soon after its process becomes idle.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// A method that is at least this slow is timed on every call, even if no other message is waiting.
const SLOW_METHOD: Duration = Duration::from_millis(1);

/// What an inbox knows about its load.
#[derive(Default)]
pub(super) struct Load {
    /// Whether the next message arrived with no other message ahead of it. Such a call is never
    /// shed.
    is_next_exempt: bool,
    /// When the running method began, if it handles a call.
    call_began: Option<Time>,
    /// The time of the next scan; `None` if no task scans.
    scan_at: Option<Time>,
    /// By the index of the method. It is empty until a message has waited behind a call.
    methods: Vec<MethodLoad>,
}

/// The last measured runs of one method.
#[derive(Clone, Copy, Default)]
struct MethodLoad {
    service_time: ServiceTime,
    /// From this moment, the service time counts as unknown.
    expires_at: Time,
}

impl Load {
    fn record_run(&mut self, method: usize, began: Time, now: Time) {
        if self.methods.len() <= method {
            self.methods.resize(method + 1, MethodLoad::default());
        }
        let method = &mut self.methods[method];
        if method.expires_at <= began {
            method.service_time = ServiceTime::default();
        }
        method.service_time.record(now.since(began));
        method.expires_at = now + SERVICE_TIME_LIFETIME;
    }

    fn typical_time(&self, method: usize, now: Time) -> Duration {
        let known = self.methods.get(method).filter(|method| now < method.expires_at);
        known.map_or(Duration::ZERO, |method| method.service_time.typical())
    }
}

/// Returns `None` for a one-way message.
#[inline]
fn window_of(delivery: &Delivery) -> Option<CallWindow> {
    let deadline = delivery.reply.as_ref().and_then(ReplyCell::deadline)?;
    Some(CallWindow { arrival: delivery.since?, deadline })
}

/// A scan ignores service times, because they change while the call waits.
fn scan_time(window: CallWindow, now: Time) -> Time {
    let slack = window.deadline.since(window.arrival) / SCANS_PER_TIMEOUT;
    (window.latest_start(Duration::ZERO) + slack).min(now + SCAN_INTERVAL_MAX)
}

impl Instance {
    /// Appends a message. Returns when a scan must look at it, if it is a call that has to wait.
    // A call would copy each message once more.
    #[inline(always)]
    pub(super) fn enqueue(&self, state: &mut InstanceState, delivery: Delivery) -> Option<Time> {
        let is_busy = matches!(state.code, UserCode::Method(_) | UserCode::Stop);
        let must_wait = is_busy || !state.messages.is_empty();
        state.load.is_next_exempt |= !must_wait;
        let can_be_shed = must_wait && state.code != UserCode::Absent;
        let window = window_of(&delivery).filter(|_| can_be_shed);
        state.messages.push(delivery);
        if !state.is_listed && (must_wait || state.code != UserCode::Idle) {
            self.list_mailbox(state);
        }
        window.map(|window| scan_time(window, window.arrival))
    }

    /// Records that no method runs any more. Returns the time if it has read the clock.
    #[inline]
    pub(super) fn end_method(&self, state: &mut InstanceState) -> Option<Time> {
        let UserCode::Method(method) = state.code else { return None };
        state.code = UserCode::Idle;
        if state.failures != 0 && state.end.is_none() {
            state.failures = 0;
        }
        let began = state.load.call_began.take()?;
        // If no message is waiting, read the clock only if that could correct a slow service time.
        if state.messages.is_empty() && state.load.typical_time(method, began) < SLOW_METHOD {
            return None;
        }
        let now = self.runtime().now();
        state.load.record_run(method, began, now);
        Some(now)
    }

    /// Records that the method of `next` begins. Returns `false` if it is too late for that.
    #[inline]
    pub(super) fn begin_method(
        &self,
        state: &mut InstanceState,
        next: &Delivery,
        now: Option<Time>,
    ) -> bool {
        let is_exempt = std::mem::take(&mut state.load.is_next_exempt);
        if state.code != UserCode::Idle {
            return true;
        }
        let method = next.method.0;
        state.load.call_began = match window_of(next) {
            None => None,
            Some(window) if is_exempt => Some(window.arrival),
            Some(window) => {
                let now = now.unwrap_or_else(|| self.runtime().now());
                let typical = state.load.typical_time(method, now);
                let wait = typical.saturating_mul(state.messages.len() as u32);
                let newest = state.messages.back().and_then(window_of);
                if window.is_too_late(now, typical, newest.map(|newest| Backlog { newest, wait })) {
                    return false;
                }
                Some(now)
            }
        };
        state.code = UserCode::Method(method);
        true
    }

    /// Refuses `call` as overloaded. The state must not be locked.
    pub(super) fn shed(&self, call: Delivery) {
        self.counters.count_overloaded_call();
        // A refused call drops its arguments if its caller is gone, and that can panic.
        drop(catch(|| call.refuse(CallFailure::Overloaded)));
    }

    /// Ends the first call's exemption from shedding, because messages were inserted ahead of it.
    pub(super) fn end_exemption(self: &Arc<Self>, mut state: MutexGuard<'_, InstanceState>) {
        if std::mem::take(&mut state.load.is_next_exempt) {
            self.scan_by(state, Time::ZERO);
        }
    }

    /// Unlocks the state, and makes sure that a scan happens by `at`.
    pub(super) fn scan_by(self: &Arc<Self>, mut state: MutexGuard<'_, InstanceState>, at: Time) {
        let planned = state.load.scan_at;
        if planned.is_some_and(|planned| planned <= at) {
            return;
        }
        state.load.scan_at = Some(at);
        drop(state);
        match planned {
            Some(_) => self.instructed.notify_waiters(),
            None => self.runtime().spawn(Box::pin(Arc::clone(self).scan_while_calls_wait())),
        }
    }

    async fn scan_while_calls_wait(self: Arc<Self>) {
        loop {
            let changed = self.instructed.notified();
            // The end of the process resets the time.
            let Some(at) = lock(&self.state).load.scan_at else { return };
            select! {
                biased;
                () = changed => continue,
                () = self.runtime().sleep_until(at) => (),
            }
            if !self.scan() {
                return;
            }
        }
    }

    /// Rejects the late calls, and returns whether others still wait. Takes O(n) time for n
    /// messages.
    fn scan(&self) -> bool {
        let now = self.runtime().now();
        let mut state = lock(&self.state);
        let mut late = Vec::new();
        let mut next_scan: Option<Time> = None;
        let mut kept = Queue::default();
        for delivery in state.messages.take() {
            let is_exempt = kept.is_empty() && state.load.is_next_exempt;
            if let Some(window) = window_of(&delivery).filter(|_| !is_exempt) {
                if window.latest_start(Duration::ZERO) <= now {
                    state.senders.count_removal(kept.slots(), &delivery, self.low_mark());
                    late.push(delivery);
                    continue;
                }
                let at = scan_time(window, now);
                next_scan = Some(next_scan.map_or(at, |earlier| earlier.min(at)));
            }
            kept.push(delivery);
        }
        state.messages = kept;
        state.load.scan_at = next_scan;
        drop(state);
        for call in late {
            self.shed(call);
        }
        next_scan.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::testing::{SECOND, at};

    #[test]
    fn service_time_belongs_to_one_method_and_expires() {
        let mut load = Load::default();
        load.record_run(1, at(0), at(40));
        load.record_run(1, at(40), at(80));
        assert_eq!(load.typical_time(0, at(80)), Duration::ZERO);
        assert_eq!(load.typical_time(1, at(109)), 40 * SECOND);
        assert_eq!(load.typical_time(1, at(110)), Duration::ZERO);

        load.record_run(1, at(110), at(111));
        assert_eq!(load.typical_time(1, at(111)), Duration::ZERO);
    }
}
