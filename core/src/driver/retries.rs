//! Keeps each open call, so that it can be sent again if no process has received it.

use core::time::Duration;

use crate::api::Target;
use crate::messages::routing::Resend;
use crate::messages::{CallInfo, RouterInput};
use crate::types::{Blob, Map, Set, Time};

/// The open calls, by the ids of their requests.
#[derive(Debug, Default)]
pub(super) struct Retries {
    calls: Map<u64, OpenCall>,
    /// The calls that wait for their next attempt.
    waiting: Set<(Time, u64)>,
}

#[derive(Debug)]
pub(super) struct OpenCall {
    pub(super) to: Target,
    payload: Blob,
    began: Time,
    pub(super) timeout: Duration,
    next_attempt: Time,
}

impl Retries {
    /// Records a call, and returns its first attempt.
    pub(super) fn begin(
        &mut self,
        now: Time,
        id: u64,
        (to, payload): (Target, Blob),
        timeout: Duration,
    ) -> RouterInput<u64> {
        let call = OpenCall { to, payload, began: now, timeout, next_attempt: now };
        let attempt = call.attempt(now, id);
        self.calls.insert(id, call);
        attempt
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    pub(super) fn get(&self, id: u64) -> Option<&OpenCall> {
        self.calls.get(&id)
    }

    /// Schedules another attempt. Returns `false` if it would come too late.
    pub(super) fn schedule(&mut self, now: Time, id: u64) -> bool {
        let Some(call) = self.calls.get_mut(&id) else { return false };
        call.next_attempt = Resend::next_attempt(call.began, now);
        let is_in_time = call.next_attempt < call.began + call.timeout;
        if is_in_time {
            self.waiting.insert((call.next_attempt, id));
        }
        is_in_time
    }

    pub(super) fn end(&mut self, id: u64) -> Option<OpenCall> {
        let call = self.calls.remove(&id)?;
        self.waiting.remove(&(call.next_attempt, id));
        Some(call)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.waiting.first().map(|(at, _)| *at)
    }

    /// Returns the next attempt that is due.
    pub(super) fn pop_due(&mut self, now: Time) -> Option<RouterInput<u64>> {
        self.poll_timeout().filter(|at| *at <= now)?;
        let (_, id) = self.waiting.pop_first()?;
        Some(self.calls.get(&id).expect("a waiting call is open").attempt(now, id))
    }
}

impl OpenCall {
    fn attempt(&self, now: Time, tag: u64) -> RouterInput<u64> {
        let remaining = self.timeout.saturating_sub(now.since(self.began));
        let info = CallInfo { remaining, ..CallInfo::default() };
        RouterInput::Call { tag, to: self.to.clone(), info, payload: self.payload.clone() }
    }
}
