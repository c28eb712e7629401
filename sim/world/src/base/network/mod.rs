//! What the links of a world do to frames: delays, losses and forgeries.

pub(crate) mod byzantine;

use std::time::Duration;

use ordu_core::Time;
use ordu_core::internal::Random;
use ordu_sim::Network;
use ordu_sim::internal::happens;

/// The shortest time after which a withheld frame is delivered.
const WITHHELD_MIN: Duration = Duration::from_secs(5);
/// The longest time after which a withheld frame is delivered.
const WITHHELD_MAX: Duration = Duration::from_secs(120);

/// The number of steps in a heavy tail. The shortest extra delay is the longest one divided by
/// this.
const TAIL_STEPS: u64 = 1_000;

/// Draws what happens to a single frame on a link.
pub(crate) trait Trips {
    /// Returns the delay of a frame.
    fn trip(&self, random: &mut Random) -> Duration;

    /// Returns the delays of all copies of one frame. A lost frame has none.
    fn trips(&self, random: &mut Random) -> Vec<Duration>;

    /// Returns how long the link withholds a copy of a frame, if it does.
    fn withheld_for(&self, random: &mut Random) -> Option<Duration>;
}

impl Trips for Network {
    fn trip(&self, random: &mut Random) -> Duration {
        let mut trip = self.delay + up_to(self.jitter, random);
        if happens(self.slow_per_mille, random) {
            trip += if self.heavy_tail {
                let step =
                    u32::try_from(1 + random.below(TAIL_STEPS)).expect("a step fits into 32 bits");
                self.slow / step
            } else {
                up_to(self.slow, random)
            };
        }
        trip
    }

    fn trips(&self, random: &mut Random) -> Vec<Duration> {
        if happens(self.loss_per_mille, random) {
            return Vec::new();
        }
        let mut trips = vec![self.trip(random)];
        if happens(self.repeat_per_mille, random) {
            trips.push(self.trip(random));
        }
        trips
    }

    fn withheld_for(&self, random: &mut Random) -> Option<Duration> {
        let hoards = happens(self.withheld_per_mille, random);
        hoards.then(|| WITHHELD_MIN + up_to(WITHHELD_MAX - WITHHELD_MIN, random))
    }
}

/// Returns an evenly distributed duration of at most `most`.
pub(crate) fn up_to(most: Duration, random: &mut Random) -> Duration {
    let us = u64::try_from(most.as_micros()).expect("a delay fits into 64 bits");
    Duration::from_micros(random.below(us + 1))
}

/// Returns the arrival time of a frame on an ordered link, after a frame that arrives at `last`.
pub(crate) fn after(last: Time, arrival: Time) -> Time {
    arrival.max(last + Duration::from_micros(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_and_repeat_rates_match_the_settings() {
        let mut random = Random::new(1);
        let mut copies = [0; 3];
        for _ in 0..10_000 {
            copies[Network::wild().trips(&mut random).len()] += 1;
            let lan = Network::lan().trips(&mut random);
            assert!(lan.len() == 1 && lan[0] <= Duration::from_millis(1), "{lan:?}");
        }
        let [lost, _, twice] = copies;
        assert!((2_800..3_200).contains(&lost) && (1_200..1_600).contains(&twice), "{copies:?}");
    }

    /// Half of the 100,000 frames are slow. Of these, one in `k` is late by 15 s / `k` or more.
    #[test]
    fn heavy_tail_has_few_very_late_frames() {
        let mut random = Random::new(3);
        let network = Network::congested();
        let trips: Vec<Duration> = (0..100_000).map(|_| network.trip(&mut random)).collect();
        let over = |ms| trips.iter().filter(|trip| Duration::from_millis(ms) < **trip).count();
        let usual = over(30);
        assert!((23_000..40_000).contains(&usual), "{usual} take over 30 ms");
        let late = over(2_000);
        assert!((280..480).contains(&late), "{late} take over two seconds");
        let latest = over(7_600);
        assert!((25..85).contains(&latest), "{latest} take over 7.6 seconds");
        let worst = network.delay + network.jitter + network.slow;
        assert!(trips.iter().all(|trip| *trip <= worst));
    }

    #[test]
    fn withheld_frames_arrive_after_5_to_120_seconds() {
        let mut random = Random::new(4);
        let network = Network::withholding();
        let hoarded: Vec<Duration> =
            (0..20_000).filter_map(|_| network.withheld_for(&mut random)).collect();
        assert!((900..1_100).contains(&hoarded.len()), "{}", hoarded.len());
        assert!(hoarded.iter().all(|after| (WITHHELD_MIN..=WITHHELD_MAX).contains(after)));
        assert!(hoarded.iter().any(|after| *after < WITHHELD_MIN * 2));
        assert!(hoarded.iter().any(|after| WITHHELD_MAX - WITHHELD_MIN < *after));
        assert_eq!(Network::wild().withheld_for(&mut random), None);
    }
}
