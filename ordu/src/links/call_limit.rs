//! Sheds calls to an overloaded remote process on the caller's own node.
//!
//! Each refusal by the remote mailbox costs a round trip, and in a flood those would take CPU time
//! away from the calls that were accepted. So after several refusals, the node briefly caps its
//! open calls to that process at the number that are still pending. Each reply frees a permit for
//! the next call, which keeps the process busy.

use std::sync::Mutex;
use std::time::Duration;

use ordu_core::Time;

use crate::util::locks::lock;

/// How long a limit lasts after the last refusal. It must expire, because the open calls may be
/// long polls that keep holding their permits.
const LIMIT_LIFETIME: Duration = Duration::from_millis(500);

/// The number of refusals in quick succession that activates the limit. A few refusals don't
/// indicate a flood, because a short timeout alone can get a call refused.
const REFUSALS_MIN: usize = 16;

/// The lower bound of the limit, because fewer open calls than this are not a flood.
const LIMIT_MIN: usize = 64;

/// The open calls from this node to one process.
#[derive(Default)]
pub(crate) struct CallLimit(Mutex<LimitState>);

#[derive(Default)]
struct LimitState {
    open: usize,
    limit: usize,
    refusals: usize,
    limited_until: Time,
}

/// Counts a call as open until it is dropped.
pub(crate) struct CallPermit<'a>(&'a Mutex<LimitState>);

impl CallLimit {
    pub(crate) fn try_open(&self, now: Time) -> Option<CallPermit<'_>> {
        let mut state = lock(&self.0);
        if now < state.limited_until && REFUSALS_MIN <= state.refusals && state.limit <= state.open
        {
            return None;
        }
        state.open += 1;
        Some(CallPermit(&self.0))
    }
}

impl CallPermit<'_> {
    /// Records that the process has refused this call as overloaded.
    pub(crate) fn record_refusal(&self, now: Time) {
        let mut state = lock(self.0);
        state.refusals = if now < state.limited_until { state.refusals + 1 } else { 1 };
        state.limit = (state.open - 1).max(LIMIT_MIN);
        state.limited_until = now + LIMIT_LIFETIME;
    }
}

impl Drop for CallPermit<'_> {
    fn drop(&mut self) {
        let mut state = lock(self.0);
        state.open -= 1;
        // The overload has passed, so the next burst may fill the mailbox again.
        if state.open < state.limit / 2 {
            state.limited_until = Time::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_polls_lock_out_other_calls_only_briefly_and_only_after_many_refusals() {
        let limit = CallLimit::default();
        let _polls = Vec::from_iter((0..100).map(|_| limit.try_open(Time::ZERO)));
        for _ in 0..REFUSALS_MIN {
            limit.try_open(Time::ZERO).unwrap().record_refusal(Time::ZERO);
        }
        assert!(limit.try_open(Time::ZERO).is_none());
        assert!(limit.try_open(Time::ZERO + LIMIT_LIFETIME).is_some());
    }
}
