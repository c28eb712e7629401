//! The clocks of a machine, as functions of true time.

use std::time::Duration;

use ordu_core::{Time, WallTime};

/// The wall time at the start of every world: a morning in November 2026.
const WALL_AT_START: WallTime = WallTime::from_millis(1_795_000_000_000);

const MILLION: u128 = 1_000_000;

/// A machine's monotonic clock, which may run fast or slow, and its wall clock, which may be wrong.
///
/// Invariant: the monotonic clock never goes back. A new rate applies from the current reading on.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    /// The true time at which the current rate takes effect. Until then, the clock is stopped.
    since: Time,
    /// The reading at `since`.
    reading: Time,
    rate_ppm: u32,
    wall_offset_ms: i64,
    /// The lowest and the highest offset that the wall clock has had.
    wall_offsets_ms: (i64, i64),
}

impl Clock {
    /// Creates a clock that reads `origin` at the start of the world, and gains `gain_ppm`
    /// microseconds a second on true time.
    pub(crate) fn new(origin: Time, gain_ppm: i32) -> Self {
        let rate_ppm = rate_of(gain_ppm);
        Self {
            since: Time::ZERO,
            reading: origin,
            rate_ppm,
            wall_offset_ms: 0,
            wall_offsets_ms: (0, 0),
        }
    }

    /// Makes the clock gain `gain_ppm` microseconds a second from `now` on. If it stands still, the
    /// new rate applies once it continues.
    pub(crate) fn set_gain_ppm(&mut self, now: Time, gain_ppm: i32) {
        let since = self.since.max(now);
        self.reading = self.local(since);
        self.since = since;
        self.rate_ppm = rate_of(gain_ppm);

        assert!(now <= self.since, "a new rate must not apply to the past");
    }

    /// Stops the monotonic clock from `now` until `until`.
    pub(crate) fn stop_until(&mut self, now: Time, until: Time) {
        assert!(now <= until, "a clock must not stop in the past");
        self.reading = self.local(now);
        self.since = until;
    }

    /// Resumes the clock at `now`, if it is stopped.
    pub(crate) fn continue_at(&mut self, now: Time) {
        self.since = self.since.min(now);
    }

    /// Sets the wall clock to `offset_ms` milliseconds ahead of true time.
    pub(crate) fn set_wall_offset_ms(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
        let (least, most) = self.wall_offsets_ms;
        self.wall_offsets_ms = (least.min(offset_ms), most.max(offset_ms));
    }

    /// Returns the difference between the highest and the lowest offset from true time that any of
    /// the wall clocks has had so far.
    pub(crate) fn wall_spread<'a>(clocks: impl Iterator<Item = &'a Self>) -> Duration {
        let (least, most) = clocks.fold((0, 0), |(least, most), clock| {
            (clock.wall_offsets_ms.0.min(least), clock.wall_offsets_ms.1.max(most))
        });
        Duration::from_millis(most.abs_diff(least))
    }

    /// Returns the reading of the monotonic clock at `now`, which must not be before the last
    /// change of its rate.
    pub(crate) fn local(&self, now: Time) -> Time {
        let us = now.since(self.since).as_micros() * u128::from(self.rate_ppm);
        self.reading + duration_of(us / MILLION)
    }

    /// Returns the first moment, since the last change of the rate, at which the monotonic clock
    /// reads `local` or more.
    pub(crate) fn true_time(&self, local: Time) -> Time {
        let us = u128::from(local.as_micros().saturating_sub(self.reading.as_micros()));
        let true_time =
            self.since + duration_of((us * MILLION).div_ceil(u128::from(self.rate_ppm)));

        debug_assert!(local <= self.local(true_time), "a timer must not fire early");
        true_time
    }

    pub(crate) fn wall(&self, now: Time) -> WallTime {
        let true_ms = WALL_AT_START.as_millis() + now.as_micros() / 1_000;
        WallTime::from_millis(true_ms.saturating_add_signed(self.wall_offset_ms))
    }
}

fn rate_of(gain_ppm: i32) -> u32 {
    let rate_ppm = 1_000_000_u32.checked_add_signed(gain_ppm).filter(|rate_ppm| 0 < *rate_ppm);
    rate_ppm.expect("the rate of a clock must be above zero")
}

fn duration_of(us: u128) -> Duration {
    Duration::from_micros(u64::try_from(us).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use ordu_core::internal::Random;

    use super::*;

    #[test]
    fn rate_change_keeps_the_reading_and_timers_fire_at_the_first_due_moment() {
        let mut random = Random::new(3);
        let mut clock = Clock::new(Time::from_millis(5), 0);
        let mut now = Time::ZERO;
        let mut last = Time::ZERO;
        for _ in 0..1_000 {
            now = now + Duration::from_micros(random.below(3_000_000));
            let before = clock.local(now);
            assert!(last <= before, "at {now}");
            let gain_ppm = i32::try_from(random.below(1_000_000)).unwrap() - 500_000;
            clock.set_gain_ppm(now, gain_ppm);
            last = clock.local(now);
            assert_eq!(last, before, "at {now}");

            let local = last + Duration::from_micros(1 + random.below(5_000_000));
            let true_time = clock.true_time(local);
            assert!(now < true_time && local <= clock.local(true_time), "at {now}");
            let earlier = Time::from_micros(true_time.as_micros() - 1);
            assert!(clock.local(earlier) < local, "at {now}");
        }
    }

    #[test]
    fn suspended_clock_lags_behind_wall_clock() {
        let mut clock = Clock::new(Time::ZERO, 0);
        clock.stop_until(Time::from_millis(1_000), Time::from_millis(61_000));
        assert_eq!(clock.local(Time::from_millis(30_000)), Time::from_millis(1_000));
        assert_eq!(clock.local(Time::from_millis(62_000)), Time::from_millis(2_000));
        assert_eq!(clock.true_time(Time::from_millis(1_500)), Time::from_millis(61_500));
        assert_eq!(clock.wall(Time::from_millis(62_000)).as_millis() % 1_000_000, 62_000);

        // A new rate applies once the clock continues, also if it continues early.
        clock.set_gain_ppm(Time::from_millis(30_000), 1_000_000);
        assert_eq!(clock.local(Time::from_millis(61_000)), Time::from_millis(1_000));
        clock.continue_at(Time::from_millis(40_000));
        assert_eq!(clock.local(Time::from_millis(41_000)), Time::from_millis(3_000));
        clock.continue_at(Time::from_millis(42_000));
        assert_eq!(clock.local(Time::from_millis(42_000)), Time::from_millis(5_000));
    }
}
