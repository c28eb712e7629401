//! A limit on the work in flight that grows while that work does not queue up.
//!
//! A fixed limit is too small for a long link, or too large for a slow receiver. So the limit
//! follows the time that each item takes, as in TCP Vegas (Brakmo and Peterson, "TCP Vegas: End to
//! End Congestion Avoidance on a Global Internet", 1995). It doubles in each round trip until items
//! take twice as long as the fastest one, and shrinks while they do.

use core::time::Duration;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AdaptiveWindow {
    /// By how much the limit exceeds its minimum.
    growth: usize,
    fastest: Option<Duration>,
}

impl AdaptiveWindow {
    /// Returns the limit, which lies between `min` and `max`.
    pub(crate) fn limit(&self, (min, max): (usize, usize)) -> usize {
        min.saturating_add(self.growth).min(max)
    }

    /// Records that an item which counted as `size` has completed after `elapsed`.
    pub(crate) fn record(&mut self, (min, max): (usize, usize), size: usize, elapsed: Duration) {
        let fastest = self.fastest.map_or(elapsed, |fastest| fastest.min(elapsed));
        self.fastest = Some(fastest);
        self.growth = if elapsed <= fastest.saturating_mul(2) {
            self.growth.saturating_add(size).min(max.saturating_sub(min))
        } else {
            self.growth.saturating_sub(size)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_follows_the_time_of_the_items_within_its_bounds() {
        let bounds = (4, 10);
        let mut window = AdaptiveWindow::default();
        let limits = [50, 100, 60, 50, 101, 500, 500, 500, 20, 50].map(|ms| {
            window.record(bounds, 2, Duration::from_millis(ms));
            window.limit(bounds)
        });
        assert_eq!(limits, [6, 8, 10, 10, 8, 6, 4, 4, 6, 4]);
    }
}
