//! Load shedding: decides when a queued call has too little time left to be worth starting.
//!
//! Under overload, a queue grows until each call starts just as its caller times out. The process
//! then works at full speed, but every reply arrives too late. To prevent this, a queued call
//! starts only if enough of its timeout remains. Otherwise it is rejected, and is safe to retry.

use core::time::Duration;

use crate::types::Time;

/// An estimate of how long a method takes. It is the median of the last three runs, so that a
/// single slow run does not skew it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServiceTime {
    /// In microseconds, the oldest first.
    runs: [u32; 3],
}

impl ServiceTime {
    /// Records the duration of a run, capped at about 71 minutes.
    pub fn record(&mut self, duration: Duration) {
        let micros = u32::try_from(duration.as_micros()).unwrap_or(u32::MAX);
        self.runs = [self.runs[1], self.runs[2], micros];
    }

    /// Returns the median, which is zero before the second run.
    pub fn typical(self) -> Duration {
        let mut runs = self.runs;
        runs.sort_unstable();
        Duration::from_micros(runs[1].into())
    }
}

/// The time that a call has for its wait, its method and its reply.
#[derive(Clone, Copy, Debug)]
pub struct CallWindow {
    /// When the call was queued.
    pub arrival: Time,
    /// When its caller gives up.
    pub deadline: Time,
}

/// The messages that wait behind a call.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    /// The call that has arrived last.
    pub newest: CallWindow,
    /// How long that call has to wait if all before it run.
    pub wait: Duration,
}

impl CallWindow {
    /// Returns the last moment at which a method that takes the `typical` time still fits. The last
    /// eighth of the window is reserved for sending the reply or the rejection.
    pub fn latest_start(self, typical: Duration) -> Time {
        let total = self.deadline.since(self.arrival);
        self.arrival + total.saturating_sub(total / 8).saturating_sub(typical)
    }

    /// Returns whether the call must be rejected instead of starting `now`.
    ///
    /// A call starts as long as its method fits, so a burst succeeds if there is time for it. But
    /// under lasting overload, *every* call would start at that last moment, and each run that is
    /// slower than usual would time out. So a call with little margin also yields to the newest
    /// call of the `backlog`, if that one has a good margin now, and would otherwise be rejected.
    pub fn is_too_late(self, now: Time, typical: Duration, backlog: Option<Backlog>) -> bool {
        let is_better_use = |Backlog { newest, wait }| {
            newest.has_margin(now, typical) && newest.latest_start(typical) <= now + wait
        };
        self.latest_start(typical) <= now
            || !self.has_margin(now, typical) && backlog.is_some_and(is_better_use)
    }

    /// Returns whether four times the `typical` time would fit, or at least half of the window.
    fn has_margin(self, now: Time, typical: Duration) -> bool {
        let half = self.deadline.since(self.arrival) / 2;
        now < self.latest_start(typical.saturating_mul(4).min(half).max(typical))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_run_does_not_change_the_typical_time() {
        let mut service = ServiceTime::default();
        for (millis, typical) in [(20, 0), (30, 20), (60_000, 30), (10, 30), (10, 10)] {
            service.record(Duration::from_millis(millis));
            assert_eq!(service.typical(), Duration::from_millis(typical));
        }
    }

    fn window(arrival_ms: u64) -> CallWindow {
        let arrival = Time::from_millis(arrival_ms);
        CallWindow { arrival, deadline: arrival + Duration::from_secs(8) }
    }

    #[test]
    fn slower_method_must_begin_earlier() {
        for (typical, latest) in [(0, 8_000), (100, 7_900), (5_000, 3_000), (60_000, 1_000)] {
            let typical = Duration::from_millis(typical);
            assert_eq!(window(1_000).latest_start(typical), Time::from_millis(latest));
        }
    }

    #[test]
    fn call_with_little_margin_yields_only_to_a_fresher_one_that_would_be_too_late() {
        let second = Duration::from_secs(1);
        let is_too_late = |now, behind: Option<(u64, u32)>| {
            let backlog = behind.map(|(arrival, length)| Backlog {
                newest: window(arrival),
                wait: second * length,
            });
            window(0).is_too_late(Time::from_millis(now), second, backlog)
        };
        assert!(!is_too_late(5_999, None) && is_too_late(6_000, None));
        assert!(is_too_late(4_000, Some((4_000, 6))));
        assert!(!is_too_late(2_999, Some((2_999, 60))), "it has a margin itself");
        assert!(!is_too_late(4_000, Some((4_000, 5))), "there is time for all");
        assert!(!is_too_late(4_000, Some((500, 60))), "the newest call is no better off");
    }
}
