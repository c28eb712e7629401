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

/// Returns the cutoff for starting a call that was queued at `arrival`, and whose method usually
/// takes the `typical` time.
///
/// The call's budget runs from `arrival` to `deadline`. The last eighth is reserved for sending the
/// reply or the rejection. Because run times vary, four times the typical time is reserved for the
/// method, capped at half of the budget but never less than the typical time itself.
///
/// For example, with a budget of 800 ms and a typical time of 50 ms, the reply gets 100 ms and the
/// method 200 ms, so the call must start within 500 ms.
pub fn latest_start(arrival: Time, deadline: Time, typical: Duration) -> Time {
    let total = deadline.since(arrival);
    let for_reply = total / 8;
    let for_method = typical.saturating_mul(4).min(total / 2).max(typical);
    arrival + total.saturating_sub(for_reply).saturating_sub(for_method)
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

    #[test]
    fn slower_method_must_begin_earlier() {
        let arrival = Time::from_millis(1_000);
        let deadline = Time::from_millis(9_000);
        for (typical, latest) in
            [(0, 8_000), (100, 7_600), (2_000, 4_000), (5_000, 3_000), (60_000, 1_000)]
        {
            let typical = Duration::from_millis(typical);
            assert_eq!(latest_start(arrival, deadline, typical), Time::from_millis(latest));
        }
    }
}
