//! The time axis. It shortens long stretches in which nothing happens.

use ordu_core::Time;

/// A stretch without events is shortened if it is longer than this, and than all others together.
const QUIET_SECONDS_MIN: f64 = 20.0;
/// The share of the picture that a shortened stretch gets.
const QUIET_SHARE: f64 = 0.12;
/// The least distance between two labels of the axis, in pixels.
const TICK_DISTANCE: f64 = 64.0;
const TICK_SECONDS: [f64; 14] =
    [0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 60.0, 300.0, 1_800.0];

pub(super) struct Scale {
    /// Pairs of a time in seconds and a position. The scale is linear between two of them, and
    /// each second stretch is shortened.
    knots: Vec<(f64, f64)>,
    pixels_per_second: f64,
}

impl Scale {
    /// Returns a scale from `left` to `right` that shows all `times`. There must be at least one.
    pub(super) fn new(times: impl Iterator<Item = Time>, (left, right): (f64, f64)) -> Self {
        let mut times = Vec::from_iter(times.map(seconds));
        times.sort_by(f64::total_cmp);
        let (first, last) = (times[0], times[times.len() - 1]);
        let gaps = || times.windows(2).map(|pair| (pair[0], pair[1]));
        let lengths = gaps().map(|(from, to)| to - from);
        let busy: f64 = lengths.filter(|length| *length <= QUIET_SECONDS_MIN).sum();
        let quiet =
            Vec::from_iter(gaps().filter(|(from, to)| QUIET_SECONDS_MIN.max(busy) < to - from));
        let shown = last - first - quiet.iter().map(|(from, to)| to - from).sum::<f64>();
        // The margin lets a reader see the state before the first event, and after the last.
        let margin = (shown / 16.0).clamp(if quiet.is_empty() { 0.05 } else { 1.0 }, 5.0);
        let mut bounds = vec![(first - margin).max(0.0)];
        bounds.extend(quiet.iter().flat_map(|(from, to)| [from + margin, to - margin]));
        bounds.push(last + margin);

        let width = right - left;
        let quiet_width = width * QUIET_SHARE.min(0.5 / quiet.len() as f64);
        let linear_seconds: f64 = bounds.chunks(2).map(|pair| pair[1] - pair[0]).sum();
        let pixels_per_second = (width - quiet_width * quiet.len() as f64) / linear_seconds;
        let mut knots = vec![(bounds[0], left)];
        for (place, pair) in bounds.windows(2).enumerate() {
            let length =
                if place % 2 == 0 { (pair[1] - pair[0]) * pixels_per_second } else { quiet_width };
            knots.push((pair[1], knots[place].1 + length));
        }
        Self { knots, pixels_per_second }
    }

    /// Returns the position of `time`, or the nearest end of the scale. `None` is the right end.
    pub(super) fn x(&self, time: impl Into<Option<Time>>) -> f64 {
        self.position(time.into().map_or(f64::MAX, seconds))
    }

    pub(super) fn shows(&self, time: Time) -> bool {
        (self.knots[0].0..=self.knots[self.knots.len() - 1].0).contains(&seconds(time))
    }

    fn position(&self, seconds: f64) -> f64 {
        let after =
            self.knots.partition_point(|(at, _)| *at < seconds).clamp(1, self.knots.len() - 1);
        let ((from, left), (to, right)) = (self.knots[after - 1], self.knots[after]);
        left + (right - left) * ((seconds - from) / (to - from)).clamp(0.0, 1.0)
    }

    /// Returns round times with their positions.
    pub(super) fn ticks(&self) -> Vec<(f64, String)> {
        let fits = |step: &f64| TICK_DISTANCE <= step * self.pixels_per_second;
        let step = TICK_SECONDS.into_iter().find(fits).unwrap_or(3_600.0);
        let decimals = usize::from(step < 1.0) + usize::from(step < 0.1);
        let in_stretch =
            |pair: &[(f64, f64)]| (pair[0].0 / step).ceil() as u64..=(pair[1].0 / step) as u64;
        let times = self.knots.chunks(2).flat_map(in_stretch).map(|count| count as f64 * step);
        times.map(|time| (self.position(time), format!("{time:.decimals$} s"))).collect()
    }

    /// Returns the middle of each shortened stretch, with its length in seconds.
    pub(super) fn breaks(&self) -> impl Iterator<Item = (f64, f64)> {
        let (quiet, _) = self.knots[1..].as_chunks();
        quiet.iter().map(|[from, to]| (from.1.midpoint(to.1), to.0 - from.0))
    }
}

fn seconds(time: Time) -> f64 {
    time.as_micros() as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_micros(seconds * 1_000_000)
    }

    #[test]
    fn long_wait_leaves_most_of_the_width_to_the_events_before_it() {
        let scale = Scale::new([1, 5, 17, 180].into_iter().map(at), (0.0, 1_000.0));
        assert!(600.0 < scale.x(at(17)) - scale.x(at(1)));
        assert!(scale.x(at(17)) < scale.x(at(90)) && scale.x(at(90)) < scale.x(at(180)));
        assert_eq!(scale.breaks().count(), 1);
        assert!((scale.x(None) - 1_000.0).abs() < 0.01);
    }

    #[test]
    fn single_moment_has_a_scale() {
        let scale = Scale::new([Time::ZERO].into_iter(), (0.0, 1_000.0));
        assert!(scale.x(Time::ZERO).abs() < 0.01 && !scale.ticks().is_empty());
    }
}
