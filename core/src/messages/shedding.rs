//! Decides when a waiting call is too late to begin.
//!
//! Under overload, a queue grows until each call reaches its method just as its caller gives up.
//! The process then works at full speed, and answers nobody. So a call that has had to wait begins
//! only while enough of its time is left. Otherwise it is refused, and is safe to repeat.

use core::time::Duration;

use crate::types::Time;

/// How long one method has taken lately: the median of its last three runs. So a single slow run
/// changes nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServiceTime {
    /// In microseconds, the oldest first.
    runs: [u32; 3],
}

impl ServiceTime {
    /// Adds a run. One of more than 71 minutes counts as that long.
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

/// Returns the moment from which a call must not begin any more, if it has waited since `arrival`
/// and its method takes the `typical` time.
///
/// The last eighth of the call's time is kept for the way of the reply or of the refusal. The
/// method gets four times its typical time, because runs vary. If that is more than half of the
/// call's time, it gets that half, but at least its typical time.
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
